//! Figure 8 of the Raft paper (§5.4.2), scripted and narrated on the real Raft cores.
//!
//! The figure's entries are the no-ops that leaders append when they are elected. Unlike in the
//! paper, node 2 also receives entry 3 in (c): its acknowledgement is how the leader learns that a
//! majority has entry 2.

use std::time::Duration;

use kontiki_types::NodeId;

use super::{Lab, lab};
use crate::invariants::{Checked, Violation};
use crate::raft_cluster::{RaftCluster, RaftClusterConfig};

/// The two endings of the Raft paper's Figure 8.
pub const FIGURES: &[Lab] = &[
    lab(
        "figure8",
        "the Raft paper's Figure 8 (a) to (d): an entry on a majority is overwritten",
        overwritten,
    ),
    lab(
        "figure8-committed",
        "the same with ending (e): an entry of the leader's term commits it",
        committed,
    ),
];

/// The delay of every message. Disks have none, so the seed affects only the timers.
const DELAY: Duration = Duration::from_millis(1);

/// The time in which every step completes, including a heartbeat to detect a lost append.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

fn overwritten(seed: u64) -> Checked {
    let mut figure = Figure::up_to_c(seed)?;
    figure.replace(1, 5);
    figure.elect(5)?;
    figure.step(
        ["124", "124", "12", "1", "135"],
        1,
        "(d) Node 1 crashes. Node 5 restarts and wins term 5: its log ended in term 3, later than \
         those of nodes 3 and 4.",
    )?;
    figure.step(
        ["124", "13", "13", "13", "135"],
        1,
        "Node 5 backtracks to entry 1, where the logs agree, and overwrites entry 2, although a \
         majority had stored it.",
    )?;
    figure.settle(
        ["124", "135", "135", "135", "135"],
        3,
        "Entry 3, of the leader's own term, reaches a majority. That commits entry 2 as well.",
    )?;
    figure.0.restart(NodeId(1));
    figure.settle(
        ["135"; 5],
        3,
        "Node 1 restarts, and its tail is overwritten too. No committed entry was lost.",
    )
}

fn committed(seed: u64) -> Checked {
    let mut figure = Figure::up_to_c(seed)?;
    figure.0.network().heal();
    figure.cut(1, &[4]);
    figure.settle(
        ["124", "124", "124", "1", "13"],
        3,
        "(e) Entry 3, of the leader's own term, reaches a majority. That commits entry 2 as well.",
    )?;
    figure.replace(1, 5);
    demand!(!figure.0.campaign(NodeId(5))?, "node 5 is elected without a committed entry");
    figure.0.narrate(
        "Node 1 crashes. Node 5 restarts, but cannot win: the logs of nodes 2 and 3 end in a later \
         term.",
    );
    figure.elect(2)?;
    figure.settle(
        ["124", "1245", "1245", "1245", "1245"],
        4,
        "Node 2 wins term 5, and overwrites the tail of node 5. The committed entries survive.",
    )
}

/// The logs of the five nodes, with one digit for the term of each entry.
type Logs = [&'static str; 5];

struct Figure(RaftCluster);

impl Figure {
    fn up_to_c(seed: u64) -> Result<Self, Violation> {
        let mut config = RaftClusterConfig::course(5);
        (config.network.delay_min, config.network.delay_max) = (DELAY, DELAY);
        config.disk = (Duration::ZERO, Duration::ZERO);
        // One entry per message, so that a cut can separate two entries.
        config.raft.max_append_bytes = 1;
        let mut figure = Self(RaftCluster::new(config, seed));

        figure.elect(1)?;
        figure.settle(["1"; 5], 1, "Node 1 leads term 1, and commits entry 1 on all nodes.")?;
        figure.0.flush_machines();

        figure.0.restart(NodeId(1));
        figure.elect(1)?;
        figure.cut(1, &[3, 4, 5]);
        figure.settle(
            ["12", "12", "1", "1", "1"],
            1,
            "(a) Node 1 restarts and wins term 2. Its entry 2 reaches only node 2.",
        )?;

        figure.0.crash(NodeId(1));
        figure.0.network().heal();
        figure.elect(5)?;
        figure.cut(5, &[2, 3, 4]);
        figure.settle(
            ["12", "12", "1", "1", "13"],
            1,
            "(b) Node 1 crashes. Nodes 3 and 4 elect node 5 for term 3. It appends a different \
             entry 2, which reaches no other node.",
        )?;

        figure.replace(5, 1);
        figure.elect(1)?;
        figure.step(
            ["124", "12", "1", "1", "13"],
            1,
            "Node 5 crashes. Node 1 restarts, wins term 4, and appends entry 3.",
        )?;
        figure.cut(1, &[4]);
        let logs = ["124", "124", "12", "1", "13"];
        figure.run_until(logs)?;
        // The acknowledgement of entry 2 still arrives.
        figure.0.network().cut_one_way(NodeId(1), NodeId(3));
        figure.settle(
            logs,
            1,
            "(c) Node 1 copies entry 2 to node 3. A majority has it, but it is from an earlier \
             term, so node 1 must not commit it.",
        )?;
        Ok(figure)
    }

    fn elect(&mut self, node: u64) -> Checked {
        demand!(self.0.campaign(NodeId(node))?, "node {node} is not elected");
        Ok(())
    }

    fn cut(&mut self, node: u64, peers: &[u64]) {
        for &peer in peers {
            self.0.network().cut(NodeId(node), NodeId(peer));
        }
    }

    /// Crashes one node, restarts another, and restores all links.
    fn replace(&mut self, crashed: u64, restarted: u64) {
        self.0.crash(NodeId(crashed));
        self.0.restart(NodeId(restarted));
        self.0.network().heal();
    }

    fn run_until(&mut self, expected: Logs) -> Checked {
        self.0.run_until(self.0.now() + STEP_TIMEOUT, |cluster| logs(cluster) == expected)?;
        demand_eq!(logs(&self.0), expected, "the state of the logs");
        Ok(())
    }

    /// Runs until the logs are as expected, checks the commit index, and narrates that state.
    fn step(&mut self, expected: Logs, commit: u64, caption: &str) -> Checked {
        self.run_until(expected)?;
        demand_eq!(self.0.highest_commit().0, commit, "the commit index");
        self.0.narrate(caption);
        Ok(())
    }

    /// Like [`Self::step`], but also delivers the messages that are then in flight.
    fn settle(&mut self, expected: Logs, commit: u64, caption: &str) -> Checked {
        self.run_until(expected)?;
        self.0.run(10 * DELAY)?;
        self.step(expected, commit, caption)
    }
}

fn logs(cluster: &RaftCluster) -> Vec<String> {
    let digits = |id| cluster.log_terms(id).iter().map(u64::to_string).collect();
    cluster.node_ids().into_iter().map(digits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::Observation;

    #[test]
    fn both_endings_hold_for_any_timers() {
        for (seed, figure) in (1..=100).zip(FIGURES.iter().cycle()) {
            (figure.run)(seed).unwrap_or_else(|error| panic!("{} {seed}: {error}", figure.name));
        }
    }

    #[test]
    fn trace_shows_the_repair() {
        let mut observation = Observation::default().with_trace(true);
        observation.run(|| overwritten(1)).expect("the scenario passes");
        let mut lines = observation.trace().iter();
        for expected in [
            "n5 became leader at term 5",
            "n5->n3 Append term=5 prev=2@3 commit=1 entries=[3@5]",
            "n3->n5 AppendReply term=5 rejected prev=2 hint=2@2",
            "n5->n3 Append term=5 prev=1@1 commit=1 entries=[2@3]",
            "n3 truncated its log from index 2",
            "n5 committed up to index 3",
        ] {
            assert!(lines.any(|line| line.ends_with(expected)), "{expected} is missing");
        }
    }
}
