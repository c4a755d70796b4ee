//! Actions that wait for a connection's earlier commands.
//!
//! A message is published, and a subscription starts, only after all earlier commands of the
//! connection are answered. A subscriber can therefore read any write that preceded a message, and
//! never gets a channel's message before the subscription's confirmation. Messages in a transaction
//! are published once `EXEC` has succeeded.

use kontiki_kv::Reply;

use super::subscriber::{Change, apply_changes, encode_confirmations};
use crate::connection::client::ClientState;
use crate::connection::cluster::ClusterState;
use crate::connection::peer_calls::{SubscriptionBarrier, with_view};
use crate::connection::{CommandState, QueueItem};
use crate::host::Host;
use crate::subscriptions::Message;

/// An action that runs once all earlier commands of the connection are answered.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    Publish(Message),
    /// Subscribes or unsubscribes.
    Change(Vec<Change>),
    /// Starts `MONITOR`.
    Monitor,
    /// Ends all subscriptions without confirmations, for `RESET`.
    Reset,
}

impl QueueItem {
    /// Runs the item's deferred action, or publishes the messages of its answered `EXEC`. The item
    /// must be at the front of the queue.
    pub(crate) fn run_deferred(
        &mut self,
        client: &ClientState,
        cluster: &ClusterState,
        barrier: &mut SubscriptionBarrier,
        host: &dyn Host,
    ) {
        if let CommandState::Ready(reply) = &mut self.state {
            // A transaction that had no effect, or has an unknown outcome, publishes nothing.
            let messages = std::mem::take(&mut self.effects.messages);
            if let Reply::Array(replies) = reply {
                for (index, message) in messages {
                    replies[index] = publish(message, cluster, host);
                }
            }
            return;
        }
        if !matches!(self.state, CommandState::Deferred(_)) {
            return;
        }
        let CommandState::Deferred(action) = self.state.take() else { return };
        self.state = match action {
            DeferredAction::Publish(message) => {
                CommandState::Ready(publish(message, cluster, host))
            }
            DeferredAction::Monitor => {
                host.set_monitor(client.id(), true);
                client.publish_description(host);
                CommandState::Ready(Reply::Ok)
            }
            DeferredAction::Reset => {
                host.with_subscriptions(&mut |table| table.unsubscribe_all(client.id()));
                barrier.record_change();
                CommandState::Ready(Reply::Simple("RESET"))
            }
            DeferredAction::Change(changes) => {
                // Confirmations are pushes, which `CLIENT REPLY OFF` does not suppress.
                self.silent = false;
                apply_changes(&changes, client.id(), host);
                barrier.record_change();
                CommandState::Encoded(encode_confirmations(&changes, self.protocol))
            }
        };
    }
}

/// Publishes a message, and returns the number of its receivers on the nodes that the client sees.
fn publish(message: Message, cluster: &ClusterState, host: &dyn Host) -> Reply {
    let remote = match cluster.sees_all_nodes(host) {
        true => with_view(host, |view| view.receivers(&message)).unwrap_or(0),
        false => 0,
    };
    Reply::Integer((host.publish(message) + remote) as i64)
}
