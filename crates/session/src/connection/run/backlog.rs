//! The backlog: the commands that wait for a connection's earlier ones.

use std::collections::VecDeque;
use std::collections::vec_deque::Iter;

use kontiki_kv::command::run::WEIGHT_MAX;
use kontiki_kv::command::{Parsed, scripts};
use kontiki_types::{GroupId, Slot};

use crate::routing_table::RoutingTable;

/// The bytes that may wait behind a read or a small write.
const BYTES_MIN: usize = 16 << 10;

/// The bytes that may wait behind a large write, and the size of the largest run.
pub(super) const BYTES_MAX: usize = 1 << 20;

/// A command in the backlog.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) command: Parsed,
    /// The slot that all its keys share, if any.
    pub(super) slot: Option<Slot>,
    /// The ticket of its item in the reply queue.
    pub(super) ticket: u64,
    /// The size of its arguments.
    pub(super) bytes: usize,
    /// See [`kontiki_kv::command::run::weight`].
    pub(super) weight: usize,
}

impl Waiting {
    pub(super) fn is_read(&self) -> bool {
        matches!(self.command, Parsed::Read(_))
    }

    /// Returns whether the reply may be assembled from those of several groups.
    pub(super) fn may_be_split(&self) -> bool {
        self.slot.is_none() && self.is_read()
    }

    /// Calls `visit` with the slots that the command declares, at least one.
    pub(super) fn each_slot(&self, mut visit: impl FnMut(Slot)) {
        if let Some(slot) = self.slot.or_else(|| self.command.data().and_then(scripts::home)) {
            return visit(slot);
        }
        self.command.each_key(&mut |key| visit(Slot::of(key)));
    }

    /// Returns the group that owns all of the command's slots, if there is one, with the first slot.
    #[inline]
    pub(super) fn owner(&self, routing: &RoutingTable) -> Option<(GroupId, Slot)> {
        match self.slot {
            Some(slot) => Some((routing.owner(slot)?, slot)),
            None => self.common_owner(routing),
        }
    }

    #[inline(never)]
    fn common_owner(&self, routing: &RoutingTable) -> Option<(GroupId, Slot)> {
        let (mut first, mut is_shared) = (None, true);
        self.each_slot(|slot| {
            let owner = routing.owner(slot);
            is_shared &= first.get_or_insert((owner, slot)).0 == owner;
        });
        let (owner, slot) = first.filter(|_| is_shared)?;
        Some((owner?, slot))
    }

    pub(super) fn group(&self, routing: &RoutingTable) -> Option<GroupId> {
        self.owner(routing).map(|(group, _)| group)
    }
}

/// The commands that have had no effect yet, or are in the run in flight, in the order sent.
#[derive(Debug)]
pub(super) struct Backlog {
    commands: VecDeque<Waiting>,
    bytes: usize,
    bytes_max: usize,
    /// The maximum length of the next run.
    length_max: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { commands: VecDeque::new(), bytes: 0, bytes_max: BYTES_MIN, length_max: WEIGHT_MAX }
    }
}

impl Backlog {
    pub(super) fn iter(&self) -> Iter<'_, Waiting> {
        self.commands.iter()
    }

    pub(super) fn front(&self) -> Option<&Waiting> {
        self.commands.front()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    #[inline]
    pub(super) fn push(&mut self, waiting: Waiting) {
        self.bytes += waiting.bytes;
        self.commands.push_back(waiting);
    }

    pub(super) fn pop(&mut self) -> Option<Waiting> {
        self.commands.pop_front().inspect(|waiting| self.bytes -= waiting.bytes)
    }

    /// Removes the first `count` commands.
    pub(super) fn discard(&mut self, count: usize) {
        self.bytes -= self.commands.range(..count).map(|waiting| waiting.bytes).sum::<usize>();
        self.commands.drain(..count);
    }

    /// Removes the commands that match `predicate`, and returns their tickets.
    pub(super) fn remove(&mut self, predicate: impl Fn(&Waiting) -> bool) -> Vec<u64> {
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

    /// Returns how many commands fit into the next run, whose arguments may take `bytes_max`.
    pub(super) fn run_length(&self, bytes_max: usize) -> usize {
        let (mut bytes, mut weight) = (0, 0);
        let fits = |waiting: &&Waiting| {
            (bytes, weight) = (bytes + waiting.bytes, weight + waiting.weight);
            bytes <= bytes_max && weight <= WEIGHT_MAX
        };
        self.iter().take(self.length_max).take_while(fits).count()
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
        self.bytes_max = sent + (2 * written).clamp(BYTES_MIN, BYTES_MAX);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.commands.shrink_to_fit();
    }
}
