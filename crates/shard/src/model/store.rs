//! A minimal store for the model: one key in one slot, with completion records.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use kontiki_types::codec::{from_bytes, tagged, to_bytes};
use kontiki_types::{Index, LogTime};

use crate::{
    BadPayload, Changes, Checksums, Cursor, Garbage, Piece, SlotData, SlotIncarnation, SlotSet,
    SourceData,
};

/// The data of one slot incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct Content {
    pub(super) value: u64,
    /// The completion record: the last increment's sequence number and reply.
    record: Option<(u64, u64)>,
    /// The low-water mark. Increments below it are rejected.
    low: u64,
}

/// A group's store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct ModelStore {
    pub(super) live: SlotIncarnation,
    contents: BTreeMap<SlotIncarnation, Content>,
    /// Counts only increments, since no other entry modifies the key.
    applied: Index,
    /// The last entry that modified the key, tracked while the slot is being exported.
    tracked: Option<Index>,
    pub(super) garbage: Vec<Garbage>,
    /// Whether checksums are enabled. Disabling them shows the harm done by bugs that they would
    /// catch.
    has_checksums: bool,
}

/// A chunk payload.
enum Payload {
    Row { value: u64 },
    Records { record: Option<(u64, u64)>, low: u64 },
}

tagged!(Payload, "payload", { 1 => Row { value } 2 => Records { record, low } });

impl ModelStore {
    pub(super) fn new(has_checksums: bool) -> Self {
        Self { has_checksums, ..Self::default() }
    }

    /// Returns the live incarnation's data.
    pub(super) fn content(&self) -> Content {
        self.contents.get(&self.live).cloned().unwrap_or_default()
    }

    /// Applies the client's increment `seq` under the rule "exactly once". Returns `None` if the
    /// outcome is unknown.
    pub(super) fn increment(&mut self, seq: u64) -> Option<u64> {
        let content = self.contents.entry(self.live).or_default();
        if let Some((_, reply)) = content.record.filter(|(known, _)| *known == seq) {
            return Some(reply);
        }
        if seq < content.low {
            return None;
        }
        content.value += 1;
        // The client has received all earlier replies, so advance the low-water mark.
        content.low = seq;
        content.record = Some((seq, content.value));
        self.applied = self.applied.next();
        let (value, applied) = (content.value, self.applied);
        self.tracked = self.tracked.map(|_| applied);
        Some(value)
    }

    /// Garbage-collects retired incarnations.
    pub(super) fn collect_garbage(&mut self) {
        for dead in std::mem::take(&mut self.garbage) {
            self.contents.retain(|incarnation, _| !dead.covers(*incarnation));
        }
    }

    fn checksums(&self, content: &Content) -> Checksums {
        if !self.has_checksums {
            return Checksums::default();
        }
        let (seq, reply) = content.record.unwrap_or_default();
        let records = u128::from(seq) << 80 | u128::from(reply) << 40 | u128::from(content.low);
        Checksums { keys: 1, rows: u128::from(content.value), records }
    }
}

impl SlotData for ModelStore {
    fn track(&mut self, _: &SlotSet) {
        self.tracked = Some(Index(0));
    }

    fn untrack(&mut self, _: &SlotSet) {
        self.tracked = None;
    }

    /// A no-op: nothing but increments modifies the slot.
    fn freeze(&mut self, _: &SlotSet) {}

    fn thaw(&mut self, _: &SlotSet) {}

    fn open(&mut self, _: &SlotSet, incarnation: SlotIncarnation) {
        self.contents.insert(incarnation, Content::default());
    }

    fn stage(
        &mut self,
        _: &SlotSet,
        incarnation: SlotIncarnation,
        payload: &[u8],
    ) -> Result<(), BadPayload> {
        let content = self.contents.entry(incarnation).or_default();
        match from_bytes(1, payload).map_err(|_| BadPayload)? {
            Payload::Row { value } => content.value = value,
            Payload::Records { record, low } => {
                content.record = record;
                content.low = content.low.max(low);
            }
        }
        Ok(())
    }

    fn sums(&self, _: &SlotSet, incarnation: SlotIncarnation) -> Checksums {
        self.checksums(&self.contents.get(&incarnation).cloned().unwrap_or_default())
    }

    fn activate(&mut self, _: &SlotSet, incarnation: SlotIncarnation, _: LogTime) {
        self.live = incarnation;
    }

    fn retire(&mut self, dead: &Garbage) {
        self.garbage.push(dead.clone());
    }
}

impl SourceData for ModelStore {
    type Error = Infallible;

    fn applied(&self) -> Index {
        self.applied
    }

    fn log_time(&self) -> LogTime {
        LogTime(0)
    }

    fn rows(&self, _: &SlotSet, _: &Bytes, _: usize) -> Result<Piece, Infallible> {
        let value = self.content().value;
        let payload = to_bytes(1, &Payload::Row { value }).into();
        Ok(Piece { payload, next: Cursor::Done })
    }

    fn changes(&self, _: &SlotSet, after: Index, _: usize) -> Result<Changes, Infallible> {
        let changed = self.tracked.unwrap_or_default();
        let value = self.content().value;
        let payload = if changed > after {
            to_bytes(1, &Payload::Row { value }).into()
        } else {
            Bytes::new()
        };
        Ok(Changes { payload, upto: self.applied, left_bytes: 0, has_overflown: false })
    }

    fn closing(&self, _: &SlotSet, _: &Bytes, _: usize) -> Result<Piece, Infallible> {
        let Content { record, low, .. } = self.content();
        let payload = to_bytes(1, &Payload::Records { record, low }).into();
        Ok(Piece { payload, next: Cursor::Done })
    }

    fn live_sums(&self, _: &SlotSet) -> Result<Checksums, Infallible> {
        Ok(self.checksums(&self.content()))
    }
}
