//! Job cancellation: no process keeps running, and no leftover blocks the next run.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::process::Process;
use kontiki_testkit::procfs;

use super::support::cluster::{LIMIT, MrCluster};
use super::{kontiki, union, until};

/// A mapper that records the PIDs of its shell and a child, and outlasts any test.
const ENDLESS: &str = "sleep 1000 & echo $$ $! >>\"$PIDS\"; wait";

fn run(folder: &Path, arguments: &[&str]) -> Command {
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "--quiet", "--reduces", "1", "--input", "in.txt", "--output", "out"]);
    run.args(arguments).current_dir(folder).env("PIDS", folder.join("pids"));
    run
}

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("in.txt"), "b\na\n").expect("written");
    folder
}

/// Waits for a mapper to start, and returns its PID and its child's.
fn running(folder: &Path) -> Vec<u32> {
    until("a mapper", LIMIT, || {
        let text = fs::read_to_string(folder.join("pids")).ok().filter(|it| it.ends_with('\n'))?;
        text.split_whitespace().map(|pid| pid.parse().ok()).collect()
    })
}

/// Returns whether this process, and thus its children, ignore SIGINT.
fn ignores_interrupts() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|it| it & 2 != 0)
}

fn end_of(pids: &[u32]) {
    until("the end of all commands", LIMIT, || {
        pids.iter().all(|pid| procfs::has_exited(*pid)).then_some(())
    });
}

fn works(folder: &Path, arguments: &[&str]) {
    let again = run(folder, &[&["--mapper", "cat", "--reducer", "cat"], arguments].concat());
    let done = { again }.output().expect("kontiki runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(union(&folder.join("out")), b"a\nb\n");
    let left = fs::read_dir(folder.join("out")).expect("the output").count();
    assert_eq!(left, 1, "more than the output");
}

#[test]
fn a_signal_ends_a_job_with_its_commands_and_files() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    for (how, signal, code) in [
        (&[][..], "INT", 130),
        (&["--sequential"], "TERM", 143),
        (&["--processes", "--workers", "1"], "TERM", 143),
        (&["--coordinator", &url], "INT", 130),
    ] {
        let folder = folder();
        let folder = folder.path();
        // The cluster's workers do not inherit this environment.
        let pids = format!("PIDS={}", folder.join("pids").display());
        let job = ["--mapper", ENDLESS, "--reducer", "cat", "--cmdenv", &pids];
        let mut job = Process::start(run(folder, &[&job, how].concat()), &folder.join("log"));
        let pids = running(folder);
        // Tests that run in the background may ignore SIGINT, and `mr run` inherits that.
        let (signal, code) = if ignores_interrupts() { ("TERM", 143) } else { (signal, code) };
        job.signal(signal);
        let status = job.wait(LIMIT);
        assert_eq!(status.code(), Some(code), "{how:?}: {}", job.stderr());
        end_of(&pids);
        assert!(!folder.join("out").exists(), "{how:?}: an output folder is left");
        if how.is_empty() {
            works(folder, &[]);
        }
    }
}

/// After `mr cancel`, the waiting run reports the cancellation and releases the output directory.
#[test]
fn a_job_is_cancelled_with_its_commands() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    let folder = folder();
    let folder = folder.path();
    let pids = format!("PIDS={}", folder.join("pids").display());
    let how = ["--coordinator", &url];
    let job = ["--mapper", ENDLESS, "--reducer", "cat", "--cmdenv", &pids];
    let mut job = Process::start(run(folder, &[&job[..], &how].concat()), &folder.join("log"));
    let pids = running(folder);
    let cancel = || {
        let done = Command::new(kontiki()).args(["mr", "cancel"]).args(how).output();
        let done = done.expect("kontiki runs");
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    };
    let said = cancel();
    assert!(said.ends_with("is cancelled\n"), "{said}");
    end_of(&pids);
    assert!(!job.wait(LIMIT).success() && job.stderr().contains("cancelled"), "{}", job.stderr());
    assert!(cancel().contains("no job is running"));
    works(folder, &how);
}

#[test]
fn a_run_goes_on_where_another_one_was_killed() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    for how in [&[][..], &["--coordinator", &url]] {
        let folder = folder();
        let folder = folder.path();
        let pids = format!("PIDS={}", folder.join("pids").display());
        let job = ["--mapper", ENDLESS, "--reducer", "cat", "--cmdenv", &pids];
        let mut job = Process::start(run(folder, &[&job, how].concat()), &folder.join("log"));
        let pids = running(folder);
        let second = run(folder, &["--mapper", "cat", "--reducer", "cat"]).output().expect("runs");
        let said = String::from_utf8_lossy(&second.stderr).into_owned();
        assert!(!second.status.success() && said.contains("another run writes"), "{said}");
        job.kill();
        fs::write(folder.join("out/mr-out-7"), "left\n").expect("written");
        if how.is_empty() {
            end_of(&pids);
        }
        works(folder, how);
        end_of(&pids);
    }
}

/// A coordinator finishes the job of a killed run, and its output must not be treated as leftovers.
#[test]
fn a_result_is_kept_though_its_run_was_killed() {
    let cluster = MrCluster::start(1, Duration::from_secs(2));
    let url = cluster.url();
    let folder = folder();
    let folder = folder.path();
    let go = format!("GO={}", folder.join("go").display());
    let mapper = "while [ ! -e \"$GO\" ]; do sleep 0.05; done; cat";
    let job = ["--mapper", mapper, "--reducer", "cat", "--cmdenv", &go, "--coordinator", &url];
    let noted = folder.join("out/_running");
    let mut killed = Process::start(run(folder, &job), &folder.join("log"));
    until("a note of the job", LIMIT, || fs::read(&noted).ok().filter(|it| it.ends_with(b"\n")));
    killed.kill();
    fs::write(folder.join("go"), "").expect("written");
    let result = folder.join("out/mr-out-0");
    until("the job to end", LIMIT, || (cluster.some_job()["state"] == "done").then_some(()));
    let before = fs::read(&result).expect("there");
    let again = run(folder, &job).output().expect("runs");
    let said = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(!again.status.success() && said.contains("is not empty"), "{said}");
    assert_eq!(fs::read(&result).expect("still there"), before);
    assert!(!noted.exists());
}

#[test]
fn a_worker_ends_its_commands() {
    for is_killed in [false, true] {
        let mut cluster = MrCluster::start(1, Duration::from_secs(2));
        let folder = folder();
        let folder = folder.path();
        let pids = format!("PIDS={}", folder.join("pids").display());
        let url = cluster.url();
        let job = ["--mapper", ENDLESS, "--reducer", "cat", "--cmdenv", &pids];
        let how = ["--coordinator", &url];
        let _job = Process::start(run(folder, &[&job[..], &how].concat()), &folder.join("log"));
        let pids = running(folder);
        if is_killed {
            cluster.workers[0].kill();
        } else {
            cluster.workers[0].signal("TERM");
            assert!(cluster.workers[0].wait(LIMIT).success());
        }
        end_of(&pids);
    }
}

#[test]
fn a_mapper_that_never_works_ends_a_job_that_skips_records() {
    let folder = folder();
    let failing = ["--mapper", "echo no library >&2; exit 1", "--reducer", "cat"];
    let job = run(folder.path(), &[&failing[..], &["--skip-bad-records"]].concat());
    let mut job = Process::start(job, &folder.path().join("log"));
    assert!(!job.wait(Duration::from_secs(60)).success());
    assert!(job.stderr().contains("no library"), "{}", job.stderr());
    assert!(!folder.path().join("out").exists());
}

/// The worker runs in another directory, which has a different file of the same name.
#[test]
fn a_relative_name_is_the_file_that_the_driver_sees() {
    let cluster = MrCluster::start(0, Duration::from_secs(10));
    let [here, there] = ["here", "there"].map(|name| cluster.path(name));
    for (folder, text) in [(&here, "right\n"), (&there, "wrong\n")] {
        fs::create_dir(folder).expect("made");
        fs::write(folder.join("in.txt"), text).expect("written");
    }
    let mut worker = Command::new(kontiki());
    worker
        .args(["mr", "worker", "--coordinator", &cluster.url(), "--dir", "w"])
        .current_dir(&there);
    let _worker = Process::start(worker, &cluster.path("worker-log"));
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "indexer", "--quiet", "--input", "in.txt", "--output", "out"]);
    run.args(["--coordinator", &cluster.url()]).current_dir(&here);
    let done = run.output().expect("kontiki runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(union(&here.join("out")), b"right 1 in.txt\n");
    assert!(!there.join("out").exists());
}
