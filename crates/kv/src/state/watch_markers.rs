//! Watch markers: the versions of watched keys that are absent (rule "key versions").
//!
//! An absent key has no row to hold a version, so it shares one with the other absent keys of its
//! slot, and each deletion there changes it. A marker keeps the version that the key had at `WATCH`.
//!
//! # Invariants
//!
//! - Setting a marker does not change the key's version.
//! - A key that is written loses its marker. Once it is absent again, its slot's version is newer.
//! - Dropping a marker is always safe: at worst, a transaction aborts needlessly.
//! - The table in memory equals its rows, so that creating a key reads no further row.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};
use kontiki_values::checksum::hash128;
use kontiki_values::encoding::{BadBytes, Cursor};
use kontiki_values::layout;

use super::overlay::{Overlay, Rows, for_each_row};
use crate::MachineError;

/// The number of markers per group, beyond which the oldest are dropped. Must be the same on all
/// replicas.
const MARKERS_MAX: usize = 1 << 15;

const HASH_BYTES: usize = 14;

/// A key's slot and hash. Its size does not depend on the key's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MarkerId(Slot, [u8; HASH_BYTES]);

impl MarkerId {
    fn of(slot: Slot, key: &[u8]) -> Self {
        let [_, _, hash @ ..] = hash128(0, key).to_be_bytes();
        Self(slot, hash)
    }

    fn row_key(self) -> Bytes {
        layout::watch_marker(self.0, &self.1)
    }
}

/// The marker of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marker {
    id: MarkerId,
    version: u64,
    /// The time of the latest `WATCH`.
    watched_at: LogTime,
}

impl Marker {
    pub(crate) fn new(key: &[u8], version: u64, watched_at: LogTime) -> Self {
        Self { id: MarkerId::of(Slot::of(key), key), version, watched_at }
    }

    pub(crate) fn slot(&self) -> Slot {
        self.id.0
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.slot().get().to_be_bytes());
        out.extend_from_slice(&self.id.1);
        out.extend_from_slice(&self.version.to_be_bytes());
        out.extend_from_slice(&self.watched_at.0.to_be_bytes());
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        let id = MarkerId(layout::read_slot(cursor)?, *cursor.array()?);
        Ok(Self { id, version: cursor.u64()?, watched_at: LogTime(cursor.u64()?) })
    }
}

/// The markers of a group.
#[derive(Debug, Default)]
pub(crate) struct WatchMarkers {
    by_id: BTreeMap<MarkerId, Marker>,
    by_age: BTreeSet<(LogTime, MarkerId)>,
    /// The states replaced since the last commit, oldest first.
    undo: Vec<(MarkerId, Option<Marker>)>,
}

impl WatchMarkers {
    pub(crate) fn open(rows: &impl Rows) -> Result<Self, MachineError> {
        let mut markers = Self::default();
        let (from, to) = layout::watch_markers(Slot::default(), Slot::LAST);
        for_each_row(rows, from, &to, |_, row| {
            let marker = Marker::decode(&mut Cursor::new(row))?;
            markers.replace(marker.id, Some(marker));
            Ok(())
        })?;
        Ok(markers)
    }

    /// Returns the version in the key's marker, if it has one.
    pub(crate) fn version(&self, slot: Slot, key: &[u8]) -> Option<u64> {
        self.find(slot, key).map(|marker| marker.version)
    }

    pub(crate) fn insert(&mut self, marker: Marker, overlay: &mut Overlay) {
        let mut row = Vec::new();
        marker.encode(&mut row);
        overlay.put(marker.id.row_key(), row);
        let previous = self.replace(marker.id, Some(marker));
        self.undo.push((marker.id, previous));
    }

    /// Drops the key's marker, if it has one.
    #[inline]
    pub(crate) fn remove_key(&mut self, slot: Slot, key: &[u8], overlay: &mut Overlay) {
        if let Some(marker) = self.find(slot, key) {
            self.remove(marker.id, overlay);
        }
    }

    /// Drops the markers of a slot whose version counters are replaced.
    pub(crate) fn remove_slot(&mut self, slot: Slot, overlay: &mut Overlay) {
        let range = MarkerId(slot, [0; HASH_BYTES])..=MarkerId(slot, [u8::MAX; HASH_BYTES]);
        while let Some((&id, _)) = self.by_id.range(range.clone()).next() {
            self.remove(id, overlay);
        }
    }

    /// Drops the oldest markers beyond the limit. Those of frozen slots are being exported, and stay.
    pub(crate) fn trim(&mut self, is_frozen: impl Fn(Slot) -> bool, overlay: &mut Overlay) {
        let excess = self.by_id.len().saturating_sub(MARKERS_MAX);
        let oldest = self.by_age.iter().map(|(_, id)| *id).filter(|id| !is_frozen(id.0));
        for id in oldest.take(excess).collect::<Vec<_>>() {
            self.remove(id, overlay);
        }
    }

    /// Returns a savepoint, which is valid until [`WatchMarkers::commit`].
    pub(crate) fn savepoint(&self) -> usize {
        self.undo.len()
    }

    /// Undoes the changes in memory since a savepoint. The overlay restores the rows.
    pub(crate) fn roll_back(&mut self, savepoint: usize) {
        for (id, previous) in self.undo.split_off(savepoint).into_iter().rev() {
            self.replace(id, previous);
        }
    }

    pub(crate) fn commit(&mut self) {
        self.undo = Vec::new();
    }

    #[inline]
    fn find(&self, slot: Slot, key: &[u8]) -> Option<&Marker> {
        // Most stores have no markers, and need not hash their keys.
        if self.by_id.is_empty() { None } else { self.by_id.get(&MarkerId::of(slot, key)) }
    }

    fn remove(&mut self, id: MarkerId, overlay: &mut Overlay) {
        overlay.delete(id.row_key());
        let previous = self.replace(id, None);
        self.undo.push((id, previous));
    }

    fn replace(&mut self, id: MarkerId, marker: Option<Marker>) -> Option<Marker> {
        let previous = self.by_id.remove(&id);
        if let Some(previous) = previous {
            self.by_age.remove(&(previous.watched_at, id));
        }
        if let Some(marker) = marker {
            self.by_id.insert(id, marker);
            self.by_age.insert((marker.watched_at, id));
        }
        previous
    }
}
