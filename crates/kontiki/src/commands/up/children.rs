//! The processes of a local cluster.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_node::DiskState;
use kontiki_terminal::progress::print_stderr;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::{oneshot, watch};

use super::topology::{NODES_MAX, has_auto_groups};
use crate::cli::{LogArgs, UpArgs};
use crate::config::LogFormat;
use crate::memory;

/// Time that the nodes get to exit before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// An event for the main thread.
pub(super) enum ChildEvent {
    /// A node has started listening.
    Listening(u64),
    /// A node's process has exited, with the last lines of its stderr.
    Exited(u64, String),
    /// Ctrl-C, SIGTERM or a terminal hangup.
    Stop,
    /// SIGHUP: the nodes should reload their credentials.
    Reload,
    /// The playground asks for an action on a node, and for the reason if that fails.
    Act(u64, FaultAction, oneshot::Sender<Result<(), String>>),
    /// The playground asks for another node.
    Add(oneshot::Sender<Result<LocalNode, String>>),
}

/// A node's directory, ports and PID.
#[derive(Clone, Debug)]
pub(super) struct LocalNode {
    pub(super) id: u64,
    pub(super) dir: PathBuf,
    pub(super) resp: u16,
    pub(super) cluster: u16,
    pub(super) grpc: u16,
    pub(super) http: u16,
    pub(super) pid: u32,
    /// The gRPC port through which a new node joins.
    pub(super) join: Option<u16>,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChildState {
    Starting,
    Running,
    Paused,
    Isolated,
    Slow,
    Stopped,
}

/// A fault to inject into a node, or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultAction {
    Kill,
    Restart,
    Pause,
    Resume,
    Isolate,
    Reconnect,
    Slow,
    Repair,
}

/// The nodes' processes. Dropping this value stops them.
///
/// Only the main thread may spawn one, since a node exits with the thread that spawned it. A process
/// is not reaped until it is replaced, so its PID stays safe to signal.
pub(super) struct Children<'a> {
    options: (&'a UpArgs, &'a LogArgs),
    events: mpsc::Sender<ChildEvent>,
    pub(super) nodes: Vec<LocalNode>,
    processes: Vec<Child>,
    /// The state of each node, in id order.
    pub(super) states: watch::Sender<Vec<ChildState>>,
    /// The HTTP port of each node, in id order. An added node appears here before it has a state.
    pub(super) http_ports: watch::Sender<Vec<u16>>,
}

impl<'a> Children<'a> {
    pub(super) fn start(
        nodes: Vec<LocalNode>,
        options: (&'a UpArgs, &'a LogArgs),
        events: mpsc::Sender<ChildEvent>,
    ) -> Result<Self> {
        let states = watch::Sender::new(vec![ChildState::Starting; nodes.len()]);
        let http_ports = watch::Sender::new(nodes.iter().map(|node| node.http).collect());
        let mut children =
            Self { options, events, nodes, processes: Vec::new(), states, http_ports };
        for index in 0..children.nodes.len() {
            let process = children.spawn(index)?;
            children.processes.push(process);
        }
        Ok(children)
    }

    fn spawn(&mut self, index: usize) -> Result<Child> {
        let (args, log) = self.options;
        let process = spawn_node(&self.nodes[index], &self.nodes, args, log, &self.events)?;
        self.nodes[index].pid = process.id();
        Ok(process)
    }

    pub(super) fn set_state(&self, id: u64, state: ChildState) {
        self.states.send_modify(|states| states[id as usize - 1] = state);
    }

    pub(super) fn first_running(&self) -> Option<&LocalNode> {
        let running = self.states.borrow().iter().position(|state| *state == ChildState::Running);
        running.map(|index| &self.nodes[index])
    }

    /// Supervises the nodes until Ctrl-C. If a node exits, reports it and leaves the others running.
    pub(super) fn supervise(
        &mut self,
        inbox: &mpsc::Receiver<ChildEvent>,
        plan_node: impl Fn(u64) -> Result<LocalNode>,
    ) {
        for event in inbox {
            match event {
                ChildEvent::Stop => return,
                ChildEvent::Exited(id, _) => {
                    self.set_state(id, ChildState::Stopped);
                    print_stderr(format_args!(
                        "node {id} has exited; the other nodes keep running"
                    ));
                }
                ChildEvent::Add(done) => {
                    let _ = done.send(self.add(&plan_node).map_err(|error| format!("{error:#}")));
                }
                ChildEvent::Reload => self.signal(Signal::HUP),
                ChildEvent::Listening(id) => self.set_state(id, ChildState::Running),
                ChildEvent::Act(id, action, done) => {
                    let _ = done.send(self.act(id, action).map_err(|error| format!("{error:#}")));
                }
            }
        }
    }

    fn add(&mut self, plan_node: impl Fn(u64) -> Result<LocalNode>) -> Result<LocalNode> {
        let index = self.nodes.len();
        if index as u64 >= NODES_MAX {
            bail!("A local cluster has at most {NODES_MAX} nodes.");
        }
        let join = Some(self.first_running().context("No node is running.")?.grpc);
        self.nodes.push(LocalNode { join, ..plan_node(index as u64 + 1)? });
        let process = self.spawn(index).inspect_err(|_| self.nodes.truncate(index))?;
        self.processes.push(process);
        self.http_ports.send_modify(|ports| ports.push(self.nodes[index].http));
        self.states.send_modify(|states| states.push(ChildState::Starting));
        Ok(self.nodes[index].clone())
    }

    fn act(&mut self, id: u64, action: FaultAction) -> Result<()> {
        use ChildState::{Isolated, Paused, Running, Slow, Starting, Stopped};
        let index = self.nodes.iter().position(|node| node.id == id);
        let index = index.with_context(|| format!("There is no node {id}."))?;
        let state = self.states.borrow()[index];
        let (signal, next) = match (state, action) {
            // The state changes when the process has exited.
            (Starting | Running | Paused | Isolated | Slow, FaultAction::Kill) => {
                (Signal::KILL, state)
            }
            (Running, FaultAction::Pause) => (Signal::STOP, Paused),
            (Paused, FaultAction::Resume) => (Signal::CONT, Running),
            (Running, FaultAction::Isolate) => (Signal::USR1, Isolated),
            (Isolated, FaultAction::Reconnect) => (Signal::USR2, Running),
            (Running, FaultAction::Slow) => return self.set_disk(index, DiskState::Slow, Slow),
            (Slow, FaultAction::Repair) => {
                return self.set_disk(index, DiskState::Healthy, Running);
            }
            (Stopped, FaultAction::Restart) => {
                let process = self.spawn(index)?;
                std::mem::replace(&mut self.processes[index], process).wait()?;
                self.set_state(id, Starting);
                return Ok(());
            }
            _ => bail!("Node {id} is {}.", format!("{state:?}").to_lowercase()),
        };
        kill_process(Pid::from_child(&self.processes[index]), signal)?;
        self.set_state(id, next);
        Ok(())
    }

    fn set_disk(&mut self, index: usize, disk: DiskState, state: ChildState) -> Result<()> {
        let input = self.processes[index].stdin.as_mut().context("The node has exited.")?;
        writeln!(input, "{}", disk.name())?;
        self.set_state(self.nodes[index].id, state);
        Ok(())
    }

    /// Signals all nodes, ignoring those that have exited.
    fn signal(&self, signal: Signal) {
        for child in &self.processes {
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Sends SIGTERM to all nodes and waits for them to exit. Kills them after `STOP_TIMEOUT`.
    pub(super) fn stop(&mut self) {
        self.signal(Signal::TERM);
        // A paused node would not handle it.
        self.signal(Signal::CONT);
        let deadline = Instant::now() + STOP_TIMEOUT;
        for child in &mut self.processes {
            while matches!(child.try_wait(), Ok(None)) {
                if Instant::now() >= deadline {
                    let _ = child.kill();
                    let _ = child.wait();
                    break;
                }
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

impl Drop for Children<'_> {
    fn drop(&mut self) {
        let running = self.processes.iter_mut().any(|child| matches!(child.try_wait(), Ok(None)));
        if running {
            self.stop();
        }
    }
}

/// Spawns a node's process, and a thread that reports when it listens and when it exits.
fn spawn_node(
    node: &LocalNode,
    nodes: &[LocalNode],
    args: &UpArgs,
    log: &LogArgs,
    events: &mpsc::Sender<ChildEvent>,
) -> Result<Child> {
    let binary = std::env::current_exe().context("cannot locate the kontiki executable")?;
    let mut command = Command::new(binary);
    command
        .args(["node", "--id", &node.id.to_string()])
        .arg("--dir")
        .arg(&node.dir)
        .args(["--listen", &format!("127.0.0.1:{}", node.resp)])
        .args(["--listen-cluster", &format!("127.0.0.1:{}", node.cluster)])
        .args(["--listen-grpc", &format!("127.0.0.1:{}", node.grpc)])
        .args(["--listen-http", &format!("127.0.0.1:{}", node.http)])
        .args(["--parent", &std::process::id().to_string()]);
    for peer in nodes.iter().filter(|peer| peer.id != node.id) {
        command.args(["--peer", &format!("{}=127.0.0.1:{}", peer.id, peer.grpc)]);
    }
    if let Some(port) = node.join {
        command.args(["--join", &format!("127.0.0.1:{port}")]);
    }
    if has_auto_groups(&args.dir) {
        command.args(["--groups", "auto"]);
    }
    // Pass the default memory share only if neither a file nor the environment can set it, since a
    // flag would override both.
    let is_configured = args.config.is_some() || std::env::var_os("KONTIKI_MEMORY").is_some();
    let share = || memory::share(memory::NODE_BYTES, nodes.len() as u64);
    if let Some(memory) = args.memory.or_else(|| (!is_configured).then(share)) {
        command.args(["--memory", &memory.to_string()]);
    }
    if let Some(log_keep) = args.log_keep {
        command.args(["--log-keep", &log_keep.to_string()]);
    }
    if let Some(config) = &args.config {
        command.arg("--config").arg(config);
    }
    if let Some(level) = &log.log_level {
        command.args(["--log-level", level]);
    }
    if log.log_format == Some(LogFormat::Json) {
        command.args(["--log-format", "json"]);
    }
    let mut child = command
        .env(DiskState::VARIABLE, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start node {}", node.id))?;
    let (id, events) = (node.id, events.clone());
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    thread::spawn(move || {
        let errors = thread::spawn(move || forward_stderr(id, stderr));
        for line in stdout.into_iter().flat_map(|out| BufReader::new(out).lines()) {
            if line.is_ok_and(|line| line.starts_with("listening")) {
                let _ = events.send(ChildEvent::Listening(id));
            }
        }
        // Both pipes are closed, so the process has exited.
        let last = errors.join().unwrap_or_default();
        let _ = events.send(ChildEvent::Exited(id, last));
    });
    Ok(child)
}

/// Forwards a node's stderr line by line, and returns the last three lines.
fn forward_stderr(id: u64, stderr: Option<impl std::io::Read>) -> String {
    let mut last = std::collections::VecDeque::new();
    for line in stderr.into_iter().flat_map(|err| BufReader::new(err).lines()).map_while(Result::ok)
    {
        print_stderr(format_args!("[node {id}] {line}"));
        last.push_back(line);
        if last.len() > 3 {
            last.pop_front();
        }
    }
    Vec::from(last).join("\n")
}
