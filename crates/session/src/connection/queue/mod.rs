//! The reply queue, which writes replies in command order and bounds the pipeline's depth.
//!
//! Invariant: `items` has one item per accepted command whose reply has not been written. Tickets
//! ascend without gaps: an item has one ticket, or a range for the requests of its operation.

mod flush;
pub(crate) mod item;
pub(crate) mod mode;

use std::collections::VecDeque;

use bytes::BytesMut;
use kontiki_types::Instant;
use kontiki_values::Reply;

use crate::connection::reply::encode;
use item::{CommandState, QueueItem};
use mode::{ReplyMode, ReplySwitch};

/// Budget for the estimated replies of a connection's unanswered commands. It keeps few requests in
/// flight for a client that fetches large values without reading them.
const REPLY_BUDGET_BYTES: usize = 32 << 20;

/// Initial estimate of the reply size, which allows 64 commands in flight.
const REPLY_BYTES_INITIAL: usize = REPLY_BUDGET_BYTES / 64;

/// A connection's unanswered commands, and its output buffer.
#[derive(Debug)]
pub(crate) struct ReplyQueue {
    items: VecDeque<QueueItem>,
    /// The next command's first ticket.
    next_ticket: u64,
    reply_mode: ReplyMode,
    output: BytesMut,
    /// A decaying maximum of recent reply sizes. Never 0.
    reply_bytes_estimate: usize,
    /// Size above which a locally assembled reply is replaced by an error.
    reply_bytes_max: usize,
}

impl Default for ReplyQueue {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            next_ticket: 0,
            reply_mode: ReplyMode::default(),
            output: BytesMut::new(),
            reply_bytes_estimate: REPLY_BYTES_INITIAL,
            reply_bytes_max: usize::MAX,
        }
    }
}

impl ReplyQueue {
    /// Returns whether another command may be accepted, given the pipeline limit.
    #[inline]
    pub(crate) fn can_accept(&self, pipeline_max: usize) -> bool {
        !self.back().is_some_and(QueueItem::stalls_connection)
            && !self.reply_mode.has_pending_switches()
            && self.items.len() < pipeline_max
            && (self.items.len() + 1).saturating_mul(self.reply_bytes_estimate)
                <= REPLY_BUDGET_BYTES
    }

    /// Returns whether every command is blocked with no attempt in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.items.iter().all(|item| item.state.is_idle())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.items.shrink_to_fit();
    }

    pub(crate) fn front(&self) -> Option<&QueueItem> {
        self.items.front()
    }

    pub(crate) fn front_mut(&mut self) -> Option<&mut QueueItem> {
        self.items.front_mut()
    }

    pub(crate) fn back(&self) -> Option<&QueueItem> {
        self.items.back()
    }

    pub(crate) fn back_mut(&mut self) -> Option<&mut QueueItem> {
        self.items.back_mut()
    }

    /// Returns the item whose ticket range contains `ticket`.
    pub(crate) fn find_mut(&mut self, ticket: u64) -> Option<&mut QueueItem> {
        // Most items have one ticket.
        let guess = usize::try_from(ticket.checked_sub(self.front()?.ticket)?).ok()?;
        let index = match self.items.get(guess) {
            Some(item) if item.ticket == ticket => guess,
            _ => self.items.partition_point(|item| item.ticket <= ticket) - 1,
        };
        self.items.get_mut(index)
    }

    /// Sets the state that a command has reached at `now`.
    pub(crate) fn set_state(&mut self, ticket: u64, state: CommandState, now: Instant) {
        let item = self.find_mut(ticket).expect("an unanswered command has an item");
        item.state = state;
        item.record.end(now);
    }

    /// Appends an item that takes `tickets` tickets.
    #[inline]
    pub(crate) fn push(&mut self, item: QueueItem, tickets: u64) {
        self.next_ticket += tickets;
        self.items.push_back(item);
    }

    pub(crate) fn next_ticket(&self) -> u64 {
        self.next_ticket
    }

    /// Extends the last command's ticket range by one ticket, and returns it.
    pub(crate) fn take_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket - 1
    }

    /// Ends the last command's ticket range before `ticket`.
    pub(crate) fn set_next_ticket(&mut self, ticket: u64) {
        self.next_ticket = ticket;
    }

    pub(crate) fn reply_mode_mut(&mut self) -> &mut ReplyMode {
        &mut self.reply_mode
    }

    pub(crate) fn output(&mut self) -> &mut BytesMut {
        &mut self.output
    }

    /// Returns the reply of the last accepted command, if it is ready and next to be written.
    pub(crate) fn final_reply(&self) -> Option<&Reply> {
        match &self.front()?.state {
            CommandState::Ready(reply) if self.is_front_last() => Some(reply),
            _ => None,
        }
    }

    fn is_front_last(&self) -> bool {
        self.items.len() == 1
    }

    /// Writes the first item's reply to the output and removes the item, if the reply is ready.
    pub(crate) fn write_next(&mut self) -> Option<QueueItem> {
        let QueueItem { state, protocol, silent, effects, .. } = self.items.front()?;
        let confirmations = match effects {
            Some(effects) if !effects.subscription_changes.is_empty() => return None,
            Some(effects) => &effects.confirmations[..],
            None => &[],
        };
        let start = self.output.len();
        match state {
            // An `EXEC` that contains `CLIENT REPLY` is always the last accepted command.
            CommandState::Ready(reply)
                if self.reply_mode.has_pending_switches() && self.is_front_last() =>
            {
                self.reply_mode.write_exec_reply(reply, confirmations, *protocol, &mut self.output);
            }
            CommandState::Ready(reply) if !confirmations.is_empty() => {
                let mut mode = ReplyMode::default();
                mode.switch(if *silent { ReplySwitch::Off } else { ReplySwitch::On });
                mode.write_exec_reply(reply, confirmations, *protocol, &mut self.output);
            }
            CommandState::Ready(_) | CommandState::Encoded(_) if *silent => {}
            CommandState::Ready(reply) => encode::reply(reply, *protocol, &mut self.output),
            CommandState::Encoded(bytes) => self.output.extend_from_slice(bytes),
            _ => return None,
        }
        update_estimate(&mut self.reply_bytes_estimate, self.output.len() - start);
        self.items.pop_front()
    }

    /// Writes replies that arrived at `now`, while their tickets are those of the first items and
    /// these have no side effects. Returns the number of items, which the caller must discard.
    pub(crate) fn write_through<'a>(
        &mut self,
        replies: impl Iterator<Item = (u64, &'a Reply)>,
        now: Instant,
    ) -> usize {
        if self.reply_mode.has_pending_switches() {
            return 0;
        }
        let mut written = 0;
        for (item, (ticket, reply)) in self.items.iter_mut().zip(replies) {
            if item.ticket != ticket || item.effects.is_some() {
                break;
            }
            let start = self.output.len();
            if !item.silent {
                encode::reply(reply, item.protocol, &mut self.output);
            }
            update_estimate(&mut self.reply_bytes_estimate, self.output.len() - start);
            item.record.end(now);
            written += 1;
        }
        written
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueueItem> + Clone {
        self.items.iter()
    }

    /// Removes the first `count` items.
    pub(crate) fn discard(&mut self, count: usize) {
        self.items.drain(..count);
    }

    pub(crate) fn reply_bytes_max(&self) -> usize {
        self.reply_bytes_max
    }

    pub(crate) fn set_reply_bytes_max(&mut self, bytes_max: usize) {
        self.reply_bytes_max = bytes_max;
    }
}

/// Adds a reply of `bytes` to the decaying maximum of reply sizes.
fn update_estimate(estimate: &mut usize, bytes: usize) {
    *estimate = bytes.clamp(1, REPLY_BUDGET_BYTES).max(*estimate / 8 * 7);
}
