//! The outages that a store with automatic moves must repair, or sit out.

use std::time::Duration;

use kontiki_net::proto::{GroupHealth, HealthResponse};
use kontiki_replica::membership::auto_group_count;
use kontiki_types::NodeId;

use super::{Operator, describe};
use crate::invariants::{Checked, Violation};
use crate::operations::Fleet;

/// The time beyond `replace-after` in which a repair would begin.
pub(super) const DETECTION_TIME: Duration = Duration::from_secs(7);

/// The settings with which a fleet's nodes run.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct AutomaticMoves {
    /// Whether `groups` is `auto`.
    pub has_auto_groups: bool,
    /// The setting `replace-after`.
    pub replace_after: Duration,
    /// The number of zones, or 0. A node's zone is its id modulo this number.
    pub zones: u64,
}

impl AutomaticMoves {
    /// Returns settings with a delay that some of the operator's restarts exceed.
    pub fn new(has_auto_groups: bool, zones: u64) -> Self {
        Self { has_auto_groups, replace_after: Duration::from_secs(3), zones }
    }

    fn share_zone(self, one: NodeId, other: NodeId) -> bool {
        one.0.checked_rem(self.zones) == other.0.checked_rem(self.zones)
    }
}

impl<F: Fleet> Operator<F> {
    /// Adds the actions and checks for a fleet with these settings.
    #[must_use]
    pub fn expecting(self, moves: AutomaticMoves) -> Self {
        Self { moves: Some(moves), ..self }
    }

    pub(super) fn have_moves_ended(&self, health: &HealthResponse) -> bool {
        let is_moving = |line: &String| {
            ["Resharding", "Rebalancing", "Moving", "No group depends"]
                .iter()
                .any(|it| line.starts_with(it))
        };
        let has_shape =
            || data_groups(health).count() == auto_group_count(self.members.len(), self.replicas);
        self.moves.is_none_or(|it| {
            !health.advice.iter().any(is_moving) && (!it.has_auto_groups || has_shape())
        })
    }

    pub(super) fn provoke_moves(
        &mut self,
        fleet: &mut F,
        node: NodeId,
        moves: AutomaticMoves,
    ) -> Checked {
        match self.random.below(10) {
            _ if self.members.len() <= 3 => self.grow(fleet).and_then(|()| self.pause(fleet)),
            0 | 1 => self.flap(fleet, node, moves),
            2 => self.stop_while_paused(fleet, node, moves),
            3 | 4 if moves.zones > 0 => self.lose_zone(fleet, node, moves),
            6 => self.lose_node_on_tight_disks(fleet, node, moves),
            choice @ (7 | 8) => self.disable_node(fleet, node, moves, choice == 7),
            9 => self.reboot_beyond_size(fleet),
            _ => self.lose_node(fleet, node, moves),
        }
    }

    /// Stops a node repeatedly, for about as long as its replacement takes to begin.
    fn flap(&mut self, fleet: &mut F, node: NodeId, moves: AutomaticMoves) -> Checked {
        self.record(fleet, format!("let node {node} flap"));
        for _ in 0..self.random.between(2, 4) {
            self.pause(fleet)?;
            fleet.kill(node);
            fleet.run(
                self.random.time(moves.replace_after / 2, moves.replace_after + DETECTION_TIME),
            )?;
            self.start(fleet, node)?;
        }
        Ok(())
    }

    /// Returns whether a node has replicas, and another in its zone can take each.
    pub(super) fn can_replace(
        &self,
        health: &HealthResponse,
        node: NodeId,
        moves: AutomaticMoves,
    ) -> bool {
        let has_spare = |group| {
            self.members
                .keys()
                .any(|other| moves.share_zone(node, *other) && !has_replica(group, *other))
        };
        let mut groups = data_groups(health).filter(|group| has_replica(group, node)).peekable();
        groups.peek().is_some() && groups.all(has_spare)
    }

    /// Stops a node until its replicas are rebuilt. Then removes it, or lets it return.
    fn lose_node(&mut self, fleet: &mut F, node: NodeId, moves: AutomaticMoves) -> Checked {
        let before = self.await_convergence(fleet)?;
        if !self.can_replace(&before, node, moves) || !self.stop_if_safe(fleet, node)? {
            return Ok(());
        }
        self.record(fleet, format!("wait for the replacement of node {node}"));
        self.retry(fleet, "A dead node is replaced", |fleet, via| {
            Ok(fleet
                .verdict(via)?
                .is_some_and(|it| it.groups.iter().all(|group| !has_replica(group, node))))
        })?;
        if self.random.chance(300) {
            return self.remove(fleet, node);
        }
        self.start(fleet, node)?;
        self.retry(fleet, "A node that returns gets replicas", |fleet, via| {
            Ok(fleet
                .verdict(via)?
                .is_some_and(|it| data_groups(&it).any(|group| has_replica(group, node))))
        })
    }

    /// Stops a whole zone. No other zone may take so many replicas that it could not fail next.
    fn lose_zone(&mut self, fleet: &mut F, node: NodeId, moves: AutomaticMoves) -> Checked {
        let survives_any_zone = |health: &HealthResponse| {
            health.groups.iter().all(|group| {
                let nodes = || group.replicas.iter().map(|it| NodeId(it.node));
                nodes().all(|one| {
                    2 * nodes().filter(|other| moves.share_zone(one, *other)).count()
                        < nodes().count()
                })
            })
        };
        if !survives_any_zone(&self.await_stability(fleet)?) {
            return Ok(());
        }
        let (lost, others): (Vec<_>, Vec<_>) =
            self.members().into_iter().partition(|it| moves.share_zone(node, *it));
        self.record(fleet, format!("lose the zone of {lost:?}"));
        lost.iter().for_each(|node| fleet.kill(*node));
        fleet.run(moves.replace_after + DETECTION_TIME)?;
        let health = fleet.verdict(others[0])?;
        if !health.as_ref().is_some_and(survives_any_zone) || !fleet.serves_all_keys(others[0])? {
            return Err(Violation::new(
                "A store sits out the loss of a zone",
                describe(health.as_ref()),
            ));
        }
        lost.into_iter().try_for_each(|node| self.start(fleet, node))
    }

    fn stop_while_paused(&mut self, fleet: &mut F, node: NodeId, moves: AutomaticMoves) -> Checked {
        let replicas = |health: &HealthResponse| {
            data_groups(health).filter(|group| has_replica(group, node)).count()
        };
        let before = replicas(&self.await_stability(fleet)?);
        self.record(fleet, "pause automatic moves".to_owned());
        self.retry(fleet, "Moves can be paused", |fleet, via| Ok(fleet.set_paused(via, true)))?;
        if self.stop_if_safe(fleet, node)? {
            fleet.run(moves.replace_after + DETECTION_TIME)?;
            self.retry(fleet, "Nothing moves during a pause", |fleet, via| {
                Ok(fleet.verdict(via)?.is_some_and(|it| replicas(&it) == before))
            })?;
            self.start(fleet, node)?;
        }
        self.pause(fleet)?;
        self.retry(fleet, "Moves can be resumed", |fleet, via| Ok(fleet.set_paused(via, false)))
    }
}

fn data_groups(health: &HealthResponse) -> impl Iterator<Item = &GroupHealth> {
    health.groups.iter().filter(|group| group.id != 0)
}

pub(super) fn has_replica(group: &GroupHealth, node: NodeId) -> bool {
    group.replicas.iter().any(|replica| replica.node == node.0)
}
