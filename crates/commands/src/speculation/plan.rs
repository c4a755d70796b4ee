//! The result of a speculative execution: a read set, effects and locks for each group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::codec::Field;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, CollectBTree, GroupId, LogTime, Slot};
use kontiki_values::Reply;

use super::overlay::{Overlay, ReadSet};
use super::reads::Source;
use crate::command::Write;
use crate::command::txn::encoding::encode_field;
use crate::command::txn::locks::{Footprint, LockSet};
use crate::command::txn::protocol::{Part, Reads};
use crate::command::txn::writes::Assign;
use crate::{Run, ScriptEffects, WriteRequest};

/// Everything needed to commit a batch.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The timestamp of the batch's entries: that of the execution, or a later time up to which it
    /// has seen keys expire.
    pub timestamp: LogTime,
    /// The coordinator's part, whose payload is a [`ScriptEffects`].
    pub own: PlannedPart,
    /// The keyspace version that the coordinator must still have.
    pub keyspace: Option<u64>,
    /// The participants' parts, whose payloads are [`Part`]s.
    pub participants: BTreeMap<GroupId, PlannedPart>,
    /// Whether the batch is rejected when the store exceeds `maxmemory`.
    pub needs_memory: bool,
    /// Whether a script has called `TIME`.
    pub has_read_time: bool,
}

/// A group's share of a [`Plan`].
#[derive(Clone, Debug, Default)]
pub struct PlannedPart {
    /// The keys that it reads or writes.
    pub locks: LockSet,
    /// A slot of the group, for the completion records of the protocol's steps.
    pub slot: Slot,
    /// Whether its writes can only delete.
    pub frees: bool,
    /// See [`Part::valid_until`]. `None` for a group in which the batch has no keys.
    pub valid_until: Option<LogTime>,
    /// The encoded read set and writes.
    pub payload: Bytes,
}

impl Plan {
    /// Returns a plan that only stores `reply` as the result of `request`. Every copy of the request
    /// then gets this answer, so an error can promise that nothing was written.
    pub fn answering(request: &WriteRequest, reply: Reply, now: LogTime) -> Self {
        let runs = vec![Run::new(request, Vec::new(), reply)];
        let payload = encode_field(&script_effects(Reads::default(), runs, now));
        Self {
            timestamp: now,
            own: PlannedPart { slot: request.slot, frees: true, payload, ..PlannedPart::default() },
            keyspace: None,
            participants: BTreeMap::new(),
            needs_memory: false,
            has_read_time: false,
        }
    }
}

/// The writes of a batch that have succeeded.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) changes: Overlay,
    pub(super) reads: ReadSet,
    /// The replies, with the effects on the coordinator.
    pub(super) runs: Vec<Run>,
    /// The effects on the participants.
    remote: BTreeMap<GroupId, Vec<(ClientId, Write)>>,
    /// The cached scripts whose recency has been checked.
    pub(super) used_scripts: BTreeSet<Bytes>,
    pub(super) effort: u64,
    /// Whether a full store would have rejected one of the writes.
    pub(super) needs_memory: bool,
    /// Whether a script has called `TIME`.
    pub(super) has_read_time: bool,
}

impl Batch {
    pub(super) fn add(
        &mut self,
        changes: Overlay,
        reads: ReadSet,
        client: ClientId,
        remote: Vec<(GroupId, Write)>,
    ) {
        self.changes.merge(changes);
        self.reads.extend(reads);
        for (group, write) in remote {
            self.remote.entry(group).or_default().push((client, write));
        }
    }

    pub(super) fn into_plan(mut self, source: &Source<'_>, now: LogTime) -> Option<Plan> {
        let slot = self.runs.first()?.slot;
        let valid_until = source.valid_until.get();
        // Free the values before the effects are copied into the payloads.
        self.changes = Overlay::default();
        let mut reads = reads_by_group(std::mem::take(&mut self.reads));
        let own_reads = reads.remove(&source.own).unwrap_or_default();
        let own_writes = self.runs.iter().flat_map(|run| &run.commands);
        let own_capacity = payload_capacity(own_writes.clone());
        let mut own =
            PlannedPart { slot, ..planned_part(&own_reads, own_writes, now, valid_until) };
        let keyspace = own_reads.keyspace;
        own.payload = encode_payload(script_effects(own_reads, self.runs, now), own_capacity);
        if injected(InjectedBug::ReadersUnprepared) {
            reads.retain(|group, _| self.remote.contains_key(group));
        }
        for group in self.remote.keys() {
            reads.entry(*group).or_default();
        }
        let participants = reads.into_iter().map(|(group, reads)| {
            let writes = self.remote.remove(&group).unwrap_or_default();
            let mut planned =
                planned_part(&reads, writes.iter().map(|(_, write)| write), now, valid_until);
            planned.slot = if let LockSet::Keys(keys) = &planned.locks
                && let Some(key) = keys.first()
            {
                Slot::of(key)
            } else {
                source.any_slot_of(group)
            };
            let capacity = payload_capacity(writes.iter().map(|(_, write)| write));
            let part = Part { now, valid_until: planned.valid_until, reads, writes };
            planned.payload = encode_payload(part, capacity);
            (group, planned)
        });
        Some(Plan {
            timestamp: source.horizon.get(),
            own,
            keyspace,
            participants: participants.collect_btree(),
            needs_memory: self.needs_memory,
            has_read_time: self.has_read_time,
        })
    }
}

/// Returns a buffer size for a payload with whole values. Growing the buffer would copy them.
fn payload_capacity<'a>(writes: impl Iterator<Item = &'a Write>) -> usize {
    let values = writes.filter_map(|write| write.data::<Assign>()?.value.as_ref());
    values.map(|value| value.encoding.len()).sum::<usize>() / 8 * 9
}

fn encode_payload(payload: impl Field, capacity: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(capacity);
    payload.put(&mut bytes);
    bytes.into()
}

fn script_effects(
    Reads { keys, versions, scripts, .. }: Reads,
    runs: Vec<Run>,
    now: LogTime,
) -> ScriptEffects {
    ScriptEffects { now, directly_after: None, keys, versions, scripts, runs }
}

fn reads_by_group(reads: ReadSet) -> BTreeMap<GroupId, Reads> {
    let mut groups: BTreeMap<GroupId, Reads> = BTreeMap::new();
    for (key, read) in reads.keys {
        groups.entry(read.group).or_default().keys.push((key, read.version));
    }
    for (group, key, version) in reads.versions {
        groups.entry(group).or_default().versions.push((key, version));
    }
    for ((group, sha1), is_cached) in reads.scripts {
        groups.entry(group).or_default().scripts.push((sha1, is_cached));
    }
    for (group, version) in reads.keyspaces {
        groups.entry(group).or_default().keyspace = Some(version);
    }
    groups
}

/// Returns a part with its locks, but without slot and payload.
fn planned_part<'a>(
    reads: &Reads,
    writes: impl Iterator<Item = &'a Write>,
    now: LogTime,
    valid_until: Option<LogTime>,
) -> PlannedPart {
    let mut locks = if reads.keyspace.is_some() { LockSet::Group } else { LockSet::default() };
    if !injected(InjectedBug::ReadsUnlocked) {
        reads.keys.iter().for_each(|(key, _)| locks.insert(key));
        reads.versions.iter().for_each(|(key, _)| locks.insert(key));
    }
    let (mut frees, mut previous) = (true, None);
    for write in writes {
        write.each_key(&mut |key| {
            // A script's consecutive commands tend to use the same key.
            if previous.replace(key) != Some(key) {
                locks.insert(key);
            }
        });
        frees &= write.only_frees(now);
    }
    let valid_until = valid_until.filter(|_| !locks.is_empty());
    PlannedPart { locks, frees, valid_until, ..PlannedPart::default() }
}

/// Returns the footprint of one write.
pub(super) fn footprint(reads: &ReadSet, effects: &[(GroupId, Write)]) -> Footprint {
    let mut footprint = Footprint::default();
    reads.keys.iter().for_each(|(key, read)| footprint.in_group(read.group).insert(key));
    for (group, _) in reads.scripts.keys() {
        footprint.in_group(*group);
    }
    for (group, write) in effects {
        let locks = footprint.in_group(*group);
        write.each_key(&mut |key| locks.insert(key));
    }
    reads.keyspaces.keys().for_each(|group| *footprint.in_group(*group) = LockSet::Group);
    footprint
}
