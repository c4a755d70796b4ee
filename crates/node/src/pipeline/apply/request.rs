//! The server's requests to the apply stage.

use std::sync::mpsc;

use kontiki_apply::scheduler::{self, DriverRequest};
use kontiki_routing::NodeInfo;
use kontiki_storage::engine::TableFile;
use kontiki_types::{GroupId, NodeId};

use crate::state_read::StateRead;

pub(crate) type Work = scheduler::Work<StageRequest>;

/// A request of the driver, or one that only a real node makes.
pub(crate) enum StageRequest {
    Driver(kontiki_driver::StageRequest),
    RememberPeer(Box<NodeInfo>),
    /// Forgets a node that was removed from the cluster.
    ForgetPeer(NodeId),
    /// Lists the SSTables of all states.
    TableFiles(mpsc::Sender<Vec<(GroupId, TableFile)>>),
    ReadState(Box<StateRead>),
}

impl DriverRequest for StageRequest {
    fn group(&self) -> GroupId {
        match self {
            Self::Driver(request) => request.group(),
            Self::RememberPeer(_) | Self::ForgetPeer(_) | Self::TableFiles(_) => GroupId(u32::MAX),
            Self::ReadState(read) => GroupId(read.request.group),
        }
    }

    fn is_quick(&self) -> bool {
        matches!(self, Self::Driver(request) if request.is_quick())
    }
}
