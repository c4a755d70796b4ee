//! The incidents that automatic moves must not make worse: tight disks, nodes that run but are of no
//! use, and reboots after the ids have got a gap.

use std::time::Duration;

use kontiki_net::proto::HealthResponse;
use kontiki_types::NodeId;

use super::outages::{DETECTION_TIME, has_replica};
use super::{AutomaticMoves, Operator, describe};
use crate::invariants::{Checked, Violation};
use crate::operations::Fleet;

/// The time for which a node in a crash loop runs, and for which it is down at most.
const UPTIME: Duration = Duration::from_millis(700);
const DOWNTIME_MAX: Duration = Duration::from_secs(2);
/// The time in which such a node must be replaced.
const REPLACE_WITHIN: Duration = Duration::from_secs(60);
/// The time for which a node reboots: longer than a surplus node keeps its replicas.
const REBOOT_TIME: Duration = Duration::from_secs(14);

impl<F: Fleet> Operator<F> {
    /// Loses or removes a node while the disks are tight. Copies may have to wait, but writes go on.
    pub(in crate::operations) fn lose_node_on_tight_disks(
        &mut self,
        fleet: &mut F,
        node: NodeId,
        moves: AutomaticMoves,
    ) -> Checked {
        let tolerated = self.await_stability(fleet)?.failures_tolerated;
        if tolerated < 1 || self.members.len() <= self.replicas || !fleet.set_disks_tight(true)? {
            return Ok(());
        }
        self.record(fleet, format!("lose node {node} while the disks are tight"));
        fleet.kill(node);
        let is_removed = self.random.chance(400);
        if is_removed {
            self.request_removal(fleet, node)?;
        }
        fleet.run(moves.replace_after + DETECTION_TIME)?;
        self.retry(fleet, "Tight disks take writes", |fleet, via| fleet.serves_all_keys(via))?;
        fleet.set_disks_tight(false)?;
        if !is_removed {
            self.start(fleet, node)?;
        }
        self.await_convergence(fleet).map(drop)
    }

    /// Hangs a node's disk, or crashes the node in a loop, until its replicas are rebuilt.
    pub(in crate::operations) fn disable_node(
        &mut self,
        fleet: &mut F,
        node: NodeId,
        moves: AutomaticMoves,
        is_hung: bool,
    ) -> Checked {
        let before = self.await_stability(fleet)?;
        if before.failures_tolerated < 1 || !self.can_replace(&before, node, moves) {
            return Ok(());
        }
        let is_hung = is_hung && fleet.set_disk_hung(node, true);
        let fault = if is_hung { "hang its disk" } else { "crash in a loop" };
        self.record(fleet, format!("let node {node} {fault}"));
        let via = self.members().into_iter().find(|it| *it != node).unwrap_or(node);
        let is_replaced = |it: &HealthResponse| it.groups.iter().all(|it| !has_replica(it, node));
        let deadline = fleet.elapsed() + REPLACE_WITHIN;
        while let health = fleet.verdict(via)?
            && !health.as_ref().is_some_and(is_replaced)
        {
            if fleet.elapsed() >= deadline {
                return Err(Violation::new(
                    "A useless node is replaced",
                    describe(health.as_ref()),
                ));
            } else if !is_hung {
                fleet.kill(node);
                fleet.run(self.random.time(Duration::ZERO, DOWNTIME_MAX))?;
                self.start(fleet, node)?;
            }
            fleet.run(UPTIME)?;
        }
        if is_hung {
            fleet.set_disk_hung(node, false);
        }
        self.start(fleet, node)
    }

    /// Lowers `cluster-size` to the number of nodes, and reboots one whose id is higher.
    pub(in crate::operations) fn reboot_beyond_size(&mut self, fleet: &mut F) -> Checked {
        let (members, size) = (self.members(), self.members.len() as u64);
        let Some(&node) = members.last().filter(|it| it.0 > size) else { return Ok(()) };
        self.await_convergence(fleet)?;
        self.record(fleet, format!("set `cluster-size` to {size}, and reboot node {node}"));
        members.iter().for_each(|it| fleet.kill(*it));
        members[..members.len() - 1].iter().try_for_each(|it| fleet.start(*it, size))?;
        fleet.run(REBOOT_TIME)?;
        self.retry(fleet, "A reboot drops no node", |fleet, via| {
            Ok(fleet.verdict(via)?.is_some_and(|it| {
                it.nodes.iter().any(|it| it.id == node.0)
                    && !it
                        .advice
                        .iter()
                        .any(|line| line.contains("leaving") || line.contains("removal"))
            }))
        })?;
        // An empty node finds the others only among the ids up to its `cluster-size`.
        members.iter().for_each(|it| fleet.kill(*it));
        members.into_iter().try_for_each(|it| self.start(fleet, it))
    }
}
