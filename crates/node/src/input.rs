//! Inputs to the event loop from a node's threads and tasks.

use std::sync::mpsc;

pub(crate) use kontiki_driver::Input;
use kontiki_driver::{Call, Completion};
use kontiki_health::StatusReport;
use kontiki_routing::{FIRST_GROUP, Request};
use kontiki_shard::balance::Loads;
use kontiki_storage::engine::TableFile;
use kontiki_types::{GroupId, Instant};
use tokio::sync::oneshot;
use tracing::error;

use crate::runtime::mailbox::InboxSender;
use crate::state_read::StateRead;

/// The only group of an unsharded store.
pub(crate) const DATA_GROUP: GroupId = FIRST_GROUP;

/// The sending side of the event loop's queue.
pub(crate) type LoopSender = InboxSender<LoopInput>;

/// An input for the driver, or a request that needs a reply channel.
pub(crate) enum LoopInput {
    Driver(Input),
    /// A connection's requests, with the time of their submission for the `queue` stage metric.
    SampledRequests {
        connection: u64,
        requests: Vec<Request>,
        at: Instant,
    },
    Call(Box<Call>, oneshot::Sender<Completion>),
    /// The scrubber's request for the list of SSTables.
    TableFiles(mpsc::Sender<Vec<(GroupId, TableFile)>>),
    /// A peer's request for a chunk of a snapshot.
    ReadState(Box<StateRead>),
    /// A request for the per-slot load, for rebalancing.
    Loads(oneshot::Sender<Loads>),
    /// The console's request for the state of a replica, which is `None` if there is none.
    DescribeReplica {
        group: GroupId,
        reply: oneshot::Sender<Option<serde_json::Value>>,
    },
    Status(oneshot::Sender<StatusReport>),
}

impl From<Input> for LoopInput {
    #[inline]
    fn from(input: Input) -> Self {
        Self::Driver(input)
    }
}

/// A guard that fails the event loop if its thread panics.
pub(crate) struct FailOnPanic(pub(crate) LoopSender, pub(crate) &'static str);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            error!(thread = self.1, "thread panicked");
            self.0.send(Input::PersistFailed(format!("the {} thread panicked", self.1)));
        }
    }
}
