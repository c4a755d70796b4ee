//! A delta log with incremental checkpoints, which persists the slot table and the client table.
//!
//! Both tables are in memory and change with every write. Storing each item as a row would triple
//! the engine's cost per write. Instead, each commit writes a *delta* with its changes to both
//! tables, in order. The tables are checkpointed in *pages*: once enough deltas have accumulated,
//! each delta rewrites a few pages, round-robin. A delta is obsolete once every page is newer.
//! Recovery loads the pages, and replays each delta onto the pages that predate it.
//!
//! # Invariants
//!
//! - A page stores the number of the delta written with it, so each delta is applied to each
//!   page once.
//! - A delta is overwritten only after every page has been rewritten or found clean. A later delta
//!   then reuses its row key. With a fresh key each time, the engine would accumulate a tombstone
//!   per commit until compaction.
//! - The newest delta is always retained, because it holds the log time.
//!
//! The rows depend on how entries were batched, but the state that they encode does not. Only that
//! state goes into state hashes and snapshots.

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::encoding::{BadBytes, Cursor, put_varint};
use kontiki_values::layout::{self, FORMAT};

use crate::MachineError;
use crate::sessions::{CLIENT_PAGES, Client, Clients, Record};
use crate::state::import_epoch::{ImportEpoch, TOMBSTONE_TIME};
use crate::state::overlay::{Overlay, Rows, for_each_row};
use crate::state::record_copy::RecordCopy;
use crate::state::script_rows::ScriptCache;
use crate::state::slots::{SLOT_PAGES, SLOTS_PER_PAGE, SlotMeta, Slots};
use crate::state::watch_markers::WatchMarkers;

/// The size of the delta log below which no pages are rewritten. Replaying it takes a fraction of a
/// millisecond, and a thousand groups can each afford it.
const DELTA_BYTES_KEPT: usize = 16 << 10;

/// Bytes of deltas per byte of rewritten pages. The retained deltas take about this many times the
/// space of the pages, so it trades the cost of a write against that of recovery.
const DELTA_BYTES_PER_PAGE_BYTE: usize = 2;

/// The cost of sweeping one client, expressed in bytes of pages.
const SWEEP_COST: usize = 8;

const PAGES: usize = SLOT_PAGES as usize + CLIENT_PAGES;

/// The maximum number of positions kept for reuse. Their obsolete deltas are read during recovery,
/// but have no effect.
const FREE_MAX: usize = 1024;

/// Rows per range read during recovery.
const CHUNK: usize = 64;

// Tags of the items in a delta.
const TIME: u8 = 1;
const WRITE: u8 = 2;
const WRITE_WITH_LOW: u8 = 3;
const LOW: u8 = 4;
const SLOT: u8 = 5;
/// The delta's number, always the first item.
const NUMBER: u8 = 6;

/// The in-memory part of the state: the slot table, the client table and log time.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) slots: Slots,
    pub(crate) clients: Clients,
    pub(crate) log_time: LogTime,
    /// The generation of the expiry index. Each full flush starts a new one.
    pub(crate) generation: u64,
    /// The watch markers, which have rows of their own instead of deltas.
    pub(crate) markers: WatchMarkers,
    pub(crate) import: ImportEpoch,
    pub(crate) record: RecordCopy,
    pub(crate) scripts: ScriptCache,
}

impl Tables {
    pub(crate) fn new() -> Self {
        let (slots, clients) = (Slots::new(), Clients::new());
        Self {
            slots,
            clients,
            log_time: LogTime(0),
            generation: 0,
            markers: WatchMarkers::default(),
            import: ImportEpoch::default(),
            record: RecordCopy::default(),
            scripts: ScriptCache::default(),
        }
    }

    /// Returns the time up to which entries sweep the expiry index.
    pub(crate) fn sweep_time(&self) -> LogTime {
        if self.import.is_following() { TOMBSTONE_TIME } else { self.log_time }
    }
}

/// The delta log: the current delta, and the bookkeeping for stored deltas and pages.
#[derive(Debug)]
pub(crate) struct DeltaLog {
    delta: Vec<u8>,
    delta_time: Option<LogTime>,
    pub(crate) delta_bytes_kept: usize,
    /// The log time and the generation as of the last delta.
    log_time: LogTime,
    generation: u64,
    next_number: u64,
    /// The stored deltas, oldest first.
    stored: VecDeque<StoredDelta>,
    /// Positions of obsolete deltas, available for reuse.
    free: Vec<u64>,
    /// The first position that has never been used.
    next_position: u64,
    stored_bytes: usize,
    next_page: usize,
    pages: Vec<Page>,
    /// The bytes of pages that may still be rewritten. Negative after a page that exceeded them.
    credit: isize,
    /// A reusable buffer for encoding a page.
    row: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct StoredDelta {
    number: u64,
    /// The position in the delta's row key.
    position: u64,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Page {
    /// The number of the last delta that the page includes.
    upto: u64,
    /// Whether the page is dirty, that is, modified by a delta after `upto`.
    is_dirty: bool,
}

impl DeltaLog {
    /// Recovers the tables from the stored pages and deltas.
    pub(crate) fn open(rows: &impl Rows) -> Result<(Self, Tables), MachineError> {
        let mut tables = Tables::new();
        let mut pages = read_pages(rows, &mut tables)?;
        let mut deltas = read_deltas(rows)?;
        deltas.sort_unstable_by_key(|(delta, _)| delta.number);
        let next_position = deltas.iter().map(|(delta, _)| delta.position + 1).max().unwrap_or(1);
        let (mut stored, mut free) = (VecDeque::new(), Vec::new());
        let newest = deltas.last().map(|(delta, _)| delta.number);
        for (delta, row) in deltas {
            replay_delta(&row, delta.number, &mut pages, &mut tables)?;
            let is_obsolete = stored.is_empty() && pages.iter().all(|page| !page.is_dirty);
            match is_obsolete && Some(delta.number) != newest && free.len() < FREE_MAX {
                true => free.push(delta.position),
                false => stored.push_back(delta),
            }
        }
        // The round-robin restarts, so keep the others until it has visited every page again.
        pages.iter_mut().for_each(|page| page.upto = 0);
        let delta_log = Self {
            delta: Vec::new(),
            delta_time: None,
            delta_bytes_kept: DELTA_BYTES_KEPT,
            log_time: tables.log_time,
            generation: tables.generation,
            next_number: stored.back().map_or(1, |delta| delta.number + 1),
            stored_bytes: stored.iter().map(|delta| delta.bytes).sum(),
            stored,
            free,
            next_position,
            next_page: 0,
            pages,
            credit: 0,
            row: Vec::new(),
        };
        Ok((delta_log, tables))
    }

    /// Logs a completion record added at `now`, preceded by the client's new low-water mark if it
    /// advanced.
    pub(crate) fn log_record(
        &mut self,
        client: ClientId,
        low: Option<Seq>,
        record: &Record,
        now: LogTime,
    ) {
        self.log_client(if low.is_some() { WRITE_WITH_LOW } else { WRITE }, client, now);
        if let Some(low) = low {
            put_varint(&mut self.delta, low.0);
        }
        record.encode(&mut self.delta);
    }

    /// Logs that only the client's low-water mark advanced.
    pub(crate) fn log_low_mark(&mut self, client: ClientId, low: Seq, now: LogTime) {
        self.log_client(LOW, client, now);
        put_varint(&mut self.delta, low.0);
    }

    fn log_client(&mut self, kind: u8, client: ClientId, now: LogTime) {
        self.log_timestamp(now);
        self.pages[client_page(client)].is_dirty = true;
        self.delta.push(kind);
        self.delta.extend_from_slice(&client.to_bytes());
    }

    fn log_timestamp(&mut self, now: LogTime) {
        if self.delta_time != Some(now) {
            self.delta_time = Some(now);
            self.delta.push(TIME);
            self.delta.extend_from_slice(&now.0.to_be_bytes());
        }
    }

    /// Writes a delta to `overlay` if many completion records have accumulated. The client table is
    /// unbounded, so sweeping and checkpointing it cannot wait for the commit.
    pub(crate) fn end_batch(&mut self, tables: &mut Tables, overlay: &mut Overlay) {
        if self.delta.len() >= self.delta_bytes_kept {
            self.write_delta(tables, overlay);
        }
    }

    /// Writes all remaining changes of the tables to `overlay`.
    pub(crate) fn commit(&mut self, tables: &mut Tables, overlay: &mut Overlay) {
        for slot in tables.slots.take_changed() {
            self.log_timestamp(tables.log_time);
            self.pages[slot_page(slot)].is_dirty = true;
            self.delta.push(SLOT);
            tables.slots.get(slot).encode(slot, &mut self.delta);
        }
        let is_current = (self.log_time, self.generation) == (tables.log_time, tables.generation);
        if !self.delta.is_empty() || !is_current {
            self.write_delta(tables, overlay);
        }
    }

    /// Writes the current delta to `overlay`, and the next pages to checkpoint.
    fn write_delta(&mut self, tables: &mut Tables, overlay: &mut Overlay) {
        (self.log_time, self.generation) = (tables.log_time, tables.generation);
        self.log_timestamp(tables.log_time);
        let number = self.next_number;
        self.next_number += 1;
        let position = self.free.pop().unwrap_or(self.next_position);
        self.next_position = self.next_position.max(position + 1);
        let mut row = Vec::with_capacity(1 + 10 + 1 + 10 + self.delta.len());
        row.push(FORMAT);
        put_varint(&mut row, self.generation);
        row.push(NUMBER);
        put_varint(&mut row, number);
        row.append(&mut self.delta);
        self.delta_time = None;
        let bytes = row.len();
        self.stored.push_back(StoredDelta { number, position, bytes });
        self.stored_bytes += bytes;
        overlay.put(layout::delta(position), row);
        if self.stored_bytes > self.delta_bytes_kept {
            self.credit += (bytes / DELTA_BYTES_PER_PAGE_BYTE).cast_signed();
            self.rewrite_pages(number, tables, overlay);
        }
    }

    /// Writes a full checkpoint of `tables` to `overlay`, for a store that has no pages or deltas.
    pub(crate) fn write_all(tables: &mut Tables, overlay: &mut Overlay) {
        let number = 1;
        let mut row = Vec::new();
        for page in 0..PAGES {
            encode_page(page, number, tables, &mut row);
            if row.len() > PAGE_HEADER {
                let key = Bytes::copy_from_slice(&page_key(page));
                overlay.put(key, Bytes::copy_from_slice(&row));
            }
        }
        let mut delta = vec![FORMAT];
        put_varint(&mut delta, tables.generation);
        delta.push(TIME);
        delta.extend_from_slice(&tables.log_time.0.to_be_bytes());
        overlay.put(layout::delta(number), delta);
    }

    /// Rewrites pages round-robin while credit remains, then releases the obsolete deltas.
    fn rewrite_pages(&mut self, number: u64, tables: &mut Tables, overlay: &mut Overlay) {
        for _ in 0..PAGES {
            if self.credit <= 0 {
                break;
            }
            let page = self.next_page;
            self.next_page = (page + 1) % PAGES;
            let cost = sweep(page, tables, overlay, &mut self.pages[page].is_dirty);
            self.credit -= (cost * SWEEP_COST).cast_signed();
            if self.pages[page].is_dirty {
                encode_page(page, number, tables, &mut self.row);
                self.credit -= self.row.len().cast_signed();
                let key = Bytes::copy_from_slice(&page_key(page));
                overlay.put(key, Bytes::copy_from_slice(&self.row));
            }
            self.pages[page] = Page { upto: number, is_dirty: false };
        }
        // The next page in turn has the oldest checkpoint.
        let obsolete_upto = self.pages[self.next_page].upto.min(number - 1);
        while let Some(&first) = self.stored.front().filter(|first| first.number <= obsolete_upto) {
            self.stored.pop_front();
            self.stored_bytes -= first.bytes;
            if self.free.len() < FREE_MAX {
                self.free.push(first.position);
            } else {
                overlay.delete(layout::delta(first.position));
            }
        }
        if self.stored_bytes <= self.delta_bytes_kept {
            self.credit = self.credit.min(0);
        }
    }
}

fn slot_page(slot: Slot) -> usize {
    usize::from(slot.get() / SLOTS_PER_PAGE)
}

fn client_page(client: ClientId) -> usize {
    usize::from(SLOT_PAGES) + usize::from(Clients::page_of(client))
}

fn page_key(page: usize) -> [u8; 2] {
    match page.checked_sub(usize::from(SLOT_PAGES)) {
        None => layout::slot_page(page as u8),
        Some(page) => layout::client_page(page as u8),
    }
}

/// Frees the dead records and sessions of a client page, and marks it dirty if there were any.
/// Returns the cost of visiting the page, in clients.
fn sweep(page: usize, tables: &mut Tables, overlay: &mut Overlay, is_dirty: &mut bool) -> usize {
    let Some(page) = page.checked_sub(usize::from(SLOT_PAGES)) else {
        return if *is_dirty { usize::from(SLOTS_PER_PAGE / 8) } else { 0 };
    };
    let (page, now) = (page as u8, tables.log_time);
    let before = tables.clients.page(page).len();
    tables.clients.sweep(page, now, |client, record| {
        *is_dirty = true;
        free_reply(client, record, overlay);
    });
    *is_dirty |= tables.clients.page(page).len() < before;
    before
}

/// The size of a page header: the format, and the number of the commit's delta.
const PAGE_HEADER: usize = 9;

/// Encodes a page into `row`: the header, followed by its items.
fn encode_page(page: usize, number: u64, tables: &mut Tables, row: &mut Vec<u8>) {
    row.clear();
    row.push(FORMAT);
    row.extend_from_slice(&number.to_be_bytes());
    match page.checked_sub(usize::from(SLOT_PAGES)) {
        None => {
            let first = page as u16 * SLOTS_PER_PAGE;
            let page = (first..first + SLOTS_PER_PAGE).filter_map(Slot::new);
            for (slot, state) in page.map(|slot| (slot, tables.slots.get(slot))) {
                if *state != SlotMeta::default() {
                    state.encode(slot, row);
                }
            }
        }
        Some(page) => {
            for (id, client) in tables.clients.page(page as u8).iter() {
                client.encode(*id, tables.log_time, row);
            }
        }
    }
}

/// Deletes the reply row of a freed record, if it has one.
pub(crate) fn free_reply(client: ClientId, record: &Record, overlay: &mut Overlay) {
    if record.has_reply_row() {
        overlay.delete(layout::reply(client, record.seq, record.slot));
    }
}

fn read_pages(rows: &impl Rows, tables: &mut Tables) -> Result<Vec<Page>, MachineError> {
    let mut pages = vec![Page::default(); PAGES];
    // One scan instead of a seek for each page: a seek decompresses the block that it lands in, and
    // that block may hold a value of megabytes.
    let (from, to) = (page_key(0).to_vec(), layout::successor(&page_key(PAGES - 1)));
    for_each_row(rows, from, &to, |key, row| {
        if let Some(number) = (0..PAGES).find(|number| page_key(*number) == key[..]) {
            pages[number].upto = read_page(row, number, tables)?;
        }
        Ok(())
    })?;
    Ok(pages)
}

fn read_page(row: &[u8], page: usize, tables: &mut Tables) -> Result<u64, BadBytes> {
    let mut cursor = Cursor::new(row);
    check_format("page", cursor.u8()?)?;
    let number = cursor.u64()?;
    while !cursor.is_empty() {
        if page < usize::from(SLOT_PAGES) {
            let (slot, state) = SlotMeta::decode(&mut cursor)?;
            tables.slots.restore(slot, state);
        } else {
            let (id, client) = Client::decode(&mut cursor)?;
            *tables.clients.get_or_create(id) = client;
        }
    }
    Ok(number)
}

fn check_format(row_kind: &str, format: u8) -> Result<(), BadBytes> {
    if format == FORMAT { Ok(()) } else { Err(BadBytes::version(row_kind, format, FORMAT)) }
}

/// Reads all deltas, ordered by position.
fn read_deltas(rows: &impl Rows) -> Result<Vec<(StoredDelta, Bytes)>, MachineError> {
    let (mut from, to) = layout::deltas_from(0);
    let mut deltas = Vec::new();
    loop {
        let chunk = rows.range(&from, &to, CHUNK)?;
        let last = chunk.last().filter(|_| chunk.len() == CHUNK).map(|(last, _)| last.clone());
        for (key, row) in chunk {
            let position = layout::delta_position(&key)?;
            let row = row.into_bytes();
            let number = read_number(&row)?.unwrap_or(position);
            deltas.push((StoredDelta { number, position, bytes: row.len() }, row));
        }
        match last {
            Some(last) => from = layout::successor(&last),
            None => return Ok(deltas),
        }
    }
}

/// Returns the number stored in a delta, if any. Deltas from before positions were reused have
/// none, and are numbered by position.
fn read_number(row: &[u8]) -> Result<Option<u64>, BadBytes> {
    let mut cursor = Cursor::new(row);
    check_format("delta", cursor.u8()?)?;
    cursor.varint()?;
    let has_number = !cursor.is_empty() && cursor.u8()? == NUMBER;
    has_number.then(|| cursor.varint()).transpose()
}

/// Replays a delta onto the pages that predate it.
fn replay_delta(
    row: &[u8],
    number: u64,
    pages: &mut [Page],
    tables: &mut Tables,
) -> Result<(), BadBytes> {
    let mut cursor = Cursor::new(row);
    check_format("delta", cursor.u8()?)?;
    tables.generation = cursor.varint()?;
    let mut applies_to = |page: usize| {
        let page = &mut pages[page];
        let applies_to = number > page.upto;
        page.is_dirty |= applies_to;
        applies_to
    };
    while !cursor.is_empty() {
        match cursor.u8()? {
            NUMBER => _ = cursor.varint()?,
            TIME => tables.log_time = LogTime(cursor.u64()?),
            SLOT => {
                let (slot, state) = SlotMeta::decode(&mut cursor)?;
                if applies_to(slot_page(slot)) {
                    tables.slots.restore(slot, state);
                }
            }
            kind @ (WRITE | WRITE_WITH_LOW | LOW) => {
                let id = ClientId::from_bytes(cursor.array()?);
                let low = if kind == WRITE { None } else { Some(Seq(cursor.varint()?)) };
                let record = if kind == LOW { None } else { Some(Record::decode(&mut cursor)?) };
                if applies_to(client_page(id)) {
                    let client = tables.clients.get_or_create(id);
                    if let Some(low) = low {
                        client.raise_low(low, tables.log_time, |_| ());
                    }
                    record.and_then(|record| client.complete(record));
                }
            }
            _ => return Err(BadBytes::new("delta log: unknown item tag")),
        }
    }
    Ok(())
}
