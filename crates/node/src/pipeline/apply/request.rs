//! The server's own requests to the apply stage.

use std::sync::mpsc;

use kontiki_apply::scheduler::{self, DriverRequest};
use kontiki_replica::{Inspection, InspectionResult, NodeInfo};
use kontiki_storage::engine::TableFile;
use kontiki_types::{GroupId, Member, NodeId};
use tokio::sync::oneshot;

use crate::views::PendingView;

pub(crate) type Work = scheduler::Work<StageRequest>;

/// A request that only a real node makes.
pub(crate) enum StageRequest {
    /// Flushes the group's state, so that the log can be compacted or memory is freed.
    PersistEngine {
        group: GroupId,
    },
    RememberPeer(Box<NodeInfo>),
    /// Forgets a node that was removed from the cluster.
    ForgetPeer(NodeId),
    /// Lists the SSTables of all states.
    TableFiles(mpsc::Sender<Vec<(GroupId, TableFile)>>),
    /// Runs a round of sampling the sizes of the group's slots.
    SampleSizes {
        group: GroupId,
    },
    /// Sets the voters with which the next task bootstraps the group.
    InitialVoters {
        group: GroupId,
        voters: Vec<Member>,
    },
    TakeView {
        group: GroupId,
        reply: oneshot::Sender<PendingView>,
    },
    ReadState {
        group: GroupId,
        look: Box<Inspection>,
        reply: oneshot::Sender<Option<InspectionResult>>,
    },
}

impl DriverRequest for StageRequest {
    fn group(&self) -> GroupId {
        match self {
            Self::PersistEngine { group }
            | Self::SampleSizes { group }
            | Self::InitialVoters { group, .. }
            | Self::TakeView { group, .. }
            | Self::ReadState { group, .. } => *group,
            Self::RememberPeer(_) | Self::ForgetPeer(_) | Self::TableFiles(_) => GroupId(u32::MAX),
        }
    }

    fn is_quick(&self) -> bool {
        matches!(self, Self::ReadState { look, .. } if look.is_urgent())
    }
}
