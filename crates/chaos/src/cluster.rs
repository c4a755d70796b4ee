//! Node processes for chaos tests.
//!
//! Each node sits behind proxies. It listens on 127.0.0.1, but advertises its own loopback address
//! (127.0.1.ID), where a proxy listens on the same ports. Peers and clients know only the
//! advertised address, so all traffic passes through the proxies.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_node::DiskState;
use kontiki_platform::free_ports::FreePorts;
use kontiki_sim::operations::AutomaticMoves;
use kontiki_sim::random::Random;
use kontiki_types::{ClusterVersion, CollectBTree, NodeId};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::proxy::Callers;

/// The layout of a cluster, and the executable of its nodes.
#[derive(Clone)]
pub(super) struct Shape {
    pub(super) binary: PathBuf,
    pub(super) version: ClusterVersion,
    pub(super) nodes: u64,
    /// The number of nodes that may join later. With any, membership is automatic.
    pub(super) spares: u64,
    pub(super) has_partitions: bool,
    pub(super) orders_per_slot: bool,
    pub(super) groups: u64,
    pub(super) moves: Option<AutomaticMoves>,
    pub(super) replicas: u64,
}

/// A node and its process, if it is running.
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) dir: PathBuf,
    log: PathBuf,
    resp: u16,
    grpc: u16,
    http: u16,
    pub(super) memory_mib: u64,
    pub(super) io_threads: u64,
    /// The seed of the node's inline limits and, in a test build, of the delays between its threads.
    seed: u64,
    /// The highest resident size that was sampled.
    pub(super) peak_mib: u64,
    pub(super) cluster_size: Option<u64>,
    /// Whether the node is being removed, and will then exit.
    pub(super) is_leaving: bool,
    /// Whether the node may be started on a stale directory.
    pub(super) has_old_copy: bool,
    child: Option<Child>,
}

/// All nodes. Dropping the cluster kills their processes.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) shape: Shape,
}

impl Node {
    /// Returns the address that clients connect to, which is a proxy's.
    pub(super) fn resp(&self) -> SocketAddr {
        advertised_address(self.id, self.resp)
    }

    /// Returns the address for operators, which bypasses the proxy.
    pub(super) fn grpc(&self) -> String {
        format!("127.0.0.1:{}", self.grpc)
    }

    pub(super) fn http(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.http))
    }

    /// Injects a disk fault, or ends it.
    pub(super) fn set_disk(&mut self, state: DiskState) {
        if let Some(input) = self.child.as_mut().and_then(|child| child.stdin.as_mut()) {
            // The process may already have exited. `check` reports that.
            let _ = writeln!(input, "{}", state.name());
        }
    }

    /// Returns the node's proxy routes: the kind of caller, the listen address and the upstream
    /// address.
    pub(super) fn links(&self) -> [(Callers, (SocketAddr, SocketAddr)); 2] {
        let link = |port| {
            (advertised_address(self.id, port), SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        };
        [(Callers::Clients, link(self.resp)), (Callers::Nodes, link(self.grpc))]
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    fn signal(&self, signal: Signal) {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // The process may already have exited. `check` reports that.
            let _ = kill_process(pid, signal);
        }
    }

    /// Suspends the process with SIGSTOP.
    pub(super) fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    /// Like [`Node::freeze`], and waits until all threads have stopped.
    pub(super) fn suspend(&self) -> Result<()> {
        if let Some(child) = &self.child {
            self.freeze();
            waitpid(Some(Pid::from_child(child)), WaitOptions::UNTRACED)?;
        }
        Ok(())
    }

    /// Resumes the process with SIGCONT.
    pub(super) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Kills the process with SIGKILL.
    pub(super) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM and waits for the process to exit. On timeout, kills it and returns an error.
    pub(super) fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM);
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            match child.try_wait()? {
                // A process that has just started has no signal handler yet.
                Some(status)
                    if status.success() || status.signal() == Some(Signal::TERM.as_raw()) =>
                {
                    return Ok(());
                }
                Some(status) => bail!("node {} exited with {status} after SIGTERM", self.id),
                None if Instant::now() >= deadline => {
                    let _ = child.kill();
                    let _ = child.wait();
                    bail!("node {} did not exit within {STOP_TIMEOUT:?}", self.id);
                }
                None => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    /// Fails if the process has exited unexpectedly, or has exceeded its memory bound.
    fn check(&mut self) -> Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        if let Some(status) = child.try_wait()? {
            if self.is_leaving && last_lines(&self.log).contains("was removed from the cluster") {
                self.child = None;
                return Ok(());
            }
            let signal = status.signal().map_or(String::new(), |signal| format!(" ({signal})"));
            bail!(
                "node {} exited unexpectedly with {status}{signal}:\n{}",
                self.id,
                last_lines(&self.log)
            );
        }
        let resident =
            kontiki_platform::process::usage(child.id()).map_or(0, |it| it.resident_bytes);
        self.peak_mib = self.peak_mib.max(resident >> 20);
        // A node computes its limits from at least 128 MiB.
        let (peak, bound) = (self.peak_mib, 2 * self.memory_mib.max(128));
        ensure!(peak <= bound, "node {} uses {peak} MiB, more than its bound of {bound}", self.id);
        Ok(())
    }

    /// Fails if the node has logged an error, which no injected fault should cause. A node that finds
    /// its state corrupt or diverged restarts itself, so its exit status does not tell.
    pub(super) fn check_log(&self) -> Result<()> {
        if !self.log.exists() {
            return Ok(());
        }
        let log =
            File::open(&self.log).with_context(|| format!("cannot read {}", self.log.display()))?;
        let lines = BufReader::new(log).lines().map_while(Result::ok);
        let mut lines = lines.filter(|line| !(self.has_old_copy && line.contains("stale copy")));
        match lines.find(|line| line.contains(" ERROR ") || line.contains("panicked at")) {
            Some(line) => bail!("node {} logged an error\n  {line}", self.id),
            None => Ok(()),
        }
    }
}

impl Cluster {
    /// Formats data directories under `dir`, and draws each node's settings.
    pub(super) fn format(dir: &Path, shape: Shape, random: &mut Random) -> Result<Self> {
        let count = shape.nodes + shape.spares;
        (1..=count).map(advertised_host).try_for_each(kontiki_platform::socket::check_loopback)?;
        let mut free = FreePorts::default();
        let mut port = |id: u64| -> Result<u16> {
            let is_bindable = |port| TcpListener::bind(advertised_address(id, port)).is_ok();
            free.choose(is_bindable).context("cannot find a free port")
        };
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(Node {
                id,
                dir: dir.join(format!("node-{id}")),
                log: dir.join(format!("node-{id}.log")),
                resp: port(id)?,
                grpc: port(id)?,
                http: port(id)?,
                memory_mib: [32, 128, 512][random.below(3) as usize],
                io_threads: [1, 1, 2, 4][random.below(4) as usize],
                seed: random.number(),
                peak_mib: 0,
                cluster_size: (shape.spares > 0).then_some(shape.nodes),
                is_leaving: false,
                has_old_copy: false,
                child: None,
            });
        }
        drop(free);
        fs::create_dir_all(dir).with_context(|| format!("cannot use {}", dir.display()))?;
        let initial_members: Vec<_> =
            nodes.iter().map(|node| (NodeId(node.id), node.dir.as_path())).collect();
        kontiki_node::format_cluster_at(
            shape.version,
            &initial_members[..shape.nodes as usize],
            shape.replicas as usize,
            shape.groups as usize,
        )?;
        Ok(Self { nodes, shape })
    }

    pub(super) fn dirs(&self) -> Vec<PathBuf> {
        self.nodes.iter().map(|node| node.dir.clone()).collect()
    }

    /// Fails if a node has exited unexpectedly, or has exceeded its memory bound.
    pub(super) fn check(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Node::check)
    }

    /// Runs an operator's command on `file` against the first node.
    pub(super) fn operate(&self, arguments: &[&str], file: &Path) -> Result<()> {
        let address = self.nodes[0].grpc();
        let words = arguments.iter().copied().chain(["--addr", &address]).map(OsStr::new);
        self.run_command(&words.chain([file.as_os_str()]).collect::<Vec<_>>())
    }

    /// Runs the nodes' executable with these arguments.
    pub(super) fn run_command(&self, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
        let output = Command::new(&self.shape.binary).args(arguments).output()?;
        let (name, stderr) = (arguments[0].as_ref(), String::from_utf8_lossy(&output.stderr));
        ensure!(
            output.status.success(),
            "`kontiki {}` failed\n{}",
            name.display(),
            stderr.trim_end()
        );
        Ok(())
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        &mut self.nodes[(id - 1) as usize]
    }

    /// Returns the PIDs of the running nodes.
    pub(super) fn pids(&self) -> BTreeMap<u64, u32> {
        self.nodes.iter().filter_map(|node| Some((node.id, node.pid()?))).collect_btree()
    }

    /// Starts a node unless it is running. Its log goes to a file next to its data directory.
    ///
    /// Must be called from a long-lived thread: the kernel kills the child when that thread exits.
    pub(super) fn start(&mut self, id: u64) -> Result<()> {
        let moves = self.shape.moves;
        let peers: Vec<String> = self
            .nodes
            .iter()
            .filter(|peer| peer.id != id || peer.cluster_size.is_some())
            .map(|peer| format!("{}={}", peer.id, advertised_address(peer.id, peer.grpc)))
            .collect();
        let Shape { binary, replicas, .. } = self.shape.clone();
        let order = self.shape.orders_per_slot.then_some(("KONTIKI_PIPELINE_ORDER", "slot"));
        let node = self.node(id);
        if node.child.is_some() {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(&node.log)?;
        let mut command = Command::new(&binary);
        command
            .args(["node", "--id", &id.to_string()])
            .arg("--dir")
            .arg(&node.dir)
            .args(["--listen", &format!("127.0.0.1:{}", node.resp)])
            // The default could be a port that is reserved for another node.
            .args(["--listen-cluster", "127.0.0.1:0"])
            .args(["--listen-grpc", &format!("127.0.0.1:{}", node.grpc)])
            .args(["--listen-http", &format!("127.0.0.1:{}", node.http)])
            .args(["--advertise", &advertised_address(id, node.grpc).ip().to_string()])
            .args(["--memory", &format!("{}MiB", node.memory_mib)])
            .args(["--io-threads", &node.io_threads.to_string()])
            .envs(order)
            .env("KONTIKI_CHAOS_SEED", node.seed.to_string())
            // Small limits force snapshots for lagging followers, and segment recycling.
            .args(["--log-keep", "256KiB", "--log-cache", "16KiB"])
            .args(["--entry-bytes-max", "1MiB", "--segment-bytes", "2MiB"])
            .args(["--log-level", "info", "--log-format", "text"])
            .args(["--parent", &std::process::id().to_string()]);
        for peer in peers {
            command.args(["--peer", &peer]);
        }
        if let Some(AutomaticMoves { replace_after, zones, .. }) = moves {
            command.args(["--groups", "auto", "--zone", &(id % zones).to_string()]);
            command.args(["--replace-after", &format!("{}ms", replace_after.as_millis())]);
        }
        if let Some(size) = node.cluster_size {
            command.args([
                "--cluster-size",
                &size.to_string(),
                "--replicas",
                &replicas.to_string(),
            ]);
        }
        // A separate process group keeps Ctrl-C from reaching the nodes, so the harness decides
        // when they stop.
        command.process_group(0);
        let child = command
            .env(DiskState::VARIABLE, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start node {id} with {}", binary.display()))?;
        node.child = Some(child);
        Ok(())
    }

    /// Kills all nodes, including suspended ones.
    pub(super) fn kill_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// Returns a node's advertised address.
fn advertised_address(id: u64, port: u16) -> SocketAddr {
    SocketAddr::from((advertised_host(id), port))
}

fn advertised_host(id: u64) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, id as u8)
}

fn last_lines(log: &Path) -> String {
    let Ok(file) = File::open(log) else { return String::new() };
    let lines: Vec<String> = BufReader::new(file).lines().map_while(Result::ok).collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}

/// Time that a node gets to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
