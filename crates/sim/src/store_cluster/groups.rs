//! Inspection of replicas. Methods without a group argument assume a single-group store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_kv::{Machine, QueryAnswer};
use kontiki_raft::{Membership, Role};
use kontiki_replica::GroupStatus;
use kontiki_replica::ownership::{self, CONTROLLER, owned_slots_of};
use kontiki_routing::NodeInfo;
use kontiki_shard::{Answer, Configuration, Move, OwnedSlots, Query};
use kontiki_storage::engine::MemoryStore;
use kontiki_types::{ClusterVersion, GroupId, Index, LogTime, NodeId, Term};

use super::migration_steps::{AppliedStep, MoveStep};
use super::node::Running;
use super::{GROUP, StoreCluster};
use crate::invariants::{Checked, Violation};

/// The maximum number of reported differences between two states.
const DIFFERENCES_MAX: usize = 8;

impl StoreCluster {
    pub(super) fn node(&self, node: NodeId) -> Option<&Running> {
        self.nodes.get(&node)?.running.as_ref()
    }

    /// Returns the state machine of a running node's replica.
    pub(super) fn machine(&self, group: GroupId, node: NodeId) -> Option<&Machine<MemoryStore>> {
        self.node(node)?.stage.machine(group)
    }

    /// Returns the nodes that a running node knows, each with whether it is believed to be alive.
    pub(crate) fn known_nodes(&self, node: NodeId) -> Option<Vec<(NodeInfo, bool)>> {
        Some(self.node(node)?.core().nodes())
    }

    /// Returns whether all replicas on running nodes are at least at a cluster version.
    pub(crate) fn has_version(&self, version: ClusterVersion) -> bool {
        self.lowest_version() >= version
    }

    /// Returns the lowest cluster version of the running replicas.
    fn lowest_version(&self) -> ClusterVersion {
        let machines = |group| self.nodes.keys().filter_map(move |&node| self.machine(group, node));
        let versions = self.config.groups().into_iter().flat_map(machines);
        versions.map(|machine| machine.cluster_version()).min().unwrap_or(ClusterVersion::NEWEST)
    }

    /// Returns the applied index of a running node's replica.
    pub fn applied(&self, node: NodeId) -> Option<Index> {
        self.applied_of(GROUP, node)
    }

    /// Returns [`StoreCluster::applied`] for `group`.
    pub fn applied_of(&self, group: GroupId, node: NodeId) -> Option<Index> {
        Some(self.machine(group, node)?.applied().index)
    }

    /// Returns the status of a running node's replica.
    pub fn status(&self, node: NodeId) -> Option<GroupStatus> {
        self.status_of(GROUP, node)
    }

    /// Returns [`StoreCluster::status`] for `group`.
    pub fn status_of(&self, group: GroupId, node: NodeId) -> Option<GroupStatus> {
        let statuses = self.node(node)?.core().statuses();
        statuses.into_iter().find(|status| status.group == group)
    }

    /// Returns the membership in effect at a running node's replica.
    pub fn membership(&self, node: NodeId) -> Option<Arc<Membership>> {
        self.membership_of(GROUP, node)
    }

    /// Returns [`StoreCluster::membership`] for `group`.
    pub fn membership_of(&self, group: GroupId, node: NodeId) -> Option<Arc<Membership>> {
        Some(self.node(node)?.core().replica(group)?.status().membership)
    }

    /// Returns whether a running node has a replica of any group.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.groups().into_iter().any(|group| self.has_replica(group, node))
    }

    pub(crate) fn has_replica(&self, group: GroupId, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.core().replica(group).is_some())
    }

    /// Returns the term of a running node's replica.
    pub fn term(&self, node: NodeId) -> Option<Term> {
        self.term_of(GROUP, node)
    }

    /// Returns [`StoreCluster::term`] for `group`.
    pub fn term_of(&self, group: GroupId, node: NodeId) -> Option<Term> {
        Some(self.node(node)?.core().replica(group)?.term())
    }

    /// Returns the leader with the highest term, if any.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader_of(GROUP)
    }

    /// Returns [`StoreCluster::leader`] for `group`.
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        let leaders = self.nodes.iter().filter_map(|(&id, node)| {
            let replica = node.running.as_ref()?.core().replica(group)?;
            (replica.role() == Role::Leader).then(|| (replica.term(), id))
        });
        leaders.max().map(|(_, id)| id)
    }

    /// Returns the numbers of snapshots that a running node has built and installed since it
    /// started.
    pub fn snapshots(&self, node: NodeId) -> (u64, u64) {
        let stage = self.node(node).map(|node| &node.stage);
        stage.map_or((0, 0), |stage| (stage.snapshots_built, stage.snapshots_installed))
    }

    /// Returns the lowest cluster version at which a running node has executed a script since it
    /// started.
    #[doc(hidden)]
    pub fn lowest_script_version(&self, node: NodeId) -> Option<ClusterVersion> {
        self.node(node)?.stage.lowest_script_version
    }

    /// Returns the applied index and the state hash of a running node's replica.
    pub fn state_hash(&self, node: NodeId) -> Option<(Index, u128)> {
        self.state_hash_of(GROUP, node)
    }

    /// Returns [`StoreCluster::state_hash`] for `group`.
    pub fn state_hash_of(&self, group: GroupId, node: NodeId) -> Option<(Index, u128)> {
        let machine = self.machine(group, node)?;
        Some((machine.applied().index, machine.state_hash().ok()?))
    }

    /// Checks that the replicas of a group that have applied the same entries have the same state.
    pub(crate) fn check_states_agree(&self) -> Checked {
        let mut states = BTreeMap::new();
        for group in self.groups() {
            for node in self.running() {
                let Some((index, state)) = self.state_hash_of(group, node) else { continue };
                let (other, first_state) = *states.entry((group, index)).or_insert((node, state));
                if first_state != state {
                    let difference = self.difference(group, other, node);
                    return Err(Violation::new(
                        "Replicas at the same position have the same state",
                        format!("{other} and {node} differ at {index} of {group}: {difference}"),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Describes the differences between the states of two replicas of a group.
    pub fn difference(&self, group: GroupId, a: NodeId, b: NodeId) -> String {
        let machines = self.machine(group, a).zip(self.machine(group, b));
        let Some((a, b)) = machines else { return String::new() };
        let (times, mut lines) = ((a.log_time(), b.log_time()), Vec::new());
        if times.0 != times.1 {
            lines.push(format!("log time {} and {}", times.0.0, times.1.0));
        }
        lines.extend(a.differences(b).unwrap_or_else(|error| vec![error.to_string()]));
        lines.truncate(DIFFERENCES_MAX);
        lines.join("; ")
    }

    /// Counts the rows of a running node's replica that are garbage or migration bookkeeping.
    pub fn dead_rows_of(&self, group: GroupId, node: NodeId) -> Option<u64> {
        self.machine(group, node)?.dead_rows().ok()
    }

    /// Returns the size of a snapshot of a running node's [committed](StoreCluster::commit_states) state.
    pub fn state_bytes(&self, node: NodeId) -> Option<u64> {
        self.state_bytes_of(GROUP, node)
    }

    /// Returns [`StoreCluster::state_bytes`] for `group`.
    pub fn state_bytes_of(&self, group: GroupId, node: NodeId) -> Option<u64> {
        let mut export = self.machine(group, node)?.export().ok()?;
        export.try_fold(0, |sum, chunk| Some(sum + chunk.ok()?.len() as u64))
    }

    /// Returns the live size of a running node's replica: its retained log plus a snapshot.
    pub fn live_bytes(&self, node: NodeId) -> u64 {
        self.live_bytes_of(GROUP, node)
    }

    /// Returns [`StoreCluster::live_bytes`] for `group`.
    pub fn live_bytes_of(&self, group: GroupId, node: NodeId) -> u64 {
        let log = self.status_of(group, node).map_or(0, |status| status.raft.log_bytes);
        log + self.state_bytes_of(group, node).unwrap_or(0)
    }

    /// Enables or disables the recording of migration steps for
    /// [`StoreCluster::take_applied_steps`].
    pub fn watch_for_steps(&mut self, watch: bool) {
        self.watches_steps = watch;
    }

    /// Drains the recorded migration steps.
    pub fn take_applied_steps(&mut self) -> Vec<AppliedStep> {
        std::mem::take(&mut self.applied_steps)
    }

    /// Returns the latest slot configuration that any controller replica has applied.
    pub fn configuration(&self) -> Option<Arc<Configuration>> {
        self.ownership.configuration().cloned()
    }

    /// Returns the migrations in progress, according to the controller leader's applied state.
    pub fn moves(&self) -> Option<Vec<Move>> {
        let machine = self.machine(CONTROLLER, self.leader_of(CONTROLLER)?)?;
        let reply = machine.query(&ownership::encode_query(&Query::Moves), LogTime(0)).ok()?;
        let QueryAnswer::Reply(reply) = reply else { return None };
        match ownership::decode_query_reply(&reply).ok()? {
            Answer::Moves { moves } => Some(moves),
            _ => None,
        }
    }

    /// Returns the owned slots of a running node's replica, if it has slot ownership state.
    pub fn owned_slots(&self, group: GroupId, node: NodeId) -> Option<OwnedSlots> {
        owned_slots_of(self.machine(group, node)?.ownership()?).ok()
    }

    /// Records an applied entry if it is a migration step, and this replica is the first to apply
    /// it.
    pub(super) fn record_step(
        &mut self,
        node: NodeId,
        group: GroupId,
        index: Index,
        payload: Option<&Bytes>,
    ) {
        if !self.config.is_sharded() {
            return;
        }
        let highest = self.highest_applied.entry(group).or_default();
        let is_new = *highest < index;
        *highest = (*highest).max(index);
        if is_new
            && self.watches_steps
            && let Some((step, tag)) = payload.and_then(MoveStep::from_payload)
        {
            self.log_trace(|| {
                format!("g{group} n{node} applied migration step {step:?} at index {index}")
            });
            self.applied_steps.push(AppliedStep { step, group, node, tag });
        }
    }

    /// Checks the slot ownership invariant after a replica's ownership state has changed.
    pub(super) fn check_ownership(&mut self, node: NodeId, group: GroupId) {
        if !self.config.is_sharded() {
            return;
        }
        let Some(machine) = self.machine(group, node) else { return };
        let checked = match (kontiki_apply::configuration(group, machine), machine.ownership()) {
            (Some(configuration), _) => self.ownership.owns(configuration),
            (None, Some(ownership)) => {
                let (index, owned_slots) = (machine.applied().index, owned_slots_of(ownership));
                owned_slots.map_or(Ok(()), |owned_slots| {
                    self.ownership.serves(group, index, owned_slots.serving())
                })
            }
            (None, None) => Ok(()),
        };
        self.check(checked);
    }
}
