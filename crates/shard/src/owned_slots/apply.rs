//! Application of migration commands to a group's slot ownership state.

use kontiki_types::{Index, LogTime};

use super::command::{
    ChunkPosition, Cursor, GroupCommand, GroupOp, ImportStage, Reached, Verdict, Void,
};
use super::data::{Garbage, SlotData};
use super::{Export, Fence, Frozen, Import, OwnedSlots, SKEW_MAX_MS, Stage};
use crate::controller::{Aborted, CancelReason, Committed};
use crate::injection::{InjectedBug, injected};
use crate::{Checksums, SlotIncarnation, SlotSet, Tag};

/// The result of applying a command. `Err` gives the reason why it had no effect.
type Applied = Result<(), Void>;

/// The log position and time of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The index in the group's log.
    pub index: Index,
    /// The log time as of this entry.
    pub time: LogTime,
}

impl OwnedSlots {
    /// Applies a command to the ownership state and to `data`.
    pub fn apply<D: SlotData>(
        &mut self,
        entry: Entry,
        command: &GroupCommand,
        data: &mut D,
    ) -> Verdict {
        if command.group != self.group {
            return Verdict::Void(Void::OtherGroup);
        }
        let tag = command.tag;
        let applied = match &command.op {
            GroupOp::ExportOpen { slots } => self.export_open(entry, tag, slots, data),
            GroupOp::Freeze => self.freeze(entry, tag, data),
            GroupOp::Unfreeze { cites: proof, slots } => self.unfreeze(tag, *proof, slots, data),
            GroupOp::Drop { cites: proof } => self.drop_slots(tag, *proof, data),
            GroupOp::ImportOpen { slots, incarnation } => {
                self.import_open(tag, slots, *incarnation, data)
            }
            GroupOp::Chunk { place: position, reached: progress, payload, checksum } => {
                if crc32c::crc32c(payload) == *checksum {
                    self.chunk(tag, *position, progress, payload, data)
                } else {
                    Err(Void::Damaged)
                }
            }
            GroupOp::ImportComplete { place: position, sums, frozen_at, sent_at } => {
                let skew = entry.time.0.saturating_sub(sent_at.0);
                self.complete(tag, *position, *sums, *frozen_at, skew, data)
            }
            GroupOp::Activate { cites: proof, slots, incarnation, is_founding }
                if *is_founding || self.accepts_stale_activation(tag, slots) =>
            {
                self.activate_unowned(tag, *proof, slots, *incarnation, data)
            }
            GroupOp::Activate { cites: proof, slots, .. } => {
                self.activate(tag, *proof, slots, data)
            }
            GroupOp::Discard { cites: proof, slots } => self.discard(tag, *proof, slots, data),
        };
        applied.map_or_else(Verdict::Void, |()| Verdict::Done)
    }

    fn export_open<D: SlotData>(
        &mut self,
        entry: Entry,
        tag: Tag,
        slots: &SlotSet,
        data: &mut D,
    ) -> Applied {
        self.check_new(tag, slots)?;
        // Another attempt may still be exporting some of these slots, for example from before a
        // split. Closing that export stops dirty key tracking for its slots, so this attempt must
        // wait for it.
        let overlaps = |export: &Export| export.slots.first_common(slots).is_some();
        if !self.serves_all(slots) || self.exports.values().any(overlaps) {
            return Err(Void::NotReady);
        }
        self.mark(slots, Fence { tag, is_closed: false });
        data.track(slots);
        let export = Export { tag, slots: slots.clone(), opened: entry.index, frozen: None };
        self.exports.insert(tag.id, export);
        Ok(())
    }

    fn freeze<D: SlotData>(&mut self, entry: Entry, tag: Tag, data: &mut D) -> Applied {
        let export = self.exports.get_mut(&tag.id).filter(|export| export.tag == tag);
        let export = export.ok_or(Void::Old)?;
        if export.frozen.is_some() {
            return Err(Void::Already);
        }
        if data.are_kept(&export.slots) {
            return Err(Void::NotReady);
        }
        export.frozen = Some(Frozen { at: entry.index, time: entry.time });
        let slots = export.slots.clone();
        self.set_stage(&slots, |stage| match stage {
            Stage::Serving { incarnation } => Stage::Frozen { incarnation },
            other => other,
        });
        data.freeze(&slots);
        Ok(())
    }

    fn unfreeze<D: SlotData>(
        &mut self,
        tag: Tag,
        proof: Aborted,
        slots: &SlotSet,
        data: &mut D,
    ) -> Applied {
        let open = self.exports.get(&tag.id).filter(|export| export.tag <= tag).cloned();
        self.close_aborted(tag, proof, slots, open.is_some())?;
        if let Some(export) = open {
            self.exports.remove(&tag.id);
            self.set_stage(&export.slots, |stage| match stage {
                Stage::Frozen { incarnation } => Stage::Serving { incarnation },
                other => other,
            });
            data.untrack(&export.slots);
            if export.frozen.is_some() {
                data.thaw(&export.slots);
            }
        }
        Ok(())
    }

    fn drop_slots<D: SlotData>(&mut self, tag: Tag, proof: Committed, data: &mut D) -> Applied {
        if !proof.covers(tag) {
            return Err(Void::NotCited);
        }
        let export = self.exports.get(&tag.id).filter(|export| export.tag == tag);
        let export = export.cloned().ok_or(Void::Old)?;
        if export.frozen.is_none() {
            return Err(Void::NotReady);
        }
        self.exports.remove(&tag.id);
        data.untrack(&export.slots);
        let frozen: Vec<_> = self.slots.within(&export.slots).collect();
        for (first, last, state) in frozen {
            if let Stage::Frozen { incarnation } = state.stage {
                let mut slots = SlotSet::empty();
                slots.push(first, last);
                data.retire(&Garbage::new(slots, incarnation));
            }
        }
        self.set_stage(&export.slots, |_| Stage::Away);
        self.mark(&export.slots, Fence { tag, is_closed: true });
        Ok(())
    }

    fn import_open<D: SlotData>(
        &mut self,
        tag: Tag,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        data: &mut D,
    ) -> Applied {
        self.check_new(tag, slots)?;
        if !self.slots.within(slots).all(|(_, _, state)| matches!(state.stage, Stage::Away)) {
            return Err(Void::NotReady);
        }
        self.discard_imports(slots, data);
        self.mark(slots, Fence { tag, is_closed: false });
        data.open(slots, incarnation);
        let import = Import {
            tag,
            slots: slots.clone(),
            incarnation,
            next: ChunkPosition::default(),
            reached: Reached { rows: Cursor::START, changes: Index(0), closing: Cursor::START },
            stage: ImportStage::Open,
            frozen_at: LogTime(0),
        };
        self.imports.insert(tag.id, import);
        Ok(())
    }

    fn chunk<D: SlotData>(
        &mut self,
        tag: Tag,
        position: ChunkPosition,
        progress: &Reached,
        payload: &[u8],
        data: &mut D,
    ) -> Applied {
        let import = self.advance_position(tag, position)?;
        import.reached = progress.clone();
        if data.stage(&import.slots, import.incarnation, payload).is_err() {
            import.stage = ImportStage::Failed { why: CancelReason::Unreadable };
        }
        Ok(())
    }

    fn complete<D: SlotData>(
        &mut self,
        tag: Tag,
        position: ChunkPosition,
        sent: Checksums,
        frozen_at: LogTime,
        skew: u64,
        data: &D,
    ) -> Applied {
        let import = self.advance_position(tag, position)?;
        let mut staged = data.sums(&import.slots, import.incarnation);
        if injected(InjectedBug::RecordsLeftBehind) {
            staged.records = sent.records;
        }
        import.frozen_at = frozen_at;
        import.stage = if staged != sent {
            ImportStage::Failed { why: CancelReason::SumsDiffer }
        } else if skew > SKEW_MAX_MS {
            ImportStage::Failed { why: CancelReason::Skew { millis: skew } }
        } else {
            ImportStage::Complete
        };
        Ok(())
    }

    /// Advances the attempt's open import past `position`, which must be the next chunk in its
    /// sequence or start a later sequence.
    fn advance_position(&mut self, tag: Tag, position: ChunkPosition) -> Result<&mut Import, Void> {
        let import = self.imports.get_mut(&tag.id).filter(|import| import.tag == tag);
        let import = import.ok_or(Void::Old)?;
        if import.stage != ImportStage::Open {
            return Err(Void::Already);
        }
        let starts_sequence = position.is_first() && position > import.next;
        if !starts_sequence && position != import.next && !injected(InjectedBug::ChunksOutOfOrder) {
            return Err(Void::OutOfSequence);
        }
        import.next = ChunkPosition { number: position.number + 1, ..position };
        Ok(import)
    }

    fn activate<D: SlotData>(
        &mut self,
        tag: Tag,
        proof: Committed,
        slots: &SlotSet,
        data: &mut D,
    ) -> Applied {
        if !proof.covers(tag) {
            return Err(Void::NotCited);
        }
        let import = self.imports.get(&tag.id).filter(|import| import.tag == tag);
        let import = import.ok_or(Void::Old)?;
        if import.stage != ImportStage::Complete || import.slots != *slots {
            return Err(Void::NotReady);
        }
        let (incarnation, time) = (import.incarnation, import.frozen_at);
        self.imports.remove(&tag.id);
        self.serve(tag, slots, incarnation, time, data);
        Ok(())
    }

    fn activate_unowned<D: SlotData>(
        &mut self,
        tag: Tag,
        proof: Committed,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        data: &mut D,
    ) -> Applied {
        if !proof.covers(tag) {
            return Err(Void::NotCited);
        }
        self.check_new(tag, slots)?;
        self.discard_imports(slots, data);
        data.open(slots, incarnation);
        self.serve(tag, slots, incarnation, LogTime(0), data);
        Ok(())
    }

    fn serve<D: SlotData>(
        &mut self,
        tag: Tag,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        time: LogTime,
        data: &mut D,
    ) {
        self.set_stage(slots, |_| Stage::Serving { incarnation });
        self.mark(slots, Fence { tag, is_closed: true });
        data.activate(slots, incarnation, time);
    }

    fn discard<D: SlotData>(
        &mut self,
        tag: Tag,
        proof: Aborted,
        slots: &SlotSet,
        data: &mut D,
    ) -> Applied {
        let open = self.imports.get(&tag.id).filter(|import| import.tag <= tag).cloned();
        self.close_aborted(tag, proof, slots, open.is_some())?;
        if let Some(import) = open {
            self.imports.remove(&tag.id);
            data.retire(&Garbage::new(import.slots, import.incarnation));
        }
        Ok(())
    }

    /// Closes an aborted attempt, even if this group never opened it.
    fn close_aborted(
        &mut self,
        tag: Tag,
        proof: Aborted,
        slots: &SlotSet,
        is_open: bool,
    ) -> Applied {
        if !proof.covers(tag) {
            return Err(Void::NotCited);
        }
        if !is_open && self.is_closed(tag, slots) {
            return Err(Void::Already);
        }
        self.mark(slots, Fence { tag, is_closed: true });
        Ok(())
    }

    /// Discards all imports that overlap `slots`, because a later attempt supersedes them.
    fn discard_imports<D: SlotData>(&mut self, slots: &SlotSet, data: &mut D) {
        self.imports.retain(|_, import| {
            let stays = import.slots.first_common(slots).is_none();
            if !stays {
                data.retire(&Garbage::new(import.slots.clone(), import.incarnation));
            }
            stays
        });
    }

    /// Returns whether an injected bug accepts this activation of an earlier incarnation.
    fn accepts_stale_activation(&self, tag: Tag, slots: &SlotSet) -> bool {
        let mut states = self.slots.within(slots);
        injected(InjectedBug::TagsForgotten) && states.any(|(_, _, state)| state.mark.tag > tag)
    }

    /// Checks that `tag` is newer than every attempt seen for `slots`.
    fn check_new(&self, tag: Tag, slots: &SlotSet) -> Applied {
        let open = Fence { tag, is_closed: false };
        let marks = || self.slots.within(slots).map(|(_, _, state)| state.mark);
        if marks().all(|mark| mark == open) {
            return Err(Void::Already);
        }
        let is_new = marks().all(|mark| mark.tag < tag) || injected(InjectedBug::TagsForgotten);
        if is_new { Ok(()) } else { Err(Void::Old) }
    }

    fn mark(&mut self, slots: &SlotSet, mark: Fence) {
        self.slots.change(slots, |state| super::SlotState { mark: state.mark.max(mark), ..state });
    }

    fn set_stage(&mut self, slots: &SlotSet, stage: impl Fn(Stage) -> Stage) {
        self.slots.change(slots, |state| super::SlotState { stage: stage(state.stage), ..state });
    }
}
