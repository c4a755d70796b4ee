//! Migration stages as seen by the source's or target's leader. Used for reporting and test
//! failpoints, never for protocol decisions.

use core::fmt;

use super::Source;
use super::target::has_closed;
use crate::controller::{Move, Phase};
use crate::owned_slots::{Cursor, ImportStage, OwnedSlots};

/// The stage that a migration has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    /// The controller has planned the migration. The source opens its export next.
    Planned,
    /// The source tracks dirty keys. The target opens its staging area next.
    Opened,
    /// The bulk copy is in progress.
    Copying,
    /// The bulk copy is done, and the source is sending dirty keys (catch-up).
    Following,
    /// The slots are frozen, and the source is sending the remaining data (cutover).
    Frozen,
    /// The import is complete and the checksums match. The controller commits next.
    Complete,
    /// The import failed validation. The attempt is aborted next.
    Failed,
    /// The target owns the slots. Next, the target activates them and the source drops them.
    Committed,
    /// The source has dropped the slots, and notifies the controller next.
    Dropped,
    /// The target serves the slots, and notifies the controller next.
    Activated,
    /// The attempt was aborted. Next, the source unfreezes the slots and the target discards its
    /// staged rows.
    Aborted,
    /// This side has rolled back, and notifies the controller next.
    Undone,
}

impl Stage {
    /// All stages, in protocol order.
    pub const ALL: [Self; 12] = [
        Self::Planned,
        Self::Opened,
        Self::Copying,
        Self::Following,
        Self::Frozen,
        Self::Complete,
        Self::Failed,
        Self::Committed,
        Self::Dropped,
        Self::Activated,
        Self::Aborted,
        Self::Undone,
    ];

    /// Returns the stage's lowercase name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Opened => "opened",
            Self::Copying => "copying",
            Self::Following => "following",
            Self::Frozen => "frozen",
            Self::Complete => "complete",
            Self::Failed => "failed",
            Self::Committed => "committed",
            Self::Dropped => "dropped",
            Self::Activated => "activated",
            Self::Aborted => "aborted",
            Self::Undone => "undone",
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns the stage at the source, or `None` if the controller or target must be queried first.
pub fn source_stage<D>(source: &Source<'_, D>) -> Option<Stage> {
    let Source { holdings: owned_slots, found: migration, target, .. } = source;
    let tag = migration.tag;
    let export = owned_slots.export(tag.id);
    if let (Phase::Committed | Phase::Cancelled { .. }, true) =
        (migration.phase, owned_slots.is_closed(tag, &migration.slots))
    {
        let is_committed = migration.phase == Phase::Committed;
        return Some(if is_committed { Stage::Dropped } else { Stage::Undone });
    }
    match (migration.phase, export) {
        (_, Some(export)) if export.tag > tag => None,
        (Phase::Cancelled { .. }, _) => Some(Stage::Aborted),
        (Phase::Committed, _) => Some(Stage::Committed),
        (Phase::Planned, None) => Some(Stage::Planned),
        (Phase::Planned, Some(export)) if export.tag < tag => Some(Stage::Aborted),
        (Phase::Planned, Some(export)) => {
            let status = target.filter(|status| status.tag == tag && !status.is_closed)?;
            let Some(import) = status.import.as_ref().filter(|import| import.tag == tag) else {
                return Some(Stage::Opened);
            };
            Some(match import.stage {
                ImportStage::Failed { .. } => Stage::Failed,
                ImportStage::Complete => Stage::Complete,
                ImportStage::Open if export.frozen.is_some() => Stage::Frozen,
                ImportStage::Open if import.reached.rows == Cursor::Done => Stage::Following,
                ImportStage::Open => Stage::Copying,
            })
        }
    }
}

/// Returns the stage at the target, or `None` while the source is driving the migration.
pub fn target_stage(owned_slots: &OwnedSlots, migration: &Move) -> Option<Stage> {
    let is_closed = has_closed(owned_slots, migration);
    match migration.phase {
        Phase::Planned => None,
        Phase::Committed if is_closed => Some(Stage::Activated),
        Phase::Committed => Some(Stage::Committed),
        Phase::Cancelled { .. } if is_closed => Some(Stage::Undone),
        Phase::Cancelled { .. } => Some(Stage::Aborted),
    }
}
