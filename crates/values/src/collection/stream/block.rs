//! Emulation of the listpack blocks in which Redis stores a stream.
//!
//! An approximate trim (`~`) removes only whole blocks, so its result depends on the block
//! boundaries. Our blocks are just metadata, which makes such a trim behave as in Redis with
//! default settings.

use bytes::Bytes;

use super::{Entry, Id};
use crate::BadBytes;
use crate::collection::members::take_blob;
use crate::collection::pages::{Stored, TreeItem};
use crate::encoding::{Cursor, put_blob, put_varint};

/// Redis' `stream-node-max-entries`: the entries per block, including deleted ones.
const ENTRIES_MAX: usize = 100;
/// Redis' `stream-node-max-bytes`.
const BYTES_MAX: usize = 4096;

/// The metadata of a run of consecutive entries.
#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The id of the first entry added.
    pub(super) first: Id,
    /// The id of the last entry added.
    pub(super) last: Id,
    /// The number of live entries.
    pub(super) live: usize,
    /// The number of individually deleted entries, which still take up room.
    pub(super) deleted: usize,
    /// The block's size in Redis.
    bytes: usize,
    /// The length-prefixed field names of the first entry. Entries with the same fields take less
    /// space.
    fields: Bytes,
}

impl Block {
    pub(super) fn new(entry: &Entry) -> Self {
        // The listpack's 6-byte header and terminator; the counts of entries, deletions and fields;
        // and a zero.
        const FRAME: usize = 7 + 4 * 2;
        let bytes = FRAME
            + entry.fields_and_values().step_by(2).map(|field| text_bytes(&field)).sum::<usize>();
        let (id, fields) = (entry.id, fields(entry));
        let mut block = Self { first: id, last: id, live: 0, deleted: 0, bytes, fields };
        block.add(entry);
        block
    }

    /// Returns whether an entry of `entry_bytes` bytes fits into this block.
    pub(super) fn has_room(&self, entry_bytes: usize) -> bool {
        self.bytes + entry_bytes < BYTES_MAX && self.live + self.deleted < ENTRIES_MAX
    }

    pub(super) fn add(&mut self, entry: &Entry) {
        let count = entry.fields_and_values().count();
        let has_same_fields = self.fields == fields(entry);
        let words: usize = if has_same_fields {
            entry.fields_and_values().skip(1).step_by(2).map(|value| text_bytes(&value)).sum()
        } else {
            number_bytes(count as i64 / 2)
                + entry.fields_and_values().map(|word| text_bytes(&word)).sum::<usize>()
        };
        let elements = if has_same_fields { count / 2 + 3 } else { count + 4 };
        let difference =
            |part: u64, first: u64| number_bytes(part.wrapping_sub(first).cast_signed());
        self.bytes += words
            + number_bytes(0)
            + difference(entry.id.ms(), self.first.ms())
            + difference(entry.id.seq(), self.first.seq())
            + number_bytes(elements as i64);
        self.last = entry.id;
        self.live += 1;
    }
}

impl TreeItem for Block {
    fn bytes(&self) -> usize {
        self.fields.len() + 24
    }
}

impl Stored for Block {
    /// Encodes the block's metadata, without its entries.
    fn put(&self, out: &mut Vec<u8>) {
        self.first.put(out);
        self.last.put(out);
        for number in [self.live, self.deleted, self.bytes] {
            put_varint(out, number as u64);
        }
        put_blob(out, &self.fields);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let (first, last) = (Id::take(cursor)?, Id::take(cursor)?);
        let mut number = || cursor.varint().map(|number| number as usize);
        let (live, deleted, bytes) = (number()?, number()?, number()?);
        let fields = Bytes::copy_from_slice(&take_blob(cursor, encoded)?);
        Ok(Self { first, last, live, deleted, bytes, fields })
    }
}

/// Returns the length-prefixed field names of an entry.
fn fields(entry: &Entry) -> Bytes {
    let mut fields = Vec::new();
    entry.fields_and_values().step_by(2).for_each(|field| put_blob(&mut fields, &field));
    fields.into()
}

/// Returns the size of an integer in a listpack.
fn number_bytes(number: i64) -> usize {
    1 + match number {
        0..=127 => 1,
        -4096..=4095 => 2,
        -0x8000..=0x7fff => 3,
        -0x80_0000..=0x7f_ffff => 4,
        -0x8000_0000..=0x7fff_ffff => 5,
        _ => 9,
    }
}

/// Returns the size of a string in a listpack. Inexact above [`BYTES_MAX`], where the block is full
/// anyway.
fn text_bytes(text: &[u8]) -> usize {
    if let Some(number) = parse_canonical(text) {
        return number_bytes(number);
    }
    let bytes = text.len() + if text.len() < 64 { 1 } else { 2 };
    bytes + if bytes < 128 { 1 } else { 2 }
}

/// Parses an integer in canonical decimal form.
fn parse_canonical(text: &[u8]) -> Option<i64> {
    const DIGITS_MAX: usize = 20;
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= DIGITS_MAX)?;
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}
