//! Snapshot export.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, LogId};
use kontiki_values::encoding::{Cursor, put_blob, put_varint};
use kontiki_values::layout::{self, Bounds};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Row, Store, StoreError, StoreView};

use super::{
    AUXILIARY, CLIENT, END, FRAME_BYTES_MAX, FRAME_HEADER, HEADER, MAGIC, OWNERSHIP, ROW, SLOT,
    STAGED, put_frame,
};
use crate::machine::stored_cluster_version;
use crate::state::delta_log::{DeltaLog, Tables};
use crate::state::digest::StateDigest;
use crate::state::overlay::Viewed;
use crate::state::scan::{LiveRow, LiveRows};
use crate::state::slots::SlotMeta;
use crate::{Machine, MachineError};

/// An iterator over the bytes of a snapshot, in chunks of at most 1 MiB.
///
/// It reads from a consistent view of the store and is independent of the machine, so it can run on
/// another thread while entries are applied.
#[derive(Debug)]
pub struct Export<V> {
    view: V,
    cluster_version: ClusterVersion,
    applied: LogId,
    stage: Stage,
    /// Encoded items. Those from offset `taken` on are not framed yet.
    items: Vec<u8>,
    framed: usize,
    frames: u64,
    digest: StateDigest,
    scratch: Vec<u8>,
}

#[derive(Debug)]
enum Stage {
    Tables,
    /// Exporting the auxiliary tables from this key on, with the ranges of the staged rows so far.
    Auxiliary(Box<Tables>, Vec<u8>, Vec<Bounds>),
    /// Exporting staged rows, with the remaining ranges in reverse order.
    Staged(Box<Tables>, Vec<Bounds>),
    Rows(Box<Tables>, LiveRows),
    Done,
}

impl<S: Store> Machine<S> {
    /// Starts exporting a snapshot of the state as of [`Machine::applied`] or, with write-back, as of
    /// the last [`Machine::commit`].
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the store cannot provide a view.
    pub fn export(&self) -> Result<Export<S::View>, MachineError> {
        let cluster_version = stored_cluster_version(self.store())?.unwrap_or_default();
        Ok(Export::new(self.store().view()?, cluster_version, self.store().applied()))
    }
}

/// Another handle to a store's view.
pub struct SharedView(Arc<dyn StoreView + Sync>);

impl StoreView for SharedView {
    fn share(&self) -> Option<Arc<dyn StoreView + Sync>> {
        Some(Arc::clone(&self.0))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.0.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit)
    }
}

impl<V: StoreView> Export<V> {
    fn new(view: V, cluster_version: ClusterVersion, applied: LogId) -> Self {
        Self {
            view,
            cluster_version,
            applied,
            stage: Stage::Tables,
            items: Vec::new(),
            framed: 0,
            frames: 0,
            digest: StateDigest::default(),
            scratch: Vec::new(),
        }
    }

    /// Returns an export of the same bytes from their start, if the view can be shared.
    pub fn restarted(&self) -> Option<Export<SharedView>> {
        Some(Export::new(SharedView(self.view.share()?), self.cluster_version, self.applied))
    }

    /// Returns the log id of the last entry included in the snapshot.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Encodes items until they fill a frame or none remain.
    fn fill_frame(&mut self) -> Result<(), MachineError> {
        self.items.drain(..self.framed);
        self.framed = 0;
        while self.items.len() < FRAME_BYTES_MAX {
            match core::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Tables => {
                    let (_, tables) = DeltaLog::open(&Viewed(&self.view))?;
                    self.put_tables(&tables)?;
                    self.stage = Stage::Auxiliary(
                        Box::new(tables),
                        layout::auxiliary_tables().0,
                        Vec::new(),
                    );
                }
                Stage::Auxiliary(tables, from, mut ranges) => {
                    self.stage = match self.put_auxiliary(&from, &mut ranges)? {
                        Some(next) => Stage::Auxiliary(tables, next, ranges),
                        None => Stage::Staged(tables, ranges.into_iter().rev().collect()),
                    };
                }
                Stage::Staged(tables, mut ranges) => match ranges.pop() {
                    Some((from, to)) => {
                        let rows = self.view.range(&from, &to, ROWS_PER_READ)?;
                        for (key, row) in &rows {
                            let row = row.to_bytes();
                            self.digest.add_staged(key, &row);
                            put_pair(&mut self.items, STAGED, key, &row);
                        }
                        if let Some((last, _)) = rows.last() {
                            ranges.push((layout::successor(last), to));
                        }
                        self.stage = Stage::Staged(tables, ranges);
                    }
                    None => {
                        let rows = LiveRows::from(ScanPosition::START, &tables.slots);
                        self.stage = Stage::Rows(tables, rows);
                    }
                },
                Stage::Rows(tables, mut rows) => {
                    match rows.chunk(&Viewed(&self.view), &tables.slots, usize::MAX)? {
                        Some(chunk) => {
                            self.put_rows(&chunk);
                            self.stage = Stage::Rows(tables, rows);
                        }
                        None => {
                            let hash = self.digest.finish(
                                self.cluster_version,
                                self.applied,
                                tables.log_time,
                            );
                            put_item(&mut self.items, END, &hash.to_be_bytes());
                        }
                    }
                }
                Stage::Done => break,
            }
        }
        Ok(())
    }

    fn put_tables(&mut self, tables: &Tables) -> Result<(), MachineError> {
        let mut body = MAGIC.to_vec();
        body.push(self.cluster_version.get());
        body.extend_from_slice(&self.applied.term.0.to_be_bytes());
        body.extend_from_slice(&self.applied.index.0.to_be_bytes());
        body.extend_from_slice(&tables.log_time.0.to_be_bytes());
        put_item(&mut self.items, HEADER, &body);
        if let Some(ownership) = self.view.get(&layout::OWNERSHIP)? {
            let ownership = ownership.into_bytes();
            self.digest.add_ownership(&ownership);
            put_item(&mut self.items, OWNERSHIP, &ownership);
        }
        for (slot, state) in tables.slots.used() {
            self.digest.add_slot(slot, state, &mut self.scratch);
            put_item(&mut self.items, SLOT, &self.scratch);
        }
        for (id, client) in tables.clients.sorted() {
            if injected(InjectedBug::SnapshotWithoutRecords) {
                break;
            }
            self.digest.add_client(id, client, tables.log_time, &mut self.scratch);
            if self.scratch.is_empty() {
                continue;
            }
            // Replies that have their own row follow the client's session.
            for record in client.records(tables.log_time).filter(|record| record.has_reply_row()) {
                let reply = self.view.get(&layout::reply(id, record.seq, record.slot))?;
                let missing =
                    || kontiki_values::BadBytes::new("completion record: missing reply row");
                put_blob(&mut self.scratch, &reply.ok_or_else(missing)?.into_bytes());
            }
            put_item(&mut self.items, CLIENT, &self.scratch);
        }
        Ok(())
    }

    /// Encodes the next rows of the auxiliary tables (migrations, scripts, transactions), and collects
    /// the ranges of staged data rows. Returns where to continue.
    fn put_auxiliary(
        &mut self,
        from: &[u8],
        ranges: &mut Vec<Bounds>,
    ) -> Result<Option<Vec<u8>>, MachineError> {
        let rows = self.view.range(from, &layout::auxiliary_tables().1, ROWS_PER_READ)?;
        let staged = layout::all_staged().1;
        for (key, row) in &rows {
            let row = row.to_bytes();
            self.digest.add_auxiliary(key, &row);
            put_pair(&mut self.items, AUXILIARY, key, &row);
            if key[..] < staged[..] {
                let (slot, state) = SlotMeta::decode(&mut Cursor::new(&row))?;
                ranges.push(layout::data_of(slot, state.incarnation));
            }
        }
        Ok(rows.last().map(|(last, _)| layout::successor(last)))
    }

    fn put_rows(&mut self, rows: &[LiveRow]) {
        for LiveRow { key, row, .. } in rows {
            let row = row.to_bytes();
            self.digest.add_row(key, &row);
            if injected(InjectedBug::SnapshotWithoutPages) && PageKey::is_page_key(key) {
                continue;
            }
            put_pair(&mut self.items, ROW, key, &row);
        }
    }
}

/// Staged or auxiliary rows per range read. Kept small, because a row may be megabytes.
const ROWS_PER_READ: usize = 16;

fn put_pair(out: &mut Vec<u8>, tag: u8, key: &[u8], row: &[u8]) {
    let mut body = Vec::with_capacity(key.len() + row.len() + 4);
    put_blob(&mut body, key);
    body.extend_from_slice(row);
    put_item(out, tag, &body);
}

fn put_item(out: &mut Vec<u8>, tag: u8, body: &[u8]) {
    out.push(tag);
    put_varint(out, body.len() as u64);
    out.extend_from_slice(body);
}

impl<V: StoreView> Iterator for Export<V> {
    type Item = Result<Bytes, MachineError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.items.len() - self.framed < FRAME_BYTES_MAX
            && let Err(error) = self.fill_frame()
        {
            self.items.clear();
            self.framed = 0;
            return Some(Err(error));
        }
        let rest = &self.items[self.framed..];
        if rest.is_empty() {
            return None;
        }
        let content = &rest[..rest.len().min(FRAME_BYTES_MAX)];
        let mut frame = Vec::with_capacity(FRAME_HEADER + content.len());
        put_frame(&mut frame, self.frames, content);
        self.framed += content.len();
        self.frames += 1;
        Some(Ok(frame.into()))
    }
}
