//! The course suites' test harness API. Positions count client commands from 1, not log entries.

use std::time::Duration;

use kontiki_raft::Role;
use kontiki_types::{LogId, NodeId, Term};

use super::RaftCluster;
use crate::invariants::Violation;

impl RaftCluster {
    /// Waits about 5 s at most for a leader among the connected nodes, and returns it.
    ///
    /// # Errors
    /// No leader is elected in time.
    pub fn check_one_leader(&mut self) -> Result<NodeId, Violation> {
        for _ in 0..10 {
            let pause = self.random.time(Duration::from_millis(450), Duration::from_millis(550));
            self.run(pause)?;
            if let Some(leader) = self.connected_leader() {
                return Ok(leader);
            }
        }
        Err(Violation::new("A majority elects a leader", "no leader after 5 s"))
    }

    /// Returns the connected leader with the highest term.
    pub fn connected_leader(&self) -> Option<NodeId> {
        self.nodes
            .ids()
            .filter(|&id| self.is_connected(id))
            .filter_map(|id| Some((id, self.role(id)?)))
            .filter(|(_, (role, _))| *role == Role::Leader)
            .max_by_key(|&(_, (_, term))| term)
            .map(|(id, _)| id)
    }

    /// Returns the common term of all connected nodes.
    ///
    /// # Errors
    /// The terms differ.
    pub fn check_terms(&self) -> Result<Term, Violation> {
        let terms: Vec<_> = self
            .node_ids()
            .into_iter()
            .filter(|&id| self.is_connected(id))
            .filter_map(|id| Some(self.role(id)?.1))
            .collect();
        match terms.as_slice() {
            [first, rest @ ..] if rest.iter().all(|term| term == first) => Ok(*first),
            _ => Err(Violation::new("A quiet cluster is in one term", format!("{terms:?}"))),
        }
    }

    /// Returns the number of nodes that have applied the command at `position`.
    pub fn committed(&self, position: u64) -> usize {
        self.nodes
            .values()
            .filter(|node| node.machine.state.commands.len() as u64 >= position)
            .count()
    }

    /// Returns the command at `position`, if any node has applied it.
    pub fn command(&self, position: u64) -> Option<Vec<u8>> {
        let index = usize::try_from(position).ok()?.checked_sub(1)?;
        self.nodes.values().find_map(|node| Some(node.machine.state.commands.get(index)?.to_vec()))
    }

    /// Returns the number of commands that a node has applied.
    pub fn applied(&self, id: NodeId) -> u64 {
        self.nodes[&id].machine.state.commands.len() as u64
    }

    /// Converts an entry in a node's log to its command position.
    pub fn position(&self, id: NodeId, entry: LogId) -> u64 {
        let node = &self.nodes[&id];
        let state = &node.machine.state;
        state.commands.len() as u64 + node.shadow_log.commands(state.index, entry.index)
    }

    /// Proposes a command at a node. Returns its term and the position that it will have if it
    /// commits.
    pub fn start(&mut self, id: NodeId, command: &str) -> Option<(u64, Term)> {
        let entry = self.propose(id, command.as_bytes())?;
        Some((self.position(id, entry), entry.term))
    }

    /// Proposes a command at a connected leader, and waits up to 2 s until `expected` nodes have
    /// applied it. With `retry`, keeps trying for 10 s. Returns the command's position.
    ///
    /// # Errors
    /// The command was not applied in time.
    pub fn agree(&mut self, command: &str, expected: usize, retry: bool) -> Result<u64, Violation> {
        let end = self.now + Duration::from_secs(10);
        while self.now < end {
            let leaders = self.node_ids().into_iter().filter(|&id| self.is_connected(id));
            let started = leaders
                .collect::<Vec<_>>()
                .into_iter()
                .find_map(|id| self.start(id, command).map(|(position, _)| position));
            let Some(position) = started else {
                self.run(Duration::from_millis(50))?;
                continue;
            };
            let until = self.now + Duration::from_secs(2);
            let agreed = self.run_until(until, |cluster| {
                cluster.committed(position) >= expected
                    && cluster.command(position).as_deref() == Some(command.as_bytes())
            })?;
            if agreed {
                return Ok(position);
            }
            if !retry {
                break;
            }
        }
        let message = format!("{expected} nodes did not agree on {command}");
        Err(Violation::new("A majority agrees", message))
    }

    /// Waits until `expected` nodes have applied the command at `position`, and returns it. Returns
    /// `None` if a node moves past `term` first.
    ///
    /// # Errors
    /// Neither happens within 5 s.
    pub fn wait(
        &mut self,
        position: u64,
        expected: usize,
        term: Term,
    ) -> Result<Option<Vec<u8>>, Violation> {
        let end = self.now + Duration::from_secs(5);
        let moved_on = |cluster: &Self| {
            cluster
                .node_ids()
                .into_iter()
                .any(|id| cluster.role(id).is_some_and(|(_, node_term)| node_term > term))
        };
        self.run_until(end, |cluster| {
            cluster.committed(position) >= expected || moved_on(cluster)
        })?;
        if self.committed(position) >= expected {
            return Ok(self.command(position));
        }
        if moved_on(self) {
            return Ok(None);
        }
        let message = format!("only {} have command {position}", self.committed(position));
        Err(Violation::new("A majority agrees", message))
    }
}
