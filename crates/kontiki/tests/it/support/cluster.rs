//! A local cluster of the binary under test.

use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_testkit::cluster::{LocalCluster, Node};
use kontiki_testkit::process::{Logs, Process};

use super::{Client, kontiki, until};

/// A local cluster that logs to the file `log`. Dropping it shuts it down gracefully.
pub(crate) struct Cluster {
    processes: LocalCluster,
    pub(crate) nodes: Vec<Node>,
}

impl Cluster {
    /// Starts the cluster in `dir`, bootstrapping a three-node cluster if there is none.
    pub(crate) fn up(dir: &Path, groups: u32) -> Self {
        Self::up_in(&dir.join("data"), dir, groups)
    }

    /// Like [`Cluster::up`], with separate directories for the data and the log.
    pub(crate) fn up_in(data: &Path, dir: &Path, groups: u32) -> Self {
        Self::with_nodes(3, data, dir, groups)
    }

    pub(crate) fn with_nodes(count: usize, data: &Path, dir: &Path, groups: u32) -> Self {
        Self::with_program(Command::new(kontiki()), count, data, dir, groups)
    }

    /// Starts `count` nodes like [`Cluster::up`], with settings from the environment.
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

    /// Like [`Cluster::up`], with a limit on open files.
    pub(crate) fn with_file_limit(files: usize, dir: &Path, groups: u32) -> Self {
        let mut program = Command::new("bash");
        program.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\"")]).arg(kontiki());
        Self::with_program(program, 3, &dir.join("data"), dir, groups)
    }

    /// Starts the cluster through a wrapper program that takes the arguments of `kontiki`.
    pub(crate) fn with_program(
        mut program: Command,
        count: usize,
        data: &Path,
        dir: &Path,
        groups: u32,
    ) -> Self {
        program
            .args(["up", "--base-port", "0", "--log-level", "info"])
            .args(["--nodes", &count.to_string(), "--groups", &groups.to_string(), "--dir"])
            .arg(data)
            .stdin(Stdio::null());
        let logs = Logs::redirect_to(&mut program, &dir.join("stdout"), &dir.join("log"));
        let up = Process::spawn(&mut program)
            .expect("spawn the process")
            .with_logs(logs.expect("a log"));
        let processes = LocalCluster::launch(up.with_drop_signal("TERM"));
        assert_eq!(processes.nodes.len(), count);
        Self { nodes: processes.nodes.clone(), processes }
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&self, node: usize) {
        self.nodes[node].signal("KILL");
    }

    /// Kills all processes with SIGKILL.
    pub(crate) fn kill_all(self) {
        self.processes.kill_all();
    }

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

    /// Returns the index of the node that leads a group.
    pub(crate) fn leader(&self, via: usize, group: u32) -> usize {
        let prefix = format!("group {group}  leader node ");
        until("a leader", || {
            let status = self.cluster(via, &["status"]);
            let line = status.lines().find_map(|line| line.strip_prefix(&prefix))?;
            let id: usize = line.split_whitespace().next()?.parse().ok()?;
            Some(id - 1)
        })
    }
}
