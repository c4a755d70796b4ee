//! A run of reads, [validated](super::validator) if it spans groups.
//!
//! The first phase gets the versions from any replicas. The second is linearizable, and gets replies
//! and versions. The gateway normally does both in its read rounds, which all connections share. The
//! connection sends its own requests for reads that must wait, or that have large replies.

use std::vec::IntoIter;

use bytes::Bytes;
use kontiki_commands::command::read_round::{
    self, RunAnswer, RunBuilder, RunVerdict, ValidatedRun,
};
use kontiki_commands::command::run::{ReadRun, stale_versions};
use kontiki_commands::command::{Gather, Parsed, Read, Spread};
use kontiki_routing::{Failure, Response, RoutingTable, Target};
use kontiki_types::{ClusterVersion, GroupId, Slot};
use kontiki_values::Reply;

use super::GATEWAY;
use super::validator::Validator;
use crate::connection::data_command::{DataCommand, SlotOwner};
use crate::connection::reply::size::reply_bytes;

/// About the bytes that a [`ValidatedRun`] needs for each key, besides the arguments.
const RECORD_OVERHEAD_BYTES: usize = 16;

/// A run of reads in flight.
#[derive(Debug)]
pub(crate) struct Reads {
    length: usize,
    /// The source of each command's reply, if the run is validated.
    sources: Vec<ReplySource>,
    path: Path,
}

/// The replies of the leading reads, and their verdict.
type Outcome = (Vec<Reply>, RunVerdict);

#[derive(Debug)]
enum Path {
    /// One request to the only group, which needs no validation.
    OneGroup(GroupReads),
    /// One request to the gateway, with its number of reads and its answer.
    Rounds { request: Option<ValidatedRun>, reads: usize, outcome: Outcome },
    /// A request to each group in each phase. `order` has each read's part and number of keys.
    Direct { parts: Vec<GroupReads>, order: Vec<(usize, usize)>, is_first_phase: bool },
}

/// The reads of one group.
#[derive(Debug)]
struct GroupReads {
    owner: SlotOwner,
    reads: Vec<Parsed>,
    validator: Validator,
    replies: IntoIter<Reply>,
    is_unavailable: bool,
}

#[derive(Debug)]
enum ReplySource {
    /// The next read.
    Whole { has_one_key: bool },
    /// An array of the next reads, one for each key.
    Values { keys: usize },
    /// The next `parts` reads, one for each group, of a command such as `EXISTS`.
    Split { gather: Gather, parts: usize, part_of_key: Vec<usize> },
}

/// The result of a run of reads.
#[derive(Default)]
pub(crate) struct ReadsResult {
    /// The replies of a prefix.
    pub(crate) replies: Vec<Reply>,
    /// Whether a changed key has ended the run.
    pub(crate) has_conflict: bool,
    /// Whether the run has ended at a read that a round has skipped.
    pub(crate) is_skipped: bool,
    /// The mean size of the replies, if the run was validated and has any.
    pub(crate) reply_bytes: Option<usize>,
    /// The groups that have not answered.
    pub(crate) unavailable: Vec<GroupId>,
}

impl Reads {
    /// Splits reads by group, up to the first that cannot be split. `reply_bytes` is the expected size
    /// of each reply, or `None` if the reads must stay out of rounds.
    pub(crate) fn new<'a>(
        commands: impl ExactSizeIterator<Item = &'a DataCommand> + Clone,
        routing: &RoutingTable,
        reply_bytes: Option<usize>,
    ) -> Self {
        let length = commands.len();
        if let Some(owner) = commands.clone().next().and_then(|first| first.owner(routing))
            && (!routing.is_sharded()
                || commands.clone().all(|it| it.group(routing) == Some(owner.group)))
        {
            let part = GroupReads::new(owner, commands.map(|it| it.command.clone()).collect());
            return Self { length, sources: Vec::new(), path: Path::OneGroup(part) };
        }
        let mut sources = Vec::with_capacity(length);
        let reply_bytes = reply_bytes.map(|bytes| bytes.saturating_mul(length));
        let path = if let Some(reply_bytes) = reply_bytes
            && reply_bytes <= read_round::REPLY_BYTES_MAX
            && routing.cluster_version() >= ClusterVersion::SEVENTH
        {
            let bytes = commands.clone().map(|it| it.bytes + it.weight * RECORD_OVERHEAD_BYTES);
            let mut run = RunBuilder::with_capacity(bytes.sum());
            sources.extend(commands.map_while(|command| add_to_run(command, routing, &mut run)));
            let (request, reads) = run.finish(reply_bytes);
            Path::Rounds { request: Some(request), reads, outcome: Outcome::default() }
        } else {
            let (mut parts, mut order) = (Vec::<GroupReads>::new(), Vec::with_capacity(length));
            let mut add = |owner: SlotOwner, keys, read: &Read| {
                let known = parts.iter().position(|part| part.owner.group == owner.group);
                let index = known.unwrap_or_else(|| {
                    parts.push(GroupReads::new(owner, Vec::new()));
                    parts.len() - 1
                });
                parts[index].reads.push(Parsed::Read(read.clone()));
                order.push((index, keys));
            };
            sources.extend(commands.map_while(|command| split(command, routing, &mut add)));
            Path::Direct { parts, order, is_first_phase: true }
        };
        Self { length: sources.len(), sources, path }
    }

    /// Returns the number of commands.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Returns the requests of the current phase.
    pub(crate) fn requests(&mut self, is_sharded: bool) -> Vec<(Target, Read)> {
        match &mut self.path {
            Path::OneGroup(part) => vec![part.request_replies(is_sharded, false)],
            Path::Rounds { request, .. } => {
                Vec::from_iter(request.take().map(|it| (GATEWAY, it.into())))
            }
            Path::Direct { parts, is_first_phase: true, .. } => parts
                .iter()
                .map(|part| (part.target(is_sharded), stale_versions(&part.reads)))
                .collect(),
            Path::Direct { parts, .. } => {
                parts.iter_mut().map(|part| part.request_replies(is_sharded, true)).collect()
            }
        }
    }

    /// Records the answer to a request. An unusable one ends the run at that request's first read.
    pub(crate) fn accept(&mut self, index: usize, answer: Response) {
        match (&mut self.path, answer) {
            (Path::OneGroup(part), answer) => part.accept(answer, false),
            (Path::Rounds { outcome, .. }, Response::Reply(reply)) => {
                *outcome = RunAnswer::decode(&reply).unwrap_or_default();
            }
            (Path::Rounds { .. }, Response::Failed(_)) => {}
            (Path::Direct { parts, is_first_phase, .. }, answer) => {
                parts[index].accept(answer, *is_first_phase);
            }
        }
    }

    /// Ends a phase. Returns whether another follows.
    pub(crate) fn next_phase(&mut self) -> bool {
        let Path::Direct { parts, is_first_phase, .. } = &mut self.path else { return false };
        std::mem::take(is_first_phase) && !parts.iter().any(|part| part.is_unavailable)
    }

    /// Assembles the replies that are valid in order.
    pub(crate) fn finish(self) -> ReadsResult {
        match self.path {
            Path::OneGroup(part) => {
                let unavailable = Vec::from_iter(part.is_unavailable.then_some(part.owner.group));
                let mut replies: Vec<Reply> = part.replies.collect();
                replies.truncate(self.length);
                ReadsResult { replies, unavailable, ..ReadsResult::default() }
            }
            Path::Rounds { reads, outcome, .. } => {
                let is_skipped = !outcome.1.has_conflict && outcome.0.len() < reads;
                ReadsResult { is_skipped, ..assemble(self.sources, outcome) }
            }
            Path::Direct { parts, order, .. } => assemble(self.sources, validate(parts, &order)),
        }
    }
}

impl GroupReads {
    fn new(owner: SlotOwner, reads: Vec<Parsed>) -> Self {
        let (validator, replies) = Default::default();
        Self { owner, reads, validator, replies, is_unavailable: false }
    }

    fn target(&self, is_sharded: bool) -> Target {
        if is_sharded { Target::Slot(self.owner.slot) } else { Target::Group(self.owner.group) }
    }

    fn request_replies(&mut self, is_sharded: bool, with_versions: bool) -> (Target, Read) {
        let run = ReadRun { reads: std::mem::take(&mut self.reads), with_versions };
        (self.target(is_sharded), run.into())
    }

    fn accept(&mut self, answer: Response, is_first_phase: bool) {
        match answer {
            Response::Reply(Reply::Array(versions)) if is_first_phase => {
                self.validator.other_versions = versions;
            }
            Response::Reply(Reply::Array(pair)) => {
                self.replies = self.validator.take_replies(pair).unwrap_or_default().into_iter();
            }
            Response::Failed(Failure::Unavailable) => self.is_unavailable = true,
            _ => {}
        }
    }
}

/// Adds a command's reads to a run for the gateway's rounds. Returns `None` if it cannot be split.
fn add_to_run(
    waiting: &DataCommand,
    routing: &RoutingTable,
    run: &mut RunBuilder,
) -> Option<ReplySource> {
    let Parsed::Read(read) = &waiting.command else { return None };
    if waiting.slot.is_some_and(|slot| run.push_get(slot, read)) {
        return Some(ReplySource::Whole { has_one_key: true });
    }
    if let Some(keys) = run.push_mget(read) {
        return Some(ReplySource::Values { keys });
    }
    split(waiting, routing, &mut |owner, keys, read| run.push(owner.slot, keys, read))
}

/// Passes a command's reads to `add`, one for each group and with its number of keys. Returns `None`
/// if the command cannot be split.
fn split(
    waiting: &DataCommand,
    routing: &RoutingTable,
    add: &mut impl FnMut(SlotOwner, usize, &Read),
) -> Option<ReplySource> {
    let command @ Parsed::Read(read) = &waiting.command else { return None };
    let Spread::BySlot { part: read_of, gather } = command.spread() else {
        let mut keys = 0;
        read.each_key(&mut |_| keys += 1);
        add(waiting.owner(routing)?, keys, read);
        return Some(ReplySource::Whole { has_one_key: keys == 1 });
    };
    let keys = command.keys();
    let mut parts: Vec<(SlotOwner, Vec<Bytes>)> = Vec::with_capacity(keys.len());
    let mut part_of_key = Vec::with_capacity(keys.len());
    for key in keys {
        let slot = Slot::of(key);
        let group = routing.owner(slot)?;
        let part = parts.iter().position(|(owner, _)| owner.group == group).unwrap_or_else(|| {
            parts.push((SlotOwner { group, slot }, Vec::new()));
            parts.len() - 1
        });
        parts[part].1.push(key.clone());
        part_of_key.push(part);
    }
    let source = match parts.len() {
        1 => ReplySource::Whole { has_one_key: part_of_key.len() == 1 },
        parts => ReplySource::Split { gather, parts, part_of_key },
    };
    for (owner, keys) in parts {
        let count = keys.len();
        if let Parsed::Read(read) = read_of(keys).with_no_touch(command.is_no_touch()) {
            add(owner, count, &read);
        }
    }
    Some(source)
}

/// Compares the phases of the groups' own requests.
fn validate(mut parts: Vec<GroupReads>, order: &[(usize, usize)]) -> Outcome {
    let validators = parts.iter().map(|part| &part.validator);
    let share_a_time = Validator::share_a_time(validators.clone());
    let mut unchanged: Vec<usize> = validators.map(Validator::unchanged_keys).collect();
    let (mut replies, mut has_conflict) = (Vec::with_capacity(order.len()), false);
    for &(part, keys) in order {
        let Some(reply) = parts[part].replies.next() else { break };
        replies.push(reply);
        has_conflict = unchanged[part] < keys;
        if has_conflict {
            break;
        }
        unchanged[part] -= keys;
    }
    let unavailable =
        parts.iter().filter(|it| it.is_unavailable).map(|it| it.owner.group).collect();
    let verdict = RunVerdict { length: replies.len(), has_conflict, share_a_time, unavailable };
    (replies, verdict)
}

/// Turns the replies of reads into those of commands.
fn assemble(sources: Vec<ReplySource>, (reads, verdict): Outcome) -> ReadsResult {
    let RunVerdict { has_conflict, share_a_time, unavailable, .. } = verdict;
    let (mut reads, mut replies) = (reads.into_iter(), Vec::with_capacity(sources.len()));
    for source in sources {
        let unchanged = reads.len().saturating_sub(usize::from(has_conflict));
        let reply = match source {
            // A read of one changed key is still valid, at the later instant of its second phase.
            ReplySource::Whole { has_one_key } if unchanged > 0 || has_one_key => reads.next(),
            ReplySource::Split { gather, parts, part_of_key }
                if unchanged >= parts && share_a_time =>
            {
                merge(gather, reads.by_ref().take(parts), &part_of_key)
            }
            ReplySource::Values { keys } if unchanged >= keys && share_a_time => {
                let values: Vec<Reply> = reads.by_ref().take(keys).collect();
                (!values.iter().any(|it| matches!(it, Reply::Error(_))))
                    .then_some(Reply::Array(values))
            }
            _ => None,
        };
        let Some(reply) = reply else { break };
        replies.push(reply);
    }
    let reply_bytes = replies.iter().map(reply_bytes).sum::<usize>().checked_div(replies.len());
    ReadsResult { replies, has_conflict, is_skipped: false, reply_bytes, unavailable }
}

/// Merges the replies of a command's parts. Returns `None` if one is an error.
fn merge(
    gather: Gather,
    parts: impl Iterator<Item = Reply>,
    part_of_key: &[usize],
) -> Option<Reply> {
    match gather {
        Gather::Sum => {
            let count = |part| if let Reply::Integer(count) = part { Some(count) } else { None };
            parts.map(count).sum::<Option<i64>>().map(Reply::Integer)
        }
        Gather::Values => {
            let mut values = Vec::with_capacity(part_of_key.len());
            for part in parts {
                let Reply::Array(part) = part else { return None };
                values.push(part.into_iter());
            }
            let mut merged = Vec::with_capacity(part_of_key.len());
            for part in part_of_key {
                merged.push(values[*part].next()?);
            }
            Some(Reply::Array(merged))
        }
    }
}
