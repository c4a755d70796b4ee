//! Nodes that a test starts and stops one by one, each on a loopback address of its own.

use std::collections::BTreeMap;
use std::io::PipeWriter;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::process::{Logs, Process};
use kontiki_testkit::{ports, wait};
use serde_json::Value;
use tempfile::TempDir;

use super::{Client, TIMEOUT, http, kontiki, temp_dir};

/// The offsets of the gRPC, cluster, HTTP and Sentinel ports from the Redis port.
const GRPC: u16 = 100;
const CLUSTER: u16 = 160;
const HTTP: u16 = 200;
const SENTINEL: u16 = 300;

/// Returns the status and the body of a GET request, or `None` if it fails.
pub(crate) fn probe(address: &str, path: &str) -> Option<(u16, String)> {
    let response = http::get(address, path, TIMEOUT).ok()?;
    Some((response.status, response.body))
}

/// Waits until the probe has this status, and its body contains `text`. Returns the body.
#[track_caller]
pub(crate) fn await_probe(address: &str, path: &str, status: u16, text: &str) -> String {
    let mut last = None;
    let found = wait::poll(TIMEOUT, Duration::from_millis(10), || {
        last = probe(address, path);
        last.clone().filter(|(found, body)| *found == status && body.contains(text))
    });
    found.unwrap_or_else(|| panic!("{address}{path} lacks {status} {text}: {last:?}")).1
}

/// Up to nine nodes, which are killed on drop. Node N listens on 127.0.0.2N.
pub(crate) struct Nodes {
    processes: BTreeMap<u64, Process>,
    port: u16,
    pub(crate) dir: PathBuf,
    _root: TempDir,
}

impl Nodes {
    pub(crate) fn new() -> Self {
        let hosts: Vec<Ipv4Addr> = (21..=29).map(|host| Ipv4Addr::new(127, 0, 0, host)).collect();
        let port =
            ports::free_base_port(&hosts, &[0, GRPC, CLUSTER, HTTP, SENTINEL]).expect("free ports");
        let (_root, dir) = temp_dir();
        Self { processes: BTreeMap::new(), port, dir, _root }
    }

    fn address(&self, id: u64, offset: u16) -> String {
        format!("127.0.0.2{id}:{}", self.port + offset)
    }

    pub(crate) fn resp(&self, id: u64) -> String {
        self.address(id, 0)
    }

    pub(crate) fn grpc(&self, id: u64) -> String {
        self.address(id, GRPC)
    }

    pub(crate) fn cluster_port(&self, id: u64) -> String {
        self.address(id, CLUSTER)
    }

    pub(crate) fn http(&self, id: u64) -> String {
        self.address(id, HTTP)
    }

    pub(crate) fn sentinel(&self, id: u64) -> String {
        self.address(id, SENTINEL)
    }

    pub(crate) fn data(&self, id: u64) -> PathBuf {
        self.dir.join(format!("node-{id}"))
    }

    /// Returns the command for a node with automatic membership.
    pub(crate) fn command(&self, id: u64, size: u64, settings: &[&str]) -> Command {
        let mut command = self.command_with_memory(id, size, "32MiB");
        command.args(settings);
        command
    }

    /// Like [`Nodes::command`], with another `memory` setting.
    pub(crate) fn command_with_memory(&self, id: u64, size: u64, memory: &str) -> Command {
        let mut command = Command::new(kontiki());
        command.args(["node", "--hostname", &format!("node{id}"), "--listen", &self.resp(id)]);
        command.args(["--cluster-size", &size.to_string(), "--memory", memory]);
        command.args(["--peer-template", &format!("127.0.0.2{{id}}:{}", self.port + GRPC)]);
        command.args(["--log-level", "info", "--dir"]).arg(self.data(id));
        command
    }

    pub(crate) fn start(&mut self, id: u64, size: u64, settings: &[&str]) {
        self.spawn(id, self.command(id, size, settings));
    }

    pub(crate) fn spawn(&mut self, id: u64, command: Command) {
        self.processes.insert(id, Process::start(command, &self.dir.join(format!("log-{id}"))));
    }

    /// Like [`Nodes::start`]. Returns a pipe that takes the names of disk states.
    pub(crate) fn start_with_disk_faults(
        &mut self,
        id: u64,
        size: u64,
        settings: &[&str],
    ) -> PipeWriter {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut command = self.command(id, size, settings);
        command.env(kontiki_node::DiskState::VARIABLE, "1").stdin(reader);
        let logs =
            Logs::redirect(&mut command, &self.dir.join(format!("log-{id}"))).expect("a log");
        self.processes.insert(id, Process::spawn(&mut command).expect("a binary").with_logs(logs));
        writer
    }

    pub(crate) fn process(&self, id: u64) -> &Process {
        &self.processes[&id]
    }

    pub(crate) fn kill(&mut self, id: u64) {
        self.processes.remove(&id).expect("a running node").kill();
    }

    /// Waits until all running nodes are ready.
    #[track_caller]
    pub(crate) fn await_ready(&self) {
        for &id in self.processes.keys() {
            await_probe(&self.http(id), "/readyz", 200, "ready");
        }
    }

    pub(crate) fn client(&self, id: u64) -> Client {
        Client::new(&self.resp(id))
    }

    /// Waits until the voters of all groups satisfy `condition`, and are healthy. The controller
    /// comes first.
    #[track_caller]
    pub(crate) fn await_voters(&self, via: u64, condition: impl Fn(&[Vec<u64>]) -> bool) {
        let mut last = String::new();
        let found = wait::poll(TIMEOUT, Duration::from_millis(50), || {
            last = probe(&self.http(via), "/health")?.1;
            let health: Value = serde_json::from_str(&last).ok()?;
            let voters = |group: &Value| {
                let is_settled = |it: &Value| {
                    group["reconfiguring"] == false
                        && it["voter"] == true
                        && it["condition"] == "healthy"
                };
                let replicas = group["replicas"].as_array()?.iter();
                replicas.map(|it| it["node"].as_u64().filter(|_| is_settled(it))).collect()
            };
            let groups: Option<Vec<Vec<u64>>> =
                health["groups"].as_array()?.iter().map(voters).collect();
            condition(&groups?).then_some(())
        });
        assert!(found.is_some(), "unexpected voters: {last}");
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (id, process) in &self.processes {
                println!("node {id}:\n{}", kontiki_testkit::process::tail(&process.stderr(), 25));
            }
        }
    }
}
