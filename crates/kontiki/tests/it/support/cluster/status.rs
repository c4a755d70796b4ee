//! The cluster's status, as `kontiki cluster status --json` reports it.

use anyhow::{Context as _, Result};
use kontiki_testkit::program::Program;
use kontiki_testkit::wait::{self, POLL_INTERVAL};
use serde::Deserialize;

use super::Cluster;
use crate::support::{TIMEOUT, kontiki};

#[derive(Deserialize)]
pub(crate) struct Status {
    pub(crate) nodes: Vec<StatusNode>,
    pub(crate) groups: Vec<StatusGroup>,
}

#[derive(Deserialize)]
pub(crate) struct StatusNode {
    pub(crate) id: u64,
    pub(crate) alive: bool,
}

#[derive(Deserialize)]
pub(crate) struct StatusGroup {
    pub(crate) id: u32,
    pub(crate) applied: u64,
    pub(crate) last_index: u64,
    pub(crate) leader: Option<u64>,
}

impl Cluster {
    /// Returns the status as seen by node `via`. A starting node may reject the request.
    pub(crate) fn status(&self, via: usize) -> Result<Status> {
        let arguments = ["cluster", "status", "--json", "--addr", &self.nodes[via].grpc];
        let output = Program::new(kontiki()).args(arguments).output()?;
        serde_json::from_str(&output).with_context(|| format!("unexpected status: {output}"))
    }

    /// Waits until node `via` knows a group's leader, and returns the leader's index.
    #[track_caller]
    pub(crate) fn leader(&self, via: usize, group: u32) -> usize {
        wait::until("a leader", TIMEOUT, || {
            let leader = self.status(via).ok()?.groups.iter().find(|it| it.id == group)?.leader?;
            self.nodes.iter().position(|node| node.id == leader)
        })
    }

    /// Waits until node `via` reports a leader, and exactly the cluster's nodes, all alive.
    pub(crate) fn await_healthy(&self, via: usize) -> Result<()> {
        let is_healthy = |Status { nodes, groups }| {
            let is_up =
                |it: &StatusNode| it.alive && self.nodes.iter().any(|node| node.id == it.id);
            nodes.len() == self.nodes.len()
                && nodes.iter().all(is_up)
                && groups.first().is_some_and(|group| group.leader.is_some())
        };
        wait::poll(TIMEOUT, POLL_INTERVAL, || self.status(via).is_ok_and(is_healthy).then_some(()))
            .context("timed out waiting for all nodes to be alive with a leader")
    }
}
