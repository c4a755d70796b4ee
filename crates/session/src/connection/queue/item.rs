//! An accepted command's item in the reply queue.

use bytes::Bytes;
use kontiki_resp::Protocol;
use kontiki_values::Reply;

use crate::connection::accounting::CommandRecord;
use crate::connection::blocked::Blocked;
use crate::connection::operation::Operation;
use crate::connection::side_effects::{DeferredAction, SideEffects};
use crate::connection::step::Continuation;

/// An accepted command whose reply has not been written.
#[derive(Debug)]
pub(crate) struct QueueItem {
    /// The item's first ticket.
    pub(crate) ticket: u64,
    pub(crate) state: CommandState,
    pub(crate) protocol: Protocol,
    /// Whether `CLIENT REPLY OFF` or `SKIP` suppresses the reply.
    pub(crate) silent: bool,
    pub(crate) record: CommandRecord,
    pub(crate) effects: Option<Box<SideEffects>>,
}

impl QueueItem {
    /// Returns whether no later command may be accepted until this one is answered.
    #[inline]
    pub(crate) fn stalls_connection(&self) -> bool {
        // Local replies may be large, so a connection holds those of only one `EXEC`.
        let stalls = |it: &SideEffects| {
            !it.local_replies.is_empty() || it.post_commit.is_some() || !it.confirmations.is_empty()
        };
        self.state.stalls_connection() || self.effects.as_deref().is_some_and(stalls)
    }

    /// Replaces the placeholders in the reply of a successful `EXEC` by its local replies.
    #[inline]
    pub(crate) fn insert_local_replies(&mut self) {
        if let Some(effects) = &mut self.effects
            && let CommandState::Ready(Reply::Array(replies)) = &mut self.state
        {
            for (index, reply) in effects.local_replies.drain(..) {
                replies[index] = reply;
            }
        }
    }
}

/// The state of an accepted command.
#[derive(Debug)]
pub(crate) enum CommandState {
    /// The reply is known.
    Ready(Reply),
    /// A command in the backlog.
    Waiting,
    /// A command in flight outside a run, with the index of its backlog.
    Running(usize, Operation),
    /// A local command that needs stored state.
    Local(Operation, Option<Box<Continuation>>),
    /// A blocking command that is waiting for data.
    Blocked(Box<Blocked>),
    /// The reply is known and already encoded.
    Encoded(Bytes),
    /// An action that waits until all earlier commands are answered.
    Deferred(DeferredAction),
}

impl CommandState {
    /// Moves the state out, and leaves a placeholder.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Ready(Reply::Nil))
    }

    /// Returns whether no later command may be accepted until this one is answered.
    #[inline]
    pub(crate) fn stalls_connection(&self) -> bool {
        matches!(self, Self::Local(..) | Self::Blocked(_))
    }

    /// Returns whether the command waits for its turn, or has a request in flight.
    pub(crate) fn is_in_progress(&self) -> bool {
        !matches!(self, Self::Ready(_) | Self::Encoded(_)) && !self.is_idle()
    }

    /// Returns whether the command is blocked with no attempt in flight.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self, Self::Blocked(blocked) if blocked.is_idle())
    }
}
