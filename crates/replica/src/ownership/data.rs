//! Adapters from `kontiki-shard`'s data traits to `kontiki-kv`'s rows.

use bytes::Bytes;
use kontiki_kv::{Machine, MachineError, SlotPiece, SlotRows};
use kontiki_shard::{
    BadPayload, Changes, Checksums, Cursor, Garbage, Piece, SlotData, SlotIncarnation, SlotSet,
    SourceData,
};
use kontiki_types::{Index, LogTime, Slot};
use kontiki_values::Store;

/// Maximum number of unsent dirty keys. Beyond it, the copy cannot catch up with the writers.
const DIRTY_KEYS_MAX: u64 = 1 << 20;

/// Write access to a machine's rows, for applying ownership entries.
pub(crate) struct Rows<'a>(pub(crate) &'a mut dyn SlotRows);

fn to_vec(slots: &SlotSet) -> Vec<Slot> {
    slots.iter().collect()
}

/// Narrows an incarnation to 32 bits. The controller refuses to open an attempt at a larger index.
fn narrow_incarnation(incarnation: SlotIncarnation) -> u32 {
    incarnation.0.try_into().unwrap_or(u32::MAX)
}

impl SlotData for Rows<'_> {
    fn are_kept(&self, slots: &SlotSet) -> bool {
        self.0.are_kept(&to_vec(slots))
    }

    // Nothing to do: the machine asks the ownership component which slots are tracked.
    fn track(&mut self, _: &SlotSet) {}

    fn untrack(&mut self, slots: &SlotSet) {
        self.0.untrack(&to_vec(slots));
    }

    fn freeze(&mut self, slots: &SlotSet) {
        self.0.pin(&to_vec(slots));
    }

    fn thaw(&mut self, slots: &SlotSet) {
        self.0.unpin(&to_vec(slots));
    }

    fn open(&mut self, slots: &SlotSet, incarnation: SlotIncarnation) {
        self.0.open(&to_vec(slots), narrow_incarnation(incarnation));
    }

    fn stage(
        &mut self,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        payload: &[u8],
    ) -> Result<(), BadPayload> {
        self.0
            .stage(&to_vec(slots), narrow_incarnation(incarnation), payload)
            .map_err(|_| BadPayload)
    }

    fn sums(&self, slots: &SlotSet, incarnation: SlotIncarnation) -> Checksums {
        let checksums = self.0.staged_sums(&to_vec(slots), narrow_incarnation(incarnation));
        Checksums { keys: checksums.keys, rows: checksums.rows, records: checksums.records }
    }

    fn activate(&mut self, slots: &SlotSet, incarnation: SlotIncarnation, time: LogTime) {
        self.0.activate(&to_vec(slots), narrow_incarnation(incarnation), time);
    }

    fn retire(&mut self, dead: &Garbage) {
        self.0.retire(&to_vec(dead.slots()), narrow_incarnation(dead.incarnation()));
    }
}

/// Read access to a machine's rows, for the source's leader to export them.
#[derive(Debug)]
pub struct SourceRows<'a, S>(pub &'a Machine<S>);

fn piece(piece: SlotPiece) -> Piece {
    let next = piece.next.map_or(Cursor::Done, |place| Cursor::At { place });
    Piece { payload: piece.payload, next }
}

impl<S: Store> SourceData for SourceRows<'_, S> {
    type Error = MachineError;

    fn applied(&self) -> Index {
        self.0.applied().index
    }

    fn log_time(&self) -> LogTime {
        self.0.log_time()
    }

    fn rows(&self, slots: &SlotSet, from: &Bytes, bytes_max: usize) -> Result<Piece, MachineError> {
        self.0.export_rows(&to_vec(slots), from, bytes_max).map(piece)
    }

    fn changes(
        &self,
        slots: &SlotSet,
        after: Index,
        bytes_max: usize,
    ) -> Result<Changes, MachineError> {
        let dirty = self.0.export_changes(&to_vec(slots), after, bytes_max)?;
        let left_bytes = dirty.left_keys.saturating_mul(dirty.bytes_per_key);
        let has_overflown = dirty.left_keys > DIRTY_KEYS_MAX;
        let (payload, upto) = (dirty.payload, dirty.upto);
        Ok(Changes { payload, upto, left_bytes, has_overflown })
    }

    fn closing(
        &self,
        slots: &SlotSet,
        from: &Bytes,
        bytes_max: usize,
    ) -> Result<Piece, MachineError> {
        self.0.export_closing(&to_vec(slots), from, bytes_max).map(piece)
    }

    fn live_sums(&self, slots: &SlotSet) -> Result<Checksums, MachineError> {
        let checksums = self.0.live_checksums(&to_vec(slots))?;
        Ok(Checksums { keys: checksums.keys, rows: checksums.rows, records: checksums.records })
    }
}
