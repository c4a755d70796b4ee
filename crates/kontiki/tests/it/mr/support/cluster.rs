//! A MapReduce cluster fixture: coordinator and worker processes, started from the command line.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use serde_json::Value;

use crate::mr::{kontiki, until};

/// A generous timeout, since the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) struct MrCluster {
    pub(crate) coordinator: Process,
    pub(crate) workers: Vec<Process>,
    address: String,
    lease: String,
    memory: &'static str,
    slots: u32,
    /// Dropped after the processes that write to it.
    pub(crate) root: tempfile::TempDir,
}

fn start_coordinator(root: &Path, listen: &str, lease: &str) -> Process {
    let mut command = Command::new(kontiki());
    command.args([
        "mr",
        "coordinator",
        "--insecure",
        "--listen",
        listen,
        "--lease",
        lease,
        "--dir",
    ]);
    command.arg(root.join("coordinator"));
    Process::start(command, &root.join("coordinator-log"))
}

impl MrCluster {
    /// Starts a coordinator and `workers` single-slot workers.
    pub(crate) fn start(workers: usize, lease: Duration) -> Self {
        Self::start_with(workers, 1, lease)
    }

    /// Starts a coordinator and `workers` workers with `slots` slots each.
    pub(crate) fn start_with(workers: usize, slots: u32, lease: Duration) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let lease = lease.as_secs_f64().to_string();
        // The port must stay free while the coordinator restarts.
        let listen = free_address().expect("a port").to_string();
        let coordinator = start_coordinator(root.path(), &listen, &lease);
        let address = until("the coordinator's address", TIMEOUT, || {
            let output = coordinator.stdout();
            let (_, rest) = output.split_once("grpc ")?;
            let (address, _) = rest.split_once('\n')?;
            Some(address.to_owned())
        });
        let memory = "64MiB";
        let mut cluster =
            Self { root, coordinator, workers: Vec::new(), address, lease, memory, slots };
        for _ in 0..workers {
            cluster.add_worker();
        }
        cluster
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Returns a worker's directory.
    pub(crate) fn worker_dir(&self, number: usize) -> PathBuf {
        self.path(&format!("worker-{number}"))
    }

    fn start_worker(&self, number: usize) -> Process {
        let mut command = Command::new(kontiki());
        command.args(["mr", "worker", "--coordinator", &self.url(), "--memory", self.memory]);
        command.arg("--dir").arg(self.worker_dir(number));
        command.args(["--slots", &self.slots.to_string()]);
        Process::start(command, &self.path(&format!("worker-{number}-log")))
    }

    pub(crate) fn add_worker(&mut self) {
        let worker = self.start_worker(self.workers.len());
        self.workers.push(worker);
    }

    /// Kills a worker with SIGKILL and restarts it immediately.
    pub(crate) fn replace_worker(&mut self, number: usize) {
        self.workers[number].kill();
        self.workers[number] = self.start_worker(number);
    }

    /// Kills the coordinator with SIGKILL and restarts it after `pause`.
    pub(crate) fn replace_coordinator(&mut self, pause: Duration) {
        self.coordinator.kill();
        std::thread::sleep(pause);
        self.coordinator = start_coordinator(self.root.path(), &self.address, &self.lease);
    }

    /// Starts `mr run` on this coordinator, with its output in the directory `name`.
    pub(crate) fn run<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(
        &self,
        name: &str,
        arguments: I,
    ) -> Run {
        let output = self.path(name);
        let mut command = Command::new(kontiki());
        command.args(["mr", "run"]).args(arguments);
        command.args(["--coordinator", &self.url(), "--json", "--quiet", "--output"]);
        command.arg(&output);
        Run { process: Process::start(command, &self.path(&format!("{name}-log"))), output }
    }

    /// Returns the status of the latest job, if the coordinator responds.
    pub(crate) fn job(&self) -> Option<Value> {
        let result = Command::new(kontiki())
            .args(["mr", "status", "--json", "--coordinator", &self.url()])
            .output();
        let text = result.expect("run kontiki").stdout;
        let all: Value = serde_json::from_slice(&text).ok()?;
        all["jobs"].as_array()?.last().cloned()
    }

    /// Waits for a job to exist, and returns the latest one's status.
    pub(crate) fn await_job(&self) -> Value {
        until("a job", TIMEOUT, || self.job())
    }

    /// Waits until at least `least` map tasks of the latest job are done, and returns their number.
    pub(crate) fn await_maps_done(&self, least: u64) -> u64 {
        until("maps to be done", TIMEOUT, || {
            let finished = self.job()?["maps"]["done"].as_u64()?;
            (finished >= least).then_some(finished)
        })
    }
}

/// A running job.
pub(crate) struct Run {
    pub(crate) process: Process,
    pub(crate) output: PathBuf,
}

impl Run {
    /// Waits for the job to succeed, and returns its JSON report.
    pub(crate) fn await_report(&mut self) -> Value {
        let status = self.process.wait(TIMEOUT);
        assert!(status.success(), "the job failed: {}", self.process.stderr());
        serde_json::from_str(&self.process.stdout()).expect("JSON")
    }
}

/// Returns a map task statistic from a job's report.
pub(crate) fn map_stat(report: &Value, name: &str) -> u64 {
    report["maps"][name].as_u64().unwrap_or_else(|| panic!("no {name} in {report}"))
}
