//! The storage layout: row keys, and the format of data rows.
//!
//! The first byte of a row key identifies its table. Numbers in keys are big-endian, so they sort
//! numerically. See docs/internals/formats.md for the byte-level specification.

use bytes::Bytes;
use kontiki_types::{ClientId, ClusterVersion, LogTime, Seq, Slot};

use crate::Kind;
use crate::collection::pages::PageLocation;
use crate::encoding::{BadBytes, Cursor};
use crate::page_key::PageKey;
use crate::position::ScanPosition;

/// The key of the row that holds the cluster version.
pub const META: [u8; 1] = [0x01];
/// The key of the slot ownership state, if any.
pub const OWNERSHIP: [u8; 1] = [0x02];
const SLOT_PAGE: u8 = 0x10;
const CLIENT_PAGE: u8 = 0x11;
const DELTA: u8 = 0x12;
const REPLY: u8 = 0x13;
const EXPIRY_INDEX: u8 = 0x20;
/// The range of the expiry index, with all its generations.
pub const EXPIRY_TABLE: ([u8; 1], [u8; 1]) = ([EXPIRY_INDEX], [EXPIRY_INDEX + 1]);
const DATABASE_KEYS: u8 = 0x21;
const DATA: u8 = 0x30;
const STAGED: u8 = 0x40;
const PINNED_LOW: u8 = 0x41;
const PINNED: u8 = 0x42;
/// The table of dirty keys in migrating slots.
pub const CHANGED: u8 = 0x43;
const CLEARED: u8 = 0x44;
const SCRIPT: u8 = 0x45;
/// The key of the LRU list of the scripts cached by `EVAL`.
pub const SCRIPT_LRU: [u8; 2] = [SCRIPT, 2];
/// The key of the script cache's generation and size.
pub const SCRIPT_CACHE: [u8; 2] = [SCRIPT, 3];
const TXN_LOCKS: u8 = 0x46;
const TXN_COMMITS: u8 = 0x47;
/// The key of the checkpoint within an entry that is committed in parts.
pub const CHECKPOINT: [u8; 1] = [0x48];
const TXN_PREPARED: u8 = 0x49;
const TXN_DECISIONS: u8 = 0x4a;
const TXN_CHUNKS: u8 = 0x4b;
/// The key of the group's register, if it has been written.
pub const REGISTER: [u8; 1] = [0x4c];
const WATCH_MARKERS: u8 = 0x4d;
/// The key of the group's import epoch, if the store has ever followed a Redis server.
pub const IMPORT_EPOCH: [u8; 1] = [0x4e];
/// The name of the system key that stores the cluster-wide settings.
pub const SETTINGS_NAME: &[u8] = b"\xffdb\xfe\xfd\x10{users}settings";

/// The key of the group's copy of the cluster record, if it has one.
pub const CLUSTER_RECORD: [u8; 1] = [0x4f];

/// The format version of row values, independent of the cluster version.
pub const FORMAT: u8 = 1;
/// The format version of the data row of a paged collection.
const WITH_PAGES: u8 = 2;
/// The size of a data row's header: format, type, expiry and version.
pub(crate) const HEADER: usize = 18;
/// The header size including the generation and edition of the pages.
const LONG_HEADER: usize = HEADER + 16;

/// A half-open range of row keys: inclusive start, exclusive end.
pub type Bounds = (Vec<u8>, Vec<u8>);

/// Returns the key of a slot table page.
pub fn slot_page(page: u8) -> [u8; 2] {
    [SLOT_PAGE, page]
}

/// Returns the key of a client table page.
pub fn client_page(page: u8) -> [u8; 2] {
    [CLIENT_PAGE, page]
}

/// Returns the key of the delta at `position`.
pub fn delta(position: u64) -> [u8; 9] {
    numbered_key(DELTA, position)
}

/// Returns the range of the deltas at position `from` and later.
pub fn deltas_from(from: u64) -> Bounds {
    (delta(from).to_vec(), vec![DELTA + 1])
}

/// Decodes the position in a delta's key.
pub fn delta_position(key: &[u8]) -> Result<u64, BadBytes> {
    let mut cursor = Cursor::new(key);
    cursor.u8()?;
    cursor.u64()
}

/// Returns the key of a recorded reply that is too long to be stored inline.
pub fn reply(client: ClientId, seq: Seq, slot: Slot) -> Bytes {
    let mut key = Vec::with_capacity(1 + ClientId::BYTES + 8 + 2);
    key.push(REPLY);
    key.extend_from_slice(&client.to_bytes());
    key.extend_from_slice(&seq.0.to_be_bytes());
    key.extend_from_slice(&slot.get().to_be_bytes());
    key.into()
}

/// Returns the key of a data row: slot, slot incarnation, scan hash and key.
#[inline]
pub fn data(position: ScanPosition, incarnation: u64, key: &[u8]) -> DataKey {
    let length = PREFIX + key.len();
    if length <= INLINE {
        let mut bytes = [0; INLINE];
        bytes[..PREFIX].copy_from_slice(&data_prefix(position, incarnation));
        bytes[PREFIX..length].copy_from_slice(key);
        return DataKey::Inline(bytes, length);
    }
    let mut bytes = Vec::with_capacity(length);
    bytes.extend_from_slice(&data_prefix(position, incarnation));
    bytes.extend_from_slice(key);
    DataKey::Heap(bytes)
}

/// Returns the row key of a collection's page.
pub fn page(page: PageKey, incarnation: u64) -> DataKey {
    data(ScanPosition::from_page(page), incarnation, &page.to_bytes())
}

/// The length of a data row key's prefix: table, slot, incarnation and hash.
const PREFIX: usize = 16;

/// The length of the part of that prefix before the hash.
const SLOT_PREFIX: usize = 11;

/// Returns the incarnation and the key in a data row's key, or `None` for another table.
#[inline]
pub fn split_data_key(row_key: &[u8]) -> Option<(u64, &[u8])> {
    let ([DATA, _, _, rest @ ..], key) = row_key.split_first_chunk::<PREFIX>()? else {
        return None;
    };
    Some((u64::from_be_bytes(*rest.first_chunk()?), key))
}

/// Returns the prefix that a data row's key shares with all rows of its slot incarnation.
pub fn slot_prefix(row_key: &[u8]) -> Option<&[u8]> {
    row_key.get(..SLOT_PREFIX)
}

/// Returns whether a row key is that of a collection's page, whose position has the top bit set.
#[inline]
pub fn is_page(row_key: &[u8]) -> bool {
    row_key.get(SLOT_PREFIX).is_some_and(|&hash| row_key[0] == DATA && hash >= 0x80)
}

#[inline]
fn data_prefix(position: ScanPosition, incarnation: u64) -> [u8; PREFIX] {
    let mut prefix = [DATA; PREFIX];
    prefix[..SLOT_PREFIX].copy_from_slice(&incarnation_prefix(position.slot(), incarnation));
    prefix[SLOT_PREFIX..].copy_from_slice(&position.hash_bytes());
    prefix
}

fn incarnation_prefix(slot: Slot, incarnation: u64) -> [u8; SLOT_PREFIX] {
    let mut prefix = [DATA; SLOT_PREFIX];
    prefix[1..3].copy_from_slice(&slot.get().to_be_bytes());
    prefix[3..].copy_from_slice(&incarnation.to_be_bytes());
    prefix
}

/// The maximum length of an inline row key. Most keys fit, so their lookups don't allocate.
const INLINE: usize = 112;

/// The key of a data row, stored on the stack if it is short.
pub enum DataKey {
    /// A short key: its buffer and its length.
    Inline([u8; INLINE], usize),
    /// A long key.
    Heap(Vec<u8>),
}

impl core::ops::Deref for DataKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline(bytes, length) => &bytes[..*length],
            Self::Heap(bytes) => bytes,
        }
    }
}

/// Returns the immediate successor of `key` in byte order.
pub fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// Returns the exclusive end of the data table.
pub fn data_end() -> Vec<u8> {
    vec![DATA + 1]
}

/// Returns the lower bound of a slot incarnation's rows at or after `position`.
pub fn data_at(position: ScanPosition, incarnation: u64) -> Vec<u8> {
    data_prefix(position, incarnation).to_vec()
}

/// Returns the range of all data rows.
pub fn all_data() -> Bounds {
    (vec![DATA], vec![DATA + 1])
}

/// Returns the range of the data rows in one incarnation of a slot.
pub fn data_of(slot: Slot, incarnation: u64) -> Bounds {
    let from = incarnation_prefix(slot, incarnation).to_vec();
    let to = match incarnation.checked_add(1) {
        Some(next) => incarnation_prefix(slot, next).to_vec(),
        None => data_slot_end(slot),
    };
    (from, to)
}

/// Returns the range that contains the pages of `generation`. It may include pages of other
/// collections.
pub fn pages_of(slot: Slot, incarnation: u64, generation: u64) -> Bounds {
    let position = |page| ScanPosition::from_page(PageKey { slot, generation, page });
    let mut to = data_prefix(position(u64::MAX), incarnation).to_vec();
    to.extend_from_slice(&[0xff; 8]);
    (data_prefix(position(0), incarnation).to_vec(), to)
}

/// Returns the range of a slot's data rows in incarnations below `incarnation`.
pub fn data_before(slot: Slot, incarnation: u64) -> Bounds {
    (incarnation_prefix(slot, 0).to_vec(), incarnation_prefix(slot, incarnation).to_vec())
}

/// Returns the slot of a position in the data table, or `None` at the end of the table.
pub fn data_slot(position: &[u8]) -> Option<Slot> {
    let &[high, low] = position.get(1..3)? else { return None };
    Slot::new(u16::from_be_bytes([high, low]))
}

/// Returns the exclusive end of a slot's data rows, where those of the next slot begin.
pub fn data_slot_end(slot: Slot) -> Vec<u8> {
    let next = slot.get() + 1;
    vec![DATA, (next >> 8) as u8, next as u8]
}

/// Decodes the key of a data row into its slot, incarnation and key.
pub fn read_data_key(row: &Bytes) -> Result<(Slot, u64, Bytes), BadBytes> {
    let mut cursor = Cursor::new(row);
    cursor.u8()?;
    let slot = read_slot(&mut cursor)?;
    let incarnation = cursor.u64()?;
    cursor.take(5)?;
    Ok((slot, incarnation, row.slice(cursor.position()..)))
}

/// Returns the key of an importing slot's state.
pub fn staged(slot: Slot) -> [u8; 3] {
    slot_key(STAGED, slot)
}

/// Returns the range of the states of all importing slots.
pub fn all_staged() -> Bounds {
    (vec![STAGED], vec![STAGED + 1])
}

/// Returns the range of all migration rows, except staged data rows.
pub fn migration_tables() -> Bounds {
    (vec![STAGED], vec![CLEARED + 1])
}

/// Returns the range of the auxiliary tables, which snapshots copy verbatim: migrations, scripts,
/// transactions, the checkpoint, the register, watch markers and the cluster record.
pub fn auxiliary_tables() -> Bounds {
    (vec![STAGED], vec![CLUSTER_RECORD[0] + 1])
}

/// Returns the key of a watch marker, given the hash of the watched key.
pub fn watch_marker(slot: Slot, hash: &[u8]) -> Bytes {
    [&slot_key(WATCH_MARKERS, slot), hash].concat().into()
}

/// Returns the range of the watch markers of the slots `first..=last`.
pub fn watch_markers(first: Slot, last: Slot) -> Bounds {
    (slot_key(WATCH_MARKERS, first).to_vec(), slot_end(WATCH_MARKERS, last))
}

/// Returns the key of a cross-group transaction's locks.
pub fn txn_locks(client: ClientId, seq: Seq) -> Bytes {
    txn_key(TXN_LOCKS, client, seq)
}

/// Returns the key of a cross-group transaction's commit record.
pub fn txn_commit(client: ClientId, seq: Seq) -> Bytes {
    txn_key(TXN_COMMITS, client, seq)
}

/// Returns the key of a participant's prepare record.
pub fn txn_prepared(client: ClientId, seq: Seq) -> Bytes {
    txn_key(TXN_PREPARED, client, seq)
}

/// Returns the range of all prepare records.
pub fn all_txn_prepared() -> Bounds {
    (vec![TXN_PREPARED], vec![TXN_PREPARED + 1])
}

/// Returns the key of a coordinator's commit record.
pub fn txn_decision(client: ClientId, seq: Seq) -> Bytes {
    txn_key(TXN_DECISIONS, client, seq)
}

/// Returns the range of all commit records.
pub fn all_txn_decisions() -> Bounds {
    (vec![TXN_DECISIONS], vec![TXN_DECISIONS + 1])
}

/// Returns the key of a staged chunk of a transaction's payload.
pub fn txn_chunk(client: ClientId, seq: Seq, number: u64) -> Bytes {
    [&txn_key(TXN_CHUNKS, client, seq)[..], &number.to_be_bytes()].concat().into()
}

fn txn_key(table: u8, client: ClientId, seq: Seq) -> Bytes {
    [&[table][..], &client.to_bytes(), &seq.0.to_be_bytes()].concat().into()
}

/// Returns the range of all locks and commit records.
pub fn txn_tables() -> Bounds {
    (vec![TXN_LOCKS], vec![TXN_COMMITS + 1])
}

/// Decodes the key of a lock or commit record into whether it is a commit record, and the
/// transaction id.
pub fn read_txn_key(key: &[u8]) -> Result<(bool, ClientId, Seq), BadBytes> {
    let mut cursor = Cursor::new(key);
    let is_decided = cursor.u8()? == TXN_COMMITS;
    let client = ClientId::from_bytes(cursor.array()?);
    Ok((is_decided, client, Seq(cursor.u64()?)))
}

/// Returns the key of a cached script, given its SHA-1 in hex.
pub fn script(sha1: &[u8]) -> Bytes {
    [&[SCRIPT, 1], sha1].concat().into()
}

/// Like [`script`], in a generation of the cache. Later generations sort after earlier ones.
pub fn script_in(generation: u64, sha1: &[u8]) -> Bytes {
    match generation {
        0 => script(sha1),
        // The marker byte sorts after all hexadecimal digits.
        _ => [&[SCRIPT, 1, 0xff][..], &generation.to_be_bytes(), sha1].concat().into(),
    }
}

/// Returns the key of a position in the ring of scripts cached by `EVAL`.
pub fn eval_ring_key(position: u16) -> Bytes {
    let [high, low] = position.to_be_bytes();
    Bytes::copy_from_slice(&[SCRIPT, 0, high, low])
}

/// Returns the range of the script cache.
pub fn scripts() -> Bounds {
    (vec![SCRIPT], vec![SCRIPT + 1])
}

/// The length of a pinned row key's prefix: table, slot and incarnation.
pub const PINNED_PREFIX: usize = 11;

/// Returns the key of a pinned or staged low-water mark.
pub fn pinned_low_key(slot: Slot, incarnation: u64, client: ClientId) -> Bytes {
    let mut key = pinned_prefix(PINNED_LOW, slot, incarnation);
    key.extend_from_slice(&client.to_bytes());
    key.into()
}

/// Returns the key of a pinned or staged completion record.
pub fn pinned_key(slot: Slot, incarnation: u64, client: ClientId, seq: Seq) -> Bytes {
    let mut key = pinned_prefix(PINNED, slot, incarnation);
    key.extend_from_slice(&client.to_bytes());
    key.extend_from_slice(&seq.0.to_be_bytes());
    key.into()
}

/// Returns the ranges of the pinned or staged low-water marks and completion records of the slots
/// `first..=last`, in any incarnation.
pub fn pinned_ranges(first: Slot, last: Slot) -> [Bounds; 2] {
    [PINNED_LOW, PINNED]
        .map(|table| (pinned_prefix(table, first, 0), pinned_prefix(table, last, u64::MAX)))
}

/// Returns the range of the states of the importing slots in `first..=last`.
pub fn staged_range(first: Slot, last: Slot) -> Bounds {
    (staged(first).to_vec(), successor(&staged(last)))
}

/// Decodes the slot and incarnation in a pinned row's key.
pub fn read_pinned_slot(key: &[u8]) -> Result<(Slot, u64), BadBytes> {
    let mut cursor = Cursor::new(key);
    cursor.u8()?;
    Ok((read_slot(&mut cursor)?, cursor.u64()?))
}

/// Decodes the client id and sequence number in a pinned row's key. A low-water mark has no
/// sequence number.
pub fn read_pinned_key(key: &[u8]) -> Result<(ClientId, Option<Seq>), BadBytes> {
    let mut cursor = Cursor::new(key);
    let table = cursor.u8()?;
    cursor.take(PINNED_PREFIX - 1)?;
    let client = ClientId::from_bytes(cursor.array()?);
    Ok((client, if table == PINNED { Some(Seq(cursor.u64()?)) } else { None }))
}

/// Returns the row key that marks a key of an exporting slot as dirty.
pub fn changed(slot: Slot, key: &[u8]) -> Bytes {
    let mut row = slot_key(CHANGED, slot).to_vec();
    row.extend_from_slice(key);
    row.into()
}

/// Returns the ranges of the flush markers and dirty keys of the slots `first..=last`.
pub fn changed_ranges(first: Slot, last: Slot) -> [Bounds; 2] {
    [CLEARED, CHANGED].map(|table| (slot_key(table, first).to_vec(), slot_end(table, last)))
}

/// Decodes the slot in the row key of a flush marker or dirty key.
pub fn read_changed_slot(key: &[u8]) -> Result<Slot, BadBytes> {
    let mut cursor = Cursor::new(key);
    cursor.u8()?;
    read_slot(&mut cursor)
}

/// Returns the row key that marks an exporting slot as flushed.
pub fn cleared(slot: Slot) -> [u8; 3] {
    slot_key(CLEARED, slot)
}

fn slot_key(table: u8, slot: Slot) -> [u8; 3] {
    let [high, low] = slot.get().to_be_bytes();
    [table, high, low]
}

fn slot_end(table: u8, slot: Slot) -> Vec<u8> {
    let [high, low] = (slot.get() + 1).to_be_bytes();
    vec![table, high, low]
}

fn pinned_prefix(table: u8, slot: Slot, incarnation: u64) -> Vec<u8> {
    let mut key = slot_key(table, slot).to_vec();
    key.extend_from_slice(&incarnation.to_be_bytes());
    key
}

/// A row of the expiry index. It exists exactly as long as the live `key` has this expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryKey {
    /// The expiry, in milliseconds of log time.
    pub expires_at: u64,
    /// The key's slot.
    pub slot: Slot,
    /// The slot incarnation that the key is in.
    pub incarnation: u64,
    /// The key.
    pub key: Bytes,
}

/// Returns the key of a row in the expiry index.
pub fn expiry_key(
    generation: u64,
    expires_at: u64,
    slot: Slot,
    incarnation: u64,
    key: &[u8],
) -> Bytes {
    let mut row = Vec::with_capacity(27 + key.len());
    row.extend_from_slice(&expiry_prefix(generation, expires_at));
    row.extend_from_slice(&slot.get().to_be_bytes());
    row.extend_from_slice(&incarnation.to_be_bytes());
    row.extend_from_slice(key);
    row.into()
}

fn expiry_prefix(generation: u64, expires_at: u64) -> [u8; 17] {
    let mut prefix = [EXPIRY_INDEX; 17];
    prefix[1..9].copy_from_slice(&generation.to_be_bytes());
    prefix[9..].copy_from_slice(&expires_at.to_be_bytes());
    prefix
}

/// Returns the range of the expiry index with expiries in `from..=until`.
pub fn expiry_range(generation: u64, from: u64, until: u64) -> Bounds {
    let to = match until.checked_add(1) {
        Some(end) => expiry_prefix(generation, end).to_vec(),
        None => numbered_key(EXPIRY_INDEX, generation + 1).to_vec(),
    };
    (expiry_prefix(generation, from).to_vec(), to)
}

/// Returns the range of the expiry index's generations below `generation`, which are garbage after
/// a flush.
pub fn expiry_before_generation(generation: u64) -> Bounds {
    (numbered_key(EXPIRY_INDEX, 0).to_vec(), numbered_key(EXPIRY_INDEX, generation).to_vec())
}

/// Decodes the key of a row in the expiry index.
pub fn read_expiry_key(row: &Bytes) -> Result<ExpiryKey, BadBytes> {
    let mut cursor = Cursor::new(row);
    cursor.take(9)?;
    let expires_at = cursor.u64()?;
    let slot = read_slot(&mut cursor)?;
    let incarnation = cursor.u64()?;
    Ok(ExpiryKey { expires_at, slot, incarnation, key: row.slice(cursor.position()..) })
}

/// Returns the key of a slot's counters for a database other than 0.
pub fn database_keys(slot: Slot, incarnation: u64, database: u8) -> Bytes {
    let mut key = pinned_prefix(DATABASE_KEYS, slot, incarnation);
    key.push(database);
    key.into()
}

/// Returns the range of all per-database counters.
pub fn all_database_keys() -> Bounds {
    (vec![DATABASE_KEYS], vec![DATABASE_KEYS + 1])
}

/// Decodes the key of a counter row into its slot, incarnation and database.
pub fn read_database_keys(key: &[u8]) -> Result<(Slot, u64, u8), BadBytes> {
    let mut cursor = Cursor::new(key);
    cursor.u8()?;
    Ok((read_slot(&mut cursor)?, cursor.u64()?, cursor.u8()?))
}

fn numbered_key(table: u8, number: u64) -> [u8; 9] {
    let mut key = [table; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Reads a big-endian slot number, and checks its range.
pub fn read_slot(cursor: &mut Cursor<'_>) -> Result<Slot, BadBytes> {
    Slot::new(cursor.u16()?).ok_or(BadBytes::new("slot out of range"))
}

/// Decodes the cluster version that wrote `what`. Fails if this release does not support it.
pub fn read_cluster_version(what: &str, number: u8) -> Result<ClusterVersion, BadBytes> {
    ClusterVersion::known(number)
        .ok_or_else(|| BadBytes::version(what, number, ClusterVersion::NEWEST.get()))
}

/// The header of a data row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The value's type.
    pub kind: Kind,
    /// The key's expiry, if any.
    pub expires: Option<LogTime>,
    /// The key's version.
    pub version: u64,
    /// The location of the pages, for a paged collection.
    pub location: Option<PageLocation>,
}

impl Header {
    /// Returns whether the key has expired at `now`.
    pub fn is_expired(&self, now: LogTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// Encodes a data row.
pub fn data_row(header: Header, value: &[u8]) -> Bytes {
    let mut row = encode_header(header, value.len());
    row.extend_from_slice(value);
    row.into()
}

/// Encodes a data row's header, reserving `capacity` bytes for the value. An expiry of 0 is stored
/// as 1, because 0 means none and both are long past.
pub(crate) fn encode_header(header: Header, capacity: usize) -> Vec<u8> {
    let mut row = Vec::with_capacity(LONG_HEADER + capacity);
    row.extend_from_slice(&short_header(header));
    if let Some(PageLocation { generation, edition }) = header.location {
        row.extend_from_slice(&generation.to_be_bytes());
        row.extend_from_slice(&edition.to_be_bytes());
    }
    row
}

/// Encodes a data row's header, without the location of its pages.
pub(crate) fn short_header(header: Header) -> [u8; HEADER] {
    let mut bytes = [if header.location.is_some() { WITH_PAGES } else { FORMAT }; HEADER];
    bytes[1] = header.kind.byte();
    bytes[2..10].copy_from_slice(&header.expires.map_or(0, |at| at.0.max(1)).to_be_bytes());
    bytes[10..].copy_from_slice(&header.version.to_be_bytes());
    bytes
}

/// Decodes the header of a data row.
#[inline]
pub fn read_header(row: &[u8]) -> Result<Header, BadBytes> {
    let mut cursor = Cursor::new(row);
    let format = cursor.u8()?;
    if !(FORMAT..=WITH_PAGES).contains(&format) {
        return Err(BadBytes::version("data row", format, WITH_PAGES));
    }
    let kind = Kind::from_byte(cursor.u8()?)?;
    let expires = Some(LogTime(cursor.u64()?)).filter(|at| at.0 > 0);
    let version = cursor.u64()?;
    let location = match format {
        WITH_PAGES => Some(PageLocation { generation: cursor.u64()?, edition: cursor.u64()? }),
        _ => None,
    };
    Ok(Header { kind, expires, version, location })
}

/// Returns the value of a data row, or the root row of a paged collection. The header must have been
/// validated.
pub fn value(row: &Bytes) -> Bytes {
    row.slice(value_offset(row)..)
}

/// Returns the offset of the value in a data row.
#[inline]
pub(crate) fn value_offset(row: &[u8]) -> usize {
    let header = if row.first() == Some(&WITH_PAGES) { LONG_HEADER } else { HEADER };
    header.min(row.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_sort_by_slot_incarnation_position_key() {
        let row = |key: &[u8], incarnation| {
            let position = ScanPosition::of(key);
            (
                (position.slot(), incarnation, position, key.to_vec()),
                data(position, incarnation, key).to_vec(),
            )
        };
        let mut rows = Vec::new();
        for number in 0..500 {
            let tail = "x".repeat(number);
            for incarnation in [0, 1, u64::MAX] {
                rows.push(row(format!("{{tag}}{tail}").as_bytes(), incarnation));
                rows.push(row(format!("{number}").as_bytes(), incarnation));
            }
        }
        rows.sort();
        assert!(rows.is_sorted_by_key(|(_, row)| row));
        for ((slot, incarnation, position, _), row) in &rows {
            let (from, to) = data_of(*slot, *incarnation);
            assert!(*row >= from && *row < to && to <= data_slot_end(*slot));
            assert!(data_before(*slot, *incarnation).1 == from);
            assert!(data_at(*position, *incarnation) <= *row && *row < data_end());
            assert!(successor(row) > *row);
        }
    }

    #[test]
    fn keys_and_rows_round_trip() {
        let slot = Slot::of(b"k");
        let row = Bytes::copy_from_slice(&data(ScanPosition::of(b"k"), 5, b"k"));
        assert_eq!(read_data_key(&row).unwrap(), (slot, 5, Bytes::from_static(b"k")));
        let row = expiry_key(3, 9, slot, 5, b"k");
        let key = ExpiryKey { expires_at: 9, slot, incarnation: 5, key: Bytes::from_static(b"k") };
        assert_eq!(read_expiry_key(&row).unwrap(), key);
        let (from, to) = expiry_range(3, 9, 9);
        assert!(row >= from && row < to);
        assert!(row >= expiry_before_generation(3).1);
        assert!(row < expiry_range(3, 0, u64::MAX).1);
        let location = Some(PageLocation { generation: 5, edition: 6 });
        for (expires, location) in [(None, None), (Some(LogTime(7)), None), (None, location)] {
            let header = Header { kind: Kind::Hash, expires, version: 8, location };
            let row = data_row(header, b"value");
            assert_eq!(read_header(&row).unwrap(), header);
            assert_eq!(value(&row), "value");
        }
        assert!(read_header(&[2; 18]).is_err());
        assert!(read_header(&[3; 40]).is_err());
        assert!(read_header(&[1, 9]).is_err());
    }
}
