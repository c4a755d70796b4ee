//! Coordinator failover, with the journal in a Kontiki store.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use kontiki_testkit::process::Process;
use serde_json::Value;

use super::store::Store;
use super::support::cluster::{TIMEOUT, map_stat};
use super::{assert_no_partial_output, figure, kontiki, merged_output, sorted, until};

/// A coordinator, either the leader or a standby.
struct Candidate {
    process: Process,
    url: String,
}

impl Candidate {
    fn start(dir: &Path, store: &Store, name: &str, takeover: &str) -> Self {
        let mut command = Command::new(kontiki());
        command.args([
            "mr",
            "coordinator",
            "--insecure",
            "--listen",
            "127.0.0.1:0",
            "--takeover",
            takeover,
        ]);
        command.args(["--lease", "3", "--journal", &store.url(0, "mr/")]);
        let process = Process::start(command, &dir.join(name));
        let address = until("a coordinator's address", TIMEOUT, || {
            let output = process.stdout();
            let (_, rest) = output.split_once("grpc ")?;
            rest.split_whitespace().next().map(str::to_owned)
        });
        Self { process, url: format!("http://{address}") }
    }

    fn is_leader(&self) -> bool {
        self.process.stdout().contains("listening  grpc")
    }
}

struct Setup {
    store: Store,
    candidates: Vec<Candidate>,
    workers: Vec<Process>,
    /// Dropped after the processes that write to it.
    root: tempfile::TempDir,
}

impl Setup {
    /// Starts a leader, its standbys, and two workers that know all their addresses.
    fn start(candidates: usize, takeover: &str) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::start(root.path());
        let first = Candidate::start(root.path(), &store, "candidate-0", takeover);
        until("the first coordinator to lead", TIMEOUT, || first.is_leader().then_some(()));
        let mut setup = Self { root, store, candidates: vec![first], workers: Vec::new() };
        for number in 1..candidates {
            let (dir, name) = (setup.root.path(), format!("candidate-{number}"));
            let next = Candidate::start(dir, &setup.store, &name, takeover);
            assert!(next.process.stdout().starts_with("standing by"), "{}", next.process.stdout());
            setup.candidates.push(next);
        }
        for number in 0..2 {
            let mut command = Command::new(kontiki());
            command.args(["mr", "worker", "--coordinator", &setup.urls(), "--memory", "64MiB"]);
            let dir = setup.root.path().join(format!("worker-{number}"));
            command.arg("--dir").arg(&dir);
            setup.workers.push(Process::start(command, &dir.with_extension("log")));
        }
        setup
    }

    fn urls(&self) -> String {
        let urls: Vec<&str> =
            self.candidates.iter().map(|candidate| candidate.url.as_str()).collect();
        urls.join(",")
    }

    /// Starts a job with slow map and reduce tasks, and returns it with its expected output.
    fn job(&self, name: &str) -> (Process, Vec<u8>) {
        let input = self.root.path().join("input");
        let text: String =
            (0..4000).map(|line| format!("{:05} line\n", line * 7919 % 10_000)).collect();
        std::fs::write(&input, &text).expect("an input");
        let mut command = Command::new(kontiki());
        command.args(["mr", "run", "--json", "--quiet", "--split-size", "1500", "--reduces", "6"]);
        command.args(["--mapper", "sleep 0.2; cat", "--reducer", "sleep 0.3; cat"]);
        command.args(["--coordinator", &self.urls(), "--input"]).arg(&input);
        // Make the job's journal record too large for a single key.
        for number in 0..12 {
            command.arg("--cmdenv").arg(format!("PADDING{number}={}", "x".repeat(100_000)));
        }
        command.arg("--output").arg(self.root.path().join(name));
        let log = self.root.path().join(format!("{name}-log"));
        (Process::start(command, &log), sorted(text.as_bytes()))
    }

    fn status(&self) -> Option<Value> {
        let result = Command::new(kontiki())
            .args(["mr", "status", "--json", "--coordinator", &self.urls()])
            .output();
        serde_json::from_slice(&result.expect("run kontiki").stdout).ok()
    }

    /// Waits until at least `least` tasks of a phase of the latest job are done, and returns the
    /// job's status.
    fn await_done(&self, phase: &str, least: u64) -> Value {
        until("tasks to be done", TIMEOUT, || {
            let job = self.status()?["jobs"].as_array()?.last()?.clone();
            (job[phase]["done"].as_u64()? >= least).then_some(job)
        })
    }

    /// Waits until a coordinator that is not in `before` becomes the leader.
    fn await_new_leader(&self, before: &[usize]) -> usize {
        let others = || (0..self.candidates.len()).filter(|number| !before.contains(number));
        let leader = until("a new leader", TIMEOUT, || {
            others().find(|number| self.candidates[*number].is_leader())
        });
        let leaders = others().filter(|number| self.candidates[*number].is_leader()).count();
        assert_eq!(leaders, 1, "exactly one leader");
        leader
    }

    fn check(&self, name: &str, mut run: Process, expected: &[u8]) -> Value {
        let status = run.wait(TIMEOUT);
        assert!(status.success(), "{}", run.stderr());
        let output = self.root.path().join(name);
        let report: Value = serde_json::from_str(&run.stdout()).expect("JSON");
        assert!(merged_output(&output) == expected, "wrong output: {report}");
        assert_no_partial_output(&output);
        report
    }
}

/// Kills the leader during the map phase, and its successor during the reduce phase. No completed
/// map task is re-executed.
#[test]
#[ignore = "slow"]
fn standby_resumes_job_of_killed_leader() {
    let mut setup = Setup::start(3, "3");
    let (run, expected) = setup.job("out");
    let before = map_stat(&setup.await_done("maps", 8), "done");
    setup.candidates[0].process.kill();
    let killed = Instant::now();
    let second = setup.await_new_leader(&[0]);
    figure("takeover_seconds", killed.elapsed().as_secs_f64());
    let job = setup.await_done("reduces", 1);
    // Attempt counts restart with each new leader.
    let started = map_stat(&job, "attempts") - map_stat(&job, "backups");
    assert!(started + before <= map_stat(&job, "total"), "{before} were done before: {job}");
    assert_eq!(map_stat(&job, "reruns"), 0, "{job}");
    setup.candidates[second].process.kill();
    setup.await_new_leader(&[0, second]);
    let report = setup.check("out", run, &expected);
    assert_eq!(map_stat(&report, "reruns"), 0, "{report}");
    assert_eq!(map_stat(&report, "attempts"), 0, "all maps were done: {report}");
}

/// A leader that is suspended for longer than the takeover interval is fenced. It exits as soon as
/// it resumes.
#[test]
#[ignore = "slow"]
fn fenced_leader_exits_on_resume() {
    let mut setup = Setup::start(2, "3");
    let (run, expected) = setup.job("out");
    setup.await_done("maps", 5);
    setup.candidates[0].process.signal("STOP");
    setup.await_new_leader(&[0]);
    setup.candidates[0].process.signal("CONT");
    let status = setup.candidates[0].process.wait(TIMEOUT);
    let output = setup.candidates[0].process.stderr();
    assert!(!status.success() && output.contains("has taken over"), "{output}");
    assert!(output.contains(setup.candidates[1].url.trim_start_matches("http://")), "{output}");
    let report = setup.check("out", run, &expected);
    assert_eq!(map_stat(&report, "reruns"), 0, "{report}");
}

/// A leader that shuts down gracefully releases the seat, so its successor need not wait. A
/// coordinator that restarts with the same journal recovers the jobs.
#[test]
#[ignore = "slow"]
fn graceful_shutdown_hands_over_immediately() {
    let mut setup = Setup::start(2, "100");
    let (run, expected) = setup.job("out");
    setup.check("out", run, &expected);
    setup.candidates[0].process.signal("TERM");
    assert!(setup.candidates[0].process.wait(TIMEOUT).success());
    setup.await_new_leader(&[0]);
    let status = setup.status().expect("a status");
    assert_eq!(status["jobs"][0]["state"], "done", "{status}");
    let (run, expected) = setup.job("again");
    setup.check("again", run, &expected);
}

#[test]
#[ignore = "slow"]
fn rejects_invalid_journal_settings() {
    let check = |arguments: &[&str], expected: &str| {
        let mut command = Command::new(kontiki());
        command
            .args(["mr", "coordinator", "--insecure", "--listen", "127.0.0.1:0"])
            .args(arguments);
        let finished = command.output().expect("run kontiki");
        let output = String::from_utf8_lossy(&finished.stderr);
        assert!(
            !finished.status.success() && output.contains(expected),
            "no {expected} in {output}"
        );
    };
    check(&[], "--dir");
    check(&["--journal", "kontiki://here/mr"], "HOST:PORT");
    check(&["--journal", "/var/lib/mr"], "HOST:PORT");
    check(&["--journal", "kontiki://127.0.0.1:1/mr"], "cannot reach a store at 127.0.0.1:1");
    check(&["--journal", "kontiki://127.0.0.1:1/mr", "--takeover", "0"], "takeover");
}
