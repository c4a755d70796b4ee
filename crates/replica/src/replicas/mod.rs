//! The replicas on a node, and the indexes over them that keep idle groups off the event loop.

mod consistency_check;
mod failure_detector;
mod log_retention;
mod timers;

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_raft::Message;
use kontiki_types::{CollectBTree, GroupId, GroupMap, Instant, NodeId, ReplicaId};

use crate::group::Group;
use timers::Timers;

pub(crate) use consistency_check::ConsistencyChecks;
pub(crate) use failure_detector::FailureDetector;

/// A node's replicas, one per group.
pub(crate) struct Replicas {
    groups: GroupMap<Group>,
    /// Groups that have received input since the last flush. A sorted `Vec` keeps its allocation,
    /// and this set is filled and drained constantly.
    dirty: Vec<GroupId>,
    timers: Timers,
    /// Number of pending writes over all groups.
    pending_writes: usize,
    tombstones: BTreeSet<(GroupId, ReplicaId)>,
    /// Groups for which the driver is creating a replica.
    creating: BTreeSet<GroupId>,
    /// Groups whose local replica has a log but no state yet.
    withheld: BTreeSet<GroupId>,
}

// Lookups.
impl Replicas {
    pub(crate) fn get(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.groups.get_mut(id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.groups.iter()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Returns the ids of the groups whose replica matches `predicate`.
    pub(crate) fn select(&self, predicate: impl Fn(&Group) -> bool) -> Vec<GroupId> {
        self.iter().filter(|(_, group)| predicate(group)).map(|(id, _)| id).collect()
    }

    pub(crate) fn ids(&self) -> Vec<GroupId> {
        self.groups.keys().collect()
    }

    /// Returns the replicas that lead their group.
    pub(crate) fn led(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.iter().filter(|(_, group)| group.is_leader())
    }

    pub(crate) fn leads(&self, id: GroupId) -> bool {
        self.get(id).is_some_and(Group::is_leader)
    }

    /// Returns whether there is a local replica that can serve requests.
    pub(crate) fn serves(&self, id: GroupId) -> bool {
        self.get(id).is_some_and(|group| !group.is_removed() && !group.is_behind())
    }

    /// Returns the nodes of a group's voters, as known to the local replica.
    pub(crate) fn voters(&self, id: GroupId) -> Option<Vec<NodeId>> {
        self.get(id).map(|group| group.placement().nodes)
    }
}

// Creation and removal.
impl Replicas {
    pub(crate) fn new(tombstones: impl IntoIterator<Item = (GroupId, ReplicaId)>) -> Self {
        Self {
            groups: GroupMap::new(),
            dirty: Vec::new(),
            timers: Timers::default(),
            pending_writes: 0,
            tombstones: tombstones.into_iter().collect_btree(),
            creating: BTreeSet::new(),
            withheld: BTreeSet::new(),
        }
    }

    /// Returns whether the driver should create a replica: the group has none that is withheld or
    /// being created.
    pub(crate) fn begin_create(&mut self, id: GroupId) -> bool {
        !self.withheld.contains(&id) && self.creating.insert(id)
    }

    pub(crate) fn has_tombstone(&self, id: GroupId, replica: ReplicaId) -> bool {
        self.tombstones.contains(&(id, replica))
    }

    pub(crate) fn insert(&mut self, id: GroupId, group: Group) {
        self.creating.remove(&id);
        self.withheld.remove(&id);
        self.groups.insert(id, group);
        self.mark_dirty(id);
    }

    /// Drops a replica from the map and all indexes, and records its tombstone.
    pub(crate) fn remove(
        &mut self,
        id: GroupId,
        tombstone: ReplicaId,
        failure_detector: &mut FailureDetector,
    ) {
        self.tombstones.insert((id, tombstone));
        if let Some(mut group) = self.groups.remove(id) {
            self.timers.set(id, &mut group.scheduled.deadline, Instant::MAX);
            failure_detector.update(id, group.scheduled.quiescence.as_ref(), None);
            self.pending_writes -= group.scheduled.pending_writes;
        }
    }

    pub(crate) fn withhold(&mut self, id: GroupId) {
        self.withheld.insert(id);
    }

    pub(crate) fn withheld(&self) -> impl Iterator<Item = GroupId> {
        self.withheld.iter().copied()
    }
}

// Inputs and scheduling.
impl Replicas {
    /// Delivers a Raft message. Returns `false` if the group has no local replica.
    pub(crate) fn deliver(&mut self, id: GroupId, message: Message<Bytes>, now: Instant) -> bool {
        let Some(group) = self.groups.get_mut(id) else { return false };
        // A new replica is created only after the removed one is closed.
        if !group.is_removed() || group.member() == message.to {
            group.raft().receive(now, message);
            if group.consensus().has_output() {
                self.mark_dirty(id);
            }
        }
        true
    }

    /// Reports a log failure to every replica.
    pub(crate) fn persist_failed(&mut self, now: Instant) {
        for (id, group) in self.groups.iter_mut() {
            group.raft().persist_failed(now);
            insert_sorted(&mut self.dirty, id);
        }
    }

    /// Advances the catch-up of every replica. Returns whether any has applied more of its backlog.
    pub(crate) fn poll_replay(&mut self, now: Instant) -> bool {
        let mut has_progressed = false;
        for (_, group) in self.groups.iter_mut() {
            has_progressed |= group.poll_replay(now);
        }
        has_progressed
    }

    /// Notifies every replica that the node has finished starting.
    pub(crate) fn finish_starting(&mut self) {
        self.groups.iter_mut().for_each(|(_, group)| group.set_starting(false));
    }

    /// Includes a group in the next flush.
    pub(crate) fn mark_dirty(&mut self, id: GroupId) {
        insert_sorted(&mut self.dirty, id);
    }

    /// Takes the groups to flush, in order, if there are any. Pass the list to
    /// [`Replicas::recycle_dirty`] before marking another group.
    pub(crate) fn take_dirty(&mut self) -> Option<Vec<GroupId>> {
        (!self.dirty.is_empty()).then(|| std::mem::take(&mut self.dirty))
    }

    /// Reuses the allocation of a list from [`Replicas::take_dirty`].
    pub(crate) fn recycle_dirty(&mut self, mut flushed: Vec<GroupId>) {
        flushed.clear();
        self.dirty = flushed;
    }

    /// Updates the node-level indexes for a group: its next deadline, its quiescence and its
    /// pending write count.
    pub(crate) fn reindex(
        &mut self,
        id: GroupId,
        now: Instant,
        failure_detector: &mut FailureDetector,
    ) {
        let Some(group) = self.groups.get_mut(id) else { return };
        if !group.is_timer_valid(group.scheduled.deadline, now) {
            let deadline = group.next_deadline(now);
            self.timers.set(id, &mut group.scheduled.deadline, deadline);
        }
        if group.consensus().is_quiescent() != group.scheduled.quiescence.is_some() {
            let quiescence = group.quiescence();
            failure_detector.update(id, group.scheduled.quiescence.as_ref(), quiescence.as_ref());
            group.scheduled.quiescence = quiescence;
        }
        self.update_pending_writes(id);
    }

    pub(crate) fn update_pending_writes(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let pending = group.pending_writes();
        self.pending_writes += pending;
        self.pending_writes -= std::mem::replace(&mut group.scheduled.pending_writes, pending);
    }

    pub(crate) fn pending_writes(&self) -> usize {
        self.pending_writes
    }

    /// Returns the earliest deadline of any group.
    pub(crate) fn deadline(&self) -> Instant {
        self.timers.earliest()
    }

    /// Returns the groups whose deadline has passed, earliest first.
    pub(crate) fn due(&self, now: Instant) -> Vec<GroupId> {
        self.timers.due(now)
    }
}

fn insert_sorted(set: &mut Vec<GroupId>, id: GroupId) {
    if let Err(index) = set.binary_search(&id) {
        set.insert(index, id);
    }
}
