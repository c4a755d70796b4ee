//! A run of reads, [validated](super::validator) if it spans groups.
//!
//! The first round gets the versions from any replicas. The second is linearizable, and gets replies
//! and versions.

use std::vec::IntoIter;

use kontiki_commands::command::run::{ReadRun, StaleReadVersions, StaleVersions};
use kontiki_commands::command::{Parsed, Read, Spread};
use kontiki_routing::{Failure, Response, RoutingTable, Target};
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;

use super::validator::{Validator, initial_reply, merge, split_keys};
use crate::connection::data_command::{DataCommand, SlotOwner};

/// A run of reads in flight.
#[derive(Debug)]
pub(crate) struct Reads {
    parts: Vec<GroupReads>,
    length: usize,
    /// The source of each command's reply, if the run is validated.
    sources: Vec<ReplySource>,
    is_validated: bool,
    is_first_round: bool,
}

/// The reads of one group.
#[derive(Debug)]
struct GroupReads {
    group: GroupId,
    slot: Slot,
    reads: Vec<Parsed>,
    validator: Validator,
    replies: IntoIter<Reply>,
    failure: Option<Failure>,
}

impl GroupReads {
    fn new(SlotOwner { group, slot }: SlotOwner, reads: Vec<Parsed>) -> Self {
        let (validator, replies, failure) = Default::default();
        Self { group, slot, reads, validator, replies, failure }
    }
}

#[derive(Debug)]
enum ReplySource {
    /// One read in this part, with its number of keys.
    Whole(usize, usize),
    /// A command such as `MGET`: its initial reply, and its parts with the positions of their keys.
    Split(Reply, Vec<(usize, Vec<usize>)>),
}

/// The result of a run of reads.
pub(crate) struct ReadsResult {
    /// The replies of a prefix.
    pub(crate) replies: Vec<Reply>,
    /// Whether a changed key has ended the run.
    pub(crate) has_conflict: bool,
    /// The groups that have not answered.
    pub(crate) failures: Vec<(GroupId, Failure)>,
}

impl Reads {
    /// Splits reads by group, up to the first that cannot be split.
    pub(crate) fn new<'a>(
        commands: impl ExactSizeIterator<Item = &'a DataCommand> + Clone,
        routing: &RoutingTable,
    ) -> Self {
        let mut run = Self {
            parts: Vec::new(),
            length: commands.len(),
            sources: Vec::new(),
            is_validated: false,
            is_first_round: false,
        };
        if let Some(owner) = commands.clone().next().and_then(|first| first.owner(routing))
            && (!routing.is_sharded()
                || commands.clone().all(|it| it.group(routing) == Some(owner.group)))
        {
            run.parts =
                vec![GroupReads::new(owner, commands.map(|it| it.command.clone()).collect())];
            return run;
        }
        run.sources.reserve_exact(run.length);
        for waiting in commands {
            let Some(source) = run.add(waiting, routing) else { break };
            run.sources.push(source);
        }
        run.length = run.sources.len();
        run.is_validated = run.parts.len() > 1;
        run.is_first_round = run.is_validated;
        run
    }

    /// Returns the number of commands.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    fn add(&mut self, waiting: &DataCommand, routing: &RoutingTable) -> Option<ReplySource> {
        let command = &waiting.command;
        if let Some(owner) = waiting.owner(routing) {
            let mut keys = 0;
            command.each_key(&mut |_| keys += 1);
            return Some(ReplySource::Whole(self.add_to_part(owner, command.clone()), keys));
        }
        let Spread::BySlot { part: read_of, .. } = command.spread() else { return None };
        let by_group = split_keys(command.keys(), |key| routing.owner(Slot::of(key)));
        // Unowned slots sort first, so no part is added if there are any.
        let parts = by_group.into_iter().map(|(group, (keys, positions))| {
            let owner = SlotOwner { group: group?, slot: Slot::of(&keys[0]) };
            Some((self.add_to_part(owner, read_of(keys)), positions))
        });
        Some(ReplySource::Split(initial_reply(command), parts.collect::<Option<_>>()?))
    }

    fn add_to_part(&mut self, owner: SlotOwner, read: Parsed) -> usize {
        let index =
            self.parts.iter().position(|part| part.group == owner.group).unwrap_or_else(|| {
                self.parts.push(GroupReads::new(owner, Vec::new()));
                self.parts.len() - 1
            });
        self.parts[index].reads.push(read);
        index
    }

    /// Returns the current round's request for each part.
    pub(crate) fn requests(&mut self, is_sharded: bool) -> impl Iterator<Item = (Target, Read)> {
        let (is_first_round, with_versions) = (self.is_first_round, self.is_validated);
        self.parts.iter_mut().map(move |part| {
            let reads_fields =
                |it: &Parsed| matches!(it, Parsed::Read(it) if it.hash_fields().is_some());
            // A read of hash fields is validated without the deadlines of the other fields.
            let read = if is_first_round && part.reads.iter().any(reads_fields) {
                StaleReadVersions { reads: part.reads.clone() }.into()
            } else if is_first_round {
                let mut keys = Vec::with_capacity(part.reads.len());
                part.reads.iter().for_each(|read| read.each_key(&mut |key| keys.push(key.clone())));
                StaleVersions { keys }.into()
            } else {
                ReadRun { reads: std::mem::take(&mut part.reads), with_versions }.into()
            };
            let to = match is_sharded {
                true => Target::Slot(part.slot),
                false => Target::Group(part.group),
            };
            (to, read)
        })
    }

    /// Records the answer of a part. An unusable one ends the run at that part's first read.
    pub(crate) fn accept(&mut self, index: usize, answer: Response) {
        let part = &mut self.parts[index];
        match answer {
            Response::Reply(Reply::Array(versions)) if self.is_first_round => {
                part.validator.other_versions = versions;
            }
            Response::Reply(Reply::Array(pair)) => {
                part.replies = part.validator.take_replies(pair).unwrap_or_default().into_iter();
            }
            Response::Failed(failure @ Failure::Unavailable) => part.failure = Some(failure),
            _ => {}
        }
    }

    /// Ends a round. Returns whether another follows.
    pub(crate) fn next_round(&mut self) -> bool {
        std::mem::take(&mut self.is_first_round) && self.parts.iter().all(|it| it.failure.is_none())
    }

    /// Assembles the replies that are valid in order.
    pub(crate) fn finish(mut self) -> ReadsResult {
        let failures = self.parts.iter().filter_map(|part| Some((part.group, part.failure?)));
        let failures = failures.collect();
        if !self.is_validated {
            // The only part has all the reads.
            let mut replies = self.parts.pop().map_or_else(Vec::new, |part| part.replies.collect());
            replies.truncate(self.length);
            return ReadsResult { replies, has_conflict: false, failures };
        }
        let (mut replies, mut has_conflict) = (Vec::with_capacity(self.len()), false);
        let validators = self.parts.iter().map(|part| &part.validator);
        let share_a_time = Validator::share_a_time(validators.clone());
        let mut unchanged: Vec<usize> = validators.map(Validator::unchanged_keys).collect();
        for source in self.sources {
            let mut next = |index: usize, keys: usize| {
                let reply = self.parts[index].replies.next()?;
                has_conflict |= unchanged[index] < keys;
                unchanged[index] = unchanged[index].saturating_sub(keys);
                Some(reply)
            };
            let reply = match source {
                // A read of one changed key is still valid, at the later instant of its own round.
                ReplySource::Whole(index, keys) => {
                    next(index, keys).filter(|_| !has_conflict || keys == 1)
                }
                ReplySource::Split(initial, parts) => {
                    let merged =
                        parts.iter().try_fold(initial, |mut merged, (index, positions)| {
                            let reply = next(*index, positions.len());
                            merge(
                                &mut merged,
                                positions,
                                reply.filter(|it| !matches!(it, Reply::Error(_)))?,
                            );
                            Some(merged)
                        });
                    merged.filter(|_| !has_conflict && share_a_time)
                }
            };
            let Some(reply) = reply else { break };
            replies.push(reply);
            if has_conflict {
                break;
            }
        }
        ReadsResult { replies, has_conflict, failures }
    }
}
