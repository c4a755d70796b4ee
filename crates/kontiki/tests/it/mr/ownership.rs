//! A job's ownership of its output, against later jobs and its own driver.

use std::time::Duration;

use kontiki_testkit::process::Process;

use super::support::cluster::{MrCluster, TIMEOUT};
use super::support::directory::Directory;
use super::{assert_no_partial_output, until};

const LEASE: Duration = Duration::from_secs(10);
/// Two gated reducers and, on a slow machine, their backups must leave slots for the other jobs.
const SLOTS: u32 = 6;

/// Returns a job that prefixes its input with `name`. Its reducers create `NAME-begun`, and wait for `NAME-go`.
pub(super) fn gated_job(dir: &Directory, name: &str) -> String {
    let file = dir.path(name).display().to_string();
    let gate = format!("touch {file}-begun; until [ -e {file}-go ]; do sleep 0.02; done");
    format!(
        "\"$K\" mr run --mapper cat --reducer '{gate}; sed s/^/{name}/' --reduces 2 --input in --quiet"
    )
}

/// Starts a gated job, and waits for a reducer.
pub(super) fn start_gated(dir: &Directory, name: &str, arguments: &str) -> Process {
    let command = dir.shell(&format!("exec {} {arguments}", gated_job(dir, name)));
    let driver = Process::start(command, &dir.path(&format!("{name}-log")));
    until("a reducer", TIMEOUT, || dir.path(&format!("{name}-begun")).exists().then_some(()));
    driver
}

#[test]
#[ignore = "slow"]
fn earlier_job_neither_overwrites_nor_deletes_a_later_output() {
    let cluster = MrCluster::start_with(1, SLOTS, LEASE);
    let remote = format!("--coordinator {}", cluster.url());
    for mode in
        [&format!("{remote} --detach"), &remote, "--processes --workers 1", "", "--sequential"]
    {
        let dir = Directory::with_files(&[("in", "1\n2\n3\n"), ("new-go", "")]);
        let mut old = start_gated(&dir, "old", &format!("--output out {mode}"));
        dir.succeed(&format!("rm -r out; {} --output out {remote}", gated_job(&dir, "new")));
        dir.write("old-go", "");
        let is_success = old.wait(TIMEOUT).success();
        if mode.ends_with("--detach") {
            dir.fail(&format!("mr wait {} {remote}", old.stdout().trim()), &["was removed"]);
        } else {
            assert!(
                !is_success && old.stderr().contains("was removed"),
                "{mode}: {}",
                old.stderr()
            );
        }
        assert_eq!(dir.succeed("mr cat out | sort").0, "new1\nnew2\nnew3\n", "{mode}");
        assert_no_partial_output(&dir.path("out"));
    }
}

#[test]
#[ignore = "slow"]
fn file_url_has_the_lock_of_its_directory() {
    for (first, second) in [("file://$PWD/out", "out"), ("out", "file://$PWD/out")] {
        let dir = Directory::with_files(&[("in", "1\n")]);
        let mut old = start_gated(&dir, "old", &format!("--output {first}"));
        dir.fail(&format!("mr run wc --input in --output {second}"), &["another"]);
        dir.write("old-go", "");
        assert!(old.wait(TIMEOUT).success(), "{}", old.stderr());
        assert_eq!(dir.succeed("mr cat out").0, "old1\n");
        assert_no_partial_output(&dir.path("out"));
    }
}

#[test]
#[ignore = "slow"]
fn long_job_keeps_its_output_however_many_others_end() {
    let dir = Directory::with_files(&[("in", "1\n2\n3\n")]);
    let cluster = MrCluster::start_with(1, SLOTS, LEASE);
    let remote = format!("--coordinator {}", cluster.url());
    let short_jobs = |name: &str| {
        let run = format!("mr run wc --reduces 1 --input in --quiet --output {name}-$n {remote}");
        dir.succeed(&format!("for n in $(seq 100); do {run}; done"));
    };
    let mut waiting = start_gated(&dir, "waiting", &format!("--output first {remote} --json"));
    short_jobs("during");
    dir.write("waiting-go", "");
    assert!(waiting.wait(TIMEOUT).success(), "{}", waiting.stderr());
    assert!(waiting.stdout().contains("counters"));

    // This driver wakes up after its job has been evicted.
    let mut suspended = start_gated(&dir, "suspended", &format!("--output second {remote}"));
    suspended.signal("STOP");
    // The coordinator answers its pending poll.
    std::thread::sleep(Duration::from_millis(600));
    dir.write("suspended-go", "");
    until("the job commit", TIMEOUT, || (!dir.path("second/_running").exists()).then_some(()));
    short_jobs("after");
    suspended.signal("CONT");
    assert!(suspended.wait(TIMEOUT).success(), "{}", suspended.stderr());
    for output in ["first", "second"] {
        assert_eq!(dir.succeed(&format!("mr cat {output}")).0.lines().count(), 3);
        assert_no_partial_output(&dir.path(output));
    }
}

#[test]
#[ignore = "slow"]
fn run_fails_when_its_worker_processes_are_gone() {
    let dir = Directory::with_files(&[("in", "1\n")]);
    let job = "mr run --processes --workers 1 --mapper 'kill -9 $PPID' --reduces 0 --input in --output out";
    dir.fail(job, &["all worker processes have exited"]);
    assert!(!dir.path("out").exists());
}
