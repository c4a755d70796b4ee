//! Admission control for the memory of Redis connections: one pool, one queue and one stall rule.
//!
//! Requests and replies below [`SMALL_BYTES`] always proceed. Larger ones need room in the pool, and
//! otherwise wait in FIFO order behind others of their [`SizeClass`]. The smaller classes have reserves,
//! so no number of large requests or replies delays them. While anybody waits, clients that hold
//! memory without making progress are disconnected. The module is pure.
//!
//! Invariants
//! - Input exceeds its limit by at most one request, and replies exceed theirs by at most one reply.
//! - A request grows if it fits in its class's reserve, or if the *other* requests leave room beyond
//!   the reserves. Neither its own growth nor growth within a reserve can change the latter, so the
//!   request that last grew that way can always finish. Incomplete requests thus never deadlock.
//! - Requests are freed by their replies, so replies keep a reserve that requests cannot take.
//!   Requests keep one too, against unread replies.

use std::collections::VecDeque;
use std::time::Duration;

/// The size below which a request or a reply never waits.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// The upper end of [`SizeClass::Short`].
const SHORT_BYTES: usize = 64 << 10;

/// The upper end of [`SizeClass::Medium`]: a value of 1 MiB with its key and framing.
const MEDIUM_BYTES: usize = 9 << 17;

/// The most input that is admitted ahead of its arrival, which limits what a client can claim by
/// announcing a length.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The time without progress after which a client loses its memory to those that wait for some.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a client that only delays others of its kind, and may just be slow.
const SLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of [queues](Need::queue).
pub(crate) const QUEUES: usize = 7;

/// The number of [purposes](Purpose::index).
pub(crate) const PURPOSES: usize = 5;

/// A range of sizes. Requests and replies queue only behind others of the same class, which avoids
/// head-of-line blocking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SizeClass {
    #[default]
    Short,
    Medium,
    Large,
}

impl SizeClass {
    pub(crate) const ALL: [Self; 3] = [Self::Short, Self::Medium, Self::Large];

    pub(crate) fn of(bytes: usize) -> Self {
        match bytes {
            _ if bytes <= SHORT_BYTES => Self::Short,
            _ if bytes <= MEDIUM_BYTES => Self::Medium,
            _ => Self::Large,
        }
    }
}

/// The use of some memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// Large requests, from their admission until they are answered.
    Input(SizeClass),
    /// Replies that are being fetched, or are not encoded yet.
    Answers,
    /// Encoded bytes that a client has not read.
    Output,
}

impl Purpose {
    #[inline]
    pub(crate) fn index(self) -> usize {
        match self {
            Self::Input(class) => class as usize,
            Self::Answers => 3,
            Self::Output => 4,
        }
    }
}

/// The bytes of a connection's requests, and the class to which they are charged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InputBytes {
    pub(crate) class: SizeClass,
    pub(crate) bytes: usize,
}

/// A connection's request for admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Another step of a request: a charge of `wanted` in place of `held`.
    Input { held: InputBytes, wanted: InputBytes },
    /// A reply of this size.
    Reply(usize),
    /// A turn to buffer replies beyond the [allowance](MemoryPool::allowance). A client that writes a
    /// whole pipeline before it reads needs one. Without turns, several would each get part of what
    /// they need. The connection stays in the queue until it withdraws.
    Turn,
}

impl Need {
    /// Returns the number of the queue within which waiters keep their order.
    #[inline]
    pub(crate) fn queue(self) -> usize {
        match self {
            Self::Input { wanted, .. } => wanted.class as usize,
            Self::Reply(bytes) => 3 + SizeClass::of(bytes) as usize,
            Self::Turn => 6,
        }
    }
}

/// The progress that the node awaits from a client that holds memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AwaitedProgress {
    /// Any byte of a request.
    Input,
    /// A whole step of a request, which has this many bytes.
    InputStep(usize),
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
    used: [usize; PURPOSES],
    queue: VecDeque<(C, Need)>,
}

impl<C: Clone + PartialEq> MemoryPool<C> {
    /// Creates a pool of `capacity` bytes, for connections that may each buffer `output_max`.
    pub(crate) fn new(capacity: usize, output_max: usize) -> Self {
        let turns = (capacity / 4 / output_max.max(1)).max(1);
        Self { capacity, turns, used: [0; PURPOSES], queue: VecDeque::new() }
    }

    /// Records that a charge has changed from `before` to `after` bytes.
    pub(crate) fn charge(&mut self, purpose: Purpose, before: usize, after: usize) {
        let used = &mut self.used[purpose.index()];
        *used = *used - before + after;
    }

    fn has_room(&self, need: Need, ahead: usize) -> bool {
        let [short, medium, large, answers, output] = self.used;
        let (replies, input_max) = (answers + output, self.capacity / 4 * 3);
        match need {
            Need::Input { held, wanted } => {
                let mut others = [short, medium, large];
                others[held.class as usize] -= held.bytes;
                let reserves = [self.capacity / 16, self.capacity / 16, 0];
                let is_reserved =
                    others[wanted.class as usize] + wanted.bytes <= reserves[wanted.class as usize];
                let shared: usize =
                    others.iter().zip(reserves).map(|(used, it)| used.saturating_sub(it)).sum();
                // Only new requests keep the order. One that has begun frees nothing until it ends.
                (ahead == 0 || held.bytes > 0)
                    && (is_reserved || shared < self.capacity / 8 || shared + replies < input_max)
            }
            Need::Reply(bytes) => {
                let overdraft = match SizeClass::of(bytes) {
                    SizeClass::Short => self.capacity / 8 * 3,
                    SizeClass::Medium => self.capacity / 4,
                    SizeClass::Large => 0,
                };
                let input = (short + medium + large).min(input_max);
                ahead == 0 && input + replies < self.capacity + overdraft
            }
            Need::Turn => ahead < self.turns,
        }
    }

    /// Returns the waiters of one [queue](Need::queue), with their positions among all.
    fn waiters(&self, queue: usize) -> impl Iterator<Item = (usize, &C)> {
        let waiters = self.queue.iter().enumerate();
        waiters.filter(move |(_, (_, need))| need.queue() == queue).map(|(at, (it, _))| (at, it))
    }

    /// Returns whether a connection may proceed, without queueing it.
    pub(crate) fn admits(&self, connection: &C, need: Need) -> bool {
        let ahead = self.waiters(need.queue()).take_while(|(_, it)| *it != connection);
        self.has_room(need, ahead.take(self.turns).count())
    }

    /// Returns whether a connection may proceed. If not, it waits until [`MemoryPool::admissible`] names
    /// it, and then asks again.
    pub(crate) fn request(&mut self, connection: &C, need: Need) -> bool {
        let is_admitted = self.admits(connection, need);
        let position = self.waiters(need.queue()).find(|(_, it)| *it == connection);
        match (position.map(|(at, _)| at), is_admitted && need != Need::Turn) {
            (Some(at), true) => drop(self.queue.remove(at)),
            (Some(at), false) => self.queue[at].1 = need,
            (None, true) => {}
            (None, false) => self.queue.push_back((connection.clone(), need)),
        }
        is_admitted
    }

    /// Removes a connection from the waiters of a [queue](Need::queue).
    pub(crate) fn withdraw(&mut self, connection: &C, queue: usize) {
        self.queue.retain(|(it, need)| it != connection || need.queue() != queue);
    }

    /// Returns the connections in the queue that may proceed.
    pub(crate) fn admissible(&self) -> impl Iterator<Item = (&C, Need)> {
        let mut ahead = [0; QUEUES];
        self.queue.iter().filter_map(move |(connection, need)| {
            ahead[need.queue()] += 1;
            self.has_room(*need, ahead[need.queue()] - 1).then_some((connection, *need))
        })
    }

    /// Returns whether a client that has not authenticated may send a large request.
    pub(crate) fn admits_anonymous(&self) -> bool {
        self.used.iter().sum::<usize>() < self.capacity / 4
    }

    /// Returns the unread bytes at which a connection without a turn stops executing commands. This
    /// is what bounds small replies.
    pub(crate) fn allowance(&self) -> usize {
        let is_high = self.used[Purpose::Output.index()] > self.capacity / 16;
        if is_high { 64 << 10 } else { 1 << 20 }
    }

    /// Returns whether a connection waits for a turn.
    pub(crate) fn is_turn_awaited(&self) -> bool {
        self.waiters(Need::Turn.queue()).nth(self.turns).is_some()
    }

    /// The stall rule: returns whether to disconnect a client, after waiting this long for it.
    pub(crate) fn is_stalled(&self, awaited: AwaitedProgress, waited: Duration) -> bool {
        let [short, medium, large, _, output] = self.used;
        let is_short = || output > self.capacity || self.queue.iter().any(|it| it.1 != Need::Turn);
        match awaited {
            AwaitedProgress::Output { is_pushed: true } if output > self.capacity => true,
            AwaitedProgress::Output { .. } if output > self.capacity / 2 * 3 => true,
            AwaitedProgress::Input | AwaitedProgress::Output { .. } => {
                waited >= STALL_TIMEOUT && is_short()
            }
            AwaitedProgress::InputStep(bytes) => {
                // Every step needs the same rate, so a short one has less time.
                let timeout =
                    SLOW_TIMEOUT.mul_f64(bytes.min(STEP_BYTES) as f64 / STEP_BYTES as f64);
                let is_cause = short + medium + large > self.capacity / 4;
                waited >= timeout.max(STALL_TIMEOUT) && is_cause && is_short()
            }
            AwaitedProgress::OutputInTurn { is_full } => {
                waited >= SLOW_TIMEOUT && (is_full || self.is_turn_awaited())
            }
        }
    }
}

#[cfg(test)]
mod tests;
