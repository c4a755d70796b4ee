//! Admission control for the memory of Redis connections: one pool, one queue and one stall rule.
//!
//! Requests and replies below [`SMALL_BYTES`] always proceed. Larger ones need room in the pool, and
//! otherwise wait in FIFO order behind others with the same [`Need`]. While anybody waits, clients
//! that hold memory without making progress are disconnected. The module is pure.
//!
//! Invariants
//! - Input exceeds its limit by at most one request, and replies exceed theirs by at most one reply.
//! - A request grows if the *other* requests leave room. Its own growth cannot change that, so the
//!   request that grew last can always finish. Incomplete requests thus never deadlock.
//! - Requests are freed by their replies, so replies keep a reserve that requests cannot take.
//!   Requests keep one too, against unread replies.

use std::collections::VecDeque;
use std::time::Duration;

/// The size below which a request or a reply never waits.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// The size up to which a reply may overdraw the pool by a quarter, and so passes larger ones.
const MEDIUM_BYTES: usize = 1 << 20;

/// The input that is admitted at a time. A client cannot claim memory by announcing a length.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The time without progress after which a client loses its memory to those that wait for some.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a client that only delays others of its kind, and may just be slow.
const SLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// The use of some memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// Large requests, from their first bytes until they are answered.
    Input,
    /// Replies that are being fetched, or are not encoded yet.
    Answers,
    /// Encoded bytes that a client has not read.
    Output,
}

/// A connection's request for admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Another step of a request, for which it holds this many bytes.
    Input(usize),
    /// A reply of this size.
    Reply(usize),
    /// A turn to buffer replies beyond the [allowance](Ledger::allowance). A client that writes a
    /// whole pipeline before it reads needs one. Without turns, several would each get part of what
    /// they need. The connection stays in the queue until it withdraws.
    Turn,
}

impl Need {
    /// Returns the number of the class within which waiters keep their order.
    pub(crate) fn class(self) -> usize {
        match self {
            Self::Input(_) => 0,
            Self::Reply(..=MEDIUM_BYTES) => 1,
            Self::Reply(_) => 2,
            Self::Turn => 3,
        }
    }
}

/// The progress that the node awaits from a client that holds memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AwaitedProgress {
    /// Any byte of a request.
    Input,
    /// A whole step of a request.
    InputStep,
    /// A read of its output. `is_pushed` means that messages are adding to it, which cannot wait.
    Output { is_pushed: bool },
    /// A read during its turn. `is_full` means that its buffer cannot grow any further.
    OutputInTurn { is_full: bool },
}

/// The bytes in use, and the connections `C` that wait.
#[derive(Debug)]
pub(crate) struct MemoryPool<C> {
    capacity: usize,
    /// The number of concurrent turns.
    turns: usize,
    /// The bytes in use, by purpose.
    used: [usize; 3],
    queue: VecDeque<(C, Need)>,
}

impl<C: Clone + PartialEq> MemoryPool<C> {
    /// Creates a pool of `capacity` bytes, for connections that may each buffer `output_max`.
    pub(crate) fn new(capacity: usize, output_max: usize) -> Self {
        let turns = (capacity / 4 / output_max.max(1)).max(1);
        Self { capacity, turns, used: [0; 3], queue: VecDeque::new() }
    }

    /// Records that a charge has changed from `before` to `after` bytes.
    pub(crate) fn charge(&mut self, purpose: Purpose, before: usize, after: usize) {
        let used = &mut self.used[purpose as usize];
        *used = *used - before + after;
    }

    fn has_room(&self, need: Need, ahead: usize) -> bool {
        let [input, answers, output] = self.used;
        let (replies, input_max) = (answers + output, self.capacity / 4 * 3);
        match need {
            // Only new requests keep the order. One that has begun frees nothing until it ends.
            Need::Input(held) => {
                let others = input - held;
                (ahead == 0 || held > 0)
                    && (others < self.capacity / 8 || others + replies < input_max)
            }
            Need::Reply(bytes) => {
                let overdraft = if bytes <= MEDIUM_BYTES { self.capacity / 4 } else { 0 };
                ahead == 0 && input.min(input_max) + replies < self.capacity + overdraft
            }
            Need::Turn => ahead < self.turns,
        }
    }

    /// Returns the waiters of a class, with their positions in the queue.
    fn waiters(&self, class: usize) -> impl Iterator<Item = (usize, &C)> {
        let waiters = self.queue.iter().enumerate();
        waiters.filter(move |(_, (_, need))| need.class() == class).map(|(at, (it, _))| (at, it))
    }

    /// Returns whether a connection may proceed, without queueing it.
    pub(crate) fn admits(&self, connection: &C, need: Need) -> bool {
        let ahead = self.waiters(need.class()).take_while(|(_, it)| *it != connection);
        self.has_room(need, ahead.take(self.turns).count())
    }

    /// Returns whether a connection may proceed. If not, it waits until [`MemoryPool::admissible`] names
    /// it, and then asks again.
    pub(crate) fn request(&mut self, connection: &C, need: Need) -> bool {
        let is_admitted = self.admits(connection, need);
        let position = self.waiters(need.class()).find(|(_, it)| *it == connection);
        match (position.map(|(at, _)| at), is_admitted && need != Need::Turn) {
            (Some(at), true) => drop(self.queue.remove(at)),
            (Some(at), false) => self.queue[at].1 = need,
            (None, true) => {}
            (None, false) => self.queue.push_back((connection.clone(), need)),
        }
        is_admitted
    }

    /// Removes a connection from the waiters of a [class](Need::class).
    pub(crate) fn withdraw(&mut self, connection: &C, class: usize) {
        self.queue.retain(|(it, need)| it != connection || need.class() != class);
    }

    /// Returns the connections in the queue that may proceed.
    pub(crate) fn admissible(&self) -> impl Iterator<Item = (&C, Need)> {
        let mut ahead = [0; 4];
        self.queue.iter().filter_map(move |(connection, need)| {
            ahead[need.class()] += 1;
            self.has_room(*need, ahead[need.class()] - 1).then_some((connection, *need))
        })
    }

    /// Returns whether a client that has not authenticated may send a large request.
    pub(crate) fn admits_anonymous(&self) -> bool {
        self.used.iter().sum::<usize>() < self.capacity / 4
    }

    /// Returns the unread bytes at which a connection without a turn stops executing commands. This
    /// is what bounds small replies.
    pub(crate) fn allowance(&self) -> usize {
        let is_high = self.used[Purpose::Output as usize] > self.capacity / 16;
        if is_high { 64 << 10 } else { 1 << 20 }
    }

    /// Returns whether a connection waits for a turn.
    pub(crate) fn is_turn_awaited(&self) -> bool {
        self.waiters(Need::Turn.class()).nth(self.turns).is_some()
    }

    /// The stall rule: returns whether to disconnect a client, after waiting this long for it.
    pub(crate) fn is_stalled(&self, awaited: AwaitedProgress, waited: Duration) -> bool {
        let [input, _, output] = self.used;
        let is_short = || output > self.capacity || self.queue.iter().any(|it| it.1 != Need::Turn);
        match awaited {
            AwaitedProgress::Output { is_pushed: true } if output > self.capacity => true,
            AwaitedProgress::Output { .. } if output > self.capacity / 2 * 3 => true,
            AwaitedProgress::Input | AwaitedProgress::Output { .. } => {
                waited >= STALL_TIMEOUT && is_short()
            }
            AwaitedProgress::InputStep => {
                waited >= SLOW_TIMEOUT && input > self.capacity / 4 && is_short()
            }
            AwaitedProgress::OutputInTurn { is_full } => {
                waited >= SLOW_TIMEOUT && (is_full || self.is_turn_awaited())
            }
        }
    }
}

#[cfg(test)]
mod tests;
