//! The work that a connection postpones until a command, or every earlier one, is answered.

use bytes::Bytes;
use kontiki_routing::{Message, Topic};
use kontiki_values::Reply;

use crate::subscriptions::Push;

/// The invalidation of all keys, which follows a flush.
pub(crate) const INVALIDATE_ALL: Push = Push::Invalidate { keys: None, is_redirected: false };

/// The effects that wait for a command's answer. Only `EXEC`, flushes and tracked reads have any.
#[derive(Debug, Default)]
pub(crate) struct SideEffects {
    /// The replies of local commands that are not in the log entry, with their positions.
    pub(crate) local_replies: Vec<(usize, Reply)>,
    pub(crate) post_commit: Option<PostCommit>,
    pub(crate) messages: Vec<ExecMessage>,
    /// Whether the messages are in the log entry, so that only their receivers remain to be counted.
    pub(crate) are_messages_logged: bool,
    pub(crate) monitor_lines: Vec<MonitorLine>,
    /// Whether [`INVALIDATE_ALL`] must follow the reply.
    pub(crate) invalidates_all: bool,
    /// The changes of an `EXEC` that the node's subscription table still lacks.
    pub(crate) subscription_changes: Vec<SubscriptionChange>,
    /// The confirmations of those changes, each with the position of the reply that it replaces.
    pub(crate) confirmations: Vec<(usize, Bytes)>,
    /// The keys that the command reads, if the client may cache the reply.
    pub(crate) tracked_keys: Vec<Bytes>,
}

/// A message that a transaction publishes.
#[derive(Debug)]
pub(crate) struct ExecMessage {
    /// The position of its command in the transaction.
    pub(crate) index: usize,
    pub(crate) message: Message,
    /// For a logged message, the number of its receivers when the `EXEC` was accepted.
    pub(crate) receivers: usize,
}

/// A command formatted for monitors.
#[derive(Debug)]
pub(crate) struct MonitorLine {
    pub(crate) database: u8,
    pub(crate) quoted_args: Vec<u8>,
}

/// The local commands that execute once their `EXEC` has succeeded.
#[derive(Debug, Default)]
pub(crate) struct PostCommit {
    pub(crate) commands: Vec<LocalCommand>,
    /// The keys that the transaction reads, if the commands may turn on tracking.
    pub(crate) read_keys: Vec<Bytes>,
    /// The replies of those that have executed, with their positions.
    pub(crate) replies: Vec<(usize, Reply)>,
    /// The outcome of writing the first command's cluster-wide settings, once it is known.
    pub(crate) settings_outcome: Option<Reply>,
    /// Whether the execution has begun.
    pub(crate) has_begun: bool,
    /// Whether the other nodes have been sent their part.
    pub(crate) has_called_peers: bool,
}

/// A queued command that the connection executes locally at `EXEC`.
#[derive(Debug)]
pub(crate) struct LocalCommand {
    /// The position in the transaction.
    pub(crate) index: usize,
    pub(crate) name: &'static str,
    pub(crate) args: Vec<Bytes>,
}

impl LocalCommand {
    /// Returns whether this is `CLIENT` with the subcommand `sub`.
    pub(crate) fn is_client(&self, sub: &str) -> bool {
        self.name == "client"
            && self.args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(sub.as_bytes()))
    }
}

/// An action that runs once all earlier commands of the connection are answered.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    Publish(Message),
    /// Subscribes or unsubscribes.
    Change(Vec<SubscriptionChange>),
    /// Starts `MONITOR`.
    Monitor,
    /// Ends all subscriptions without confirmations, for `RESET`.
    Reset,
}

/// A subscription change, and the content of its confirmation.
#[derive(Debug)]
pub(crate) struct SubscriptionChange {
    pub(crate) topic: Topic,
    pub(crate) subscribes: bool,
    /// The channel or pattern; `None` if there was nothing to unsubscribe from.
    pub(crate) name: Option<Bytes>,
    /// The connection's subscription count afterwards, as Redis computes it.
    pub(crate) count: usize,
}
