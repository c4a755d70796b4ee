//! Flush markers, which make `FLUSHDB` lazy.
//!
//! The databases of a slot share its incarnation, so flushing one cannot advance it. A marker instead
//! records the slot's version counter, and hides the database's keys with versions up to it. Later
//! entries delete those keys, and the marker with the last one.
//!
//! A marker is stored as a page of its slot, so it is migrated and checksummed like any row.
//!
//! Invariant: the table in memory has exactly the markers of the live incarnations.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{SYSTEM_DATABASE, Slot, split_key};
use kontiki_values::encoding::{Cursor, put_varint};
use kontiki_values::layout::{self, Header};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, Kind};

use super::database_keys::{DatabaseKeys, EachDatabase};

/// The bits of a key's version that come from its slot's counter. Those above count expired fields.
pub(crate) const COUNTER_BITS: u32 = 39;

/// The generation of a marker's page. No collection has it, since versions start at 1.
const GENERATION: u64 = 0;

/// A slot and a database.
pub(crate) type MarkerId = (Slot, u8);

#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushMarker {
    /// The slot's version counter at the flush.
    pub(crate) version: u64,
    /// The number of hidden keys, which the slot and its counter rows still include.
    pub(crate) keys: u64,
    /// The position at which reclamation resumes: first among the database's entries in the name
    /// index if that is used, and then among the slot's keys.
    pub(crate) cursor: ScanPosition,
    /// The hidden keys with an expiry, as far as this replica knows. It is not stored.
    pub(crate) expiring: u64,
    /// The part of the slot's size totals that the hidden keys make up. It is not stored. After a
    /// migration it includes the database's newer keys too, which thus do not count until the marker
    /// is gone.
    pub(crate) bytes: u64,
}

impl FlushMarker {
    pub(crate) fn page((slot, database): MarkerId) -> PageKey {
        PageKey { slot, generation: GENERATION, page: database.into() }
    }

    /// Returns the bit of the database whose marker has this key, or 0 for any other key.
    pub(crate) fn database_bit(key: &[u8]) -> u32 {
        let is_marker =
            |it: &PageKey| it.generation == GENERATION && it.page <= SYSTEM_DATABASE.into();
        PageKey::read(key).filter(is_marker).map_or(0, |it| 1 << it.page)
    }

    pub(crate) fn encode(self) -> Bytes {
        let mut value = Vec::new();
        put_varint(&mut value, self.keys);
        put_varint(&mut value, self.cursor.number());
        layout::data_row(
            Header { kind: Kind::String, expires: None, version: self.version, location: None },
            &value,
        )
    }

    pub(crate) fn decode(row: &Bytes) -> Result<Self, BadBytes> {
        let (version, value) = (layout::read_header(row)?.version, layout::value(row));
        let mut value = Cursor::new(&value);
        Ok(Self {
            version,
            keys: value.varint()?,
            cursor: ScanPosition::numbered(value.varint()?),
            expiring: 0,
            bytes: 0,
        })
    }
}

/// The markers of a group.
#[derive(Debug, Default)]
pub(crate) struct FlushMarkers {
    markers: BTreeMap<MarkerId, FlushMarker>,
    totals: EachDatabase,
    // Invariant: the sum of the `bytes` of all markers.
    bytes: u64,
}

impl FlushMarkers {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.markers.is_empty()
    }

    pub(crate) fn get(&self, id: MarkerId) -> Option<FlushMarker> {
        self.markers.get(&id).copied()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = MarkerId> {
        self.markers.keys().copied()
    }

    /// Returns the number of keys that a marker hides, or 0 if there is none.
    pub(crate) fn keys(&self, id: MarkerId) -> u64 {
        self.get(id).map_or(0, |marker| marker.keys)
    }

    /// Returns the hidden keys of each database.
    pub(crate) fn totals(&self) -> &EachDatabase {
        &self.totals
    }

    /// Returns the hidden keys of all databases.
    pub(crate) fn total(&self) -> DatabaseKeys {
        self.totals.into_iter().fold(DatabaseKeys::default(), DatabaseKeys::and)
    }

    /// Returns the size of the hidden keys of all databases.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Resets the sizes, along with the totals of which they are part.
    pub(super) fn clear_bytes(&mut self) {
        self.bytes = 0;
        self.markers.values_mut().for_each(|marker| marker.bytes = 0);
    }

    /// Returns whether the row of `key` with this version has been flushed.
    #[inline]
    pub(crate) fn hides(&self, key: &[u8], version: u64) -> bool {
        !self.is_empty()
            && self.of_key(key).is_some_and(|it| version % (1 << COUNTER_BITS) <= it.version)
    }

    /// Returns the marker of the slot and database of `key`.
    #[cold]
    pub(crate) fn of_key(&self, key: &[u8]) -> Option<FlushMarker> {
        self.get((Slot::of(key), split_key(key).0))
    }

    /// Sets or removes a marker, and returns the previous one.
    pub(super) fn replace(
        &mut self,
        id: MarkerId,
        new: Option<FlushMarker>,
    ) -> Option<FlushMarker> {
        let old = match new {
            Some(marker) => self.markers.insert(id, marker),
            None => self.markers.remove(&id),
        };
        for (marker, sign) in [(new, 1), (old, -1)] {
            if let Some(FlushMarker { keys, expiring, bytes, .. }) = marker {
                self.bytes = self.bytes.saturating_add_signed(sign * bytes.cast_signed());
                self.totals[usize::from(id.1)]
                    .add(sign * keys.cast_signed(), sign * expiring.cast_signed());
            }
        }
        old
    }
}
