//! Values and store rows, in serialized or decoded form.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};

use crate::collection::expiring_hash::ExpiringHash;
use crate::collection::field_expiry::FieldExpiry;
use crate::collection::hash::Hash;
use crate::collection::list::List;
use crate::collection::pages::PageLoader;
use crate::collection::pages::{Page, PageChange, PageLocation, Paged, Pages, page_number};
use crate::collection::serialized::Serialized;
use crate::collection::set::Set;
use crate::collection::sorted_set::SortedSet;
use crate::collection::stream::Stream;
use crate::collection::{Collection, Typed, open, read};
use crate::encoding::copy_bytes;
use crate::layout::{self, Header};
use crate::{BadBytes, KeyMeta, Kind, Rules};

/// The room for the headers of a small collection, beyond its approximate size.
const ENCODING_SLACK_BYTES: usize = 48;

/// The value of a key.
#[derive(Clone, Debug)]
pub enum Value {
    /// A string.
    String(Bytes),
    /// A serialized collection.
    Encoded(Kind, Bytes),
    /// A large collection, decoded in memory, or a [`PatchedString`](crate::PatchedString).
    Collection(Arc<dyn Collection>),
}

impl Value {
    /// Returns the value's type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::String(_) => Kind::String,
            Self::Encoded(kind, _) => *kind,
            Self::Collection(collection) => collection.kind(),
        }
    }

    /// Wraps a collection, serializing it if it is small.
    pub fn of<C: Typed>(collection: &C) -> Self {
        if collection.is_large() {
            return Self::Collection(Arc::new(collection.clone()));
        }
        let mut encoded = Vec::with_capacity(collection.bytes() + ENCODING_SLACK_BYTES);
        collection.put(&mut encoded);
        Self::Encoded(C::KIND, encoded.into())
    }

    /// Validates a serialized collection and wraps it. A large one stays decoded.
    pub fn read(kind: Kind, encoded: &Bytes) -> Result<Self, BadBytes> {
        let collection = read(kind, encoded)?;
        Ok(match collection.is_large() {
            true => Self::Collection(collection),
            false => Self::Encoded(kind, encoded.clone()),
        })
    }

    /// Returns the collection, or `None` if the value has another type.
    pub fn typed<C: Typed>(&self) -> Option<Result<C, BadBytes>> {
        match self {
            Self::Encoded(kind, encoded) if *kind == C::KIND => Some(C::take(encoded)),
            Self::Collection(collection) => {
                let collection: &dyn Any = &**collection;
                collection.downcast_ref::<C>().cloned().or_else(|| convert_hash(collection)).map(Ok)
            }
            _ => None,
        }
    }

    /// Returns the encoding of a small collection of type `C`, if it can be read without decoding.
    #[inline]
    pub fn serialized<C: Typed>(&self) -> Option<Serialized<'_>> {
        match self {
            Self::Encoded(kind, encoded) if *kind == C::KIND => Serialized::of(*kind, encoded),
            _ => None,
        }
    }

    /// Returns this collection extended by `part`, which starts at element `before`. Returns `None`
    /// if the types differ.
    pub fn with_part(&self, part: &Self, before: usize) -> Option<Result<Self, BadBytes>> {
        fn add<C: Typed>(
            whole: &Value,
            part: &Value,
            before: usize,
        ) -> Option<Result<Value, BadBytes>> {
            let (whole, part) = (whole.typed::<C>()?, part.typed::<C>()?);
            Some(whole.and_then(|mut whole| {
                whole.add_part(before, &part?);
                Ok(Value::of(&whole))
            }))
        }
        match self.kind() {
            Kind::Hash => add::<ExpiringHash>(self, part, before),
            Kind::List => add::<List>(self, part, before),
            Kind::Set => add::<Set>(self, part, before),
            Kind::SortedSet => add::<SortedSet>(self, part, before),
            Kind::Stream => add::<Stream>(self, part, before),
            _ => None,
        }
    }

    /// Serializes the value as it is stored in an unpaged row.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::String(bytes) | Self::Encoded(_, bytes) => bytes.clone(),
            Self::Collection(collection) => {
                // The size is approximate, and growing the buffer would briefly hold it twice.
                let mut encoded = Vec::with_capacity(collection.bytes() / 8 * 9);
                collection.put(&mut encoded);
                encoded.into()
            }
        }
    }

    /// Loads all pages of a large collection. Required before keeping the value while entries are
    /// applied.
    pub fn read_all(&self) {
        self.each_tree(&mut |tree| tree.read_all());
    }

    /// Returns whether the value is known to be fully in memory, so that using it loads no pages.
    pub fn is_loaded(&self) -> bool {
        let mut is_loaded = true;
        self.each_tree(&mut |tree| is_loaded &= tree.is_loaded());
        is_loaded
    }

    /// Returns whether the value derives from a stored collection with pages.
    pub fn is_paged(&self) -> bool {
        let mut is_paged = false;
        self.each_tree(&mut |tree| is_paged |= tree.location().is_some());
        is_paged
    }

    /// Returns a copy of a paged collection without its clean pages, which `loader` then provides.
    #[must_use]
    pub fn unloaded(&self, loader: &Arc<dyn PageLoader>) -> Self {
        let Self::Collection(collection) = self else { return self.clone() };
        let (mut copy, mut number) = (collection.copied(), 0);
        if let Some(copy) = Arc::get_mut(&mut copy) {
            copy.each_tree(&mut |tree| {
                tree.unload(loader, number);
                number += 1;
            });
        }
        Self::Collection(copy)
    }

    /// Returns the location of a stored collection's pages and its root row, or `None` if the value is
    /// not paged.
    pub fn root_row(&self) -> Option<(PageLocation, Bytes)> {
        let Self::Collection(collection) = self else { return None };
        let mut location = None;
        self.each_tree(&mut |tree| location = location.or(tree.location()));
        let (_, location) = location?;
        let mut root_row = Vec::with_capacity(ROOT_ROW_BYTES);
        collection.put_root_row(&mut root_row);
        Some((location, root_row.into()))
    }

    /// Opens a collection from its [root row](Value::root row) and pages.
    pub fn open(kind: Kind, root_row: &[u8], pages: Pages) -> Result<Self, BadBytes> {
        open(kind, root_row, pages).map(Self::Collection)
    }

    /// Visits the trees of a shallow copy, which shares its nodes with this value.
    fn each_tree(&self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        if let Self::Collection(collection) = self {
            let mut copy = collection.copied();
            if let Some(copy) = Arc::get_mut(&mut copy) {
                copy.each_tree(visit);
            }
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn weight(&self) -> usize {
        match self {
            Self::String(bytes) | Self::Encoded(_, bytes) => bytes.len(),
            Self::Collection(collection) => collection.weight(),
        }
    }
}

/// Converts between the two types of hashes, if `C` is the other one.
#[cold]
fn convert_hash<C: Typed>(collection: &dyn Any) -> Option<C> {
    let other: Box<dyn Any> = match collection.downcast_ref::<Hash>() {
        Some(plain) => Box::new(ExpiringHash::from(plain.clone())),
        None => Box::new(collection.downcast_ref::<ExpiringHash>()?.clone().into_plain()),
    };
    other.downcast().ok().map(|other| *other)
}

/// Field expiry. A corrupt hash has no expired fields here, and is reported when a command decodes it.
impl Value {
    /// Returns the summary of a hash's field deadlines, without decoding it.
    #[inline]
    pub fn field_expiry(&self) -> FieldExpiry {
        match self {
            Self::String(_) => FieldExpiry::NONE,
            Self::Encoded(kind, encoding) => {
                FieldExpiry::read(*kind, encoding).unwrap_or(FieldExpiry::NONE)
            }
            Self::Collection(collection) => collection.field_expiry(),
        }
    }

    /// Returns the number of stored hash fields that have expired at `now`.
    pub fn expired_fields(&self, now: LogTime) -> usize {
        self.hash_with_expired_fields(now).map_or(0, |hash| hash.expired(now))
    }

    /// Returns the earliest deadline of a hash field after `now`.
    #[inline]
    pub fn next_field_deadline(&self, now: LogTime) -> Option<LogTime> {
        match self.field_expiry() {
            FieldExpiry::NONE => None,
            FieldExpiry { first, .. } if first > now => Some(first),
            _ => self.hash_with_expired_fields(now)?.next_deadline(now),
        }
    }

    /// Returns the value without the hash fields that have expired at `now`, for export.
    #[must_use]
    pub fn without_expired_fields(self, now: LogTime) -> Self {
        self.hash_with_expired_fields(now).map_or(self, |mut hash| {
            hash.reclaim(now, usize::MAX);
            Self::of(&hash)
        })
    }

    fn hash_with_expired_fields(&self, now: LogTime) -> Option<ExpiringHash> {
        self.field_expiry().is_any_expired(now).then(|| self.typed()?.ok())?
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.kind() == other.kind() && self.to_bytes() == other.to_bytes()
    }
}

/// A row of the store. Decoded rows are serialized on demand.
#[derive(Clone, Debug)]
pub enum Row {
    /// A serialized row.
    Bytes(Bytes),
    /// The decoded row of a key with a large collection.
    Collection(Arc<CollectionRow>),
    /// A decoded page of a collection.
    Page(Arc<dyn Page>),
}

/// The dummy header of a page's row.
const PAGE_HEADER: Header =
    Header { kind: Kind::String, expires: None, version: 0, location: None };

/// A row header with its decoded collection. See [`Row::Collection`].
#[derive(Debug)]
pub struct CollectionRow {
    header: Header,
    collection: Arc<dyn Collection>,
}

impl CollectionRow {
    /// Returns the approximate encoded size of the collection.
    pub(crate) fn bytes(&self) -> usize {
        self.collection.bytes()
    }
}

impl Row {
    /// Builds a key's row.
    pub fn of(header: Header, value: &Value) -> Self {
        match value {
            Value::Collection(collection) => {
                let collection = Arc::clone(collection);
                Self::Collection(Arc::new(CollectionRow { header, collection }))
            }
            Value::String(bytes) | Value::Encoded(_, bytes) => {
                Self::Bytes(layout::data_row(header, bytes))
            }
        }
    }

    /// Decodes the row of a large collection into the form that commands operate on. Returns `None`
    /// if the row is already decoded, or not worth keeping decoded. `pages` supplies the pages of a
    /// paged collection.
    pub fn decode<E: From<BadBytes>>(
        &self,
        pages: impl FnOnce(PageLocation) -> Result<Pages, E>,
    ) -> Result<Option<Self>, E> {
        /// The row size below which decoding on every access is cheap.
        const DECODED_BYTES_MIN: usize = 1 << 10;
        let Self::Bytes(row) = self else { return Ok(None) };
        let header = layout::read_header(row)?;
        let collection = match header.location {
            Some(location) => open(header.kind, &layout::value(row), pages(location)?)?,
            None if header.kind == Kind::String || row.len() < DECODED_BYTES_MIN => {
                return Ok(None);
            }
            None => match layout::value(row) {
                small if Serialized::of(header.kind, &small).is_some() => return Ok(None),
                encoded => read(header.kind, &encoded)?,
            },
        };
        let keep_decoded = header.location.is_some() || collection.is_large();
        Ok(keep_decoded.then(|| Self::Collection(Arc::new(CollectionRow { header, collection }))))
    }

    /// Detaches the row from the store's lazy page loader. A view needs this, because the store's
    /// pages may have changed since.
    pub fn detached(&self) -> Self {
        match self {
            Self::Collection(decoded) if decoded.header.location.is_some() => {
                Self::Bytes(self.to_bytes())
            }
            _ => self.clone(),
        }
    }

    /// Returns the row with the same value and a new header.
    pub fn with(&self, header: Header) -> Self {
        match self {
            Self::Collection(decoded) => {
                let collection = Arc::clone(&decoded.collection);
                Self::Collection(Arc::new(CollectionRow { header, collection }))
            }
            Self::Bytes(row) => Self::Bytes(layout::data_row(header, &layout::value(row))),
            Self::Page(_) => self.clone(),
        }
    }

    /// Emits the page writes that [`Value::into_pages`] has deferred.
    pub fn write_pages(&mut self, put: Put<'_>) {
        self.write_pages_beyond(0, put);
    }

    /// Like [`Row::write_pages`], but leaves up to `pages_max` pages dirty, and returns their number.
    pub fn write_pages_beyond(&mut self, pages_max: usize, put: Put<'_>) -> usize {
        let Self::Collection(decoded) = self else { return 0 };
        let mut collection = decoded.collection.copied();
        let (mut number, mut pages) = (0, 0);
        if let Some(unshared) = Arc::get_mut(&mut collection) {
            unshared.each_tree(&mut |tree| {
                let mut put = |change: PageChange| put(page_number(number, change.page), change);
                pages += tree.write_beyond(pages_max.saturating_sub(pages), &mut put);
                number += 1;
            });
        }
        *self = Self::Collection(Arc::new(CollectionRow { header: decoded.header, collection }));
        pages
    }

    /// Returns the row's header.
    pub fn header(&self) -> Result<Header, BadBytes> {
        match self {
            Self::Bytes(row) => layout::read_header(row),
            Self::Collection(decoded) => Ok(decoded.header),
            Self::Page(_) => Ok(PAGE_HEADER),
        }
    }

    /// Returns the metadata in a data row.
    pub fn meta(&self) -> Result<KeyMeta, BadBytes> {
        match self {
            Self::Bytes(row) => KeyMeta::read(row),
            Self::Collection(decoded) => {
                Ok(KeyMeta::new(decoded.header, decoded.collection.field_expiry()))
            }
            Self::Page(_) => Ok(KeyMeta::new(PAGE_HEADER, FieldExpiry::NONE)),
        }
    }

    /// Returns the value in a key's row.
    pub fn value(&self, kind: Kind) -> Value {
        match (self, kind) {
            (Self::Bytes(row), Kind::String) => Value::String(layout::value(row)),
            (Self::Bytes(row), kind) => Value::Encoded(kind, layout::value(row)),
            (Self::Collection(decoded), _) => Value::Collection(Arc::clone(&decoded.collection)),
            (Self::Page(_), _) => Value::String(self.to_bytes()),
        }
    }

    /// Serializes the row.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Bytes(row) => row.clone(),
            Self::Collection(decoded) if decoded.header.location.is_some() => {
                let mut row = layout::encode_header(decoded.header, ROOT_ROW_BYTES);
                decoded.collection.put_root_row(&mut row);
                row.into()
            }
            Self::Collection(decoded) => {
                let mut row = layout::encode_header(decoded.header, decoded.collection.weight());
                decoded.collection.put(&mut row);
                row.into()
            }
            Self::Page(node) => {
                let mut row = layout::encode_header(PAGE_HEADER, node.weight());
                node.put(&mut row);
                row.into()
            }
        }
    }

    /// Consumes the row and returns its bytes.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Bytes(row) => row,
            decoded => decoded.to_bytes(),
        }
    }

    /// Returns the approximate memory usage, which for a serialized row is its length. Excludes the
    /// pages of a collection, which are separate rows.
    pub fn weight(&self) -> usize {
        match self {
            Self::Bytes(row) => row.len(),
            Self::Collection(decoded) if decoded.header.location.is_some() => ROOT_ROW_BYTES,
            Self::Collection(decoded) => decoded.collection.weight(),
            Self::Page(node) => node.weight(),
        }
    }

    /// Returns the row's collection, if it is decoded and paged.
    #[inline]
    pub fn paged(&self) -> Option<&dyn Collection> {
        match self {
            Self::Collection(decoded) if decoded.header.location.is_some() => {
                Some(&*decoded.collection)
            }
            _ => None,
        }
    }

    /// Returns whether this is a decoded page, which the key's row also references.
    pub fn is_page(&self) -> bool {
        matches!(self, Self::Page(_))
    }
}

/// A borrowed row, or a tombstone.
#[derive(Clone, Copy, Debug)]
pub enum RowRef<'a> {
    /// A deleted row.
    Tombstone,
    /// A serialized row in a buffer that cannot be shared.
    Bytes(&'a [u8]),
    /// A row that is cheap to clone.
    Shared(&'a Row),
}

impl RowRef<'_> {
    /// Returns the row, or `None` for a tombstone.
    #[inline]
    pub fn to_row(self) -> Option<Row> {
        match self {
            Self::Tombstone => None,
            Self::Bytes(row) => Some(Row::Bytes(copy_bytes(row))),
            Self::Shared(row) => Some(row.clone()),
        }
    }

    /// Returns the metadata in a data row.
    #[inline]
    pub fn meta(self) -> Result<KeyMeta, BadBytes> {
        match self {
            Self::Tombstone => KeyMeta::read(&[]),
            Self::Bytes(row) => KeyMeta::read(row),
            Self::Shared(row) => row.meta(),
        }
    }
}

/// The approximate size of a paged collection's row.
const ROOT_ROW_BYTES: usize = 128;

/// The callback of [`Value::into_pages`], which receives each changed page with its collection-wide
/// number.
pub(crate) type Put<'a> = &'a mut dyn FnMut(u64, PageChange);

/// The size above which a collection is paged.
const UNPAGED_BYTES_MAX: usize = 16 << 10;

impl Value {
    /// Prepares a value for storage as the version `edition` of a key in `slot`, and emits its page writes
    /// through `put`.
    ///
    /// If the collection derives from the key's `known` pages, only the dirty pages are written.
    /// Otherwise all pages are written, under the new generation `edition`. A value that needs no
    /// pages is returned unchanged.
    ///
    /// With `may_defer`, only pages that are allocated or freed are emitted, and all contents are
    /// deferred to [`Row::write_pages`].
    pub fn into_pages(
        self,
        (slot, known): (Slot, Option<PageLocation>),
        edition: u64,
        may_defer: bool,
        rules: Rules,
        put: Put<'_>,
    ) -> PagedValue {
        let unpaged = |value| PagedValue { value, location: None, is_deferred: false };
        let Self::Collection(shared) = self else { return unpaged(self) };
        let is_shared = Arc::strong_count(&shared) > 1;
        let mut collection = if is_shared { shared.copied() } else { shared };
        // The collection is unshared by now. If it were not, it would stay unpaged.
        let Some(unshared) = Arc::get_mut(&mut collection) else {
            return unpaged(Self::Collection(collection));
        };
        let (mut trees, mut has_pages, mut is_known) = (0, false, known.is_some());
        unshared.each_tree(&mut |tree| {
            trees += 1;
            has_pages |= tree.location().is_some();
            is_known &= tree.location() == known.map(|location| (slot, location));
        });
        // A small collection stays in one row, unless its trees already have pages.
        // Consumer groups count, because each write may have to measure such a row by encoding it.
        let group_bytes = if rules.paged_by_consumers() { unshared.root_row_bytes() } else { 0 };
        if trees == 0 || !has_pages && unshared.bytes().max(group_bytes) <= UNPAGED_BYTES_MAX {
            return unpaged(Self::Collection(collection));
        }
        let is_deferred = may_defer && is_known;
        let keeps_generation = is_known || injected(InjectedBug::LifeServesTwice);
        let generation =
            known.filter(|_| keeps_generation).map_or(edition, |location| location.generation);
        let location = PageLocation { generation, edition };
        let mut number = 0;
        unshared.each_tree(&mut |tree| {
            let mut put = |change: PageChange| put(page_number(number, change.page), change);
            match is_known {
                true if is_deferred => tree.allocate(&mut put),
                true => tree.write(&mut put),
                false => tree.write_whole(&mut put),
            }
            tree.set_location(slot, location);
            number += 1;
        });
        PagedValue { value: Self::Collection(collection), location: Some(location), is_deferred }
    }
}

/// The result of [`Value::into_pages`].
pub struct PagedValue {
    /// The value to store.
    pub value: Value,
    /// The location of its pages, if it has any.
    pub location: Option<PageLocation>,
    /// Whether page writes were deferred.
    pub is_deferred: bool,
}

impl From<Bytes> for Row {
    fn from(row: Bytes) -> Self {
        Self::Bytes(row)
    }
}

impl From<Vec<u8>> for Row {
    fn from(row: Vec<u8>) -> Self {
        Self::Bytes(row.into())
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}
