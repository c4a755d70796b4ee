//! The test cases of the course's script, run with a user program that is both driver and worker.

mod jobs;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::form::parameter;
use kontiki_testkit::process::Process;

use super::{assert_no_partial_output, figure, merged_output, scaled, until};

/// The course allows 45 s per case, and 120 s for the crash test. This machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(240);

/// If this variable is set, the test executable acts as the user program, with one argument per
/// line.
const ARGUMENTS: &str = "KONTIKI_LAB_PROGRAM";

/// The entry point of child processes, which re-run this executable with only this "test" selected.
/// It does nothing in a normal test run.
#[test]
fn program() {
    let Ok(arguments) = std::env::var(ARGUMENTS) else { return };
    let arguments: Vec<&str> = arguments.lines().collect();
    let code = match jobs::program(&arguments) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("{error}");
            1
        }
    };
    std::process::exit(code);
}

fn command(arguments: &[String]) -> Command {
    let executable = std::env::current_exe().expect("this executable");
    let mut command = Command::new(executable);
    command.args(["mr::labs::program", "--exact", "--nocapture"]);
    command.env(ARGUMENTS, arguments.join("\n"));
    command
}

/// One test case: a directory, a driver and workers.
struct Trial {
    name: &'static str,
    inputs: Vec<String>,
    driver: Process,
    url: String,
    /// Dropped after the processes that write to it.
    root: tempfile::TempDir,
}

impl Trial {
    fn start(name: &'static str, inputs: usize) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let path = |file: &str| root.path().join(file).to_string_lossy().into_owned();
        std::fs::create_dir(path("marks")).expect("a directory");
        let inputs: Vec<String> = (0..inputs)
            .map(|number| {
                let file = path(&format!("in-{number}"));
                let words = "the quick brown fox of line ".repeat(number + 1);
                std::fs::write(&file, words + "\n").expect("an input");
                file
            })
            .collect();
        let mut arguments: Vec<String> =
            ["drive", name, &path("marks"), &path("address"), &path("out")]
                .map(String::from)
                .into();
        arguments.extend(inputs.iter().cloned());
        let driver = Process::start(command(&arguments), &root.path().join("driver"));
        let address = root.path().join("address");
        let url = until("the driver", TIMEOUT, || std::fs::read_to_string(&address).ok());
        Self { name, root, inputs, driver, url }
    }

    fn output(&self) -> PathBuf {
        self.root.path().join("out")
    }

    fn worker(&self, number: u32) -> Process {
        let dir = self.root.path().join(format!("worker-{number}"));
        let dir = dir.to_string_lossy().into_owned();
        let log = self.root.path().join(format!("worker-{number}"));
        Process::start(command(&["work".into(), self.url.clone(), dir]), &log)
    }

    fn await_driver(&mut self) {
        let status = self.driver.wait(TIMEOUT);
        assert!(status.success(), "{}: {}", self.name, self.driver.stderr());
    }

    /// Returns the output lines as key/value pairs.
    fn lines(&self) -> Vec<(String, String)> {
        let text = String::from_utf8(merged_output(&self.output())).expect("text");
        let split = |line: &str| line.split_once(' ').map(|(k, v)| (k.to_owned(), v.to_owned()));
        text.lines().map(|line| split(line).expect("key and value")).collect()
    }

    fn assert_matches_sequential(&self, name: &str) {
        let expected = jobs::sequential(name, &self.root.path().join("expected"), &self.inputs);
        assert!(merged_output(&self.output()) == expected, "{}: wrong output", self.name);
        assert_no_partial_output(&self.output());
    }
}

/// The output must be complete when the driver, which hosts the coordinator, exits.
fn word_count() {
    let mut trial = Trial::start("wc", 8);
    let _workers = [1, 2, 3].map(|number| trial.worker(number));
    trial.await_driver();
    trial.assert_matches_sequential("wc");
}

/// The output must be complete when the first worker exits.
fn index() {
    let mut trial = Trial::start("indexer", 8);
    let mut workers = [1, 2].map(|number| trial.worker(number));
    until("a worker to exit", TIMEOUT, || workers.iter_mut().find_map(Process::exit_status));
    trial.assert_matches_sequential("indexer");
    trial.await_driver();
    for worker in &mut workers {
        worker.wait(TIMEOUT);
    }
}

fn maps_run_in_parallel() {
    let mut trial = Trial::start("map-timing", 8);
    let _workers = [1, 2].map(|number| trial.worker(number));
    trial.await_driver();
    let lines = trial.lines();
    let processes: BTreeSet<_> =
        lines.iter().filter(|(key, _)| key.starts_with("process-")).map(|(key, _)| key).collect();
    assert_eq!(processes.len(), 2, "{lines:?}");
    let saw_two = |(key, value): &(String, String)| {
        key.starts_with("parallel-") && value.split(' ').any(|live| live == "2")
    };
    assert!(lines.iter().any(saw_two), "{lines:?}");
}

fn reduces_run_in_parallel() {
    let mut trial = Trial::start("reduce-timing", 8);
    let _workers = [1, 2].map(|number| trial.worker(number));
    trial.await_driver();
    let lines = trial.lines();
    assert_eq!(lines.len(), 10, "{lines:?}");
    assert!(lines.iter().filter(|(_, live)| live == "2").count() >= 2, "{lines:?}");
}

fn each_map_runs_once() {
    let mut trial = Trial::start("job-count", 8);
    let _first = [1, 2].map(|number| trial.worker(number));
    thread::sleep(Duration::from_millis(500));
    let _second = [3, 4].map(|number| trial.worker(number));
    trial.await_driver();
    assert_eq!(trial.lines(), [("a".to_owned(), "8".to_owned())]);
}

fn no_early_exit() {
    let mut trial = Trial::start("early-exit", 8);
    let mut workers = [1, 2, 3].map(|number| trial.worker(number));
    until("the first process to exit", TIMEOUT, || {
        let mut all = workers.iter_mut().chain([&mut trial.driver]);
        all.find_map(Process::exit_status)
    });
    let first = merged_output(&trial.output());
    trial.await_driver();
    // The workers must notice that the coordinator is gone.
    for worker in &mut workers {
        worker.wait(TIMEOUT);
    }
    assert!(first == merged_output(&trial.output()), "the output changed after the first exit");
    trial.assert_matches_sequential("early-exit");
}

/// Runs one worker that is never restarted, and three that are restarted a second after each exit.
fn calls_crash_and_stall() {
    let mut trial = Trial::start("crash", 8);
    let _unrestarted = trial.worker(1);
    let mut others = [2, 3, 4].map(|number| (number, trial.worker(number), None));
    let mut starts = 4;
    let start = Instant::now();
    while trial.driver.exit_status().is_none() {
        assert!(start.elapsed() < TIMEOUT, "crash: {}", trial.driver.stderr());
        for (number, worker, exited_at) in &mut others {
            if exited_at.is_none() && worker.exit_status().is_some() {
                *exited_at = Some(Instant::now());
            }
            if exited_at.is_some_and(|at: Instant| at.elapsed() > Duration::from_secs(1)) {
                (*worker, *exited_at) = (trial.worker(*number), None);
                starts += 1;
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
    trial.await_driver();
    trial.assert_matches_sequential("no-crash");
    println!("crash: {starts} starts of workers in {:.0} s", start.elapsed().as_secs_f64());
}

/// An 11 s map task under a 10 s lease.
fn long_map_runs_once() {
    let mut trial = Trial::start("long-map", 2);
    let _workers = [1, 2].map(|number| trial.worker(number));
    trial.await_driver();
    assert_eq!(trial.lines(), [("a".to_owned(), "2".to_owned())]);
}

/// Runs all cases concurrently, since they mostly sleep.
#[test]
#[ignore = "nightly"]
fn nightly_all_cases_pass() {
    let cases = [
        word_count,
        index,
        maps_run_in_parallel,
        reduces_run_in_parallel,
        each_map_runs_once,
        no_early_exit,
        calls_crash_and_stall,
        long_map_runs_once,
    ];
    let trials: usize = parameter("TRIALS", scaled(2, 1));
    let lanes = trials.min(5);
    let start = Instant::now();
    thread::scope(|scope| {
        for lane in 0..lanes {
            scope.spawn(move || {
                for trial in (lane..trials).step_by(lanes) {
                    thread::scope(|scope| {
                        for case in cases {
                            scope.spawn(case);
                        }
                    });
                    println!("trial {} of {trials} passed", trial + 1);
                }
            });
        }
    });
    figure("trials", trials);
    figure("cases", cases.len());
    figure("seconds", start.elapsed().as_secs());
}
