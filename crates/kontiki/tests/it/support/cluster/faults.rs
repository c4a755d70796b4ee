//! Killing, suspending, restarting and adding nodes.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::cluster::Node;
use kontiki_testkit::ports;
use kontiki_testkit::process::{send_signal, tail};
use kontiki_testkit::procfs::{self, Launch};
use kontiki_testkit::program::Program;
use kontiki_testkit::wait::{self, POLL_INTERVAL};

use super::Cluster;
use crate::support::{TIMEOUT, kontiki};

impl Cluster {
    /// Sends SIGKILL, and waits for the node to exit.
    #[track_caller]
    pub(crate) fn kill(&self, node: usize) {
        self.nodes[node].signal("KILL");
        self.await_exit(node).expect("a killed node exits");
    }

    /// Sends SIGTERM, like a service manager, and waits for the node to exit.
    #[track_caller]
    pub(crate) fn terminate(&self, node: usize) {
        self.nodes[node].signal("TERM");
        self.await_exit(node).expect("a terminated node exits");
    }

    /// Sends SIGKILL to all nodes at once, and to `up`, which would otherwise stop them gracefully.
    #[track_caller]
    pub(crate) fn kill_all(&self) {
        self.signal_all("KILL");
        let up = self.processes.up.id();
        wait::until("up to exit", TIMEOUT, || procfs::has_exited(up).then_some(()));
        (0..self.nodes.len()).for_each(|node| self.await_exit(node).expect("a killed node exits"));
    }

    /// Sends SIGINT to all processes, like Ctrl-C in a terminal, and waits for them to exit.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.signal_all("INT");
        let status = self.processes.up.finish(TIMEOUT).context("after Ctrl-C, up")?;
        ensure!(status.success(), "after Ctrl-C, up exited with {status}");
        (0..self.nodes.len()).try_for_each(|node| self.await_exit(node))
    }

    fn signal_all(&self, signal: &str) {
        let pids = [self.processes.up.id()].into_iter().chain(self.nodes.iter().map(|it| it.pid));
        let running: Vec<u32> = pids.filter(|pid| !procfs::has_exited(*pid)).collect();
        // A node may exit with `up`, before its own signal.
        let _ = send_signal(&running, signal);
    }

    /// Waits for a node to exit.
    pub(crate) fn await_exit(&self, node: usize) -> Result<()> {
        let Node { id, pid, .. } = self.nodes[node];
        wait::poll(TIMEOUT, POLL_INTERVAL, || procfs::has_exited(pid).then_some(()))
            .with_context(|| format!("timed out waiting for node {id} to exit"))
    }

    /// Sends SIGSTOP, and waits until all of the node's threads have stopped.
    #[track_caller]
    pub(crate) fn freeze(&self, node: usize) {
        let node = &self.nodes[node];
        node.signal("STOP");
        wait::until("the node to be suspended", TIMEOUT, || {
            procfs::is_suspended(node.pid).ok()?.then_some(())
        });
    }

    /// Resumes a frozen node.
    #[track_caller]
    pub(crate) fn thaw(&self, node: usize) {
        self.nodes[node].signal("CONT");
    }

    /// Restarts a node that has exited, with its original arguments and environment.
    pub(crate) fn restart(&mut self, node: usize) -> Result<()> {
        self.spawn(node, self.program(node)).context("restarting a node")
    }

    /// Restarts a node on an emptied directory, as a new member that joins through `seed`.
    pub(crate) fn rejoin(&mut self, node: usize, seed: usize) -> Result<()> {
        let program = self.program(node).args(["--join", &self.nodes[seed].grpc]);
        self.spawn(node, program).context("rejoining a node")
    }

    /// Restarts a node that must refuse to start, and returns its stderr.
    pub(crate) fn expect_restart_failure(&self, node: usize) -> Result<String> {
        let output = self.program(node).run_with_timeout(TIMEOUT)?;
        ensure!(!output.success, "node {} started although it should fail", self.nodes[node].id);
        Ok(output.stderr)
    }

    /// Starts a new node with `--join`, and returns its index.
    pub(crate) fn join(&mut self, id: u64) -> Result<usize> {
        let free = || ports::free_address().map(|address| address.to_string());
        let (resp, cluster, grpc, http) = (free()?, free()?, free()?, free()?);
        let program = Program::new(kontiki())
            .args(["node", "--id", &id.to_string(), "--dir"])
            .args([self.directory(0).with_file_name(format!("node-{id}"))])
            .args(["--listen", &resp, "--listen-grpc", &grpc])
            .args(["--listen-http", &http, "--listen-cluster", &cluster])
            .args(["--join", &self.nodes[0].grpc]);
        let node = self.nodes.len();
        self.nodes.push(Node { id, pid: 0, resp, grpc, http });
        self.spawn(node, program).context("joining a node")?;
        self.launches.push(Launch::from_pid(self.nodes[node].pid).ok());
        Ok(node)
    }

    /// Returns a node's original command.
    fn program(&self, node: usize) -> Program {
        let Launch { arguments, environment, directory } = self.launch_of(node);
        let program = Program::new(&arguments[0]).args(&arguments[1..]);
        program.environment(environment).current_dir(directory)
    }

    /// Starts a node, and waits until it accepts Redis connections. Fails if it exits first.
    fn spawn(&mut self, node: usize, program: Program) -> Result<()> {
        let log = self.dir.join(format!("node-{}", self.nodes[node].id));
        let mut process = program.spawn_logged(&log)?;
        self.nodes[node].pid = process.id();
        let is_listening = wait::poll(TIMEOUT, POLL_INTERVAL, || match process.is_running() {
            true => self.connect(node).is_ok().then_some(true),
            false => Some(false),
        });
        if is_listening != Some(true) {
            bail!("the node does not listen:\n{}", tail(&process.stderr(), 20));
        }
        self.restarted.insert(node, process);
        Ok(())
    }
}
