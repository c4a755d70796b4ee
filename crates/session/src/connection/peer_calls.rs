//! A connection's calls to the other nodes; see [`crate::cluster_view`].

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_values::Reply;

use super::reply::errors::error;
use crate::cluster_view::{CallId, CallStatus, ClientCommand, ClusterView, CommandOutcome};
use crate::host::PubSub;

/// Calls `f` on the node's cluster view. Returns `None` if the host has none.
pub(crate) fn with_view<T>(host: &dyn PubSub, f: impl FnOnce(&mut ClusterView) -> T) -> Option<T> {
    let (mut f, mut result) = (Some(f), None);
    host.with_cluster_view(&mut |view| result = f.take().map(|f| f(view)));
    result
}

/// The state of a command that needs the other nodes.
#[derive(Debug, Default)]
pub(crate) enum Broadcast {
    #[default]
    None,
    /// The command with these arguments waits for its call. A transaction that has committed waits
    /// without arguments.
    Parked(CallId, Vec<Bytes>),
    /// The command is executing, and has yet to use these outcomes.
    Answered(VecDeque<(ClientCommand, CommandOutcome)>),
    /// The command must fail with this error, because a node has not done its part.
    Failed(Reply),
}

impl Broadcast {
    pub(crate) fn is_parked(&self) -> bool {
        matches!(self, Self::Parked(..))
    }

    /// Returns the arguments of the parked command, if its call has ended.
    pub(crate) fn unpark(&mut self, host: &dyn PubSub) -> Option<Vec<Bytes>> {
        let Self::Parked(call, args) = self else { return None };
        let next = match with_view(host, |view| view.take_call(*call))? {
            CallStatus::Pending => return None,
            CallStatus::Done(outcomes) => Self::Answered(outcomes.into()),
            CallStatus::TimedOut(node) => Self::Failed(error(&format!(
                "ERR no response from node {node}; the command may have taken effect on some nodes"
            ))),
            CallStatus::NotPaused => Self::Failed(error(
                "ERR the clients are paused, but earlier commands are still unanswered, and may yet \
                 take effect",
            )),
        };
        let args = std::mem::take(args);
        *self = next;
        Some(args)
    }

    /// Returns the other nodes' outcome of a command, which is empty if it was not broadcast.
    pub(crate) fn take_outcome(&mut self, command: &ClientCommand) -> CommandOutcome {
        match self {
            Self::Answered(outcomes) if outcomes.front().is_some_and(|it| it.0 == *command) => {
                outcomes.pop_front().map(|(_, outcome)| outcome).unwrap_or_default()
            }
            _ => CommandOutcome::default(),
        }
    }
}

/// The hold on a connection's output until the other nodes count its subscription changes.
///
/// A subscription must receive messages as soon as any node counts it, and its confirmation must
/// precede them. Holding all output ensures both, and lets a pipeline of changes share one barrier.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionBarrier {
    /// Whether there are changes that `call` does not cover.
    has_changes: bool,
    call: Option<CallId>,
    /// Whether the next deferred action waits: a subscription for the peers to release their leases,
    /// or a message for room in the window.
    pub(crate) awaits_admission: bool,
}

impl SubscriptionBarrier {
    pub(crate) fn record_change(&mut self) {
        self.has_changes = true;
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.call.is_some()
    }

    /// Ends the barrier if it is complete, and starts one for any later changes.
    pub(crate) fn advance(&mut self, connection: u64, host: &dyn PubSub) {
        if !self.has_changes && self.call.is_none() {
            return;
        }
        with_view(host, |view| {
            self.call.take_if(|call| view.take_call(*call) != CallStatus::Pending);
            if self.call.is_none() && std::mem::take(&mut self.has_changes) {
                let mut has_subscribers = false;
                host.with_subscriptions(&mut |table| has_subscribers = table.has_subscribers());
                self.call = view.start_subscription_barrier(connection, has_subscribers);
            }
        });
    }
}
