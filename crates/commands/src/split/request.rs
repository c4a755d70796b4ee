//! The division of a request's commands among groups, and the merging of their replies.

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;
use kontiki_values::page_key::PageKey;

use crate::command::generic::sort::{Sort, SortStore};
use crate::command::run::{self, WriteRun};
use crate::command::scripting::scripts::needs_leader;
use crate::command::txn::locks::{Footprint, KEYS_MAX, KeyHash};
use crate::command::txn::publish::Publish;
use crate::command::types::strings::MSet;
use crate::command::{Gather, Parsed, Read, SYSTEM_KEYS, Spread, Write};
use crate::{KEY_BYTES_MAX, Run, WriteRequest};

/// The size above which a request is speculated, which keeps large work off the event loop.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// A request, as pieces that each belong to one group.
#[derive(Debug)]
pub struct SplitRequest {
    /// The request's id and digest, without commands and reply.
    pub(super) header: Run,
    is_run: bool,
    commands: Vec<SplitCommand>,
    /// The number of commands that the current attempt executes.
    length: usize,
    pieces: Vec<(GroupId, Parsed)>,
    keys: Vec<(GroupId, KeyHash)>,
}

/// A command of a run, or the whole of another request.
#[derive(Debug)]
struct SplitCommand {
    merge: Merge,
    /// The numbers of the request's pieces and keys, up to and including this command's.
    pieces_end: usize,
    keys_end: usize,
}

/// The way to assemble a reply from those of consecutive pieces.
#[derive(Debug)]
enum Merge {
    /// The reply of one piece.
    Whole,
    /// The replies of an `MSET` or a `DEL`, in this many pieces.
    Sum(usize),
    /// The values of an `MGET`: for each piece, the positions of its keys.
    Values(Vec<Vec<usize>>),
    /// The replies of a `MULTI` block.
    Array(Vec<Merge>),
}

/// The owner of each slot, and the group that takes the commands without keys.
struct Owners<'a> {
    of: &'a dyn Fn(Slot) -> Option<GroupId>,
    coordinator: GroupId,
}

impl SplitRequest {
    /// Splits a write. Returns `None` if it must be speculated.
    pub fn new(
        request: &WriteRequest,
        write: &Write,
        coordinator: GroupId,
        owner: &dyn Fn(Slot) -> Option<GroupId>,
    ) -> Option<Self> {
        if request.command.len() > REQUEST_BYTES_MAX || request.predecessor().is_some() {
            return None;
        }
        let (run, alone) = (write.data::<WriteRun>(), [Parsed::Write(write.clone())]);
        let commands = run.map_or(&alone[..], |run| &run.commands.0);
        let mut split = Self {
            header: Run::new(request, Vec::new(), Reply::Nil),
            is_run: run.is_some(),
            commands: Vec::with_capacity(commands.len()),
            length: commands.len(),
            pieces: Vec::with_capacity(commands.len()),
            keys: Vec::with_capacity(commands.len()),
        };
        for command in commands {
            let merge = split.add(command, &Owners { of: owner, coordinator })?;
            let (pieces_end, keys_end) = (split.pieces.len(), split.keys.len());
            split.commands.push(SplitCommand { merge, pieces_end, keys_end });
        }
        (split.length > 0 && split.keys.len() <= KEYS_MAX).then_some(split)
    }

    /// Appends a command's pieces and keys.
    fn add(&mut self, command: &Parsed, owners: &Owners<'_>) -> Option<Merge> {
        if let Parsed::Write(Write::Exec { watched, commands }) = command
            && watched.is_empty()
        {
            let merges = commands.iter().map(|command| self.add(command, owners));
            return merges.collect::<Option<_>>().map(Merge::Array);
        }
        let (first, mut is_routable) = (self.keys.len(), uses_only_its_keys(command));
        command.each_key(&mut |key| {
            let hash = KeyHash::of(key);
            match (owners.of)(hash.slot()).filter(|_| is_ordinary(key)) {
                Some(group) => self.keys.push((group, hash)),
                None => is_routable = false,
            }
        });
        let group = match &self.keys[first..] {
            _ if !is_routable => return None,
            [] if needs_no_state(command) => owners.coordinator,
            [] => return None,
            [(group, _), rest @ ..] if rest.iter().all(|(other, _)| other == group) => *group,
            _ => return self.add_by_key(command, first),
        };
        self.pieces.push((group, command.clone()));
        Some(Merge::Whole)
    }

    /// Appends a piece for each group of a command whose keys start at `first`.
    fn add_by_key(&mut self, command: &Parsed, first: usize) -> Option<Merge> {
        let mut groups: Vec<(GroupId, Vec<usize>)> = Vec::new();
        for (position, (group, _)) in self.keys[first..].iter().enumerate() {
            match groups.iter_mut().find(|(other, _)| other == group) {
                Some((_, positions)) => positions.push(position),
                None => groups.push((*group, vec![position])),
            }
        }
        let (keys, spread) = (command.keys(), command.spread());
        for (group, positions) in &groups {
            let piece = match (command.data(), spread) {
                (Some(MSet { pairs }), _) => {
                    MSet { pairs: positions.iter().map(|at| pairs[*at].clone()).collect() }.into()
                }
                (_, Spread::BySlot { part, .. }) => {
                    part(positions.iter().map(|at| keys[*at].clone()).collect())
                }
                _ => return None,
            };
            self.pieces.push((*group, piece.with_no_touch(command.is_no_touch())));
        }
        Some(match spread {
            Spread::BySlot { gather: Gather::Values, .. } => {
                Merge::Values(groups.into_iter().map(|(_, positions)| positions).collect())
            }
            _ => Merge::Sum(groups.len()),
        })
    }

    /// Returns the number of commands in the current attempt. A `MULTI` block counts as one.
    pub fn command_count(&self) -> usize {
        self.length
    }

    /// Ends the current attempt before the first command with a `refused` key. Returns the number of
    /// commands that are left.
    pub fn cut(&mut self, refused: &Footprint) -> usize {
        let is_refused = |(group, hash): &(GroupId, KeyHash)| {
            refused.0.get(group).is_some_and(|locks| locks.contains_hash(*hash))
        };
        let first = self.keys.iter().position(is_refused).unwrap_or(usize::MAX);
        self.length = self.commands.partition_point(|command| command.keys_end <= first);
        if injected(InjectedBug::CutKeepsSuffix) && (1..self.commands.len()).contains(&self.length)
        {
            // The commands behind the refused one take effect with this attempt, and again later.
            let suffix = self.pieces[self.commands[self.length].pieces_end..].to_vec();
            let keys = self.keys[self.commands[self.length].keys_end..].to_vec();
            let last = &mut self.commands[self.length - 1];
            self.pieces.truncate(last.pieces_end);
            self.pieces.extend(suffix);
            self.keys.truncate(last.keys_end);
            self.keys.extend(keys);
            (last.pieces_end, last.keys_end) = (self.pieces.len(), self.keys.len());
            self.commands.truncate(self.length);
        }
        self.length
    }

    /// Undoes a [cut](Self::cut), for another attempt.
    pub fn restore(&mut self) {
        self.length = self.commands.len();
    }

    /// Returns the keys of the current attempt.
    pub fn footprint(&self) -> Footprint {
        let mut footprint = Footprint::default();
        self.keys().iter().for_each(|(group, hash)| footprint.in_group(*group).insert_hash(*hash));
        footprint
    }

    pub(super) fn keys(&self) -> &[(GroupId, KeyHash)] {
        &self.keys[..self.commands[..self.length].last().map_or(0, |last| last.keys_end)]
    }

    pub(super) fn pieces(&self) -> &[(GroupId, Parsed)] {
        &self.pieces[..self.commands[..self.length].last().map_or(0, |last| last.pieces_end)]
    }

    /// Assembles the request's reply from those of its pieces. Returns `None` if they do not fit it.
    pub(super) fn merge(&self, pieces: &mut dyn Iterator<Item = Reply>) -> Option<Reply> {
        let mut replies = self.commands[..self.length].iter().map(|it| it.merge.reply(pieces));
        match self.is_run {
            true => replies.collect::<Option<_>>().map(Reply::Array),
            false => replies.next()?,
        }
    }
}

impl Merge {
    fn reply(&self, pieces: &mut dyn Iterator<Item = Reply>) -> Option<Reply> {
        match self {
            Self::Whole => pieces.next(),
            Self::Sum(count) => {
                (1..*count).try_fold(pieces.next()?, |sum, _| match (sum, pieces.next()?) {
                    (Reply::Integer(sum), Reply::Integer(more)) => Some(Reply::Integer(sum + more)),
                    (Reply::Ok, Reply::Ok) => Some(Reply::Ok),
                    _ => None,
                })
            }
            Self::Values(positions) => {
                let mut merged = vec![Reply::Nil; positions.iter().map(Vec::len).sum()];
                for positions in positions {
                    let Reply::Array(values) = pieces.next()? else { return None };
                    positions.iter().zip(values).for_each(|(at, value)| merged[*at] = value);
                }
                Some(Reply::Array(merged))
            }
            Self::Array(merges) => merges
                .iter()
                .map(|merge| merge.reply(pieces))
                .collect::<Option<_>>()
                .map(Reply::Array),
        }
    }
}

/// Returns whether a command depends on nothing but the values of the keys that it declares.
fn uses_only_its_keys(command: &Parsed) -> bool {
    let stored = || command.data::<SortStore>().map(|sort| &sort.how);
    let sorting = command.data::<Sort>().map(|sort| &sort.how).or_else(stored);
    sorting.is_none_or(|how| !how.has_patterns())
        && match command {
            Parsed::Read(Read::Answer(_) | Read::IfLive { .. } | Read::IfKind { .. }) => true,
            Parsed::Read(Read::Data(_)) => run::may_be_logged(command),
            Parsed::Write(write @ Write::Data(_)) => write.is_plain() && !needs_leader(write),
            _ => false,
        }
}

fn needs_no_state(command: &Parsed) -> bool {
    matches!(command, Parsed::Read(Read::Answer(_))) || command.data::<Publish>().is_some()
}

/// Returns whether a key is one that any client may write. The others have rules of their own.
fn is_ordinary(key: &Bytes) -> bool {
    key.len() <= KEY_BYTES_MAX && !SYSTEM_KEYS.contains(&key) && !PageKey::is_page_key(key)
}
