//! Copy-on-write strings, for commands that read or modify a few bytes of a large value.
//!
//! A [`PatchedString`] is an immutable base with the chunks that have been modified since. It exists
//! only in memory: its row is that of a plain string, and is assembled when the state engine flushes.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::collection::pages::Paged;
use crate::{Collection, EncodingLimits, Kind, Value};

/// The unit of copying. Budgets depend on it, so changing it requires a new cluster version.
const CHUNK_BYTES: usize = 16 << 10;

/// A string that is cheap to clone and to modify in part.
#[derive(Clone, Debug, Default)]
pub struct PatchedString {
    base: Bytes,
    /// The modified chunks by number. Bytes that neither a chunk nor the base covers are zero.
    chunks: BTreeMap<usize, Arc<Vec<u8>>>,
    len: usize,
    copied: usize,
    /// The chunk that was modified last, and is counted in `copied`.
    last_chunk: Option<usize>,
}

impl From<Bytes> for PatchedString {
    fn from(base: Bytes) -> Self {
        Self { len: base.len(), base, ..Self::default() }
    }
}

impl PatchedString {
    /// The length above which patching a string is cheaper than copying it.
    pub const SMALL_BYTES_MAX: usize = 2 * CHUNK_BYTES;

    /// Returns the string in a value, or `None` if it has another type.
    pub fn of(value: &Value) -> Option<Self> {
        match value {
            Value::String(bytes) => Some(bytes.clone().into()),
            value => Some(SharedString::of(value)?.lock().clone()),
        }
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound on the bytes copied since [`PatchedString::of`]. It depends only on the
    /// modifications, not on the representation, and is zero if there were none.
    pub fn copied_bytes(&self) -> usize {
        self.copied.min(self.len)
    }

    /// Returns the byte at `offset`, or zero past the end.
    pub fn byte(&self, offset: usize) -> u8 {
        self.chunk(offset / CHUNK_BYTES).get(offset % CHUNK_BYTES).copied().unwrap_or(0)
    }

    /// Pads the string with zeros to at least `len` bytes.
    pub fn grow(&mut self, len: usize) {
        self.copied += usize::from(len > self.len);
        self.len = self.len.max(len);
    }

    /// Overwrites the string from `offset` on, and grows it as needed.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        self.grow(offset + bytes.len());
        while !bytes.is_empty() {
            let (number, start) = (offset / CHUNK_BYTES, offset % CHUNK_BYTES);
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - start));
            let copy = || Arc::new(chunk_of(&self.base, number).to_vec());
            let chunk = Arc::make_mut(self.chunks.entry(number).or_insert_with(copy));
            let end = start + part.len();
            if end > chunk.len() {
                chunk.reserve_exact(end - chunk.len());
                chunk.resize(end, 0);
            }
            chunk[start..end].copy_from_slice(part);
            if self.last_chunk.replace(number) != Some(number) {
                self.copied += CHUNK_BYTES;
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// Returns a range within the string. A small one is always a copy, so that it does not keep the
    /// whole string in memory.
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        if self.chunks.is_empty() && range.end <= self.base.len() && range.len() > self.len / 2 {
            return self.base.slice(range);
        }
        let mut out = Vec::with_capacity(range.len());
        self.append_to(range, &mut out);
        out.into()
    }

    /// Returns the contiguous string.
    pub fn to_bytes(&self) -> Bytes {
        self.slice(0..self.len)
    }

    /// Wraps the string without assembling it. [`Value::contiguous`] does that.
    pub fn into_value(self) -> Value {
        Value::Collection(Arc::new(SharedString::new(self)))
    }

    fn chunk(&self, number: usize) -> &[u8] {
        self.chunks.get(&number).map_or_else(|| chunk_of(&self.base, number), |chunk| &chunk[..])
    }

    fn append_to(&self, Range { mut start, end }: Range<usize>, out: &mut Vec<u8>) {
        while start < end {
            let count = (end - start).min(CHUNK_BYTES - start % CHUNK_BYTES);
            let stored = self.chunk(start / CHUNK_BYTES).get(start % CHUNK_BYTES..).unwrap_or(&[]);
            let total = out.len() + count;
            out.extend_from_slice(&stored[..count.min(stored.len())]);
            out.resize(total, 0);
            start += count;
        }
    }
}

fn chunk_of(base: &[u8], number: usize) -> &[u8] {
    base.chunks(CHUNK_BYTES).nth(number).unwrap_or_default()
}

impl Value {
    /// Turns a [`PatchedString`] into a [`Value::String`], and returns other values unchanged. Only
    /// the first call on any clone of the value copies it.
    #[inline]
    #[must_use]
    pub fn contiguous(self) -> Self {
        SharedString::of(&self).map(SharedString::assemble).map_or(self, Self::String)
    }

    /// Returns the length of a string in either representation, or `None` for another type.
    pub fn string_len(&self) -> Option<usize> {
        match self {
            Self::String(bytes) => Some(bytes.len()),
            value => SharedString::of(value).map(Collection::bytes),
        }
    }
}

/// A patched string inside a value or row. Its content is immutable, but not its representation.
#[derive(Debug)]
struct SharedString {
    string: Mutex<PatchedString>,
    /// Fixed, because the state engine must subtract the weight that it has added.
    weight: usize,
}

impl SharedString {
    fn new(string: PatchedString) -> Self {
        let weight = string.len.max(string.base.len() + string.chunks.len() * CHUNK_BYTES);
        Self { string: Mutex::new(PatchedString { copied: 0, last_chunk: None, ..string }), weight }
    }

    #[inline]
    fn of(value: &Value) -> Option<&Self> {
        let Value::Collection(held) = value else { return None };
        (&**held as &dyn Any).downcast_ref()
    }

    fn lock(&self) -> MutexGuard<'_, PatchedString> {
        self.string.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn assemble(&self) -> Bytes {
        let mut string = self.lock();
        *string = string.to_bytes().into();
        string.base.clone()
    }
}

impl Collection for SharedString {
    fn kind(&self) -> Kind {
        Kind::String
    }

    fn put(&self, out: &mut Vec<u8>) {
        // A flush runs at low priority, and must not hold the lock while it copies.
        let string = self.lock().clone();
        string.append_to(0..string.len, out);
    }

    fn weight(&self) -> usize {
        self.weight
    }

    fn bytes(&self) -> usize {
        self.lock().len
    }

    fn is_large(&self) -> bool {
        true
    }

    fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    fn encoding(&self, _: &EncodingLimits) -> &'static str {
        "raw"
    }

    fn each_tree(&mut self, _: &mut dyn FnMut(&mut dyn Paged)) {}

    fn put_root_row(&self, _: &mut Vec<u8>) {}

    fn put_part(&self, _: usize, _: usize, out: &mut Vec<u8>) -> Option<usize> {
        self.put(out);
        None
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(Self::new(self.lock().clone()))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::SplitMix64;

    use super::*;

    #[test]
    fn equals_a_plain_string_and_leaves_clones_unchanged() {
        let mut random = SplitMix64::new(1);
        let mut below = |bound: usize| random.number() as usize % bound;
        for _ in 0..30 {
            let mut plain = vec![0xff; below(3 * CHUNK_BYTES)];
            let mut value = Value::String(plain.clone().into());
            for step in 1..=10 {
                let mut string = PatchedString::of(&value).unwrap();
                let offset = (below(6) * CHUNK_BYTES + below(5)).saturating_sub(2);
                let bytes = vec![step; below(3) * below(CHUNK_BYTES) + below(4)];
                string.write(offset, &bytes);
                assert!(value.to_bytes() == plain);
                plain.resize(plain.len().max(offset + bytes.len()), 0);
                plain[offset..][..bytes.len()].copy_from_slice(&bytes);
                let start = below(plain.len());
                let end = start + below(plain.len() - start + 1);
                assert!(string.slice(start..end) == plain[start..end]);
                assert_eq!((string.byte(start), string.byte(plain.len())), (plain[start], 0));
                value = string.into_value();
                if below(4) == 0 {
                    assert!(matches!(value.clone().contiguous(), Value::String(it) if it == plain));
                }
            }
        }
    }
}
