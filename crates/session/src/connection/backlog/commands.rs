//! The commands of a backlog, and its adaptive limits.

use std::collections::VecDeque;
use std::collections::vec_deque::Iter;

use kontiki_commands::command::run::WEIGHT_MAX;

use crate::connection::data_command::DataCommand;
use crate::connection::plan::run::RUN_BYTES_MAX;

/// The bytes that may wait behind a read or a small write.
const BYTES_MIN: usize = 16 << 10;

/// The commands that have had no effect yet, or are in the run in flight, in the order sent.
#[derive(Debug)]
pub(super) struct BacklogCommands {
    commands: VecDeque<DataCommand>,
    bytes: usize,
    bytes_max: usize,
    /// The maximum length of the next run.
    length_max: usize,
}

impl Default for BacklogCommands {
    fn default() -> Self {
        Self { commands: VecDeque::new(), bytes: 0, bytes_max: BYTES_MIN, length_max: WEIGHT_MAX }
    }
}

impl BacklogCommands {
    pub(super) fn iter(&self) -> Iter<'_, DataCommand> {
        self.commands.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut DataCommand> {
        self.commands.iter_mut()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    #[inline]
    pub(super) fn push(&mut self, waiting: DataCommand) {
        self.bytes += waiting.bytes;
        self.commands.push_back(waiting);
    }

    pub(super) fn push_front(&mut self, waiting: DataCommand) {
        self.bytes += waiting.bytes;
        self.commands.push_front(waiting);
    }

    pub(super) fn pop(&mut self) -> DataCommand {
        let first = self.commands.pop_front().expect("a run is no longer than the backlog");
        self.bytes -= first.bytes;
        first
    }

    /// Removes the first `count` commands.
    pub(super) fn discard(&mut self, count: usize) {
        self.bytes -= self.commands.range(..count).map(|waiting| waiting.bytes).sum::<usize>();
        self.commands.drain(..count);
    }

    /// Removes the commands that match `predicate`, and returns their tickets.
    pub(super) fn remove(&mut self, predicate: impl Fn(&DataCommand) -> bool) -> Vec<u64> {
        let mut tickets = Vec::new();
        self.commands.retain(|waiting| {
            let is_removed = predicate(waiting);
            if is_removed {
                self.bytes -= waiting.bytes;
                tickets.push(waiting.ticket);
            }
            !is_removed
        });
        tickets
    }

    /// Returns the commands that the next run may take.
    pub(super) fn candidates(&self) -> Iter<'_, DataCommand> {
        self.commands.range(..self.length_max.min(self.commands.len()))
    }

    /// Returns the first command, unless it must be sent alone because a run could not execute it.
    pub(super) fn first_candidate(&self) -> Option<&DataCommand> {
        self.commands.front().filter(|_| self.length_max > 1)
    }

    /// Adapts the length of runs, after `executed` of `sent` commands took effect.
    pub(super) fn adapt_length(&mut self, executed: usize, sent: usize) {
        let basis = if executed < sent { executed } else { self.length_max };
        self.limit_length(2 * basis);
    }

    pub(super) fn limit_length(&mut self, length: usize) {
        self.length_max = length.clamp(1, WEIGHT_MAX);
    }

    /// Sizes the backlog by the requests in flight, which hold its first `sent` commands and write
    /// `written` bytes. Flow control bounds those bytes over all connections.
    pub(super) fn adapt_bytes(&mut self, sent: usize, written: usize) {
        let sent: usize = self.iter().take(sent).map(|waiting| waiting.bytes).sum();
        self.bytes_max = sent + (2 * written).clamp(BYTES_MIN, RUN_BYTES_MAX);
    }
}
