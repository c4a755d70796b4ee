//! Client sessions and completion records, for exactly-once writes (rules "exactly once",
//! "fresh client ids" and "connection order").
//!
//! Each client has a low-water mark, below which no write is executed, and a completion record for
//! each write at or above the mark. A client that waits for each reply has a single record,
//! whichever slots it writes to, because each write's mark frees the previous record. A record
//! stores its slot, because it migrates with that slot.
//!
//! # Invariants
//!
//! - A record is live until its deadline passes or the low-water mark overtakes it. A mark is live
//!   until the deadlines of all writes below it have passed. Both depend only on log time, so
//!   replicas may free dead records at different times.
//! - No iteration order depends on memory layout or address hashing.

use std::collections::VecDeque;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::Reply;
use kontiki_values::checksum::hash64;
use kontiki_values::encoding::{BadBytes, Cursor, put_blob, put_varint};
use kontiki_values::layout::read_slot;

/// The maximum distance of a write's deadline from log time, in milliseconds. Writes with later
/// deadlines are rejected, which bounds the state kept per client. Must be the same on all
/// replicas.
pub const RETRY_WINDOW_MAX_MS: u64 = 60_000;

/// The number of pages in the client table. Each is a separate map.
pub(crate) const CLIENT_PAGES: usize = 256;

/// The maximum size of an encoded reply stored inline. A longer one gets its own row, so that the 8
/// MiB reply of an idle client neither stays in memory nor is copied with each rewrite of its page.
pub(crate) const INLINE_REPLY_MAX: usize = 256;

/// The maximum number of records per client, reached only by a client that never acknowledges
/// replies. Its further writes are deferred until a record is freed.
pub(crate) const RECORDS_PER_CLIENT_MAX: usize = 16_384;

/// The reply stored in a completion record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordedReply {
    /// `Ok`, `Nil` and `Integer` cover most writes without an allocation.
    Ok,
    Nil,
    Integer(i64),
    /// Any other short reply, encoded.
    Encoded(Box<[u8]>),
    /// The hash of a long encoded reply, which has its own row.
    Row(u64),
}

const TAG_OK: u8 = 0;
const TAG_NIL: u8 = 1;
const TAG_INTEGER: u8 = 2;
const TAG_ENCODED: u8 = 3;
const TAG_ROW: u8 = 4;

impl RecordedReply {
    /// Converts a reply to its recorded form. If the result is [`RecordedReply::Row`], `scratch`
    /// holds the encoded reply.
    pub(crate) fn from_reply(reply: &Reply, scratch: &mut Vec<u8>) -> Self {
        match reply {
            Reply::Ok => Self::Ok,
            Reply::Nil => Self::Nil,
            Reply::Integer(number) => Self::Integer(*number),
            _ => {
                scratch.clear();
                reply.encode(scratch);
                Self::from_encoded(scratch)
            }
        }
    }

    /// Converts an encoded reply to its recorded form.
    pub(crate) fn from_encoded(bytes: &[u8]) -> Self {
        if bytes.len() > INLINE_REPLY_MAX {
            return Self::Row(hash64(0, bytes));
        }
        Self::Encoded(bytes.into())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ok => out.push(TAG_OK),
            Self::Nil => out.push(TAG_NIL),
            Self::Integer(number) => {
                out.push(TAG_INTEGER);
                // Zigzag encoding keeps small numbers of either sign short.
                put_varint(out, ((number << 1) ^ (number >> 63)) as u64);
            }
            Self::Encoded(bytes) => {
                out.push(TAG_ENCODED);
                put_blob(out, bytes);
            }
            Self::Row(hash) => {
                out.push(TAG_ROW);
                out.extend_from_slice(&hash.to_be_bytes());
            }
        }
    }

    fn decode(cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        Ok(match cursor.u8()? {
            TAG_OK => Self::Ok,
            TAG_NIL => Self::Nil,
            TAG_INTEGER => {
                let zigzag = cursor.varint()?;
                Self::Integer((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
            }
            TAG_ENCODED => Self::Encoded(cursor.blob()?.into()),
            TAG_ROW => Self::Row(cursor.u64()?),
            _ => return Err(BadBytes::new("completion record: unknown reply tag")),
        })
    }
}

/// The completion record of an executed write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) seq: Seq,
    pub(crate) deadline: LogTime,
    /// The hash of the encoded command.
    pub(crate) digest: u64,
    pub(crate) reply: RecordedReply,
    pub(crate) slot: Slot,
}

impl Record {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.seq.0);
        put_varint(out, self.deadline.0);
        out.extend_from_slice(&self.digest.to_be_bytes());
        out.extend_from_slice(&self.slot.get().to_be_bytes());
        self.reply.encode(out);
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        let seq = Seq(cursor.varint()?);
        let deadline = LogTime(cursor.varint()?);
        let digest = cursor.u64()?;
        let slot = read_slot(cursor)?;
        Ok(Self { seq, deadline, digest, reply: RecordedReply::decode(cursor)?, slot })
    }

    /// Returns whether the reply has its own row.
    pub(crate) fn has_reply_row(&self) -> bool {
        matches!(self.reply, RecordedReply::Row(_))
    }

    fn sort_key(&self) -> (Seq, Slot) {
        (self.seq, self.slot)
    }
}

/// A client's records, ordered by (seq, slot). Nearly every client has at most one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Records {
    #[default]
    None,
    One(Record),
    Many(VecDeque<Record>),
}

/// The session of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Client {
    low: Seq,
    low_until: LogTime,
    records: Records,
}

impl Client {
    /// Returns the low-water mark as of `now`, or 0 if it has expired.
    pub(crate) fn low(&self, now: LogTime) -> Seq {
        if now <= self.low_until { self.low } else { Seq(0) }
    }

    /// Returns the low-water mark and its expiry, if it is live at `now`.
    pub(crate) fn low_mark(&self, now: LogTime) -> Option<(Seq, LogTime)> {
        (self.low(now) > Seq(0)).then_some((self.low, self.low_until))
    }

    /// Raises the low-water mark to `low` and frees the records below it. Returns whether the mark
    /// advanced.
    ///
    /// Every write below `low` was sent before the mark, with a deadline at most one retry window
    /// after the log time of that moment. The mark can therefore expire one maximum retry window
    /// from now.
    pub(crate) fn raise_low(
        &mut self,
        low: Seq,
        now: LogTime,
        mut on_free: impl FnMut(&Record),
    ) -> bool {
        if low <= self.low(now) || low <= Seq(1) {
            return false;
        }
        self.low = low;
        self.low_until = LogTime(now.0.saturating_add(RETRY_WINDOW_MAX_MS));
        match &mut self.records {
            Records::None => {}
            Records::One(record) => {
                if record.seq < low {
                    on_free(record);
                    self.records = Records::None;
                }
            }
            Records::Many(records) => {
                while let Some(record) = records.front().filter(|record| record.seq < low) {
                    on_free(record);
                    records.pop_front();
                }
            }
        }
        true
    }

    /// Returns a write's completion record, if it is live at `now`.
    pub(crate) fn record(&self, seq: Seq, slot: Slot, now: LogTime) -> Option<&Record> {
        let record = match &self.records {
            Records::None => None,
            Records::One(record) => Some(record).filter(|record| record.sort_key() == (seq, slot)),
            Records::Many(records) => {
                let index = records.binary_search_by_key(&(seq, slot), Record::sort_key);
                index.ok().and_then(|index| records.get(index))
            }
        };
        let mut until = now;
        if injected(InjectedBug::RecordFreedEarly) {
            until = LogTime(now.0.saturating_add(RETRY_WINDOW_MAX_MS / 2 - 500));
        }
        record.filter(|record| until <= record.deadline && record.seq >= self.low(now))
    }

    /// Returns whether the client has the maximum number of live records at `now`.
    pub(crate) fn is_full(&self, now: LogTime) -> bool {
        let Records::Many(records) = &self.records else { return false };
        records.len() >= RECORDS_PER_CLIENT_MAX
            && self.records(now).count() >= RECORDS_PER_CLIENT_MAX
    }

    /// Adds a completion record. Returns the dead record with the same (seq, slot) that it
    /// replaces, if any.
    pub(crate) fn complete(&mut self, record: Record) -> Option<Record> {
        match &mut self.records {
            Records::None => self.records = Records::One(record),
            Records::One(first) if first.sort_key() == record.sort_key() => {
                return Some(core::mem::replace(first, record));
            }
            Records::One(_) => {
                if let Records::One(first) = core::mem::take(&mut self.records) {
                    self.records = Records::Many(VecDeque::from([first]));
                }
                return self.complete(record);
            }
            Records::Many(records) => match records.back() {
                Some(last) if last.sort_key() >= record.sort_key() => {
                    match records.binary_search_by_key(&record.sort_key(), Record::sort_key) {
                        Ok(index) => return Some(core::mem::replace(&mut records[index], record)),
                        Err(index) => records.insert(index, record),
                    }
                }
                _ => records.push_back(record),
            },
        }
        None
    }

    /// Returns the records that are live at `now`, ordered by (seq, slot).
    pub(crate) fn records(&self, now: LogTime) -> impl Iterator<Item = &Record> {
        let low = self.low(now);
        let (one, many) = match &self.records {
            Records::None => (None, None),
            Records::One(record) => (Some(record), None),
            Records::Many(records) => (None, Some(records)),
        };
        let all = one.into_iter().chain(many.into_iter().flatten());
        all.filter(move |record| now <= record.deadline && record.seq >= low)
    }

    /// Frees the records that are dead at `now`. Returns whether the session is empty.
    fn sweep(&mut self, now: LogTime, mut on_free: impl FnMut(&Record)) -> bool {
        let mut keep = |record: &Record| {
            let alive = now <= record.deadline;
            if !alive {
                on_free(record);
            }
            alive
        };
        match &mut self.records {
            Records::None => {}
            Records::One(record) => {
                if !keep(record) {
                    self.records = Records::None;
                }
            }
            Records::Many(records) => {
                records.retain(keep);
                match records.len() {
                    0 => self.records = Records::None,
                    1 => self.records = records.pop_front().map_or(Records::None, Records::One),
                    _ => records.shrink_to_fit(),
                }
            }
        }
        self.low(now) == Seq(0) && matches!(self.records, Records::None)
    }

    /// Appends the state that is live at `now`. If there is none, appends nothing and returns
    /// false.
    pub(crate) fn encode(&self, id: ClientId, now: LogTime, out: &mut Vec<u8>) -> bool {
        let low = self.low(now);
        let count = self.records(now).count();
        if low == Seq(0) && count == 0 {
            return false;
        }
        out.extend_from_slice(&id.to_bytes());
        put_varint(out, low.0);
        if low > Seq(0) {
            put_varint(out, self.low_until.0);
        }
        put_varint(out, count as u64);
        self.records(now).for_each(|record| record.encode(out));
        true
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<(ClientId, Self), BadBytes> {
        let id = ClientId::from_bytes(cursor.array()?);
        let low = Seq(cursor.varint()?);
        let low_until = if low > Seq(0) { LogTime(cursor.varint()?) } else { LogTime(0) };
        let mut client = Self { low, low_until, records: Records::None };
        for _ in 0..cursor.varint()? {
            client.complete(Record::decode(cursor)?);
        }
        Ok((id, client))
    }
}

/// A page of the client table, sorted by client id. A store with many groups has thousands of pages
/// with only a client or two, so a page is a plain vector.
#[derive(Debug, Default)]
pub(crate) struct Page(Vec<(ClientId, Client)>);

impl Page {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(ClientId, Client)> {
        self.0.iter()
    }

    /// Returns a client's session, creating an empty one if needed.
    pub(crate) fn get_or_create(&mut self, id: ClientId) -> &mut Client {
        let index = self.0.binary_search_by_key(&id, |(other, _)| *other);
        let index = index.unwrap_or_else(|index| {
            self.0.insert(index, (id, Client::default()));
            index
        });
        &mut self.0[index].1
    }
}

/// The client table, partitioned into pages.
#[derive(Debug)]
pub(crate) struct Clients {
    pages: Vec<Page>,
}

impl Clients {
    pub(crate) fn new() -> Self {
        Self { pages: (0..CLIENT_PAGES).map(|_| Page::default()).collect() }
    }

    /// Returns the page that holds a client. This mapping is part of the on-disk format.
    pub(crate) fn page_of(id: ClientId) -> u8 {
        hash64(0, &id.to_bytes()) as u8
    }

    /// Returns a client's session, creating an empty one if needed.
    pub(crate) fn get_or_create(&mut self, id: ClientId) -> &mut Client {
        self.page(Self::page_of(id)).get_or_create(id)
    }

    pub(crate) fn page(&mut self, page: u8) -> &mut Page {
        &mut self.pages[usize::from(page)]
    }

    /// Frees the records and sessions in a page that are dead at `now`.
    pub(crate) fn sweep(
        &mut self,
        page: u8,
        now: LogTime,
        mut on_free: impl FnMut(ClientId, &Record),
    ) {
        let page = self.page(page);
        page.0.retain_mut(|(id, client)| !client.sweep(now, |record| on_free(*id, record)));
    }

    /// Returns all clients, sorted by id.
    pub(crate) fn sorted(&self) -> Vec<(ClientId, &Client)> {
        let all = self.pages.iter().flat_map(Page::iter);
        let mut all: Vec<_> = all.map(|(id, client)| (*id, client)).collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }
}

#[cfg(test)]
mod tests;
