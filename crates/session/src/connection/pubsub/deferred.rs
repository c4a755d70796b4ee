//! Actions that wait for a connection's earlier commands.
//!
//! A message is published, and a subscription starts, only after all earlier commands of the
//! connection are answered. A subscriber can therefore read any write that preceded a message, and
//! never gets a channel's message before the subscription's confirmation.
//!
//! The messages of a transaction that writes are part of its log entry. Those of any other are
//! published once `EXEC` has succeeded. A `PUBLISH` behind pipelined writes is logged with them too.

use bytes::Bytes;
use kontiki_commands::command::scripts::needs_leader;
use kontiki_commands::command::{Parsed, Read};
use kontiki_routing::{Message, MessageBytes};
use kontiki_types::Slot;
use kontiki_values::Reply;

use super::subscriber::{apply_changes, encode_confirmations};
use crate::connection::Connection;
use crate::connection::client::ClientState;
use crate::connection::cluster::ClusterState;
use crate::connection::peer_calls::{SubscriptionBarrier, with_view};
use crate::connection::queue::item::{CommandState, QueueItem};
use crate::connection::side_effects::{DeferredAction, ExecMessage};
use crate::connection::step::DispatchStep;
use crate::host::Host;

impl Connection {
    /// Decides whether the log or the gateway publishes the messages of an `EXEC`.
    pub(crate) fn plan_messages(&mut self, commands: &mut [Parsed], host: &dyn Host) {
        if !self.multi.has_messages() {
            return;
        }
        if commands.iter().any(|command| matches!(command, Parsed::Write(_))) {
            self.multi
                .log_messages(commands, |message| count_receivers(message, &self.cluster, host));
        } else {
            self.last_deferred = Some(self.queue.next_ticket());
        }
    }

    /// Turns a `PUBLISH` behind pipelined writes into a command of their run. Leaves other steps alone.
    pub(crate) fn log_message_behind_write(
        &mut self,
        step: DispatchStep,
        args: &[Bytes],
        host: &dyn Host,
    ) -> DispatchStep {
        let DispatchStep::Deferred(DeferredAction::Publish(message)) = &step else { return step };
        let Some(slot) = self.slot_for_message(args, host) else { return step };
        let mut commands = [Parsed::Read(Read::Answer(Reply::Nil))];
        self.multi.defer_message(0, message.clone());
        self.multi.log_messages(&mut commands, |it| count_receivers(it, &self.cluster, host));
        let [command] = commands;
        DispatchStep::Data { command, slot: Some(slot), may_join_run: true, permit: None }
    }

    /// Returns the slot of the write with which the `PUBLISH` in `args` can be logged, if any.
    pub(crate) fn slot_for_message(&self, args: &[Bytes], host: &dyn Host) -> Option<Slot> {
        let fits = args.iter().map(Bytes::len).sum::<usize>() <= self.limits.entry_bytes / 128;
        self.backlogs
            .slot_for_message()
            .filter(|_| fits && self.planner(&host.routing_table(), host).has_runs())
    }

    /// Returns whether order per slot would let the current command publish before an earlier command
    /// or a deferred action.
    pub(crate) fn may_publish_early(&self, command: &Parsed) -> bool {
        let is_queued = |last| self.queue.front().is_some_and(|front| front.ticket <= last);
        self.multi.has_messages()
            || self.last_deferred.is_some_and(is_queued)
                && matches!(command, Parsed::Write(write) if needs_leader(write))
    }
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
            let Some(effects) = &mut self.effects else { return };
            if !effects.subscription_changes.is_empty() {
                barrier.awaits_admission =
                    !apply_changes(&effects.subscription_changes, client.id(), host);
                if barrier.awaits_admission {
                    return;
                }
                barrier.record_change();
                effects.subscription_changes.clear();
            }
            if !effects.are_messages_logged && !effects.messages.is_empty() {
                let messages = effects.messages.iter().map(|it| &it.message);
                barrier.awaits_admission = !admit(messages, client.id(), host);
                if barrier.awaits_admission {
                    return;
                }
            }
            // A transaction that had no effect, or has an unknown outcome, publishes nothing.
            let messages = std::mem::take(&mut effects.messages);
            let replies = match reply {
                Reply::Array(replies) => Some(&mut replies[..]),
                Reply::Integer(_) => Some(std::slice::from_mut(reply)),
                _ => None,
            };
            if let Some(replies) = replies {
                for ExecMessage { index, message, receivers } in messages {
                    replies[index] = match effects.are_messages_logged {
                        // A subscriber may have received the message and left before this reply.
                        true => {
                            let current = count_receivers(&message, cluster, host);
                            Reply::Integer(receivers.max(current) as i64)
                        }
                        false => publish(message, cluster, host),
                    };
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
                barrier.awaits_admission = !admit([&message], client.id(), host);
                if barrier.awaits_admission {
                    return self.state = CommandState::Deferred(DeferredAction::Publish(message));
                }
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
                barrier.awaits_admission = !apply_changes(&changes, client.id(), host);
                if barrier.awaits_admission {
                    return self.state = CommandState::Deferred(DeferredAction::Change(changes));
                }
                barrier.record_change();
                CommandState::Encoded(encode_confirmations(&changes, self.protocol))
            }
        };
    }
}

/// Returns whether a connection may publish these messages now. If not, it is woken in its turn.
fn admit<'a>(
    messages: impl IntoIterator<Item = &'a Message>,
    connection: u64,
    host: &dyn Host,
) -> bool {
    let mut bytes = MessageBytes::default();
    messages.into_iter().for_each(|message| bytes += MessageBytes::of(message));
    with_view(host, |view| view.admit_messages(connection, bytes)).unwrap_or(true)
}

/// Publishes a message, and returns the number of its receivers on the nodes that the client sees.
fn publish(message: Message, cluster: &ClusterState, host: &dyn Host) -> Reply {
    let remote = remote_receivers(&message, cluster, host);
    Reply::Integer((host.publish(message) + remote) as i64)
}

fn count_receivers(message: &Message, cluster: &ClusterState, host: &dyn Host) -> usize {
    let mut count = remote_receivers(message, cluster, host);
    host.with_subscriptions(&mut |table| count += table.for_each_match(message, |_, _| {}));
    count
}

fn remote_receivers(message: &Message, cluster: &ClusterState, host: &dyn Host) -> usize {
    match cluster.sees_all_nodes(host) {
        true => with_view(host, |view| view.receivers(message)).unwrap_or(0),
        false => 0,
    }
}
