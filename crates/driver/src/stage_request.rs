//! The driver's own requests to the apply stage.

use kontiki_apply::scheduler::DriverRequest;
use kontiki_apply::{Stage, StageError, notes};
use kontiki_replica::Inspection;
use kontiki_storage::engine::Engine;
use kontiki_types::{GroupId, Member};
use kontiki_wal::disk::Disk;
use tracing::warn;

use crate::input::Input;
use crate::views;

/// A request that is ordered with a group's other work.
#[non_exhaustive]
pub enum StageRequest {
    /// Flushes the group's state, so that the log can be compacted. The host executes it.
    Flush {
        group: GroupId,
    },
    /// Runs a round of sampling the sizes of the group's slots.
    SampleSizes {
        group: GroupId,
    },
    /// Runs a round of removing the snapshots that are no longer needed.
    RemoveUnusedSnapshots,
    /// Sets the voters with which the next task bootstraps the group.
    InitialVoters {
        group: GroupId,
        voters: Vec<Member>,
    },
    /// Stores the claim to bootstrap a generation of the group.
    Claim {
        group: GroupId,
        generation: u64,
    },
    /// Reports once the earlier work of a removed replica has its results.
    Drain {
        group: GroupId,
        member: Member,
    },
    TakeView {
        group: GroupId,
        ticket: u64,
    },
    /// Reads the state for the migrator.
    Inspect {
        group: GroupId,
        ticket: u64,
        look: Box<Inspection>,
    },
}

impl StageRequest {
    /// Executes the request, and returns its result for the driver.
    ///
    /// # Errors
    /// The group's state cannot be committed.
    pub fn execute<E: Engine, D: Disk>(
        self,
        stage: &mut Stage<E, D>,
    ) -> Result<Option<Input>, StageError> {
        Ok(match self {
            Self::Flush { .. } => None,
            Self::SampleSizes { group } => stage
                .sample_slot_sizes(group)
                .inspect_err(|error| warn!(%group, %error, "cannot estimate the sizes of slots"))
                .ok()
                .map(|sizes| Input::SlotSizes(group, sizes)),
            Self::RemoveUnusedSnapshots => {
                stage.remove_unused_snapshots().then_some(Input::SnapshotsRemain)
            }
            Self::InitialVoters { group, voters } => {
                stage.set_initial_voters(group, voters);
                None
            }
            Self::Claim { group, generation } => {
                let stored = notes::set_claim(&mut stage.directory(), group, generation);
                if let Err(error) = &stored {
                    warn!(%error, %group, "cannot record the claim to bootstrap a group");
                }
                Some(Input::Claimed { group, generation, is_durable: stored.is_ok() })
            }
            Self::Drain { group, member } => Some(Input::ReplicaDrained { group, member }),
            Self::TakeView { group, ticket } => {
                stage.commit(group)?;
                let view = stage.machines().get(group).and_then(|machine| {
                    views::take(machine)
                        .inspect_err(
                            |error| warn!(%group, %error, "cannot open a view of the state"),
                        )
                        .ok()
                });
                Some(Input::ViewTaken { ticket, view: view.map(Box::new) })
            }
            Self::Inspect { group, ticket, look } => {
                let result = stage.machines_mut().get_mut(group).and_then(|machine| {
                    look.run(machine).unwrap_or_else(|error| {
                        warn!(%group, %error, "cannot read the state for a slot migration");
                        None
                    })
                });
                Some(Input::Inspected { ticket, result: result.map(Box::new) })
            }
        })
    }
}

impl DriverRequest for StageRequest {
    fn group(&self) -> GroupId {
        match self {
            Self::Flush { group }
            | Self::SampleSizes { group }
            | Self::InitialVoters { group, .. }
            | Self::Claim { group, .. }
            | Self::Drain { group, .. }
            | Self::TakeView { group, .. }
            | Self::Inspect { group, .. } => *group,
            Self::RemoveUnusedSnapshots => GroupId(u32::MAX),
        }
    }

    fn is_quick(&self) -> bool {
        matches!(self, Self::Inspect { look, .. } if look.is_urgent())
    }
}
