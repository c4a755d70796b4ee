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
use crate::encoding::{Cursor, put_blob};

/// The maximum inline length, which takes no more space than a [`Bytes`].
const INLINE_MAX: usize = 23;

/// A member, field or value of a collection. See the [module docs](self).
#[derive(Clone)]
pub enum Blob {
    /// An inline string: its length and its buffer.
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
    pub(crate) fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let bytes = cursor.blob()?;
        let end = cursor.position();
        Ok(Self::inline(bytes).unwrap_or_else(|| Self::Heap(encoded.slice(end - bytes.len()..end))))
    }

    fn inline(bytes: &[u8]) -> Option<Self> {
        let mut buffer = [0; INLINE_MAX];
        buffer.get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(Self::Inline(bytes.len() as u8, buffer))
    }
}

impl TreeItem for Blob {
    fn bytes(&self) -> usize {
        self.len() + 2
    }
}

impl Stored for Blob {
    fn put(&self, out: &mut Vec<u8>) {
        put_blob(out, self);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        Ok(Self::take(cursor, encoded)?.detached())
    }
}

impl Deref for Blob {
    type Target = [u8];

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
    fn from(blob: &Blob) -> Self {
        match blob {
            Blob::Inline(..) => Self::copy_from_slice(blob),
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
        assert_eq!(size_of::<Blob>(), size_of::<Bytes>());
    }
}
