//! The shard controller: group 0's state machine, and the authority on slot ownership.
//!
//! The controller stores the configuration history and the active migrations. A migrating slot
//! changes owner at exactly one entry, [`Op::Commit`].
//!
//! Invariants
//! - The epoch increases by one for each change to the slot owners, groups or removed nodes, and
//!   never otherwise.
//! - At most one migration [locks](Move) a slot.
//! - An attempt either commits or aborts, and only while it is current. This fences requests from
//!   deposed leaders (rule "one owner").
//! - A migration is removed only after both groups have closed it.
//! - Applying is deterministic. Operator requests are deduplicated by session, and other operations
//!   by the attempt that they name.

mod command;
mod configuration;
mod history;
mod moves;
mod sessions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_types::codec::{DecodeError, Field, Reader, fields};
use kontiki_types::{
    CollectBTree, Epoch, GroupId, Incarnation, Index, LogTime, NodeId, SLOTS, Slot,
};

pub use command::{AfterAbort, Command, Op, Refusal, Reply, Resource, Session};
pub use configuration::{Configuration, GroupEntry, Observed, REMOVED_NODES_MAX};
pub use history::HISTORY_MAX;
pub use moves::{Aborted, CancelReason, Committed, Finished, Move, Phase, Side};
pub use sessions::{DEADLINE_MAX_MS, SESSIONS_MAX};

use crate::checksummed::{from_checked_bytes, to_checked_bytes};
use crate::injection::{InjectedBug, injected};
use crate::{Attempt, GroupRef, MoveId, SlotIncarnation, SlotSet, Tag};
use history::{Change, History};
use sessions::{DedupDecision, Sessions};

/// Maximum number of groups.
pub const GROUPS_MAX: usize = 4096;
/// Maximum number of nodes per group.
pub const NODES_PER_GROUP_MAX: usize = 32;
/// Maximum number of active migrations, including queued ones. Enough to migrate all slots in
/// batches of 4.
pub const MOVES_MAX: usize = 4096;
/// Maximum attempts per migration. More indicate a persistent failure.
pub const ATTEMPTS_MAX: u32 = 1000;
/// Maximum number of finished migrations whose outcome is retained.
pub const FINISHED_MAX: usize = 4096;

/// State encoding version.
const VERSION: u8 = 2;

/// The controller's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Controller {
    log_time: LogTime,
    history: History,
    observed: BTreeMap<GroupId, Observed>,
    moves: BTreeMap<MoveId, Move>,
    last_move: MoveId,
    finished: VecDeque<Finished>,
    sessions: Sessions,
}

fields!(Controller { log_time, history, observed, moves, last_move, finished, sessions });

/// The status of a migration at the controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MoveAnswer {
    /// The migration is active.
    UnderWay(Move),
    /// The migration has finished.
    Finished(Finished),
    /// The migration does not exist yet, or its outcome was discarded. Callers must not infer an
    /// outcome from this.
    Unknown,
}

impl Field for MoveAnswer {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::UnderWay(migration) => {
                out.push(1);
                migration.put(out);
            }
            Self::Finished(finished) => {
                out.push(2);
                finished.put(out);
            }
            Self::Unknown => out.push(3),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.byte()? {
            1 => Move::take(reader).map(Self::UnderWay),
            2 => Finished::take(reader).map(Self::Finished),
            3 => Ok(Self::Unknown),
            kind => Err(DecodeError::UnknownTag { what: "kind", tag: kind }),
        }
    }
}

impl Default for Controller {
    fn default() -> Self {
        Self::new()
    }
}

impl Controller {
    /// Creates a controller at epoch 0, with no groups and no owned slots.
    pub fn new() -> Self {
        Self {
            log_time: LogTime(0),
            history: History::new(),
            observed: BTreeMap::new(),
            moves: BTreeMap::new(),
            last_move: MoveId(0),
            finished: VecDeque::new(),
            sessions: Sessions::default(),
        }
    }

    /// Creates a controller at epoch 1 for a previously unsharded store, whose group owns all
    /// slots.
    pub fn adopting(group: GroupId, nodes: Vec<NodeId>) -> Self {
        let mut controller = Self::new();
        let entry = GroupEntry { joined: 0, nodes, is_leaving: false };
        controller.history.advance(Change {
            slots: vec![(SlotSet::all(), group)],
            groups: vec![(group, Some(entry))],
            gone: Vec::new(),
        });
        controller
    }

    /// Bootstraps a controller at epoch 1, with the slots divided evenly among `groups` by
    /// [`initial_slots`].
    pub fn bootstrap(groups: &[(GroupId, Vec<NodeId>)]) -> Self {
        let mut controller = Self::new();
        let count = groups.len();
        let slots = groups.iter().enumerate();
        let entry = |nodes: &Vec<NodeId>| {
            Some(GroupEntry { joined: 0, nodes: nodes.clone(), is_leaving: false })
        };
        controller.history.advance(Change {
            slots: slots.map(|(index, (id, _))| (initial_slots(index, count), *id)).collect(),
            groups: groups.iter().map(|(id, nodes)| (*id, entry(nodes))).collect(),
            gone: Vec::new(),
        });
        controller
    }

    /// Applies an operation without a session. The host's log must deduplicate it.
    pub fn decide(&mut self, index: Index, time: LogTime, op: &Op) -> Reply {
        self.log_time = self.log_time.max(time);
        self.reply(index, op)
    }

    /// Applies the entry at `index`. Indexes must increase between calls.
    pub fn apply(&mut self, index: Index, command: &Command) -> Reply {
        self.log_time = self.log_time.max(command.stamp);
        let Some(session) = &command.session else {
            if command.op.needs_session() {
                return Reply::Refused { why: Refusal::NoSession };
            }
            return self.reply(index, &command.op);
        };
        match self.sessions.check(session, self.log_time) {
            DedupDecision::Answer(reply) => reply,
            DedupDecision::Execute => {
                let reply = self.reply(index, &command.op);
                self.sessions.record(session, &reply);
                reply
            }
        }
    }

    /// Returns the current configuration.
    pub fn configuration(&self) -> &Configuration {
        self.history.latest()
    }

    /// Returns the configuration at `epoch`, or `None` if it does not exist yet or is older than
    /// [`Controller::oldest`].
    pub fn configuration_at(&self, epoch: Epoch) -> Option<Configuration> {
        self.history.at(epoch)
    }

    /// Returns the oldest retained epoch.
    pub fn oldest(&self) -> Epoch {
        self.history.oldest()
    }

    /// Returns the active migrations in creation order.
    pub fn moves(&self) -> impl ExactSizeIterator<Item = &Move> {
        self.moves.values()
    }

    /// Returns the status of a migration.
    pub fn move_status(&self, id: MoveId) -> MoveAnswer {
        if let Some(migration) = self.moves.get(&id) {
            return MoveAnswer::UnderWay(migration.clone());
        }
        let finished = self.finished.iter().find(|finished| finished.id == id);
        finished.map_or(MoveAnswer::Unknown, |finished| MoveAnswer::Finished(*finished))
    }

    /// Returns a group's last reported membership.
    pub fn observed(&self, group: GroupId) -> Option<&Observed> {
        self.observed.get(&group)
    }

    /// Returns the last reported membership of every group.
    pub fn all_observed(&self) -> &BTreeMap<GroupId, Observed> {
        &self.observed
    }

    /// Returns the log time.
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Encodes the state, with a version and a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        to_checked_bytes(VERSION, self)
    }

    /// Decodes the output of [`Controller::to_bytes`].
    ///
    /// # Errors
    /// [`DecodeError`] if the input is corrupt or has another version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state: Self = from_checked_bytes(VERSION, bytes)?;
        let known =
            |(id, migration): (&MoveId, &Move)| *id == migration.tag.id && *id <= state.last_move;
        if !state.history.is_consistent() || !state.moves.iter().all(known) {
            return Err(DecodeError::Broken("inconsistent controller state"));
        }
        Ok(state)
    }

    fn reply(&mut self, index: Index, op: &Op) -> Reply {
        match self.execute(index, op) {
            Ok(first) => {
                self.remove_departed_groups();
                let epoch = self.configuration().epoch;
                match first {
                    Some(first) => Reply::Planned { first, epoch },
                    None => Reply::Done { epoch },
                }
            }
            Err(reason) => Reply::Refused { why: reason },
        }
    }

    /// Executes an operation. For a plan, returns the id of its first migration.
    fn execute(&mut self, index: Index, op: &Op) -> Result<Option<MoveId>, Refusal> {
        match op {
            Op::Join { groups } => self.join(index, groups)?,
            Op::Leave { groups } => self.leave(groups)?,
            Op::Want { group, instead_of: expected, nodes } => {
                self.set_placement(*group, expected, nodes)?
            }
            Op::Observe { group, at, nodes } => {
                self.check_ref(*group)?;
                check_nodes(nodes)?;
                if self.observed.get(&group.id).is_none_or(|known| known.at < *at) {
                    self.observed.insert(group.id, Observed { at: *at, nodes: nodes.clone() });
                }
            }
            Op::Plan { at, parts } => return self.plan(index, *at, parts).map(Some),
            Op::Commit { tag } => self.commit(*tag)?,
            Op::Abort { tag, then, why: reason } => self.abort(index, *tag, *then, *reason)?,
            Op::Closed { tag, side } => self.close(*tag, *side)?,
            Op::Forget { node, incarnation } => self.remove_node(*node, *incarnation)?,
            Op::Split { tag, keep } => self.split(index, *tag, keep)?,
        }
        Ok(None)
    }

    fn join(&mut self, index: Index, groups: &[(GroupId, Vec<NodeId>)]) -> Result<(), Refusal> {
        let ids: BTreeSet<GroupId> = groups.iter().map(|(id, _)| *id).collect_btree();
        if groups.is_empty() || ids.len() < groups.len() || ids.contains(&GroupId(0)) {
            return Err(Refusal::Malformed);
        }
        let mut changed = Vec::new();
        for (id, nodes) in groups {
            check_nodes(nodes)?;
            let joined = match self.configuration().group(*id) {
                Some(group) if !group.is_leaving => {
                    return Err(Refusal::GroupExists { group: *id });
                }
                Some(group) => group.joined,
                None => index.0,
            };
            let entry = GroupEntry { joined, nodes: nodes.clone(), is_leaving: false };
            changed.push((*id, Some(entry)));
        }
        let new = groups.iter().filter(|(id, _)| self.configuration().group(*id).is_none());
        if self.configuration().groups.len() + new.count() > GROUPS_MAX {
            return Err(Refusal::TooMany { what: Resource::Groups, most: GROUPS_MAX as u64 });
        }
        self.history.advance(Change { groups: changed, ..Change::default() });
        Ok(())
    }

    fn leave(&mut self, groups: &[GroupId]) -> Result<(), Refusal> {
        let ids: BTreeSet<GroupId> = groups.iter().copied().collect_btree();
        if groups.is_empty() || ids.len() < groups.len() {
            return Err(Refusal::Malformed);
        }
        let mut changed = Vec::new();
        for id in groups {
            let group = self.configuration().group(*id).ok_or(Refusal::NoGroup { group: *id })?;
            if group.is_leaving {
                return Err(Refusal::Leaving { group: *id });
            }
            changed.push((*id, Some(GroupEntry { is_leaving: true, ..group.clone() })));
        }
        let stays = |(id, group): (GroupId, &GroupEntry)| !group.is_leaving && !ids.contains(&id);
        if !self.configuration().groups().any(stays) {
            return Err(Refusal::LastGroup);
        }
        self.history.advance(Change { groups: changed, ..Change::default() });
        Ok(())
    }

    fn set_placement(
        &mut self,
        group: GroupRef,
        expected: &[NodeId],
        nodes: &[NodeId],
    ) -> Result<(), Refusal> {
        let entry = self.check_ref(group)?;
        check_nodes(nodes)?;
        if entry.nodes != expected {
            return Err(Refusal::WishChanged { group: group.id });
        }
        let entry = GroupEntry { nodes: nodes.to_vec(), ..entry.clone() };
        let groups = vec![(group.id, Some(entry))];
        self.history.advance(Change { groups, ..Change::default() });
        Ok(())
    }

    fn plan(
        &mut self,
        index: Index,
        expected_epoch: Option<Epoch>,
        parts: &[(SlotSet, GroupId)],
    ) -> Result<MoveId, Refusal> {
        let configuration = self.configuration();
        let epoch = configuration.epoch;
        if expected_epoch.is_some_and(|expected_epoch| expected_epoch != epoch) {
            return Err(Refusal::OtherEpoch { epoch });
        }
        if parts.is_empty() || parts.iter().any(|(slots, _)| slots.is_empty()) {
            return Err(Refusal::Malformed);
        }
        if self.moves.len() + parts.len() > MOVES_MAX {
            return Err(Refusal::TooMany { what: Resource::Moves, most: MOVES_MAX as u64 });
        }
        // Validate every part before changing any state, so that the plan is atomic.
        let mut opened: Vec<Move> = Vec::new();
        for (slots, to) in parts {
            let group = configuration.group(*to).ok_or(Refusal::NoGroup { group: *to })?;
            if group.is_leaving {
                return Err(Refusal::Leaving { group: *to });
            }
            let locked = self.moves.values().filter(|other| other.locks()).chain(&opened);
            for other in locked {
                if let Some(slot) = other.slots.first_common(slots) {
                    return Err(Refusal::InMove { slot, id: other.tag.id });
                }
            }
            let owner = configuration.common_owner(slots);
            let from = owner.map_err(|slot| Refusal::TwoOwners { slot })?;
            if from == Some(*to) {
                return Err(Refusal::AlreadyThere { group: *to });
            }
            let id = MoveId(self.last_move.0 + 1 + opened.len() as u64);
            opened.push(Move {
                tag: Tag { epoch, id, attempt: Attempt::FIRST },
                slots: slots.clone(),
                from: from.and_then(|from| configuration.group_ref(from)),
                to: GroupRef { id: *to, joined: group.joined },
                incarnation: SlotIncarnation(index.0),
                phase: Phase::Planned,
                source_closed: false,
                target_closed: false,
                opened: self.log_time,
                part_of: id,
            });
        }
        let first = self.last_move.0 + 1;
        // Unowned slots have no source and nothing to copy, so their migrations commit immediately.
        let mut assigned = Vec::new();
        for mut new in opened {
            if new.from.is_none() {
                new.phase = Phase::Committed;
                new.source_closed = true;
                assigned.push((new.slots.clone(), new.to.id));
            }
            self.last_move = new.tag.id;
            self.moves.insert(new.tag.id, new);
        }
        if !assigned.is_empty() {
            self.history.advance(Change { slots: assigned, ..Change::default() });
        }
        Ok(MoveId(first))
    }

    /// Returns the migration if `tag` is its current, undecided attempt.
    fn current_attempt(&mut self, tag: Tag) -> Result<&mut Move, Refusal> {
        let id = tag.id;
        let migration = self.moves.get_mut(&id).ok_or(Refusal::NoMove { id })?;
        let is_current = migration.tag == tag || injected(InjectedBug::CommitOfOldAttempt);
        if is_current && matches!(migration.phase, Phase::Planned) {
            Ok(migration)
        } else {
            Err(Refusal::NotCurrent { id })
        }
    }

    fn commit(&mut self, tag: Tag) -> Result<(), Refusal> {
        let migration = self.current_attempt(tag)?;
        migration.phase = Phase::Committed;
        let slots = vec![(migration.slots.clone(), migration.to.id)];
        self.history.advance(Change { slots, ..Change::default() });
        Ok(())
    }

    fn abort(
        &mut self,
        index: Index,
        tag: Tag,
        then: AfterAbort,
        reason: CancelReason,
    ) -> Result<(), Refusal> {
        let (epoch, now) = (self.configuration().epoch, self.log_time);
        let migration = self.current_attempt(tag)?;
        match then {
            AfterAbort::Cancel => migration.phase = Phase::Cancelled { why: reason },
            AfterAbort::Retry if migration.tag.attempt.0 >= ATTEMPTS_MAX => {
                migration.phase = Phase::Cancelled { why: reason };
            }
            AfterAbort::Retry => {
                migration.tag =
                    Tag { epoch, attempt: migration.tag.attempt.next(), ..migration.tag };
                migration.incarnation = SlotIncarnation(index.0);
                migration.opened = now;
            }
        }
        Ok(())
    }

    /// Splits a migration. Both halves get new attempts, which fences delayed entries of the
    /// original attempt.
    fn split(&mut self, index: Index, tag: Tag, keep: &SlotSet) -> Result<(), Refusal> {
        let (epoch, now) = (self.configuration().epoch, self.log_time);
        if self.moves.len() >= MOVES_MAX {
            return Err(Refusal::TooMany { what: Resource::Moves, most: MOVES_MAX as u64 });
        }
        let last = self.last_move;
        let migration = self.current_attempt(tag)?;
        if migration.tag.attempt.0 >= ATTEMPTS_MAX {
            return Err(Refusal::TooMany { what: Resource::Attempts, most: ATTEMPTS_MAX.into() });
        }
        let rest = migration.slots.without(keep);
        if keep.is_empty() || rest.is_empty() || rest.len() + keep.len() != migration.slots.len() {
            return Err(Refusal::Malformed);
        }
        let id = MoveId(last.0 + 1);
        let (attempt, incarnation) = (migration.tag.attempt.next(), SlotIncarnation(index.0));
        migration.tag = Tag { epoch, attempt, ..migration.tag };
        (migration.slots, migration.incarnation, migration.opened) =
            (keep.clone(), incarnation, now);
        let tag = Tag { epoch, id, attempt: Attempt::FIRST };
        let other = Move { tag, slots: rest, ..migration.clone() };
        self.last_move = id;
        self.moves.insert(id, other);
        Ok(())
    }

    fn close(&mut self, tag: Tag, side: Side) -> Result<(), Refusal> {
        let id = tag.id;
        let migration = self.moves.get_mut(&id).ok_or(Refusal::NoMove { id })?;
        if migration.tag != tag || matches!(migration.phase, Phase::Planned) {
            return Err(Refusal::NotCurrent { id });
        }
        match side {
            Side::Source => migration.source_closed = true,
            Side::Target => migration.target_closed = true,
        }
        let is_done = matches!(migration.phase, Phase::Committed);
        if migration.is_closed() {
            self.moves.remove(&id);
            let epoch = self.configuration().epoch;
            self.finished.push_back(Finished { id, is_done, epoch });
            if self.finished.len() > FINISHED_MAX {
                self.finished.pop_front();
            }
        }
        Ok(())
    }

    fn remove_node(&mut self, node: NodeId, incarnation: Incarnation) -> Result<(), Refusal> {
        let wanted = self.configuration().groups().map(|(id, group)| (id, &group.nodes));
        let observed = self.observed.iter().map(|(id, observed)| (*id, &observed.nodes));
        let needs = wanted.chain(observed).find(|(_, nodes)| nodes.contains(&node));
        if let Some((group, _)) = needs {
            return Err(Refusal::NodeInUse { node, group });
        }
        if !self.configuration().is_removed(node, incarnation) {
            let removed = vec![(node, incarnation)];
            self.history.advance(Change { gone: removed, ..Change::default() });
        }
        Ok(())
    }

    /// Removes departing groups that own no slots and take part in no migration.
    fn remove_departed_groups(&mut self) {
        let configuration = self.configuration();
        let leaving = configuration.groups().filter(|(_, group)| group.is_leaving);
        let removed: Vec<GroupId> = leaving
            .map(|(id, _)| id)
            .filter(|id| configuration.slots_of(Some(*id)).is_empty())
            .filter(|id| {
                let needs = |migration: &Move| {
                    migration.to.id == *id || migration.from.is_some_and(|from| from.id == *id)
                };
                !self.moves.values().any(needs)
            })
            .collect();
        for id in removed {
            self.observed.remove(&id);
            let groups = vec![(id, None)];
            self.history.advance(Change { groups, ..Change::default() });
        }
    }

    fn check_ref(&self, group: GroupRef) -> Result<&GroupEntry, Refusal> {
        let entry = self.configuration().group(group.id);
        let entry = entry.filter(|entry| entry.joined == group.joined);
        entry.ok_or(Refusal::NoGroup { group: group.id })
    }
}

/// Returns the initial slots of group `index` out of `count`: a contiguous range, equal in size to
/// the others within one slot.
pub fn initial_slots(index: usize, count: usize) -> SlotSet {
    let first = |index: usize| (usize::from(SLOTS) * index).checked_div(count).unwrap_or_default();
    (first(index)..first(index + 1)).filter_map(|slot| Slot::new(slot.try_into().ok()?)).collect()
}

fn check_nodes(nodes: &[NodeId]) -> Result<(), Refusal> {
    if nodes.len() > NODES_PER_GROUP_MAX {
        return Err(Refusal::TooMany { what: Resource::Nodes, most: NODES_PER_GROUP_MAX as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
