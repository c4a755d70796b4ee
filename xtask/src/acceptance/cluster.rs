//! A local cluster under test: starts `kontiki up`, and kills, stops and restarts its nodes.

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_testkit::process::{send_signal, tail};
use kontiki_testkit::procfs::{self, Launch};
use kontiki_testkit::resp::Client;
use kontiki_testkit::{cluster, ports};
use serde::Deserialize;
use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::{Context, wait};
use crate::program::{Group, Program};

/// Startup timeout. Allows for elections and a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster started by `kontiki up`. Dropping it kills all its processes.
pub struct Cluster {
    binary: PathBuf,
    up: Group,
    nodes: Vec<Node>,
}

/// A node, parsed from the output of `up`.
pub struct Node {
    pub id: u64,
    pub pid: u32,
    pub resp: SocketAddr,
    pub grpc: SocketAddr,
    pub http: SocketAddr,
    launch: Launch,
    /// The replacement process after a restart.
    successor: Option<Group>,
}

/// A subset of the output of `kontiki cluster status --json`.
#[derive(Deserialize)]
pub struct Status {
    pub nodes: Vec<StatusNode>,
    pub groups: Vec<StatusGroup>,
}

#[derive(Deserialize)]
pub struct StatusNode {
    pub id: u64,
    pub alive: bool,
}

#[derive(Deserialize)]
pub struct StatusGroup {
    pub id: u32,
    pub applied: u64,
    pub last_index: u64,
    pub leader: Option<u64>,
}

impl Cluster {
    /// Starts three nodes and one group on free ports, with data in the item's scratch directory.
    pub fn start(context: &Context) -> Result<Cluster> {
        Cluster::start_at(context, free_base_port()?)
    }

    /// Like [`Cluster::start`], with extra `up` flags and environment variables.
    pub fn start_with(
        context: &Context,
        flags: &[&str],
        environment: &[(&str, &str)],
    ) -> Result<Cluster> {
        let log = fresh_log(context)?;
        let arguments = up_arguments(context, free_base_port()?);
        let default_groups: &[&str] =
            if flags.contains(&"--groups") { &[] } else { &["--groups", "1"] };
        let mut up = Program::new(&context.binary).args(arguments).args(default_groups).args(flags);
        for (key, value) in environment {
            up = up.env(key, value);
        }
        Cluster::await_ready(context, up.spawn_logged(&log)?)
    }

    /// Starts three nodes and one group on ports derived from `base`, reusing any existing data.
    pub fn start_at(context: &Context, base: u16) -> Result<Cluster> {
        Cluster::start_sharded_at(context, base, 1)
    }

    /// Like [`Cluster::start`], with `groups` groups.
    pub fn start_sharded(context: &Context, groups: u32) -> Result<Cluster> {
        Cluster::start_sharded_at(context, free_base_port()?, groups)
    }

    /// Like [`Cluster::start_at`], with `groups` groups.
    pub fn start_sharded_at(context: &Context, base: u16, groups: u32) -> Result<Cluster> {
        Cluster::start_at_with(context, base, &["--groups", &groups.to_string()], &[])
    }

    /// Like [`Cluster::start_sharded_at`], with extra environment variables for all nodes.
    pub fn start_sharded_with(
        context: &Context,
        base: u16,
        groups: u32,
        environment: &[(&str, &OsStr)],
    ) -> Result<Cluster> {
        Cluster::start_at_with(context, base, &["--groups", &groups.to_string()], environment)
    }

    /// Starts on the existing data, or creates a cluster with the defaults of `up`.
    pub fn start_with_defaults(context: &Context, base: u16) -> Result<Cluster> {
        Cluster::start_at_with(context, base, &[], &[])
    }

    fn start_at_with(
        context: &Context,
        base: u16,
        arguments: &[&str],
        environment: &[(&str, &OsStr)],
    ) -> Result<Cluster> {
        let log = fresh_log(context)?;
        let up = Program::new(&context.binary).args(up_arguments(context, base)).args(arguments);
        let set = |up: Program, (name, value): &(&str, &OsStr)| up.env(name, value);
        let up = environment.iter().fold(up, set).spawn_logged(&log)?;
        Cluster::await_ready(context, up)
    }

    /// Waits for `up` to print `ready`, and returns its cluster.
    pub fn await_ready(context: &Context, mut up: Group) -> Result<Cluster> {
        let nodes = cluster::await_ready(up.process_mut(), READY_TIMEOUT)?;
        if nodes.len() != 3 {
            bail!("up printed {} nodes instead of 3: {nodes:?}", nodes.len());
        }
        let nodes = nodes.iter().map(Node::new).collect::<Result<_>>()?;
        Ok(Cluster { binary: context.binary.clone(), up, nodes })
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Connects to the node at zero-based index `node`.
    pub fn client(&self, node: usize) -> Result<Client> {
        let Node { id, resp, .. } = &self.nodes[node];
        Client::connect(*resp).with_context(|| format!("cannot connect to node {id} at {resp}"))
    }

    /// Returns the cluster status as seen by `node`.
    pub fn status(&self, node: usize) -> Result<Status> {
        let output = Program::new(&self.binary)
            .args(["cluster", "status", "--json", "--addr"])
            .args([self.nodes[node].grpc.to_string()])
            .output_with_timeout(Duration::from_secs(10))?;
        serde_json::from_str(&output)
            .with_context(|| format!("unexpected output of status --json: {output}"))
    }

    /// Waits until node `asked` knows a leader, and returns the leader's index.
    pub fn leader(&self, observer: usize) -> Result<usize> {
        wait::until("a leader", READY_TIMEOUT, || {
            // A starting node may reject the request; retry.
            let Ok(status) = self.status(observer) else { return Ok(None) };
            let leader = status.groups.first().and_then(|group| group.leader);
            Ok(leader.and_then(|id| self.nodes.iter().position(|node| node.id == id)))
        })
    }

    /// Waits until node `asked` reports a leader and all nodes alive.
    pub fn await_healthy(&self, observer: usize) -> Result<()> {
        wait::until("all nodes alive with a leader", READY_TIMEOUT, || {
            let Ok(status) = self.status(observer) else { return Ok(None) };
            let alive = status.nodes.iter().filter(|node| node.alive).count();
            let known = |id| self.nodes.iter().any(|node| node.id == id);
            let all_alive =
                alive == self.nodes.len() && status.nodes.iter().all(|node| known(node.id));
            let has_leader = status.groups.first().is_some_and(|group| group.leader.is_some());
            Ok((all_alive && has_leader).then_some(()))
        })
    }

    /// Sends SIGKILL and waits for the node to exit.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        let node = &mut self.nodes[node];
        send_signal(&[node.pid], "KILL")?;
        node.await_exit()?;
        node.successor = None;
        Ok(())
    }

    /// Sends SIGTERM, like a service manager, and waits for the node to exit.
    pub fn terminate(&mut self, node: usize) -> Result<()> {
        let node = &mut self.nodes[node];
        send_signal(&[node.pid], "TERM")?;
        node.await_exit()?;
        node.successor = None;
        Ok(())
    }

    /// Starts a new node with `--join` and returns its index.
    pub fn join(&mut self, context: &Context, id: u64) -> Result<usize> {
        let free = ports::free_address;
        let (resp, cluster, grpc, http) = (free()?, free()?, free()?, free()?);
        let log = context.scratch.join(format!("node-{id}"));
        let mut group = Program::new(&self.binary)
            .args(["node", "--id", &id.to_string(), "--dir"])
            .args([context.scratch.join(format!("data/node-{id}"))])
            .args(["--listen", &resp.to_string(), "--listen-grpc", &grpc.to_string()])
            .args(["--listen-http", &http.to_string(), "--listen-cluster", &cluster.to_string()])
            .args(["--join", &self.nodes[0].grpc.to_string()])
            .spawn_logged(&log)?;
        await_listening(&mut group, resp).context("joining a node")?;
        let pid = group.id();
        let launch = Launch::from_pid(pid)?;
        self.nodes.push(Node { id, pid, resp, grpc, http, launch, successor: Some(group) });
        Ok(self.nodes.len() - 1)
    }

    /// Restarts a node with its old arguments, expects it to fail, and returns its stderr.
    pub fn expect_restart_failure(&self, node: usize) -> Result<String> {
        let finished = self.nodes[node].program()?.run_with_timeout(READY_TIMEOUT)?;
        if finished.success {
            bail!("node {} started although it should have failed", self.nodes[node].id);
        }
        Ok(finished.stderr)
    }

    /// Waits for the node to exit on its own.
    pub fn await_exit(&mut self, node: usize) -> Result<()> {
        self.nodes[node].await_exit()
    }

    /// Sends SIGKILL to all nodes at once, and to `up`, which could otherwise shut them down
    /// cleanly.
    pub fn kill_all(mut self) -> Result<()> {
        self.kill_all_in_place()
    }

    /// Like [`Cluster::kill_all`], without consuming the cluster. The caller may only drop it
    /// afterwards.
    pub fn kill_all_in_place(&mut self) -> Result<()> {
        let pids: Vec<u32> = self.nodes.iter().map(|node| node.pid).chain([self.up.id()]).collect();
        send_signal(&pids, "KILL")?;
        self.nodes.iter_mut().try_for_each(Node::await_exit)
    }

    /// Restarts a killed node with its original arguments and environment.
    pub fn restart(&mut self, context: &Context, node: usize) -> Result<()> {
        self.nodes[node].relaunch(context, &[]).context("restarting a node")
    }

    /// Restarts a killed node on an empty directory, joining as a new member through `witness`.
    pub fn rejoin(&mut self, context: &Context, node: usize, seed: usize) -> Result<()> {
        let join = self.nodes[seed].grpc.to_string();
        self.nodes[node].relaunch(context, &["--join", &join]).context("rejoining a node")
    }

    /// Sends SIGSTOP and waits until all of the node's threads have stopped.
    pub fn freeze(&self, node: usize) -> Result<()> {
        let node = &self.nodes[node];
        send_signal(&[node.pid], "STOP")?;
        wait::until("the node to be suspended", STOP_TIMEOUT, || {
            Ok(procfs::is_suspended(node.pid)?.then_some(()))
        })
    }

    /// Resumes a frozen node with SIGCONT.
    pub fn thaw(&self, node: usize) -> Result<()> {
        Ok(send_signal(&[self.nodes[node].pid], "CONT")?)
    }

    /// Sends SIGINT, like Ctrl-C in a terminal, and waits for all processes to exit.
    pub fn stop(mut self) -> Result<()> {
        self.up.signal("INT")?;
        for node in &mut self.nodes {
            if let Some(group) = &mut node.successor
                && group.is_running()
            {
                group.signal("INT")?;
            }
        }
        let status = self.up.wait(STOP_TIMEOUT).context("after Ctrl-C, up")?;
        if !status.success() {
            bail!("after Ctrl-C, up exited with {status}");
        }
        self.nodes.iter_mut().try_for_each(Node::await_exit)
    }
}

impl Node {
    fn new(node: &cluster::Node) -> Result<Node> {
        Ok(Node {
            id: node.id,
            pid: node.pid,
            resp: node.resp.parse()?,
            grpc: node.grpc.parse()?,
            http: node.http.parse()?,
            launch: Launch::from_pid(node.pid).with_context(|| format!("node {}", node.id))?,
            successor: None,
        })
    }

    /// Returns the node's original command.
    fn program(&self) -> Result<Program> {
        let Launch { arguments, environment, directory } = &self.launch;
        let (program, arguments) = arguments.split_first().context("an empty command line")?;
        Ok(Program::new(program).args(arguments).environment(environment).current_dir(directory))
    }

    /// Starts the node again with extra arguments, and waits until it listens.
    fn relaunch(&mut self, context: &Context, arguments: &[&str]) -> Result<()> {
        let log = context.scratch.join(format!("node-{}", self.id));
        let group = self.program()?.args(arguments).spawn_logged(&log)?;
        self.pid = group.id();
        await_listening(self.successor.insert(group), self.resp)
    }

    /// Returns the data directory from the node's `--dir` flag.
    pub fn directory(&self) -> Result<PathBuf> {
        let mut words = self.launch.arguments.iter();
        let flag = words.find(|word| *word == "--dir").and_then(|_| words.next());
        let directory =
            flag.ok_or_else(|| anyhow!("node {} was started without --dir", self.id))?;
        Ok(self.launch.directory.join(directory))
    }

    fn await_exit(&mut self) -> Result<()> {
        let id = self.id;
        wait::until(&format!("node {id} to exit"), STOP_TIMEOUT, || {
            if let Some(group) = &mut self.successor {
                return Ok((!group.is_running()).then_some(()));
            }
            Ok(procfs::has_exited(self.pid).then_some(()))
        })
    }
}

/// Waits until a starting node accepts Redis connections. Fails if it exits first.
fn await_listening(node: &mut Group, resp: SocketAddr) -> Result<()> {
    wait::until("the node to listen", READY_TIMEOUT, || {
        if !node.is_running() {
            bail!("the node exited:\n{}", tail(&node.stderr(), 20));
        }
        Ok(Client::connect(resp).ok().map(drop))
    })
}

/// Returns the `up` arguments for three nodes at port `base`, with data in the scratch directory.
pub fn up_arguments(context: &Context, base: u16) -> Vec<OsString> {
    let data = context.scratch.join("data").into_os_string();
    ["up", "--nodes", "3", "--base-port", &base.to_string(), "--dir"]
        .into_iter()
        .map(OsString::from)
        .chain([data])
        .collect()
}

/// Returns an unused log path for the next `up`. Output goes to its `.out` and `.err` extensions.
pub fn fresh_log(context: &Context) -> Result<PathBuf> {
    let paths = (1..).map(|start| context.scratch.join(format!("up-{start}")));
    let mut fresh = paths.filter(|path| !path.with_extension("out").exists());
    fresh.next().context("an unused log name")
}

/// Returns a base port whose derived ports are all currently free.
pub fn free_base_port() -> Result<u16> {
    // The Redis, gRPC and HTTP ports of three nodes.
    const OFFSETS: [u16; 9] = [1, 2, 3, 101, 102, 103, 201, 202, 203];
    Ok(ports::free_base_port(&[Ipv4Addr::LOCALHOST], &OFFSETS)?)
}
