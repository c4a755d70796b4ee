//! Runs: a connection's pipelined commands as one request (docs/internals/pipelines.md).
//!
//! A run executes in order at one instant, but is not a transaction. Its reply is an array with the
//! replies of a prefix, and the remaining commands have had no effect.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::{DecodeError, Field, Reader, VERSION};
use kontiki_values::Reply;

use crate::budget::{BATCH_EFFORT_MAX, reply_weight};
use crate::command::framework::declare::{
    CommandEncoding, Cost, Declared, Keys, ReadCommand, WriteCommand, command,
};
use crate::command::framework::error;
use crate::command::generic::keys::{MemoryUsage, ObjectUse};
use crate::command::read_round::ReadRound;
use crate::command::scripting::scripts;
use crate::command::txn::locks::KEY_BYTES_MAX;
use crate::command::{Parsed, Read, Write};
use crate::{Access, AccessMut};

/// The maximum [`weight`] of a run.
pub const WEIGHT_MAX: usize = 1024;

/// An upper bound on the reply to a [`WriteRun`]. Every node on its way must accept this much, or
/// the gateway could not tell which commands have taken effect.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// The weight of replies at which a run ends. A command may add half of [`REPLY_BYTES_MAX`].
const PREFIX_BYTES_MAX: u64 = REPLY_BYTES_MAX as u64 / 2;

/// The minimum weight of a script, which bounds the time that a run occupies the script thread.
const SCRIPT_WEIGHT: usize = 4;

command! {
    /// A run that goes through the log. The flags come first, so that they are read without decoding.
    write 250: WriteRun [commands] {
        has_scripts: bool,
        may_be_long: bool,
        commands: RunCommands,
    }
}

command! {
    /// A run of reads of one state. Replies like [`Read::Dated`], for a prefix of the reads.
    read 250: ReadRun [reads] { reads: Vec<Parsed>, with_versions: bool }
}

command! {
    /// The versions of keys at any replica, however stale. It needs no read index, and declares no
    /// keys, so that it waits for no lock or migration.
    read 251: StaleVersions [] { keys: Vec<Bytes> }
}

command! {
    /// Like [`StaleVersions`], but with the [versions that validate](Read::each_version) these reads.
    read 249: StaleReadVersions [] { reads: Vec<Parsed> }
}

command! {
    /// Whether clients are blocked on each of these keys, as an array of booleans. The group's leader
    /// answers from its wait queue.
    read 252: AwaitedKeys [] { keys: Vec<Bytes> }
}

/// The encodings of these requests, which no table entry parses to.
pub(crate) const ENCODINGS: [CommandEncoding; 5] = [
    WriteRun::ENCODING,
    ReadRun::ENCODING,
    StaleVersions::ENCODING,
    StaleReadVersions::ENCODING,
    AwaitedKeys::ENCODING,
];

/// The commands of a [`WriteRun`]. Unlike those of a transaction, they may be transactions.
#[derive(Clone, Debug, PartialEq)]
pub struct RunCommands(pub Vec<Parsed>);

impl WriteRun {
    /// Creates a run of commands that [may be logged](may_be_logged).
    pub fn new(commands: Vec<Parsed>) -> Self {
        Self {
            has_scripts: commands.iter().any(is_script),
            may_be_long: commands.iter().any(may_be_long),
            commands: RunCommands(commands),
        }
    }

    /// Appends the [encoding](Write::encode) of a run of these commands, without building the run.
    pub fn encode<'a>(commands: impl ExactSizeIterator<Item = &'a Parsed>, out: &mut Vec<u8>) {
        out.extend([VERSION, Self::ENCODING.tag]);
        let (flags_at, mut flags) = (out.len(), [0; 2]);
        out.extend(flags);
        (commands.len() as u64).put(out);
        for command in commands {
            flags[0] |= u8::from(is_script(command));
            flags[1] |= u8::from(may_be_long(command));
            command.put(out);
        }
        out[flags_at..][..flags.len()].copy_from_slice(&flags);
    }

    /// Returns the total [`weight`] of the commands.
    pub fn weight(&self) -> usize {
        self.commands.0.iter().map(weight).sum()
    }

    /// Returns `has_scripts` and `may_be_long` if an encoded write is a run.
    pub(crate) fn flags(encoded: &[u8]) -> Option<(bool, bool)> {
        let &[_, tag, has_scripts, may_be_long] = encoded.first_chunk()?;
        (tag == Self::ENCODING.tag).then_some((has_scripts != 0, may_be_long != 0))
    }
}

/// Returns a command's share of a run: about the number of locks that it needs. A long key would
/// escalate the run's locks, so its command fills a run.
pub fn weight(command: &Parsed) -> usize {
    let mut weight = 0;
    command.each_key(&mut |key| weight += key_weight(key));
    weight.max(weight_min(command))
}

#[inline]
pub(crate) fn key_weight(key: &[u8]) -> usize {
    if key.len() > KEY_BYTES_MAX { WEIGHT_MAX } else { 1 }
}

#[inline]
pub(crate) fn weight_min(command: &Parsed) -> usize {
    if is_script(command) { SCRIPT_WEIGHT } else { 1 }
}

/// Returns whether all replicas would give a command the same reply.
#[inline]
pub fn may_be_logged(command: &Parsed) -> bool {
    let Parsed::Read(read) = command else { return true };
    read.data::<ObjectUse>().is_none() && read.data::<MemoryUsage>().is_none()
}

#[inline]
fn may_be_long(command: &Parsed) -> bool {
    match command {
        Parsed::Read(read) => read.long_from() < usize::MAX || read.cost() == Cost::Long,
        Parsed::Write(write) => !write.is_bounded(),
    }
}

#[inline]
fn is_script(command: &Parsed) -> bool {
    matches!(command, Parsed::Write(write) if scripts::needs_leader(write))
}

/// The replies of the commands that a run has executed so far.
///
/// Replicas must end a logged run at the same command, so its bounds are part of the cluster version.
#[derive(Debug, Default)]
pub struct Prefix {
    replies: Vec<Reply>,
    reply_bytes: u64,
    effort: u64,
}

impl Prefix {
    /// Creates the empty prefix of a run of `length` commands.
    pub fn new(length: usize) -> Self {
        Self { replies: Vec::with_capacity(length), ..Self::default() }
    }

    /// Adds a command's reply and [effort](crate::budget::Usage::effort).
    #[inline]
    pub fn push(&mut self, reply: Reply, effort: u64) {
        self.reply_bytes += reply_weight(&reply);
        self.effort = self.effort.saturating_add(effort);
        self.replies.push(reply);
    }

    /// Returns whether no command has been executed.
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Returns whether the run must end.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.reply_bytes >= PREFIX_BYTES_MAX || self.effort >= BATCH_EFFORT_MAX
    }

    /// Returns the array of replies.
    pub fn into_reply(self) -> Reply {
        Reply::Array(self.replies)
    }
}

/// The reply to a run inside another command. The state machine intercepts all others.
const NESTED: &str = "ERR a run cannot be nested";

impl WriteCommand for WriteRun {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        Err(error::fixed(NESTED))
    }

    fn only_frees(&self, now: LogTime) -> bool {
        self.commands.only_free(now)
    }
}

impl RunCommands {
    /// Returns whether every command [only frees](Write::only_frees) space, or reads.
    pub(crate) fn only_free(&self, now: LogTime) -> bool {
        self.0.iter().all(|command| match command {
            Parsed::Read(_) => true,
            Parsed::Write(write) => write.only_frees(now),
        })
    }
}

impl ReadRun {
    /// Iterates over the reads.
    pub fn iter(&self) -> impl Iterator<Item = &Read> {
        reads_of(&self.reads)
    }
}

/// Iterates over commands, up to the first write.
fn reads_of(commands: &[Parsed]) -> impl Iterator<Item = &Read> {
    commands.iter().map_while(|command| match command {
        Parsed::Read(read) => Some(read),
        Parsed::Write(_) => None,
    })
}

/// Returns the request for the first phase of validated reads.
pub fn stale_versions(reads: &[Parsed]) -> Read {
    // A read of hash fields is validated without the deadlines of the other fields.
    if reads_of(reads).any(|read| read.hash_fields().is_some()) {
        return StaleReadVersions { reads: reads.to_vec() }.into();
    }
    let mut keys = Vec::with_capacity(reads.len());
    reads.iter().for_each(|read| read.each_key(&mut |key| keys.push(key.clone())));
    StaleVersions { keys }.into()
}

impl ReadCommand for ReadRun {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Err(error::fixed(NESTED))
    }

    fn cost(&self) -> Cost {
        self.iter().map(Read::cost).fold(Cost::Value, Cost::max)
    }

    fn counts_down(&self) -> bool {
        self.iter().any(Read::counts_down)
    }
}

impl ReadCommand for StaleVersions {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let version = |key: &Bytes| Reply::Integer(state.version(key).cast_signed());
        Ok(Reply::Array(self.keys.iter().map(version).collect()))
    }
}

impl ReadCommand for StaleReadVersions {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let mut versions = Vec::with_capacity(self.reads.len());
        for read in reads_of(&self.reads) {
            read.each_version(state, |version| {
                versions.push(Reply::Integer(version.cast_signed()))
            });
        }
        Ok(Reply::Array(versions))
    }
}

impl Read {
    /// Returns whether the read is the first phase of a validated run, which any replica answers
    /// however stale it is.
    #[inline]
    pub fn allows_stale(&self) -> bool {
        self.data::<StaleVersions>().is_some()
            || self.data::<StaleReadVersions>().is_some()
            || self.data().is_some_and(|round: &ReadRound| round.is_first_phase)
    }

    /// Returns the hash fields that the read depends on, if it depends on nothing else.
    #[inline]
    pub fn hash_fields(&self) -> Option<&[Bytes]> {
        if let Self::Data(command) = self { command.hash_fields() } else { None }
    }

    /// Calls `visit` with a version for each key, which changes whenever the read's reply may.
    #[inline]
    pub fn each_version(&self, state: &dyn Access, mut visit: impl FnMut(u64)) {
        let fields = self.hash_fields();
        self.each_key(&mut |key| {
            visit(fields.map_or_else(|| state.version(key), |it| state.fields_version(key, it)));
        });
    }
}

impl ReadCommand for AwaitedKeys {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Array(vec![Reply::Boolean(false); self.keys.len()]))
    }
}

impl Keys for RunCommands {
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        self.0.each(visit);
    }
}

impl Field for RunCommands {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = u64::take(reader)?;
        if count > WEIGHT_MAX as u64 {
            return Err(DecodeError::Invalid { what: "run length" });
        }
        reader.nested(|reader| {
            let mut commands = Vec::with_capacity(count as usize);
            for _ in 0..count {
                commands.push(match bool::take(reader)? {
                    false => Parsed::Read(Read::take(reader)?),
                    true => Parsed::Write(Write::take(reader)?),
                });
            }
            Ok(Self(commands))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::parse;

    #[test]
    fn borrowed_commands_encode_like_their_run() {
        let commands = ["SET k v", "EVAL return 0", "GET k", "SUNIONSTORE a b c"]
            .map(|line| parse(&line.split(' ').map(Bytes::from).collect::<Vec<_>>(), 0).unwrap());
        for commands in (1..=commands.len()).flat_map(|length| commands.windows(length)) {
            let (mut expected, mut encoded) = (vec![7], vec![7]);
            Write::from(WriteRun::new(commands.to_vec())).encode(&mut expected);
            WriteRun::encode(commands.iter(), &mut encoded);
            assert_eq!(encoded, expected);
        }
    }
}
