//! Snapshot import into an empty store.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, LogId, LogTime, Slot, Term, split_key};
use kontiki_values::collection::Typed as _;
use kontiki_values::collection::stream::Stream;
use kontiki_values::encoding::Cursor;
use kontiki_values::layout::{self, read_cluster_version, read_header};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, KeyMeta, Kind, Row, Store, StoreError, Value};

use super::{
    AUXILIARY, CLIENT, END, FRAME_HEADER, HEADER, MAGIC, OWNERSHIP, ROW, SLOT, STAGED, read_frame,
};
use crate::DatabaseKeys;
use crate::sessions::{Client, RecordedReply};
use crate::state::delta_log::{DeltaLog, Tables};
use crate::state::digest::StateDigest;
use crate::state::field_index::FieldRow;
use crate::state::overlay::Overlay;
use crate::state::slots::SlotMeta;

/// The bytes of rows per store commit.
const COMMIT_BYTES: usize = 1 << 20;

/// A snapshot import error. The target store must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is corrupt or has an unsupported version.
    #[error("snapshot: {0}")]
    Bytes(#[from] BadBytes),
    /// The snapshot is truncated.
    #[error("snapshot: truncated")]
    Incomplete,
    /// The imported state does not match the snapshot's state hash or row counts.
    #[error("snapshot: state hash mismatch")]
    Differs,
    /// The target store is not empty.
    #[error("snapshot: the target store is not empty")]
    NotEmpty,
    /// The state engine failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A snapshot import in progress. Until [`Import::finish`] returns, the store's applied index is 0
/// and [`Machine::open`](crate::Machine::open) rejects it.
#[derive(Debug)]
pub struct Import<S> {
    store: S,
    tables: Tables,
    overlay: Overlay,
    overlay_bytes: usize,
    /// Buffered bytes of an incomplete frame.
    bytes: Vec<u8>,
    frames: u64,
    /// Buffered frame contents of an incomplete item.
    items: Vec<u8>,
    cluster_version: ClusterVersion,
    applied: Option<LogId>,
    rows: u64,
    pages: u64,
    /// Key counts of databases other than 0, by slot, incarnation and database.
    databases: BTreeMap<(Slot, u64, u8), DatabaseKeys>,
    is_complete: bool,
    digest: StateDigest,
    scratch: Vec<u8>,
}

impl<S: Store> Import<S> {
    /// Starts an import into `store`, which must be empty.
    ///
    /// # Errors
    /// [`SnapshotError::NotEmpty`] or [`SnapshotError::Store`].
    pub fn new(store: S) -> Result<Self, SnapshotError> {
        if store.applied() != LogId::ZERO || !store.range(&[], &[0xff], 1)?.is_empty() {
            return Err(SnapshotError::NotEmpty);
        }
        Ok(Self {
            store,
            tables: Tables::new(),
            overlay: Overlay::default(),
            overlay_bytes: 0,
            bytes: Vec::new(),
            frames: 0,
            items: Vec::new(),
            cluster_version: ClusterVersion::default(),
            applied: None,
            rows: 0,
            pages: 0,
            databases: BTreeMap::new(),
            is_complete: false,
            digest: StateDigest::default(),
            scratch: Vec::new(),
        })
    }

    /// Imports the next bytes of the snapshot, which may be split anywhere.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the snapshot is invalid or the store fails.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.bytes.extend_from_slice(bytes);
        let mut consumed = 0;
        // Verify and unwrap the complete frames.
        while let Some(content) = read_frame(&self.bytes[consumed..], self.frames)? {
            consumed += FRAME_HEADER + content.len();
            self.items.extend_from_slice(content);
            self.frames += 1;
        }
        self.bytes.drain(..consumed);
        // Import the complete items. An item may span frames.
        let items = core::mem::take(&mut self.items);
        let mut consumed = 0;
        while let Some((tag, body, length)) = read_item(&items[consumed..]) {
            self.import_item(tag, body)?;
            consumed += length;
        }
        self.items = items;
        self.items.drain(..consumed);
        Ok(())
    }

    /// Completes the import with a final commit, and returns the store and its applied log id.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the snapshot is truncated or the store fails.
    pub fn finish(mut self) -> Result<(S, LogId), SnapshotError> {
        let Some(applied) = self.applied else { return Err(SnapshotError::Incomplete) };
        if !self.is_complete || !self.bytes.is_empty() || !self.items.is_empty() {
            return Err(SnapshotError::Incomplete);
        }
        for ((slot, incarnation, database), counts) in core::mem::take(&mut self.databases) {
            let row_key = layout::database_keys(slot, incarnation, database);
            self.overlay.put(row_key, counts.encode());
        }
        DeltaLog::write_all(&mut self.tables, &mut self.overlay);
        if injected(InjectedBug::LevelNotInSnapshot) {
            self.cluster_version = ClusterVersion::default();
        }
        self.overlay.put(layout::META, vec![self.cluster_version.get()]);
        self.store.commit_layer(self.overlay.take_dirty()?, applied)?;
        Ok((self.store, applied))
    }

    fn import_item(&mut self, tag: u8, body: &[u8]) -> Result<(), SnapshotError> {
        if self.is_complete {
            return Err(BadBytes::new("trailing data after the end item").into());
        }
        let mut cursor = Cursor::new(body);
        match (tag, self.applied) {
            (HEADER, None) => self.applied = Some(self.read_header(&mut cursor)?),
            (OWNERSHIP, Some(_)) => {
                let state = cursor.rest();
                self.digest.add_ownership(state);
                let row = Bytes::copy_from_slice(state);
                self.put(Bytes::from_static(&layout::OWNERSHIP), row)?;
            }
            (AUXILIARY, Some(_)) => {
                let (key, row) = (cursor.blob()?, cursor.rest());
                let (from, to) = layout::auxiliary_tables();
                if key < &*from || key >= &*to {
                    return Err(BadBytes::new("auxiliary row from an unexpected table").into());
                }
                self.digest.add_auxiliary(key, row);
                self.put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(row))?;
            }
            (STAGED, Some(_)) => {
                let (key, row) = (Bytes::copy_from_slice(cursor.blob()?), cursor.rest());
                self.digest.add_staged(&key, row);
                let (slot, incarnation, name) = layout::read_data_key(&key)?;
                if *layout::data(ScanPosition::of(&name), incarnation, &name) != *key {
                    return Err(BadBytes::new("staged row key does not match its key").into());
                }
                self.index_key(slot, incarnation, &name, row)?;
                self.put(key, Bytes::copy_from_slice(row))?;
            }
            (SLOT, Some(_)) => {
                let (slot, state) = SlotMeta::decode(&mut cursor)?;
                self.digest.add_slot(slot, &state, &mut self.scratch);
                self.tables.slots.restore(slot, state);
            }
            (CLIENT, Some(_)) => self.read_client(&mut cursor)?,
            (ROW, Some(_)) => {
                let key = cursor.blob()?;
                let row = cursor.rest();
                self.put_row(key, row)?;
                self.digest.add_row(key, row);
            }
            (END, Some(applied)) => {
                let hash = u128::from_be_bytes(*cursor.array()?);
                let computed =
                    self.digest.finish(self.cluster_version, applied, self.tables.log_time);
                let states = self.tables.slots.used();
                let pages = states.map(|(_, state)| state.pages + state.indexed).sum::<u64>();
                if hash != computed || (self.rows, self.pages) != (self.tables.slots.keys(), pages)
                {
                    return Err(SnapshotError::Differs);
                }
                self.is_complete = true;
            }
            _ => {
                return Err(BadBytes::new("unknown or out-of-order item").into());
            }
        }
        if !cursor.is_empty() {
            return Err(BadBytes::new("trailing bytes in an item").into());
        }
        Ok(())
    }

    fn read_header(&mut self, cursor: &mut Cursor<'_>) -> Result<LogId, SnapshotError> {
        if cursor.array::<8>()? != MAGIC {
            return Err(BadBytes::new("not a snapshot").into());
        }
        self.cluster_version = read_cluster_version("snapshot", cursor.u8()?)?;
        let (term, index) = (Term(cursor.u64()?), cursor.u64()?);
        self.tables.log_time = LogTime(cursor.u64()?);
        Ok(LogId::new(term, index.into()))
    }

    fn read_client(&mut self, cursor: &mut Cursor<'_>) -> Result<(), SnapshotError> {
        let now = self.tables.log_time;
        let (id, client) = Client::decode(cursor)?;
        self.digest.add_client(id, &client, now, &mut self.scratch);
        let rows: Vec<_> = client
            .records(now)
            .filter(|record| record.has_reply_row())
            .map(|record| (layout::reply(id, record.seq, record.slot), record.reply.clone()))
            .collect();
        for (key, recorded) in rows {
            let reply = cursor.blob()?;
            if RecordedReply::from_encoded(reply) != recorded {
                return Err(BadBytes::new("reply does not match its completion record").into());
            }
            self.put(key, Bytes::copy_from_slice(reply))?;
        }
        *self.tables.clients.get_or_create(id) = client;
        Ok(())
    }

    fn put_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), SnapshotError> {
        let position = ScanPosition::of(key);
        let slot = position.slot();
        let incarnation = self.tables.slots.get(slot).incarnation;
        let header = read_header(row)?;
        self.index_key(slot, incarnation, key, row)?;
        let row_key = Bytes::copy_from_slice(&layout::data(position, incarnation, key));
        *if PageKey::is_page_key(key) { &mut self.pages } else { &mut self.rows } += 1;
        let mut row = Bytes::copy_from_slice(row);
        if injected(InjectedBug::PendingNotInSnapshot) && header.kind == Kind::Stream {
            let stream = Stream::take(&layout::value(&row))?.without_pending();
            row = Row::of(header, &Value::of(&stream)).into_bytes();
        }
        self.put(row_key, row)
    }

    /// Adds a data row to the per-database counters and the expiry index, which snapshots omit.
    fn index_key(
        &mut self,
        slot: Slot,
        incarnation: u64,
        key: &[u8],
        row: &[u8],
    ) -> Result<(), SnapshotError> {
        let KeyMeta { expires, fields, .. } = KeyMeta::read(row)?;
        self.count_key(slot, incarnation, key, expires.is_some());
        let field_rows = FieldRow::all(expires, fields).map(|row| (row.due, row.value()));
        for (due, value) in field_rows.chain(expires.map(|due| (due, Bytes::new()))) {
            self.put(layout::expiry_key(0, due.0, slot, incarnation, key), value)?;
        }
        Ok(())
    }

    fn count_key(&mut self, slot: Slot, incarnation: u64, key: &[u8], expires: bool) {
        let (database, _) = split_key(key);
        if database > 0 {
            let counts = self.databases.entry((slot, incarnation, database)).or_default();
            counts.add(1, i64::from(expires));
        }
    }

    fn put(&mut self, key: Bytes, row: Bytes) -> Result<(), SnapshotError> {
        self.overlay_bytes += key.len() + row.len();
        self.overlay.put(key, row);
        if self.overlay_bytes >= COMMIT_BYTES {
            self.store.commit_layer(self.overlay.take_dirty()?, LogId::ZERO)?;
            self.overlay_bytes = 0;
        }
        Ok(())
    }
}

/// Returns the tag, body and total length of the item at the start of `bytes`, or `None` if it is
/// incomplete.
fn read_item(bytes: &[u8]) -> Option<(u8, &[u8], usize)> {
    let mut cursor = Cursor::new(bytes);
    let tag = cursor.u8().ok()?;
    let body = cursor.blob().ok()?;
    Some((tag, body, cursor.position()))
}
