//! Job cancellation: no process keeps running, and no leftover blocks the next run.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::process::Process;
use kontiki_testkit::procfs;

use super::support::cluster::{MrCluster, TIMEOUT};
use super::{kontiki, merged_output, until};

/// A mapper that records the PIDs of its shell and a child, and outlasts any test.
const ENDLESS_MAPPER: &str = "sleep 1000 & echo $$ $! >>\"$PIDS\"; wait";

fn run(dir: &Path, arguments: &[&str]) -> Command {
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "--quiet", "--reduces", "1", "--input", "in.txt", "--output", "out"]);
    run.args(arguments).current_dir(dir).env("PIDS", dir.join("pids"));
    run
}

fn input_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("in.txt"), "b\na\n").expect("written");
    dir
}

/// Waits for a mapper to start, and returns its PID and its child's.
fn await_mapper(dir: &Path) -> Vec<u32> {
    until("a mapper", TIMEOUT, || {
        let text = fs::read_to_string(dir.join("pids")).ok().filter(|it| it.ends_with('\n'))?;
        text.split_whitespace().map(|pid| pid.parse().ok()).collect()
    })
}

/// Returns whether this process, and thus its children, ignore SIGINT.
fn ignores_interrupts() -> bool {
    kontiki_platform::process::ignores_signal(rustix::process::Signal::INT.as_raw())
}

fn await_exit(pids: &[u32]) {
    until("all commands to exit", TIMEOUT, || {
        pids.iter().all(|pid| procfs::has_exited(*pid)).then_some(())
    });
}

fn check_rerun_succeeds(dir: &Path, arguments: &[&str]) {
    let rerun = run(dir, &[&["--mapper", "cat", "--reducer", "cat"], arguments].concat());
    let finished = { rerun }.output().expect("run kontiki");
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    assert_eq!(merged_output(&dir.join("out")), b"a\nb\n");
    let file_count = fs::read_dir(dir.join("out")).expect("the output").count();
    assert_eq!(file_count, 2, "more than the output and its descriptor");
}

#[test]
#[ignore = "slow"]
fn signal_stops_job_and_cleans_up() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    for (mode, signal, code) in [
        (&[][..], "INT", 130),
        (&["--sequential"], "TERM", 143),
        (&["--processes", "--workers", "1"], "TERM", 143),
        (&["--coordinator", &url], "INT", 130),
    ] {
        let dir = input_dir();
        let dir = dir.path();
        // The cluster's workers do not inherit this environment.
        let pids = format!("PIDS={}", dir.join("pids").display());
        let job = ["--mapper", ENDLESS_MAPPER, "--reducer", "cat", "--cmdenv", &pids];
        let mut job = Process::start(run(dir, &[&job, mode].concat()), &dir.join("log"));
        let pids = await_mapper(dir);
        // Tests that run in the background may ignore SIGINT, and `mr run` inherits that.
        let (signal, code) = if ignores_interrupts() { ("TERM", 143) } else { (signal, code) };
        job.signal(signal);
        let status = job.wait(TIMEOUT);
        assert_eq!(status.code(), Some(code), "{mode:?}: {}", job.stderr());
        await_exit(&pids);
        assert!(!dir.join("out").exists(), "{mode:?}: the output directory was left behind");
        if mode.is_empty() {
            check_rerun_succeeds(dir, &[]);
        }
    }
}

/// After `mr cancel`, the waiting run reports the cancellation and releases the output directory.
#[test]
#[ignore = "slow"]
fn cancel_kills_job_commands() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    let dir = input_dir();
    let dir = dir.path();
    let pids = format!("PIDS={}", dir.join("pids").display());
    let mode = ["--coordinator", &url];
    let job = ["--mapper", ENDLESS_MAPPER, "--reducer", "cat", "--cmdenv", &pids];
    let mut job = Process::start(run(dir, &[&job[..], &mode].concat()), &dir.join("log"));
    let pids = await_mapper(dir);
    let cancel = || {
        let finished = Command::new(kontiki()).args(["mr", "cancel"]).args(mode).output();
        let finished = finished.expect("run kontiki");
        String::from_utf8_lossy(&[finished.stdout, finished.stderr].concat()).into_owned()
    };
    let output = cancel();
    assert!(output.ends_with("is cancelled\n"), "{output}");
    await_exit(&pids);
    assert!(!job.wait(TIMEOUT).success() && job.stderr().contains("cancelled"), "{}", job.stderr());
    assert!(cancel().contains("no job is running"));
    check_rerun_succeeds(dir, &mode);
}

#[test]
#[ignore = "slow"]
fn new_run_takes_over_output_of_killed_run() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    for mode in [&[][..], &["--coordinator", &url]] {
        let dir = input_dir();
        let dir = dir.path();
        let pids = format!("PIDS={}", dir.join("pids").display());
        let job = ["--mapper", ENDLESS_MAPPER, "--reducer", "cat", "--cmdenv", &pids];
        let mut job = Process::start(run(dir, &[&job, mode].concat()), &dir.join("log"));
        let pids = await_mapper(dir);
        let second = run(dir, &["--mapper", "cat", "--reducer", "cat"]).output().expect("runs");
        let output = String::from_utf8_lossy(&second.stderr).into_owned();
        assert!(!second.status.success() && output.contains("another run writes"), "{output}");
        job.kill();
        fs::write(dir.join("out/skipped-0"), "left\n").expect("written");
        if mode.is_empty() {
            await_exit(&pids);
        }
        check_rerun_succeeds(dir, mode);
        await_exit(&pids);
    }
}

/// A coordinator finishes the job of a killed run, and its output must not be treated as leftovers.
#[test]
#[ignore = "slow"]
fn output_of_killed_run_is_kept() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    let dir = input_dir();
    let dir = dir.path();
    let go = format!("GO={}", dir.join("go").display());
    let mapper = "while [ ! -e \"$GO\" ]; do sleep 0.05; done; cat";
    let job = ["--mapper", mapper, "--reducer", "cat", "--cmdenv", &go, "--coordinator", &url];
    let marker = dir.join("out/_running");
    let mut killed = Process::start(run(dir, &job), &dir.join("log"));
    until("the job's marker file", TIMEOUT, || {
        fs::read(&marker).ok().filter(|it| it.ends_with(b"\n"))
    });
    killed.kill();
    fs::write(dir.join("go"), "").expect("written");
    let result = dir.join("out/mr-out-0");
    until("the job to end", TIMEOUT, || (cluster.await_job()["state"] == "done").then_some(()));
    let before = fs::read(&result).expect("there");
    let rerun = run(dir, &job).output().expect("runs");
    let output = String::from_utf8_lossy(&rerun.stderr).into_owned();
    assert!(!rerun.status.success() && output.contains("is not empty"), "{output}");
    assert_eq!(fs::read(&result).expect("still there"), before);
    assert!(!marker.exists());
    let descriptor = fs::read_to_string(dir.join("out/.output.json")).expect("a descriptor");
    assert!(!descriptor.contains("unfinished"));
}

#[test]
#[ignore = "slow"]
fn worker_exit_kills_its_commands() {
    for is_killed in [false, true] {
        let mut cluster = MrCluster::start(1, Duration::from_secs(2));
        let dir = input_dir();
        let dir = dir.path();
        let pids = format!("PIDS={}", dir.join("pids").display());
        let url = cluster.url();
        let job = ["--mapper", ENDLESS_MAPPER, "--reducer", "cat", "--cmdenv", &pids];
        let mode = ["--coordinator", &url];
        let _job = Process::start(run(dir, &[&job[..], &mode].concat()), &dir.join("log"));
        let pids = await_mapper(dir);
        if is_killed {
            cluster.workers[0].kill();
        } else {
            cluster.workers[0].signal("TERM");
            assert!(cluster.workers[0].wait(TIMEOUT).success());
        }
        await_exit(&pids);
    }
}

#[test]
#[ignore = "slow"]
fn always_failing_mapper_fails_job_despite_skipping() {
    let dir = input_dir();
    let failing = ["--mapper", "echo no library >&2; exit 1", "--reducer", "cat"];
    let job = run(dir.path(), &[&failing[..], &["--skip-bad-records"]].concat());
    let mut job = Process::start(job, &dir.path().join("log"));
    assert!(!job.wait(Duration::from_secs(60)).success());
    assert!(job.stderr().contains("no library"), "{}", job.stderr());
    assert!(!dir.path().join("out").exists());
}

/// The worker runs in another directory, which has a different file of the same name.
#[test]
#[ignore = "slow"]
fn relative_path_resolves_at_driver() {
    let cluster = MrCluster::start(0, Duration::from_secs(10));
    let [driver_dir, worker_dir] = ["here", "there"].map(|name| cluster.path(name));
    for (dir, text) in [(&driver_dir, "right\n"), (&worker_dir, "wrong\n")] {
        fs::create_dir(dir).expect("create the directory");
        fs::write(dir.join("in.txt"), text).expect("written");
    }
    let mut worker = Command::new(kontiki());
    worker
        .args(["mr", "worker", "--coordinator", &cluster.url(), "--dir", "w"])
        .current_dir(&worker_dir);
    let _worker = Process::start(worker, &cluster.path("worker-log"));
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "indexer", "--quiet", "--input", "in.txt", "--output", "out"]);
    run.args(["--coordinator", &cluster.url()]).current_dir(&driver_dir);
    let finished = run.output().expect("run kontiki");
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    assert_eq!(merged_output(&driver_dir.join("out")), b"right 1 in.txt\n");
    assert!(!worker_dir.join("out").exists());
}
