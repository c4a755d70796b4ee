//! Byte strings for collection elements, with small-string optimization.
//!
//! Trees are copy-on-write, so modifying one element copies its neighbours in the same node. Short
//! elements are stored inline, because incrementing a reference count for each would touch memory
//! all over the heap.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use bytes::Bytes;

use super::pages::{Stored, TreeItem};
use crate::BadBytes;
use crate::encoding::{Cursor, copy_bytes, put_blob};

/// The maximum inline length, which takes no more space than a [`Bytes`].
const INLINE_MAX: usize = 23;

/// A member, field or value of a collection. See the [module docs](self).
#[derive(Clone)]
pub enum Blob {
    /// An inline string: its length, and a buffer whose rest is arbitrary.
    Inline(u8, [u8; INLINE_MAX]),
    /// A reference-counted string on the heap.
    Heap(Bytes),
}

impl Blob {
    /// Returns a copy that does not keep the original buffer alive.
    pub(crate) fn detached(&self) -> Self {
        match self {
            Self::Inline(..) => self.clone(),
            Self::Heap(bytes) => Self::Heap(Bytes::copy_from_slice(bytes)),
        }
    }

    /// Converts the element without sharing its buffer, which would take another allocation.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Inline(..) => Bytes::from(&self),
            Self::Heap(bytes) => bytes,
        }
    }

    /// Reads a varint length and that many bytes. `cursor` must be over `encoded`, of which the
    /// result may be a slice.
    #[inline(always)]
    pub(crate) fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        if let [length, rest @ ..] = cursor.remaining()
            && let Some(bytes) = rest.get(..usize::from(*length))
            && bytes.len() <= INLINE_MAX
        {
            cursor.take(1 + bytes.len())?;
            // Copying a constant length needs no call.
            return Ok(Self::Inline(
                *length,
                rest.first_chunk().map_or_else(|| padded(bytes), |it| *it),
            ));
        }
        Self::take_any(cursor, encoded)
    }

    #[inline(never)]
    fn take_any(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let bytes = cursor.blob()?;
        let end = cursor.position();
        Ok(Self::inline(bytes).unwrap_or_else(|| Self::Heap(encoded.slice(end - bytes.len()..end))))
    }

    /// Appends a varint length and the bytes.
    #[inline(always)]
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Inline(length, buffer) if out.capacity() - out.len() > INLINE_MAX => {
                out.push(*length);
                let end = out.len() + usize::from(*length);
                out.extend_from_slice(buffer);
                out.truncate(end);
            }
            _ => put_blob(out, self),
        }
    }

    #[inline]
    fn inline(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= INLINE_MAX).then(|| Self::Inline(bytes.len() as u8, padded(bytes)))
    }
}

/// Pads at most [`INLINE_MAX`] bytes with zeros.
#[inline(always)]
fn padded(bytes: &[u8]) -> [u8; INLINE_MAX] {
    let mut buffer = [0; INLINE_MAX];
    match bytes.len() {
        0 => {}
        length @ 1..=3 => {
            [0, length / 2, length - 1].into_iter().for_each(|at| buffer[at] = bytes[at])
        }
        length => buffer[..length].copy_from_slice(bytes),
    }
    buffer
}

impl TreeItem for Blob {
    fn bytes(&self) -> usize {
        self.len() + 2
    }
}

impl Stored for Blob {
    fn put(&self, out: &mut Vec<u8>) {
        Self::put(self, out);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        Ok(Self::take(cursor, encoded)?.detached())
    }
}

impl Deref for Blob {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Heap(bytes) => bytes,
        }
    }
}

impl From<&Bytes> for Blob {
    fn from(bytes: &Bytes) -> Self {
        Self::inline(bytes).unwrap_or_else(|| Self::Heap(bytes.clone()))
    }
}

impl From<Bytes> for Blob {
    fn from(bytes: Bytes) -> Self {
        Self::from(&bytes)
    }
}

impl From<&Blob> for Bytes {
    #[inline]
    fn from(blob: &Blob) -> Self {
        match blob {
            Blob::Inline(..) => copy_bytes(blob),
            Blob::Heap(bytes) => bytes.clone(),
        }
    }
}

impl AsRef<[u8]> for Blob {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl PartialEq<Bytes> for Blob {
    fn eq(&self, other: &Bytes) -> bool {
        **self == **other
    }
}

impl Eq for Blob {}

impl PartialOrd for Blob {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Blob {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_and_heap_blobs_round_trip() {
        let text: Bytes = (0..100).collect::<Vec<u8>>().into();
        for length in [0, 1, INLINE_MAX - 1, INLINE_MAX, INLINE_MAX + 1, 100] {
            let bytes = text.slice(..length);
            let blob = Blob::from(&bytes);
            assert_eq!(blob, bytes);
            assert_eq!((Bytes::from(&blob), blob.detached()), (bytes, blob));
        }
        let blobs: Vec<_> = (0..40).rev().map(|length| Blob::from(text.slice(..length))).collect();
        let (mut encoded, mut expected) = (Vec::new(), Vec::new());
        for blob in &blobs {
            blob.put(&mut encoded);
            put_blob(&mut expected, blob);
        }
        assert_eq!(encoded, expected);
        let (encoded, mut cursor) = (Bytes::from(encoded), Cursor::new(&expected));
        assert!(blobs.iter().all(|blob| Blob::take(&mut cursor, &encoded).as_ref() == Ok(blob)));
        assert_eq!(size_of::<Blob>(), size_of::<Bytes>());
    }
}
