//! Scatter-gather execution of commands that span groups.
//!
//! A command that need not be atomic is split into parts. Under `cross-slot = "refuse"`, `MGET`,
//! `EXISTS`, `TOUCH`, `DEL` and `UNLINK` are split by slot. `SCAN`, and a cluster client's commands on
//! the whole keyspace, are split by group: each part's answer lists the slots that the group did not
//! serve, and those are requested again (rule "many slots").
//!
//! Each part of a write has its own sequence number. The command is linearizable per key, but not
//! atomic as a whole.
//!
//! `WATCH` reads versions the same way. A part with an absent key follows up with a write that sets
//! watch markers (rule "key versions").

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki_commands::command::keyspace::{DbSize, Flush, Keys, RandomKey, ScanRequest};
use kontiki_commands::command::txn::watch::{ABSENT_VERSION, WatchAbsent};
use kontiki_commands::command::{
    Gather, Parsed, Read, ScanPosition, SlotRanges, Spread, Write, parse_ranges,
};
use kontiki_routing::{Failure, Request, RequestBody, Response, RoutingTable, Target};
use kontiki_types::{GroupId, NodeId, SLOTS, Seq, Slot};
use kontiki_values::Reply;

use super::coordinated::SCRIPT_SEARCH_GROUPS_MAX;
use super::validator::split_keys;
use super::{GATEWAY, Operation, OperationContext, Progress, has_atomic_keyspace_reads};
use crate::connection::reply::errors::error;
use crate::connection::reply::size::limit_size;

/// Maximum parts in flight per command.
pub(crate) const PARTS_MAX: usize = 256;

/// Maximum requests per `SCAN` while it has found fewer keys than its `COUNT`.
const SCAN_STEPS_MAX: usize = 16;

/// The accumulator that merges the parts' answers.
#[derive(Debug)]
enum Merge {
    /// `DEL`, `UNLINK`, `EXISTS` and `TOUCH`: the sum.
    Sum(i64),
    /// `MGET`: the values in key order.
    Values(Vec<Reply>),
    /// `WATCH`: the versions in key order.
    Watch(Watch),
    /// `DBSIZE` and similar: the sum. Answers list the remaining slots.
    Count(i64),
    /// `KEYS` and similar: the concatenation. Answers list the remaining slots.
    Keys { found: Vec<Reply>, pattern: Option<Bytes>, limit: u64 },
    /// `FLUSHALL`. Answers list the remaining slots.
    Flush,
    /// `SCRIPT` subcommands: the groups' combined reply. A script exists if all groups have it, or
    /// any group if `one_will_do`.
    Scripts { found: Option<Reply>, any_suffices: bool },
    /// `RANDOMKEY`: the key from the first non-empty group. `next` holds the targets left to try.
    Random { choice: u64, next: VecDeque<Target>, found: Option<Reply> },
    /// `SCAN`, which continues while it has found too few keys.
    Scan(Scan),
}

#[derive(Debug)]
struct Watch {
    keys: Vec<Bytes>,
    /// The keys' versions, which are nil until they have been read.
    versions: Vec<Reply>,
    /// The target of all keys, unless they are split by slot.
    to: Option<Target>,
}

#[derive(Debug)]
struct Scan {
    request: ScanRequest,
    /// Restricts the scan to the slots that this node leads.
    node: Option<NodeId>,
    steps: usize,
    found: Vec<Reply>,
    cursor: u64,
}

#[derive(Debug)]
struct ScatterPart {
    /// The request to send; `None` once it is sent.
    request: Option<(Parsed, Target)>,
    /// Sequence number of the write in flight.
    seq: Option<Seq>,
    is_done: bool,
    /// For `MGET`, the positions of this part's values.
    positions: Vec<usize>,
}

/// A scatter-gather command.
#[derive(Debug)]
pub(crate) struct ScatterGather {
    merge: Merge,
    parts: Vec<ScatterPart>,
    /// Parts with a request to send.
    unsent: VecDeque<usize>,
    /// Number of parts in flight.
    in_flight: usize,
    is_write: bool,
    /// The database, if the command is confined to one.
    database: Option<u8>,
    /// Whether any part of a write has been, or may have been, applied.
    is_applied: bool,
    failed: usize,
    first_failure: Option<Bytes>,
}

impl ScatterGather {
    fn new(merge: Merge, is_write: bool, requests: Vec<(Parsed, Target, Vec<usize>)>) -> Self {
        let part = |(parsed, to, positions)| ScatterPart {
            request: Some((parsed, to)),
            seq: None,
            is_done: false,
            positions,
        };
        let parts: Vec<ScatterPart> = requests.into_iter().map(part).collect();
        Self {
            merge,
            unsent: (0..parts.len()).collect(),
            parts,
            in_flight: 0,
            is_write,
            database: None,
            is_applied: false,
            failed: 0,
            first_failure: None,
        }
    }

    /// Splits a multi-slot command by slot. Returns `None` if it must be atomic.
    pub(crate) fn by_slot(command: &Parsed) -> Option<Self> {
        let Spread::BySlot { part, gather } = command.spread() else { return None };
        let keys: Vec<Bytes> = command.keys().into_iter().cloned().collect();
        let merge = match gather {
            Gather::Sum => Merge::Sum(0),
            Gather::Values => Merge::Values(vec![Reply::Nil; keys.len()]),
        };
        let part = |keys| part(keys).with_no_touch(command.is_no_touch());
        Some(Self::in_slots(merge, matches!(command, Parsed::Write(_)), keys, part))
    }

    /// Builds a `WATCH`, which is split by slot unless all keys go `to` one group.
    pub(crate) fn watch(keys: Vec<Bytes>, to: Option<Target>) -> Self {
        let read = |keys| Parsed::Read(Read::Versions { keys });
        let count = keys.len();
        let merge =
            Merge::Watch(Watch { keys: keys.clone(), versions: vec![Reply::Nil; count], to });
        match to {
            Some(to) => Self::new(merge, false, vec![(read(keys), to, (0..count).collect())]),
            None => Self::in_slots(merge, false, keys, read),
        }
    }

    fn in_slots(
        merge: Merge,
        is_write: bool,
        keys: Vec<Bytes>,
        make_command: impl Fn(Vec<Bytes>) -> Parsed,
    ) -> Self {
        let requests = split_keys(&keys, Slot::of)
            .into_iter()
            .map(|(slot, (keys, positions))| (make_command(keys), Target::Slot(slot), positions))
            .collect();
        Self::new(merge, is_write, requests)
    }

    /// Splits a whole-keyspace command by group, optionally restricted to the groups led by `node`.
    /// Returns `None` for any other command.
    pub(crate) fn by_group(
        command: &Parsed,
        routing: &RoutingTable,
        node: Option<NodeId>,
    ) -> Option<Self> {
        let merge = if let Spread::EachGroup = command.spread() {
            return Some(Self::in_each_group(command, routing));
        } else if let Some(scan) = ScanRequest::of(command) {
            let from = scan.from;
            return Some(Self::scan(Scan::new(scan, node), from, routing));
        } else if let Some(RandomKey { choice }) = command.data() {
            return Some(Self::random(*choice, routing, node));
        } else if let Some(Keys { pattern }) = command.data() {
            Merge::Keys { found: Vec::new(), pattern: Some(pattern.clone()), limit: u64::MAX }
        } else if command.data::<DbSize>().is_some() {
            Merge::Count(0)
        } else if command.data::<Flush>().is_some() {
            Merge::Flush
        } else {
            return None;
        };
        let parts = slots_by_group(routing, node).into_values();
        Some(Self::over_slots(merge, parts.map(|slots| (slots, None)).collect()))
    }

    fn in_each_group(command: &Parsed, routing: &RoutingTable) -> Self {
        let first_slots =
            slots_by_group(routing, None).into_values().filter_map(|slots| slots.first().copied());
        let requests = first_slots
            .map(|(first_slot, _)| (command.clone(), Target::Slot(first_slot), Vec::new()));
        let requests: Vec<_> = requests.collect();
        // A gateway looks for a missing script in at most `SCRIPT_SEARCH_GROUPS_MAX` other groups.
        let merge = Merge::Scripts {
            found: None,
            any_suffices: requests.len() <= SCRIPT_SEARCH_GROUPS_MAX + 1,
        };
        Self::new(merge, matches!(command, Parsed::Write(_)), requests)
    }

    fn over_slots(merge: Merge, parts: Vec<(SlotRanges, Option<Target>)>) -> Self {
        let requests = parts.into_iter().map(|(slots, to)| {
            let first_slot = slots.first().map_or(Slot::default(), |(first, _)| *first);
            (merge.command_for(slots), to.unwrap_or(Target::Slot(first_slot)), Vec::new())
        });
        let requests = requests.collect();
        let is_write = matches!(merge, Merge::Flush);
        Self::new(merge, is_write, requests)
    }

    /// Builds a `CLUSTER COUNTKEYSINSLOT`.
    pub(crate) fn count(slot: Slot, to: Target) -> Self {
        Self::over_slots(Merge::Count(0), vec![(vec![(slot, slot)], Some(to))])
    }

    /// Builds a `CLUSTER GETKEYSINSLOT`.
    pub(crate) fn keys(slot: Slot, limit: u64, to: Target) -> Self {
        let merge = Merge::Keys { found: Vec::new(), pattern: None, limit };
        Self::over_slots(merge, vec![(vec![(slot, slot)], Some(to))])
    }

    /// Builds a `RANDOMKEY`. Groups are tried in turn, starting with the owner of a random slot,
    /// which weights them by their slot counts.
    fn random(choice: u64, routing: &RoutingTable, node: Option<NodeId>) -> Self {
        let mut groups: VecDeque<GroupId> =
            slots_by_group(routing, node).into_keys().flatten().collect();
        let slot = Slot::new((choice % u64::from(SLOTS)) as u16);
        let first = slot.and_then(|slot| routing.owner(slot));
        if let Some(index) = groups.iter().position(|group| Some(*group) == first) {
            groups.rotate_left(index);
        }
        let mut next: VecDeque<Target> = groups.into_iter().map(Target::Group).collect();
        // A key that moves between groups can evade them all. Only an atomic read proves that none exists.
        next.extend((node.is_none() && has_atomic_keyspace_reads(routing)).then_some(GATEWAY));
        let read = RandomKey { choice: remix(choice) };
        let requests = next.pop_front().map(|to| (read.into(), to, Vec::new()));
        let merge = Merge::Random { choice: remix(choice), next, found: None };
        Self::new(merge, false, requests.into_iter().collect())
    }

    fn scan(scan: Scan, from: ScanPosition, routing: &RoutingTable) -> Self {
        let requests = scan.request_from(from, routing).map(|(read, to)| (read, to, Vec::new()));
        Self::new(Merge::Scan(scan), false, requests.into_iter().collect())
    }

    /// Returns the next part to send, unless too many are in flight.
    fn next_request(&mut self) -> Option<(usize, Parsed, Target)> {
        if self.in_flight >= PARTS_MAX {
            return None;
        }
        let index = self.unsent.pop_front()?;
        let (parsed, to) = self.parts.get_mut(index)?.request.take()?;
        self.in_flight += 1;
        let parsed = match self.database {
            Some(database) => parsed.in_database(database),
            None => parsed,
        };
        Some((index, parsed, to))
    }

    /// Sets the database that the command operates on.
    pub(crate) fn in_database(self, database: Option<u8>) -> Self {
        Self { database, ..self }
    }

    /// Marks a part as answered, and returns its sequence number, if any. Returns `None` if the
    /// part was not in flight.
    fn complete_part(&mut self, index: usize) -> Option<Option<Seq>> {
        let part =
            self.parts.get_mut(index).filter(|part| part.request.is_none() && !part.is_done)?;
        part.is_done = true;
        self.in_flight = self.in_flight.saturating_sub(1);
        Some(part.seq.take())
    }

    /// Records a failed part, and cancels the parts not yet sent.
    fn failed(&mut self, line: &[u8], may_be_applied: bool) {
        self.failed += 1 + self.unsent.len();
        self.unsent.clear();
        self.is_applied |= may_be_applied;
        self.first_failure.get_or_insert_with(|| Bytes::copy_from_slice(line));
    }

    /// Merges a part's reply, and schedules a follow-up request if needed.
    fn on_reply(&mut self, index: usize, reply: Reply, routing: &RoutingTable) {
        // For `SCRIPT KILL`, one group may have a running script while the others have none.
        let is_counted = |line: &[u8]| line.starts_with(b"NOTBUSY ");
        if let Reply::Error(line) = &reply
            && !is_counted(line)
        {
            return self.failed(line, false);
        }
        if let (Merge::Count(_), Reply::Array(parts)) = (&self.merge, &reply)
            && let Some(Reply::Error(line)) = parts.first()
        {
            return self.failed(line, false);
        }
        self.is_applied |= self.is_write;
        let Some(part) = self.parts.get_mut(index) else { return };
        match self.merge.merge_reply(reply, &part.positions, routing) {
            Ok(None) => {}
            Ok(Some(follow_up)) if self.first_failure.is_none() => {
                self.schedule_follow_up(index, follow_up)
            }
            Ok(Some(_)) => self.failed += 1,
            Err(Unexpected) => self.failed(b"ERR unexpected reply from a group", true),
        }
    }

    fn schedule_follow_up(&mut self, index: usize, follow_up: (Parsed, Target)) {
        let Some(part) = self.parts.get_mut(index) else { return };
        part.request = Some(follow_up);
        part.is_done = false;
        self.unsent.push_back(index);
    }

    /// Returns whether all parts are done.
    fn is_done(&self) -> bool {
        self.in_flight == 0 && self.unsent.is_empty()
    }

    /// Returns the command's reply.
    fn finish(self) -> Reply {
        match self.first_failure {
            None => self.merge.finish(),
            Some(line) if self.is_write && self.is_applied => {
                let (failed, total) = (self.failed, self.parts.len());
                error(&format!(
                    "UNKNOWN {failed} of {total} parts of this command failed, the others were \
                     applied; the first failure: {}",
                    String::from_utf8_lossy(&line)
                ))
            }
            Some(line) => Reply::Error(line),
        }
    }
}

/// The error for a reply of the wrong shape.
struct Unexpected;

impl Merge {
    /// Returns the command for these slot ranges.
    fn command_for(&self, slots: SlotRanges) -> Parsed {
        match self {
            Self::Flush => Parsed::Write(Write::FlushSlots { slots }),
            Self::Keys { found, pattern, limit } => {
                let limit = limit.saturating_sub(found.len() as u64);
                Parsed::Read(Read::KeysOfSlots { slots, pattern: pattern.clone(), limit })
            }
            _ => Parsed::Read(Read::CountSlots { slots }),
        }
    }

    /// Merges a part's reply. Returns the follow-up request, if any.
    fn merge_reply(
        &mut self,
        reply: Reply,
        positions: &[usize],
        routing: &RoutingTable,
    ) -> Result<Option<(Parsed, Target)>, Unexpected> {
        match (&mut *self, reply) {
            (Self::Sum(sum), Reply::Integer(number)) => {
                *sum += number;
                Ok(None)
            }
            (Self::Values(values), Reply::Array(found)) if found.len() == positions.len() => {
                for (index, value) in positions.iter().zip(found) {
                    *values.get_mut(*index).ok_or(Unexpected)? = value;
                }
                Ok(None)
            }
            (Self::Watch(watch), Reply::Array(found)) if found.len() == positions.len() => {
                Ok(watch.merge_reply(found, positions))
            }
            (Self::Random { found, .. }, reply @ Reply::Bulk(_)) => {
                *found = Some(reply);
                Ok(None)
            }
            (Self::Random { choice, next, .. }, Reply::Nil) => {
                let read = RandomKey { choice: *choice }.into();
                Ok(next.pop_front().map(|to| (read, to)))
            }
            (Self::Scan(scan), Reply::Array(parts)) => scan.merge_reply(parts, routing),
            (Self::Scripts { found, any_suffices: one_will_do }, reply) => {
                *found = Some(match (found.take(), reply) {
                    (Some(Reply::Array(all)), Reply::Array(more)) => {
                        let decisive = Reply::Integer(i64::from(*one_will_do));
                        let combine = |(a, b)| if a == decisive { a } else { b };
                        Reply::Array(all.into_iter().zip(more).map(combine).collect())
                    }
                    (None | Some(Reply::Error(_)), reply) => reply,
                    (Some(before), _) => before,
                });
                Ok(None)
            }
            (_, Reply::Array(parts)) => {
                let Ok([first, Reply::Array(remaining)]) = <[Reply; 2]>::try_from(parts) else {
                    return Err(Unexpected);
                };
                match (&mut *self, first) {
                    (Self::Count(sum), Reply::Integer(number)) => *sum += number,
                    (Self::Keys { found, .. }, Reply::Array(keys)) => found.extend(keys),
                    (Self::Flush, Reply::Ok) => {}
                    _ => return Err(Unexpected),
                }
                let remaining = parse_ranges(&remaining).ok_or(Unexpected)?;
                Ok(remaining
                    .first()
                    .copied()
                    .map(|(first_slot, _)| (self.command_for(remaining), Target::Slot(first_slot))))
            }
            _ => Err(Unexpected),
        }
    }

    fn finish(self) -> Reply {
        match self {
            Self::Sum(sum) | Self::Count(sum) => Reply::Integer(sum),
            Self::Values(values) | Self::Watch(Watch { versions: values, .. }) => {
                Reply::Array(values)
            }
            Self::Keys { found, .. } => Reply::Array(found),
            Self::Flush => Reply::Ok,
            Self::Random { found, .. } | Self::Scripts { found, .. } => found.unwrap_or(Reply::Nil),
            Self::Scan(scan) => Reply::Array(vec![
                Reply::Bulk(scan.cursor.to_string().into()),
                Reply::Array(scan.found),
            ]),
        }
    }
}

impl Watch {
    /// Records a part's versions. If its read has found an absent key, returns the write that sets
    /// the markers, whose reply replaces these versions.
    fn merge_reply(&mut self, found: Vec<Reply>, positions: &[usize]) -> Option<(Parsed, Target)> {
        let mut needs_markers = false;
        for (&position, version) in positions.iter().zip(found) {
            let is_absent = matches!(version, Reply::Integer(bits) if bits.cast_unsigned() & ABSENT_VERSION != 0);
            let previous = std::mem::replace(&mut self.versions[position], version);
            needs_markers |= is_absent && previous == Reply::Nil;
        }
        needs_markers.then(|| {
            let keys: Vec<Bytes> = positions.iter().map(|at| self.keys[*at].clone()).collect();
            let to = self.to.unwrap_or_else(|| Target::Slot(Slot::of(&keys[0])));
            (WatchAbsent { keys }.into(), to)
        })
    }
}

impl Scan {
    fn new(request: ScanRequest, node: Option<NodeId>) -> Self {
        Self { request, node, steps: 0, found: Vec::new(), cursor: 0 }
    }

    /// Returns the request for the keys from `from` on, or `None` if no slots remain.
    fn request_from(&self, from: ScanPosition, routing: &RoutingTable) -> Option<(Parsed, Target)> {
        let from = from.resolve(kontiki_values::Rules::of(routing.cluster_version()));
        let from = match self.node {
            None => from,
            Some(node) => match first_slot_led_by(routing, node, from.slot())? {
                slot if slot == from.slot() => from,
                slot => ScanPosition::start_of(slot),
            },
        };
        let count = self.request.count.saturating_sub(self.found.len() as u64).max(1);
        let read = ScanRequest { from, count, ..self.request.clone() };
        Some((read.into(), Target::Slot(from.slot())))
    }

    fn merge_reply(
        &mut self,
        parts: Vec<Reply>,
        routing: &RoutingTable,
    ) -> Result<Option<(Parsed, Target)>, Unexpected> {
        let Ok([Reply::Bulk(cursor), Reply::Array(keys)]) = <[Reply; 2]>::try_from(parts) else {
            return Err(Unexpected);
        };
        let cursor = std::str::from_utf8(&cursor).ok().and_then(|text| text.parse().ok());
        let cursor: u64 = cursor.ok_or(Unexpected)?;
        self.found.extend(keys);
        self.steps += 1;
        self.cursor = 0;
        if cursor == 0 {
            return Ok(None);
        }
        let Some((read, to)) = self.request_from(ScanPosition::from_cursor(cursor), routing) else {
            return Ok(None);
        };
        if self.found.len() as u64 >= self.request.count || self.steps >= SCAN_STEPS_MAX {
            let next = ScanRequest::of(&read).map(|next| next.from).unwrap_or_default();
            self.cursor = next.client_cursor(kontiki_values::Rules::of(routing.cluster_version()));
            return Ok(None);
        }
        Ok(Some((read, to)))
    }
}

// The protocol.
impl ScatterGather {
    /// Submits as many parts as may be in flight, and returns the command's new state. `first` is
    /// the ticket of the first part.
    pub(crate) fn advance(
        mut self: Box<Self>,
        first: u64,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        while let Some((index, command, to)) = self.next_request() {
            let body = match command {
                Parsed::Read(read) => RequestBody::Read(read),
                Parsed::Write(write) => {
                    match context.ids.assign(&write, record_slot(&write, to), context.host) {
                        Ok(write) => {
                            self.parts[index].seq = Some(write.seq);
                            RequestBody::Write(write)
                        }
                        Err(refusal) => {
                            self.complete_part(index);
                            self.on_reply(index, refusal, &context.host.routing_table());
                            continue;
                        }
                    }
                }
            };
            context.requests.push(Request { ticket: first + index as u64, to, body });
        }
        if !self.is_done() {
            return Progress::Running(Operation::Scatter(self));
        }
        Progress::Done(limit_size(self.finish(), context.reply_bytes_max))
    }

    pub(super) fn on_answer(
        &mut self,
        index: usize,
        answer: Response,
        context: &mut OperationContext<'_>,
    ) {
        let Some(seq) = self.complete_part(index) else { return };
        if let Some(seq) = seq {
            context.ids.complete(seq);
        }
        let sets_markers = seq.is_some() && matches!(self.merge, Merge::Watch(_));
        match answer {
            Response::Reply(reply) => self.on_reply(index, reply, &context.host.routing_table()),
            // Transactions that delete must work on a full disk. The versions that were read are safe.
            Response::Failed(Failure::StorageFull) if sets_markers => {}
            // To the client, `WATCH` is a read, which has no unknown outcome.
            Response::Failed(Failure::Unknown) if sets_markers => {
                self.failed(Failure::Unavailable.line().as_bytes(), false);
            }
            Response::Failed(failure) => {
                self.failed(failure.line().as_bytes(), !failure.was_not_applied())
            }
        }
    }
}

/// Returns the slot that stores the completion record of a write to `to`.
fn record_slot(write: &Write, to: Target) -> Slot {
    if let Target::Slot(slot) = to { slot } else { write.home_slot() }
}

/// Returns the first slot at or after `from` whose group is led by `node`.
fn first_slot_led_by(routing: &RoutingTable, node: NodeId, from: Slot) -> Option<Slot> {
    let mut slots = (from.get()..SLOTS).filter_map(Slot::new);
    slots.find(|slot| routing.owner(*slot).and_then(|group| routing.leader(group)) == Some(node))
}

/// Returns the slots of each group, or only of those led by `only`. Unowned slots are listed under
/// `None`.
fn slots_by_group(
    routing: &RoutingTable,
    only: Option<NodeId>,
) -> BTreeMap<Option<GroupId>, SlotRanges> {
    let mut groups = routing.slots_by_owner();
    groups.retain(|owner, _| only.is_none() || owner.and_then(|it| routing.leader(it)) == only);
    groups
}

/// Remixes `choice`, so that the group and the key within it are chosen independently.
fn remix(choice: u64) -> u64 {
    (choice ^ choice >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
