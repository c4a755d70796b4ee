//! A local cluster of the binary under test.

mod faults;
mod gateways;
mod status;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use kontiki_testkit::cluster::{LocalCluster, Node};
use kontiki_testkit::process::{Logs, Process};
use kontiki_testkit::procfs::Launch;
use kontiki_testkit::resp;
use kontiki_testkit::shape::Shape;

use super::{Client, kontiki};
pub(crate) use gateways::Gateways;

/// Waits until each node leads a group, if there are enough groups, and all nodes know the leaders.
pub(crate) fn await_balanced_leaders(nodes: &[Node], shape: Shape) {
    for node in nodes.iter().filter(|_| shape.groups as usize >= shape.nodes) {
        super::until("leaders on all nodes", || {
            // The line of a node without slots ends with its link state.
            let nodes = Client::new(&node.resp).text(&["CLUSTER", "NODES"]);
            (!nodes.contains("connected\n")).then_some(())
        });
    }
}

/// A cluster started by `kontiki up`. Dropping it shuts it down gracefully.
///
/// Nodes are addressed by their index in `nodes`. [`Cluster::up`] and [`Cluster::any`] follow
/// `KONTIKI_SHAPE`. The other constructors start the shape that they state, with nodes in id order.
pub(crate) struct Cluster {
    processes: LocalCluster,
    pub(crate) nodes: Vec<Node>,
    /// How each node was started, if the platform can tell.
    launches: Vec<Option<Launch>>,
    /// The nodes that the test has started itself. They log to `node-ID.err` in `dir`.
    restarted: BTreeMap<usize, Process>,
    dir: PathBuf,
}

impl Cluster {
    /// Starts the cluster in `dir`, bootstrapping one of three nodes if there is none. It logs to the
    /// file `log`. A test of one group tests an unsharded store, so it keeps its shape.
    pub(crate) fn up(dir: &Path, groups: u32) -> Self {
        match groups {
            1 => Self::up_in(&dir.join("data"), dir, groups),
            _ => Self::any(3, dir, groups),
        }
    }

    /// Starts a cluster for a test that passes on any shape. `count` and `groups` are its defaults.
    pub(crate) fn any(count: usize, dir: &Path, groups: u32) -> Self {
        let shape = Shape::new(count, groups).or_selected();
        let mut cluster = Self::with_shape(Command::new(kontiki()), shape, &dir.join("data"), dir);
        shape.put_gateway_first(&mut cluster.nodes);
        shape.put_gateway_first(&mut cluster.launches);
        cluster
    }

    /// Starts three nodes, with separate directories for the data and the log.
    pub(crate) fn up_in(data: &Path, dir: &Path, groups: u32) -> Self {
        Self::with_nodes(3, data, dir, groups)
    }

    pub(crate) fn with_nodes(count: usize, data: &Path, dir: &Path, groups: u32) -> Self {
        Self::with_program(Command::new(kontiki()), count, data, dir, groups)
    }

    /// Starts `count` nodes in `dir`, with settings from the environment.
    pub(crate) fn with_settings(
        count: usize,
        dir: &Path,
        groups: u32,
        settings: &[(&str, &str)],
    ) -> Self {
        let mut program = Command::new(kontiki());
        program.envs(settings.iter().copied());
        Self::with_program(program, count, &dir.join("data"), dir, groups)
    }

    /// Starts three nodes with a limit on open files.
    pub(crate) fn with_file_limit(files: usize, dir: &Path, groups: u32) -> Self {
        let mut program = Command::new("bash");
        program.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\"")]).arg(kontiki());
        Self::with_program(program, 3, &dir.join("data"), dir, groups)
    }

    /// Starts the cluster through a wrapper program that takes the arguments of `kontiki`.
    pub(crate) fn with_program(
        program: Command,
        count: usize,
        data: &Path,
        dir: &Path,
        groups: u32,
    ) -> Self {
        Self::with_shape(program, Shape::new(count, groups), data, dir)
    }

    /// Like [`Cluster::with_program`], with any number of replicas.
    pub(crate) fn with_shape(mut program: Command, shape: Shape, data: &Path, dir: &Path) -> Self {
        program
            .args(["up", "--base-port", "0", "--log-level", "info"])
            .args(shape.flags())
            .arg("--dir")
            .arg(data)
            .stdin(Stdio::null());
        let logs = Logs::redirect_to(&mut program, &dir.join("stdout"), &dir.join("log"));
        let up = Process::spawn(&mut program)
            .expect("spawn the process")
            .with_logs(logs.expect("a log"));
        let cluster = Self::launch(up, dir).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(cluster.nodes.len(), shape.nodes);
        cluster
    }

    /// Takes over a `kontiki up` process with captured output, and waits until it is ready.
    pub(crate) fn launch(up: Process, dir: &Path) -> io::Result<Self> {
        let processes = LocalCluster::try_launch(up.with_drop_signal("TERM"))?;
        let nodes = processes.nodes.clone();
        let launches = nodes.iter().map(|node| Launch::from_pid(node.pid).ok()).collect();
        Ok(Self { processes, nodes, launches, restarted: BTreeMap::new(), dir: dir.to_owned() })
    }

    /// Returns the nodes' Redis addresses.
    pub(crate) fn resp_addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::resp_address).collect()
    }

    /// Returns a node's data directory.
    pub(crate) fn directory(&self, node: usize) -> PathBuf {
        let Launch { arguments, directory, .. } = self.launch_of(node);
        let mut words = arguments.iter().skip_while(|word| *word != "--dir");
        directory.join(words.nth(1).expect("a node is started with --dir"))
    }

    fn launch_of(&self, node: usize) -> &Launch {
        self.launches[node].as_ref().expect("the node's command line, which needs /proc")
    }

    /// Connects a client that keeps the types of replies.
    pub(crate) fn connect(&self, node: usize) -> Result<resp::Client> {
        let node = &self.nodes[node];
        resp::Client::connect(node.resp_address())
            .with_context(|| format!("cannot connect to node {} at {}", node.id, node.resp))
    }

    /// Connects a client that converts replies to text.
    pub(crate) fn client(&self, node: usize) -> Client {
        Client::new(&self.nodes[node].resp)
    }

    /// Runs a `kontiki cluster` command against the node at index `via`.
    pub(crate) fn cluster(&self, via: usize, arguments: &[&str]) -> String {
        let output = Command::new(kontiki())
            .arg("cluster")
            .args(arguments)
            .args(["--addr", &self.nodes[via].grpc])
            .output()
            .expect("run the command");
        let (out, err) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{arguments:?}: {err}");
        out.into_owned()
    }
}
