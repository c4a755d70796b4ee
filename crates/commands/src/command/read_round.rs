//! Read rounds: many connections' reads of one group as one request (docs/internals/pipelines.md).
//!
//! A connection passes a [`ValidatedRun`] to its gateway, and gets a [`RunAnswer`]. In between, the
//! gateway sends each group a [`ReadRound`] in each of two phases, and gets a [`RoundAnswer`].
//!
//! Reads and replies stay encoded from the connection to the replica and back, even on one node. A
//! round takes long enough for them to leave the CPU's caches, and copying one buffer costs far less
//! than following a pointer to each. Fixed-width numbers are little-endian.

use std::ops::Range;

use bytes::{Buf, Bytes};
use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_types::{GroupId, LogTime, Slot};
use kontiki_values::Reply;

use crate::Access;
use crate::budget::{BATCH_EFFORT_MAX, reply_weight};
use crate::command::Read;
use crate::command::framework::declare::{CommandEncoding, Cost, Declared, ReadCommand, command};
use crate::command::framework::error;
use crate::command::strings::{Get, MGet};

/// The largest reply in a round. Larger ones need the flow control of their own connections.
pub const REPLY_BYTES_MAX: usize = 64 << 10;

/// The size of an answer from which a round's remaining reads are skipped.
pub const ANSWER_BYTES_MAX: usize = 512 << 10;

/// The end of a skipped read's validity. No key expires that early.
const SKIPPED: u64 = 0;

/// The reply to these requests anywhere but at the gateway and in the state machine.
const NESTED: &str = "ERR a read round cannot be nested";

/// The encoding of a key's version.
pub type Version = [u8; 8];

command! {
    /// A connection's reads of several groups, which the gateway validates in its rounds.
    read 247: ValidatedRun [] {
        /// For each read: slot(2), number of keys(2), length(4), and its encoding.
        records: Bytes,
        /// The expected size of all replies.
        reply_bytes: u64,
        traits: ReadTraits,
    }
}

command! {
    /// Independent reads of one state. It declares no keys, and never waits: a read that would is
    /// skipped.
    read 248: ReadRound [] {
        /// The reads' encodings.
        reads: Bytes,
        /// Whether it asks any replica for the versions alone, however stale they are.
        is_first_phase: bool,
        /// The expected size of the answer.
        answer_bytes: u64,
        traits: ReadTraits,
    }
}

/// The encodings of these requests, which no table entry parses to.
pub(crate) const ENCODINGS: [CommandEncoding; 2] = [ValidatedRun::ENCODING, ReadRound::ENCODING];

/// The properties of encoded reads that decide where they execute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadTraits {
    is_long: bool,
    counts_down: bool,
}

impl ReadTraits {
    /// Adds the traits of further reads.
    #[inline]
    pub fn add(&mut self, other: Self) {
        self.is_long |= other.is_long;
        self.counts_down |= other.counts_down;
    }
}

impl Field for ReadTraits {
    fn put(&self, out: &mut Vec<u8>) {
        (self.is_long, self.counts_down).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Field::take(reader).map(|(is_long, counts_down)| Self { is_long, counts_down })
    }
}

/// The builder of a [`ValidatedRun`].
#[derive(Debug)]
pub struct RunBuilder {
    records: Vec<u8>,
    traits: ReadTraits,
    len: usize,
}

impl RunBuilder {
    /// Creates a builder with room for records of `bytes`.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { records: Vec::with_capacity(bytes), traits: ReadTraits::default(), len: 0 }
    }

    /// Adds a read whose keys are in the group of `slot`. Their number must fit into 16 bits.
    pub fn push(&mut self, slot: Slot, keys: usize, read: &Read) {
        self.records.extend(slot.get().to_le_bytes());
        self.records.extend((keys as u16).to_le_bytes());
        put_with_length(read, &mut self.records);
        let (is_long, counts_down) = (read.cost() == Cost::Long, read.counts_down());
        self.traits.add(ReadTraits { is_long, counts_down });
        self.len += 1;
    }

    /// Adds a GET on `slot`. Returns `false` for any other read.
    #[inline]
    pub fn push_get(&mut self, slot: Slot, read: &Read) -> bool {
        let get = read.data().filter(|_| !read.is_no_touch());
        get.map(|Get { key }| self.push_string(slot, key, false)).is_some()
    }

    /// Adds a read for each key of an MGET, and returns their number. Returns `None` for any other read.
    pub fn push_mget(&mut self, read: &Read) -> Option<usize> {
        let MGet { keys } = read.data().filter(|_| !read.is_no_touch())?;
        keys.iter().for_each(|key| self.push_string(Slot::of(key), key, true));
        Some(keys.len())
    }

    fn push_string(&mut self, slot: Slot, key: &Bytes, is_lenient: bool) {
        self.push(slot, 1, &Read::GetString { key: key.clone(), is_lenient });
    }

    /// Returns the run, whose replies will probably take `reply_bytes`, and its number of reads.
    pub fn finish(self, reply_bytes: usize) -> (ValidatedRun, usize) {
        let (records, reply_bytes) = (self.records.into(), reply_bytes as u64);
        (ValidatedRun { records, reply_bytes, traits: self.traits }, self.len)
    }
}

/// A read of a [`ValidatedRun`].
#[derive(Clone, Debug)]
pub struct RunRead {
    /// The slot of one of its keys.
    pub slot: Slot,
    /// The number of its keys.
    pub keys: usize,
    /// The position of its encoding in the run's records.
    pub encoding: Range<usize>,
}

impl RunRead {
    /// Returns the read whose record starts at `offset`, if there is one.
    #[inline]
    pub fn at(records: &[u8], offset: usize) -> Option<Self> {
        let mut rest = records.get(offset..)?;
        let slot = Slot::new(rest.try_get_u16_le().ok()?)?;
        let keys = rest.try_get_u16_le().ok()?.into();
        let length = take_with_length(&mut rest)?.len();
        let end = records.len() - rest.len();
        Some(Self { slot, keys, encoding: end - length..end })
    }
}

impl ValidatedRun {
    /// Iterates over the reads.
    pub fn iter(&self) -> impl Iterator<Item = RunRead> {
        let next = |read: &RunRead| RunRead::at(&self.records, read.encoding.end);
        std::iter::successors(RunRead::at(&self.records, 0), next)
    }

    /// Decodes the reads.
    pub fn decode(&self) -> impl Iterator<Item = Read> {
        let decode = |it: RunRead| Read::take(&mut Reader::new(&self.records.slice(it.encoding)));
        self.iter().map(decode).map_while(Result::ok)
    }
}

impl ReadCommand for ValidatedRun {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Err(error::fixed(NESTED))
    }
}

impl ReadRound {
    /// Decodes the reads, up to the first malformed one.
    pub fn decode(&self) -> impl Iterator<Item = Read> {
        let mut reader = Reader::new(&self.reads);
        std::iter::from_fn(move || Read::take(&mut reader).ok()).fuse()
    }

    /// Returns a round that skips the reads of the keys that match `predicate`.
    #[must_use]
    pub fn without(&self, predicate: impl Fn(&Bytes) -> bool) -> Self {
        let mut reads = Vec::with_capacity(self.reads.len());
        for read in self.decode() {
            let mut matches = false;
            read.each_key(&mut |key| matches |= predicate(key));
            if matches { Read::Answer(Reply::Nil) } else { read }.put(&mut reads);
        }
        Self { reads: reads.into(), ..*self }
    }

    /// Returns whether a read stands in for one that was [removed](Self::without).
    #[inline]
    pub fn is_placeholder(read: &Read) -> bool {
        matches!(read, Read::Answer(_))
    }
}

impl ReadCommand for ReadRound {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Err(error::fixed(NESTED))
    }

    fn cost(&self) -> Cost {
        if self.traits.is_long { Cost::Long } else { Cost::Value }
    }

    fn counts_down(&self) -> bool {
        self.traits.counts_down
    }
}

/// The answer to a [`ReadRound`], while a replica builds it.
///
/// In the first phase, it is a string of the keys' versions. In the second, the string has the log
/// time(8), and for each read the end of its validity(8). Unless the read was skipped, its keys'
/// versions follow, and the length(4) and encoding of its reply. The reads beyond the end are skipped.
#[derive(Debug)]
pub struct RoundAnswer {
    bytes: Vec<u8>,
    effort: u64,
}

impl RoundAnswer {
    /// Starts the answer of a replica that has reached `log_time`.
    pub fn new(round: &ReadRound, log_time: LogTime) -> Self {
        let mut bytes =
            Vec::with_capacity(round.answer_bytes.min(ANSWER_BYTES_MAX as u64) as usize);
        if !round.is_first_phase {
            bytes.extend(log_time.0.to_le_bytes());
        }
        Self { bytes, effort: 0 }
    }

    /// Returns whether the remaining reads must be skipped.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= ANSWER_BYTES_MAX || self.effort >= BATCH_EFFORT_MAX
    }

    /// Adds a version in the first phase.
    #[inline]
    pub fn push_version(&mut self, version: u64) {
        self.bytes.extend(version.to_le_bytes());
    }

    /// Adds a read's reply, which holds until the log time `valid_until`. Skips the read instead, and
    /// returns `false`, if the reply is too large.
    #[inline]
    pub fn push(&mut self, reply: &Reply, effort: u64, valid_until: u64, versions: &[u64]) -> bool {
        self.effort = self.effort.saturating_add(effort);
        if reply_weight(reply) > REPLY_BYTES_MAX as u64 {
            self.skip();
            return false;
        }
        self.bytes.extend(valid_until.to_le_bytes());
        versions.iter().for_each(|version| self.push_version(*version));
        put_with_length(reply, &mut self.bytes);
        true
    }

    /// Skips a read in the second phase.
    pub fn skip(&mut self) {
        self.bytes.extend(SKIPPED.to_le_bytes());
    }

    /// Returns the answer as a reply.
    pub fn into_reply(self) -> Reply {
        Reply::Bulk(self.bytes.into())
    }
}

/// The gateway's reader of a second phase's [`RoundAnswer`].
#[derive(Debug)]
pub struct RoundResults<'a> {
    /// The group's log time.
    pub log_time: u64,
    rest: &'a [u8],
}

/// The result of one read in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundResult<'a> {
    /// The earliest expiry of a key that the read found alive.
    pub valid_until: u64,
    /// The versions of its keys.
    pub versions: &'a [Version],
    /// Its encoded reply.
    pub reply: &'a [u8],
}

impl<'a> RoundResults<'a> {
    /// Opens an answer.
    pub fn new(mut answer: &'a [u8]) -> Self {
        Self { log_time: answer.try_get_u64_le().unwrap_or(0), rest: answer }
    }

    /// Returns the result of the next read, which has this many keys, unless it was skipped.
    #[inline]
    pub fn take(&mut self, keys: usize) -> Option<RoundResult<'a>> {
        let valid_until = self.rest.try_get_u64_le().ok().filter(|at| *at != SKIPPED)?;
        // Nothing behind a truncated result is trusted.
        let mut rest = std::mem::take(&mut self.rest);
        let versions = rest.split_off(..keys * size_of::<Version>())?.as_chunks().0;
        let reply = take_with_length(&mut rest)?;
        self.rest = rest;
        Some(RoundResult { valid_until, versions, reply })
    }
}

/// The answer to a [`ValidatedRun`], while the gateway builds it.
///
/// It is a string with the offset(4) of the verdict and of each read's reply, then the encoded replies
/// in any order, and then the verdict.
#[derive(Debug, Default)]
pub struct RunAnswer(Vec<u8>);

/// The result of validating reads of several groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunVerdict {
    /// The number of leading reads that have replies.
    pub length: usize,
    /// Whether a key of the last of these reads has changed between the phases.
    pub has_conflict: bool,
    /// Whether one log time explains all replies.
    pub share_a_time: bool,
    /// The groups that have not answered in time.
    pub unavailable: Vec<GroupId>,
}

const OFFSET_BYTES: usize = size_of::<u32>();

impl RunAnswer {
    /// Starts the answer to `reads` reads, with room for replies of `reply_bytes`.
    pub fn new(reads: usize, reply_bytes: usize) -> Self {
        // The offsets, the replies' tags and lengths, and the verdict.
        let mut bytes = Vec::with_capacity(reply_bytes + reply_bytes / 8 + (reads + 2) * 8);
        bytes.resize((1 + reads) * OFFSET_BYTES, 0);
        Self(bytes)
    }

    /// Sets the encoded reply of the read at `position`.
    #[inline]
    pub fn set(&mut self, position: usize, reply: &[u8]) {
        self.mark(1 + position);
        self.0.extend_from_slice(reply);
    }

    /// Points an offset to the current end.
    #[inline]
    fn mark(&mut self, index: usize) {
        let end = (self.0.len() as u32).to_le_bytes();
        self.0[index * OFFSET_BYTES..][..OFFSET_BYTES].copy_from_slice(&end);
    }

    /// Returns the answer as a reply.
    pub fn finish(mut self, verdict: RunVerdict) -> Reply {
        let RunVerdict { length, has_conflict, share_a_time, unavailable } = verdict;
        self.mark(0);
        ((length as u64, unavailable), (has_conflict, share_a_time)).put(&mut self.0);
        Reply::Bulk(self.0.into())
    }

    /// Returns the replies and the verdict in an answer, or `None` if it is malformed.
    pub fn decode(answer: &Reply) -> Option<(Vec<Reply>, RunVerdict)> {
        fn field<T: Field>(answer: &Bytes, index: usize) -> Option<T> {
            let offset = answer.get(index * OFFSET_BYTES..)?.try_get_u32_le().ok()?;
            let mut reader = Reader::new(answer);
            reader.slice(offset.into()).and_then(|_| T::take(&mut reader)).ok()
        }
        let Reply::Bulk(answer) = answer else { return None };
        let ((length, unavailable), (has_conflict, share_a_time)): ((u64, _), _) =
            field(answer, 0)?;
        let length = usize::try_from(length).ok().filter(|length| *length < answer.len())?;
        let mut replies = Vec::with_capacity(length);
        for index in 1..=length {
            replies.push(field(answer, index)?);
        }
        Some((replies, RunVerdict { length, has_conflict, share_a_time, unavailable }))
    }
}

#[inline]
fn put_with_length(value: &impl Field, out: &mut Vec<u8>) {
    out.extend([0; 4]);
    let start = out.len();
    value.put(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

#[inline]
fn take_with_length<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.try_get_u32_le().ok()?;
    input.split_off(..length as usize)
}
