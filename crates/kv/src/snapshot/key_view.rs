//! Paginated reads of a point-in-time view of the keys, concurrent with apply.
//!
//! Keys are ordered by [`ScanPosition`], so ranges of positions partition the keys and can be read
//! in parallel. Keys and hash fields that have expired at the view's log time are omitted.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use kontiki_commands::command::import::{IMPORT_KEY, is_loading};
use kontiki_commands::command::staging::is_staging_key;
use kontiki_commands::key_row::{KeyRow, restorable_part};
use kontiki_types::{LogId, LogTime, SLOTS, SYSTEM_DATABASE, Slot};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Kind, Row, StoreView, Value, layout};

use crate::MachineError;
use crate::state::databases;
use crate::state::delta_log::DeltaLog;
use crate::state::import_epoch::ImportEpoch;
use crate::state::overlay::Viewed;
use crate::state::page_loader::{StoredPages, ViewPages};
use crate::state::pages::materialize;
use crate::state::scan::{LiveRow, LiveRows};
use crate::state::slots::{SlotMeta, Slots};

/// The maximum number of keys examined per page, including those without the prefix. A page must
/// take well under a second even on a slow disk, because the reader times out on an unresponsive
/// node.
const EXAMINED_KEYS_MAX: u64 = 1 << 12;

/// The end of the position space, as a [cursor](ScanPosition::cursor).
const END: u64 = (SLOTS as u64) << ScanPosition::HASH_BITS;

/// A point-in-time view of a group's keys, readable in ranges.
#[derive(Debug)]
pub struct KeyView<V> {
    view: V,
    applied: LogId,
    slots: Slots,
    log_time: LogTime,
    is_loading: bool,
    /// The large collection last read, cached because its parts are requested in sequence.
    cached_collection: Mutex<Option<(Bytes, Value)>>,
}

/// Prefix of a cursor that points inside a large collection. It is followed by the number of
/// elements already read, and the key.
const INNER_CURSOR_PREFIX: [u8; 6] = [0xff, b'd', b'b', 0xfe, 0xfd, 0x12];

/// The element count of a cursor that points past a whole key.
const PAST_LAST_ELEMENT: u64 = u64::MAX;

/// Returns the cursor past `key`. This is the key itself, escaped if it could be mistaken for a
/// cursor inside a collection.
fn cursor_after(key: Bytes) -> Bytes {
    match key.starts_with(&INNER_CURSOR_PREFIX) {
        true => [&INNER_CURSOR_PREFIX, &PAST_LAST_ELEMENT.to_be_bytes()[..], &key].concat().into(),
        false => key,
    }
}

/// A page of keys from a [`KeyView`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys and their values, in scan order.
    pub rows: Vec<KeyRow>,
    /// The number of keys examined.
    pub looked_at: u64,
    /// The cursor after which the next page starts, or `None` at the end of the range.
    pub last: Option<Bytes>,
}

impl<V: StoreView> KeyView<V> {
    /// Opens a store view that was taken at the applied entry `applied`. Loads the slot and client
    /// tables, so call it on a thread that may block.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn open(view: V, applied: LogId) -> Result<Self, MachineError> {
        let (_, mut tables) = DeltaLog::open(&Viewed(&view))?;
        tables.slots.has_databases = databases::has_counters(&Viewed(&view))?;
        databases::load_markers(&mut tables.slots, |key| view.get(key))?;
        let is_loading = is_loading(ImportEpoch::decode(view.get(&layout::IMPORT_EPOCH)?)?.get());
        let collection = Mutex::default();
        Ok(Self {
            view,
            applied,
            slots: tables.slots,
            log_time: tables.log_time,
            is_loading,
            cached_collection: collection,
        })
    }

    /// Hides the slots that are not `served`, because they are migrating or owned by another group.
    #[must_use]
    pub fn only(mut self, mut served: impl FnMut(Slot) -> bool) -> Self {
        let used = self.slots.used().map(|(slot, _)| slot);
        let others: Vec<Slot> = used.filter(|slot| !served(*slot)).collect();
        // Their rows may still exist. Hide them behind an incarnation that no row has.
        let hidden = SlotMeta { incarnation: u64::MAX, ..SlotMeta::default() };
        others.into_iter().for_each(|slot| self.slots.install(slot, hidden));
        self
    }

    /// Returns whether a live import was replacing the keys, so that the view has only some.
    pub fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Returns the log id of the last entry included in the view.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Returns the number of keys, regardless of prefix. Includes expired keys that are not deleted
    /// yet, and excludes system keys.
    pub fn keys(&self) -> u64 {
        let counts = databases::count(&Viewed(&self.view), &self.slots, None);
        let system_keys = counts.map_or(0, |counts| counts[usize::from(SYSTEM_DATABASE)].keys);
        self.slots.keys().saturating_sub(system_keys + self.slots.flushed().total().keys)
    }

    /// Splits the position range that can contain keys with `prefix` into at most `parts` parts
    /// with about the same number of keys. Returns the ascending boundaries, from the start of the
    /// first part to the end of the last.
    pub fn cuts(&self, prefix: &[u8], parts: u32) -> Vec<u64> {
        let slots = slots_for_prefix(prefix);
        let weight = |slot: Slot| self.slots.get(slot).keys;
        let range = || (slots.start..slots.end).filter_map(Slot::new);
        let total: u64 = range().map(weight).sum();
        let mut cuts = vec![slot_start(slots.start)];
        let (mut before, mut part) = (0, 1);
        for slot in range() {
            let keys = weight(slot);
            while part < parts.max(1) {
                let target = (u128::from(total) * u128::from(part) / u128::from(parts)) as u64;
                let Some(offset) = target.checked_sub(before).filter(|offset| *offset < keys)
                else {
                    break;
                };
                // Hashes are uniformly distributed within a slot.
                let span = 1_u128 << ScanPosition::HASH_BITS;
                let hash = (span * u128::from(offset) / u128::from(keys)) as u64;
                let cut = slot_start(slot.get()) + hash;
                if cuts.last().is_some_and(|last| *last < cut) {
                    cuts.push(cut);
                }
                part += 1;
            }
            before += keys;
        }
        cuts.push(slot_start(slots.end));
        cuts
    }

    /// Returns the next page of keys with `prefix` at positions `from..to`, starting past the
    /// cursor `after` if given.
    ///
    /// The page ends before a key that would exceed `bytes_max`, unless it is the first, or when
    /// too many keys have been examined. A page may be empty before the end of the range.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn page(
        &self,
        prefix: &[u8],
        from: u64,
        to: u64,
        after: Option<&[u8]>,
        bytes_max: u64,
    ) -> Result<KeyPage, MachineError> {
        self.read(prefix, from, to, after, bytes_max, true)
    }

    /// Returns a page like [`KeyView::page`], but only of string keys.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn page_of_strings(
        &self,
        prefix: &[u8],
        from: u64,
        to: u64,
        after: Option<&[u8]>,
        bytes_max: u64,
    ) -> Result<KeyPage, MachineError> {
        self.read(prefix, from, to, after, bytes_max, false)
    }

    fn read(
        &self,
        prefix: &[u8],
        from: u64,
        to: u64,
        after: Option<&[u8]>,
        bytes_max: u64,
        any_kind: bool,
    ) -> Result<KeyPage, MachineError> {
        let slots = slots_for_prefix(prefix);
        let (from, to) =
            (from.max(slot_start(slots.start)), to.min(slot_start(slots.end)).min(END));
        let mut page = KeyPage::default();
        if from >= to {
            return Ok(page);
        }
        let within =
            after.and_then(|after| after.strip_prefix(&INNER_CURSOR_PREFIX)?.split_first_chunk());
        let mut within = within.map(|(offset, key)| (u64::from_be_bytes(*offset), key));
        let after = within
            .take_if(|(offset, _)| *offset == PAST_LAST_ELEMENT)
            .map(|(_, key)| key)
            .or(after);
        let mut live_rows = match (within, after) {
            (Some((_, key)), _) => LiveRows::at_key(key, &self.slots),
            (None, Some(key)) => LiveRows::after(key, &self.slots),
            (None, None) => LiveRows::from(ScanPosition::from_cursor(from), &self.slots),
        }
        .without_pages();
        let (mut bytes, mut last) = (0, None);
        while let Some(chunk) = live_rows.chunk(&Viewed(&self.view), &self.slots, usize::MAX)? {
            for LiveRow { slot, key, row, .. } in chunk {
                if ScanPosition::of(&key).cursor() >= to {
                    return Ok(page);
                }
                let header = row.meta()?;
                // A store that is restored from a backup follows no source, and has no uploads.
                let is_wanted = key.starts_with(prefix)
                    && key != IMPORT_KEY
                    && !is_staging_key(&key)
                    && !self.slots.flushed().hides(&key, header.version)
                    && (any_kind || header.kind == Kind::String);
                if is_wanted && !header.is_expired(self.log_time) {
                    let offset = within.take().filter(|(_, cached_key)| *cached_key == key);
                    let offset = offset.map_or(0, |(offset, _)| offset);
                    let (value, next_offset) = match header.location {
                        Some(_) => self.read_part(slot, &key, &row, offset)?,
                        None => {
                            let live = row.value(header.kind).without_expired_fields(self.log_time);
                            (live.to_bytes(), None)
                        }
                    };
                    bytes += (key.len() + value.len()) as u64;
                    if bytes > bytes_max && !page.rows.is_empty() {
                        page.last = last.map(cursor_after);
                        return Ok(page);
                    }
                    let (kind, expires) = (header.kind, header.expires);
                    page.rows.push(KeyRow {
                        key: key.clone(),
                        kind,
                        value,
                        before: offset,
                        expires,
                    });
                    if let Some(next_offset) = next_offset {
                        page.last = Some(
                            [&INNER_CURSOR_PREFIX, &next_offset.to_be_bytes()[..], &key]
                                .concat()
                                .into(),
                        );
                        return Ok(page);
                    }
                }
                page.looked_at += 1;
                if page.looked_at >= EXAMINED_KEYS_MAX {
                    page.last = Some(cursor_after(key));
                    return Ok(page);
                }
                last = Some(key);
            }
        }
        Ok(page)
    }
}

impl<V: StoreView> KeyView<V> {
    /// Returns the part of a large collection that follows its first `offset` elements, and the
    /// element offset of the next part, if any.
    fn read_part(
        &self,
        slot: Slot,
        key: &Bytes,
        row: &Row,
        offset: u64,
    ) -> Result<(Bytes, Option<u64>), MachineError> {
        let mut last = self.cached_collection.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = last.take().filter(|(cached_key, _)| cached_key == key);
        let incarnation = self.slots.get(slot).incarnation;
        let row_key = kontiki_values::layout::data(ScanPosition::of(key), incarnation, key);
        let pages = ViewPages::of(&self.view);
        let loader = pages
            .clone()
            .zip(row.header()?.location)
            .map(|(pages, location)| StoredPages::new(pages, &row_key, location));
        let collection = match (cached, loader.transpose()?.map(StoredPages::shared)) {
            (Some((_, collection)), Some(loader)) => collection.unloaded(&loader),
            (Some((_, collection)), None) => collection,
            (None, loader) => {
                let decoded =
                    materialize(&Viewed(&self.view), (slot, incarnation), &row.detached(), loader)?;
                let row = decoded.as_ref().unwrap_or(row);
                row.value(row.header()?.kind).without_expired_fields(self.log_time)
            }
        };
        let (encoding, next_offset) = restorable_part(&collection, offset);
        pages.map_or(Ok(()), |pages| pages.check())?;
        if next_offset.is_some() {
            *last = Some((key.clone(), collection));
        }
        Ok((encoding, next_offset))
    }
}

fn slot_start(slot: u16) -> u64 {
    u64::from(slot) << ScanPosition::HASH_BITS
}

/// Returns the slots that can contain keys with `prefix`: a single slot if the prefix includes a
/// complete hash tag.
fn slots_for_prefix(prefix: &[u8]) -> core::ops::Range<u16> {
    let open = prefix.iter().position(|byte| *byte == b'{');
    let tag = open.and_then(|open| {
        let rest = &prefix[open + 1..];
        rest.iter().position(|byte| *byte == b'}')
    });
    match tag {
        Some(length) if length > 0 => {
            let slot = Slot::of(prefix).get();
            slot..slot + 1
        }
        _ => 0..SLOTS,
    }
}
