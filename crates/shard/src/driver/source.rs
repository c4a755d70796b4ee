//! The source side of the migration driver.

use kontiki_types::{LogTime, Term};

use super::{Limits, Step, forged};
use crate::Tag;
use crate::controller::{AfterAbort, CancelReason, Move, Op, Phase, Side};
use crate::injection::{InjectedBug, injected};
use crate::owned_slots::{
    ChunkPosition, Cursor, Export, GroupCommand, GroupOp, ImportProgress, ImportStage,
    ImportStatus, OwnedSlots, Reached, SKEW_MAX_MS, SourceData,
};

/// The source leader's inputs for one step.
#[derive(Debug)]
pub struct Source<'a, D> {
    /// The group's slot ownership state. Must include an applied entry from the leader's own term.
    pub holdings: &'a OwnedSlots,
    /// The group's rows, as of the same entry.
    pub data: &'a D,
    /// The leader's term.
    pub term: Term,
    /// The timestamp that the leader would assign to a new entry (rule "log time"). Unlike log
    /// time, it does not lag in an idle group.
    pub clock: LogTime,
    /// The migration, as last read from the controller.
    pub found: &'a Move,
    /// The target's latest status, if one was received since the last [`Step::Send`].
    pub target: Option<&'a ImportStatus>,
    /// Whether the host's timeout for this attempt has expired.
    pub is_late: bool,
    /// Transfer size limits.
    pub limits: Limits,
}

/// Returns the source leader's next step for a migration.
///
/// # Errors
/// Fails if the rows cannot be read.
pub fn source_step<D: SourceData>(source: &Source<'_, D>) -> Result<Step, D::Error> {
    let Source { holdings: owned_slots, found: migration, .. } = source;
    let tag = migration.tag;
    if migration.from != Some(owned_slots.group()) {
        return Ok(Step::Over);
    }
    let export = owned_slots.export(tag.id);
    let is_closed = owned_slots.is_closed(tag, &migration.slots);
    Ok(match (migration.phase, export) {
        (_, Some(export)) if export.tag > tag => Step::AskController(tag.id),
        (Phase::Planned, Some(export)) if export.tag < tag => match migration.aborted() {
            Some(proof) => {
                let slots = export.slots.clone();
                source.propose(export.tag, GroupOp::Unfreeze { cites: proof, slots })
            }
            None => Step::AskController(tag.id),
        },
        (Phase::Planned, Some(export)) => return source.transfer(export),
        (Phase::Planned, None) if is_closed => Step::AskController(tag.id),
        (Phase::Planned, None) if owned_slots.serves_all(&migration.slots) => {
            source.propose(tag, GroupOp::ExportOpen { slots: migration.slots.clone() })
        }
        // An earlier migration of these slots into this group must finish first.
        (Phase::Planned, None) => Step::Wait,
        (Phase::Committed, Some(export)) if export.tag == tag => match migration.committed() {
            Some(proof) => source.propose(tag, GroupOp::Drop { cites: proof }),
            None => Step::AskController(tag.id),
        },
        (Phase::Cancelled { .. }, _) if !is_closed => match migration.aborted() {
            Some(proof) => {
                let slots = migration.slots.clone();
                source.propose(tag, GroupOp::Unfreeze { cites: proof, slots })
            }
            None => Step::AskController(tag.id),
        },
        (Phase::Committed | Phase::Cancelled { .. }, _)
            if is_closed && !migration.source_closed =>
        {
            Step::Tell(Op::Closed { tag, side: Side::Source })
        }
        (Phase::Committed | Phase::Cancelled { .. }, _) if is_closed => Step::Over,
        (Phase::Committed | Phase::Cancelled { .. }, _) => Step::AskController(tag.id),
    })
}

/// Returns the source's next step for a planned migration whose import is complete, or `None` if it
/// is not complete. Needs no access to the source's state.
pub fn complete_step(migration: &Move, status: &ImportStatus) -> Option<Step> {
    let tag = migration.tag;
    let import = status.import.as_ref().filter(|import| import.tag == tag)?;
    let is_complete = import.stage == ImportStage::Complete && !status.is_closed;
    if migration.phase != Phase::Planned || !is_complete {
        return None;
    }
    if injected(InjectedBug::DroppedBeforeCommit) {
        let (group, op) = (migration.from?, GroupOp::Drop { cites: forged(tag).0 });
        return Some(Step::Propose(GroupCommand { group, tag, op }));
    }
    Some(Step::Tell(Op::Commit { tag }))
}

impl<D: SourceData> Source<'_, D> {
    fn propose(&self, tag: Tag, op: GroupOp) -> Step {
        Step::Propose(GroupCommand { group: self.holdings.group(), tag, op })
    }

    fn send(&self, op: GroupOp) -> Step {
        Step::Send(GroupCommand { group: self.found.to, tag: self.found.tag, op })
    }

    fn abort(&self, then: AfterAbort, why: CancelReason) -> Step {
        Step::Tell(Op::Abort { tag: self.found.tag, then, why })
    }

    /// Returns the next step of the current attempt, whose export is open.
    fn transfer(&self, export: &Export) -> Result<Step, D::Error> {
        let tag = self.found.tag;
        if self.is_late {
            if injected(InjectedBug::UnfreezeByTimer) && export.frozen.is_some() {
                let proof = forged(tag).1;
                let slots = export.slots.clone();
                return Ok(self.propose(tag, GroupOp::Unfreeze { cites: proof, slots }));
            }
            return Ok(self.abort(AfterAbort::Retry, CancelReason::Late));
        }
        let Some(status) = self.target.filter(|status| status.tag == tag) else {
            return Ok(Step::AskTarget(tag));
        };
        let import = match &status.import {
            // The target has closed the attempt, so the controller must have decided it.
            _ if status.is_closed => return Ok(Step::AskController(tag.id)),
            Some(import) if import.tag > tag => return Ok(Step::AskController(tag.id)),
            Some(import) if import.tag == tag => import,
            _ => {
                let (slots, incarnation) = (self.found.slots.clone(), self.found.incarnation);
                return Ok(self.send(GroupOp::ImportOpen { slots, incarnation }));
            }
        };
        Ok(match import.stage {
            ImportStage::Open => return self.next_chunk_step(export, import, status),
            ImportStage::Complete => match complete_step(self.found, status) {
                Some(step) => step,
                None => Step::AskController(tag.id),
            },
            ImportStage::Failed { why: why @ CancelReason::Skew { .. } } => {
                self.abort(AfterAbort::Cancel, why)
            }
            ImportStage::Failed { why } => self.abort(AfterAbort::Retry, why),
        })
    }

    /// Returns the next step while the target is accepting chunks.
    fn next_chunk_step(
        &self,
        export: &Export,
        import: &ImportProgress,
        status: &ImportStatus,
    ) -> Result<Step, D::Error> {
        if import.next.term > self.term {
            // This leader has been deposed.
            return Ok(Step::Wait);
        }
        let (position, progress) = self.resume(export, import);
        let (tag, slots) = (self.found.tag, &export.slots);
        // Bulk copy.
        if let Cursor::At { place: from } = &progress.rows {
            let page = self.data.rows(slots, from, self.limits.chunk_bytes)?;
            return Ok(self.chunk(position, Reached { rows: page.next, ..progress }, page.payload));
        }
        // Catch-up: send dirty keys until the backlog is small enough to freeze.
        let changes = self.data.changes(slots, progress.changes, self.limits.chunk_bytes)?;
        if changes.has_overflown {
            return Ok(self.abort(AfterAbort::Retry, CancelReason::TooManyChanges));
        }
        let backlog = changes.left_bytes.saturating_add(changes.payload.len() as u64);
        let Some(frozen) = export.frozen else {
            if backlog > self.limits.freeze_bytes {
                let progress = Reached { changes: changes.upto, ..progress };
                return Ok(self.chunk(position, progress, changes.payload));
            }
            let millis = status.log_time.0.saturating_sub(self.now().0);
            if millis > SKEW_MAX_MS {
                return Ok(self.abort(AfterAbort::Cancel, CancelReason::Skew { millis }));
            }
            return Ok(self.propose(tag, GroupOp::Freeze));
        };
        // Cutover: send the last dirty keys, then the completion records, then the checksums.
        if !changes.payload.is_empty() {
            let progress = Reached { changes: changes.upto, ..progress };
            return Ok(self.chunk(position, progress, changes.payload));
        }
        if let Cursor::At { place: from } = &progress.closing
            && !injected(InjectedBug::RecordsLeftBehind)
        {
            let page = self.data.closing(slots, from, self.limits.chunk_bytes)?;
            return Ok(self.chunk(
                position,
                Reached { closing: page.next, ..progress },
                page.payload,
            ));
        }
        Ok(self.send(GroupOp::ImportComplete {
            place: position,
            sums: self.data.live_sums(slots)?,
            frozen_at: frozen.time,
            sent_at: self.now(),
        }))
    }

    /// Returns the log time that a new source entry would have.
    fn now(&self) -> LogTime {
        self.data.log_time().max(self.clock)
    }

    /// Returns the position at which to resume sending. Normally this follows the leader's own last
    /// chunk. After a leader change, the bulk copy continues from the same row, but all keys
    /// modified since `ExportOpen` are resent, so the previous leader's catch-up progress is not
    /// needed (rule "resent changes").
    fn resume(&self, export: &Export, import: &ImportProgress) -> (ChunkPosition, Reached) {
        if import.next.term == self.term {
            return (import.next, import.reached.clone());
        }
        let changes = if injected(InjectedBug::DeltaInMemory) && import.next.term > Term(0) {
            self.data.applied()
        } else {
            export.opened
        };
        let rows = import.reached.rows.clone();
        let progress = Reached { rows, changes, closing: Cursor::START };
        (import.next.first_in(self.term), progress)
    }

    fn chunk(&self, position: ChunkPosition, progress: Reached, payload: bytes::Bytes) -> Step {
        let checksum = crc32c::crc32c(&payload);
        self.send(GroupOp::Chunk { place: position, reached: progress, payload, checksum })
    }
}
