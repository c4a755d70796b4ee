//! Collection types, in memory and serialized.
//!
//! A collection has one of three representations, depending on its size:
//!
//! - A small one is decoded from its row by each command, and encoded again after a change. A read
//!   of a few elements decodes only those ([`serialized`]).
//! - A large one stays decoded in memory, even inside a [`Row`](crate::Row), as a copy-on-write
//!   tree. It is serialized only to be persisted or sent.
//! - A still larger one is split over several rows ([`pages`]), so that adding to a million-element
//!   list rewrites only a few of them.
//!
//! # Adding a type
//!
//! Create a module for the type, implement [`Collection`] and [`Typed`], and add it to [`read`] and
//! `open`. Its commands belong in the `kontiki-commands` crate.
//!
//! # Invariants
//!
//! - The encoding is a function of the content that commands observe, including its order. It never
//!   depends on the in-memory history, on a serialization round trip, or on where the collection is
//!   stored.
//! - Decoding arbitrary bytes never panics, and allocates only for data that is actually present.
//! - A large collection copies its elements, so that they don't keep request buffers alive.

#![expect(clippy::len_without_is_empty, reason = "the trait `Collection` has `is_empty`")]

pub mod blob;
pub mod expiring_hash;
pub mod field_expiry;
pub mod hash;
pub mod list;
pub(crate) mod members;
mod packed;
pub mod pages;
pub mod serialized;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub(crate) mod tree;

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use self::field_expiry::FieldExpiry;
use self::pages::{Paged, Pages};
use crate::encoding::Cursor;
use crate::{BadBytes, Kind};

/// Redis' size limits for its compact encodings. They only affect `OBJECT ENCODING`, not how
/// collections are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingLimits {
    /// The maximum number of fields in a hash, and the maximum length of a field or value.
    pub hash: (u64, u64),
    /// The maximum number of members in a sorted set, and the maximum length of a member.
    pub sorted_set: (u64, u64),
    /// The maximum number of members in an intset.
    pub integers: u64,
}

impl Default for EncodingLimits {
    /// Returns the defaults of `redis-server`.
    fn default() -> Self {
        Self { hash: (512, 64), sorted_set: (128, 64), integers: 512 }
    }
}

/// Returns whether Redis would use its compact encoding for a collection with `entries` entries,
/// the longest of `longest` bytes.
///
/// `small_limits` gives our own limits if the collection is large. If it is within them, it must
/// have shrunk, and Redis never converts back to a compact encoding.
fn has_small_encoding(
    limits: (u64, u64),
    small_limits: Option<(usize, usize)>,
    entries: usize,
    longest: impl FnOnce() -> usize,
) -> bool {
    if entries as u64 > limits.0 {
        return false;
    }
    let longest = longest();
    let has_shrunk = small_limits
        .is_some_and(|small_limits| entries <= small_limits.0 && longest <= small_limits.1);
    !has_shrunk && longest as u64 <= limits.1
}

/// A list, hash, set, sorted set or stream.
pub trait Collection: Any + Debug + Send + Sync {
    /// Returns the collection's type.
    fn kind(&self) -> Kind;

    /// Returns the summary of a hash's field deadlines.
    fn field_expiry(&self) -> FieldExpiry {
        FieldExpiry::NONE
    }

    /// Appends the encoded collection to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns the approximate memory usage in bytes.
    fn weight(&self) -> usize;

    /// Returns the approximate encoded size in bytes.
    fn bytes(&self) -> usize {
        self.weight()
    }

    /// Returns the number of stored elements.
    fn elements(&self) -> usize {
        1
    }

    /// Returns the approximate memory of the pages that are loaded.
    fn resident_bytes(&self) -> usize {
        self.weight()
    }

    /// Returns the approximate memory of the part that is never paged.
    fn root_row_bytes(&self) -> usize {
        0
    }

    /// Returns whether the collection stays decoded in memory between commands.
    fn is_large(&self) -> bool;

    /// Returns whether the collection has no elements.
    fn is_empty(&self) -> bool;

    /// Returns the reply of `OBJECT ENCODING`: the encoding that Redis would use under these
    /// limits.
    fn encoding(&self, limits: &EncodingLimits) -> &'static str;

    /// Calls `each` with every tree that can be paged, always in the same order.
    fn each_tree(&mut self, each: &mut dyn FnMut(&mut dyn Paged));

    /// Appends the root row, the collection header that is stored outside the pages. Only valid for a
    /// paged collection.
    fn put_root_row(&self, out: &mut Vec<u8>);

    /// Encodes about `bytes_max` bytes of elements starting at index `from`, and at least one, as a
    /// collection in the format of [`Collection::put`]. Returns the index of the next part, if any.
    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize>;

    /// Returns a copy of the collection.
    fn copied(&self) -> Arc<dyn Collection>;
}

/// The maximum size of a collection that is loaded or built whole. Before cluster version 5, it is
/// also that of a stored hash, set or sorted set.
pub const BYTES_MAX: usize = 128 << 20;

/// The maximum size of a stored hash, set or sorted set from cluster version 5 on.
pub const STORED_BYTES_MAX: usize = 4 << 30;

/// A [`Collection`] of a statically known type. Cloning is cheap.
pub trait Typed: Collection + Clone + Default {
    /// The collection's type.
    const KIND: Kind;

    /// Whether a key may hold an empty collection of this type.
    const MAY_BE_EMPTY: bool = false;

    /// The maximum stored size before cluster version 5. Lists and streams are mostly accessed at
    /// their ends, so they are limited only by disk space.
    const BYTES_MAX: usize = BYTES_MAX;

    /// Decodes a collection written by [`Collection::put`].
    fn take(encoding: &Bytes) -> Result<Self, BadBytes>;

    /// Appends a part from [`Collection::put_part`] that starts at index `from`. Idempotent.
    fn add_part(&mut self, from: usize, part: &Self);

    /// Opens a paged collection from its pages and a root row written by [`Collection::put_root_row`].
    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes>;
}

/// Decodes a collection of the given type.
pub fn read(kind: Kind, encoded: &Bytes) -> Result<Arc<dyn Collection>, BadBytes> {
    Ok(match kind {
        Kind::Hash => Arc::new(expiring_hash::ExpiringHash::take(encoded)?),
        Kind::List => Arc::new(list::List::take(encoded)?),
        Kind::Set => Arc::new(set::Set::take(encoded)?),
        Kind::SortedSet => Arc::new(sorted_set::SortedSet::take(encoded)?),
        Kind::Stream => Arc::new(stream::Stream::take(encoded)?),
        _ => return Err(BadBytes::new(format!("{} is not a collection type", kind.name()))),
    })
}

/// Opens a paged collection of the given type from its root row and pages.
pub(crate) fn open(
    kind: Kind,
    root_row: &[u8],
    mut pages: Pages,
) -> Result<Arc<dyn Collection>, BadBytes> {
    let (cursor, source) = (&mut Cursor::new(root_row), &mut pages);
    let collection: Arc<dyn Collection> = match kind {
        Kind::Hash => Arc::new(expiring_hash::ExpiringHash::open(cursor, source)?),
        Kind::List => Arc::new(list::List::open(cursor, source)?),
        Kind::Set => Arc::new(set::Set::open(cursor, source)?),
        Kind::SortedSet => Arc::new(sorted_set::SortedSet::open(cursor, source)?),
        Kind::Stream => Arc::new(stream::Stream::open(cursor, source)?),
        _ => return Err(BadBytes::new(format!("a {} has no pages", kind.name()))),
    };
    if !cursor.is_empty() {
        return Err(BadBytes::new("collection header: trailing bytes"));
    }
    pages.finish()?;
    Ok(collection)
}

/// Returns how many leading elements with the given sizes fit into `bytes_max`, but at least one.
fn count_fitting(bytes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let mut total = 0;
    let fits = |bytes: &usize| {
        total += bytes;
        total <= bytes_max
    };
    bytes.take_while(fits).count().max(1)
}
