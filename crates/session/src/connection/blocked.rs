//! The state of a blocked command, and its registrations with the leaders. `blocking` drives it.

use std::time::Duration;

use kontiki_commands::command::{Blocking, Parsed, Read};
use kontiki_routing::{FIRST_GROUP, Request, RequestBody, RoutingTable, Target};
use kontiki_types::{ClientId, Instant, LogTime, Seq, Slot};
use kontiki_values::Reply;

use super::operation::Operation;
use super::rights::Permit;

/// The time after which a command counts as blocked at the end of input, even if no leader has
/// answered it.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A blocked command.
#[derive(Debug)]
pub(crate) struct Blocked {
    pub(super) client: ClientId,
    pub(super) attempts: Vec<Parsed>,
    /// A command that covers all keys, to be executed in place of any single attempt.
    pub(super) combined: Option<Parsed>,
    pub(super) parts: Vec<BlockedPart>,
    /// Timeout in microseconds; 0 blocks forever.
    pub(super) timeout_us: u64,
    pub(super) since: LogTime,
    pub(super) started_at: Instant,
    pub(super) deadline: Option<Instant>,
    /// End of the `CLIENT PAUSE` that is delaying the next attempt.
    pub(super) paused_until: Option<Instant>,
    pub(super) pending: PendingOp,
    /// Whether the client had to block, because there was no data at first.
    pub(super) has_waited: bool,
    /// Whether an `XREADGROUP` has found nothing, and so has refreshed its consumer.
    pub(super) has_polled: bool,
    /// The reply if no data is found, set by a timeout or by `CLIENT UNBLOCK`.
    pub(super) final_reply: Option<Reply>,
    /// Whether the latest attempt covers all keys, and started after `final_reply` was set. It ends the
    /// command: on a busy queue, further reads could find other clients' elements forever.
    pub(super) is_last_attempt: bool,
    /// `None` for the user `default`.
    pub(super) permit: Option<Box<Permit>>,
}

/// A set of keys that share a registration, because one group owns them.
#[derive(Debug)]
pub(super) struct BlockedPart {
    pub(super) to: Target,
    /// Indexes into the command's attempts.
    pub(super) attempts: Vec<usize>,
    /// Ticket of the current registration or read.
    pub(super) ticket: u64,
    pub(super) state: BlockedPartState,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum BlockedPartState {
    /// The request has not been answered yet.
    Requested,
    /// The keys are empty, and the client is in the wait queue.
    Waiting,
    /// The leader has woken the client for this attempt.
    Woken(usize),
    /// The final read found nothing.
    Empty,
    /// The results of the initial read ([`Read::Begin`]).
    InitialRead(Vec<Reply>),
}

/// The operation in flight on the keys, apart from registrations.
#[derive(Debug)]
pub(super) enum PendingOp {
    Idle,
    /// The initial read of a read-only command, which may produce a reply immediately.
    InitialRead,
    /// An attempt for this part.
    Attempt {
        part: usize,
        ticket: u64,
        seq: Option<Seq>,
    },
    /// A cross-slot attempt for this part, with its first ticket.
    Txn {
        part: usize,
        first: u64,
        operation: Operation,
    },
    /// The final read before a timeout is reported.
    FinalRead,
}

/// The kind of registration sent to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Registration {
    /// The first registration, which also asks to be woken for errors.
    First,
    /// A repeated registration.
    Renew,
    /// A cancellation.
    Cancel,
}

impl Blocked {
    pub(super) fn new(
        client: ClientId,
        blocking: Blocking,
        routing: &RoutingTable,
        may_span: bool,
    ) -> Self {
        let Blocking { mut attempts, whole, timeout_ms } = blocking;
        let only_reads = attempts.iter().all(|attempt| matches!(attempt, Parsed::Read(_)));
        let is_one_slot = |whole: &mut Parsed| !routing.is_sharded() || whole.slot().is_some();
        let mut whole = whole;
        if only_reads && let Some(whole) = whole.take_if(is_one_slot) {
            attempts = vec![whole];
        }
        whole.take_if(|whole| !may_span && !is_one_slot(whole));
        Self {
            client,
            parts: split_by_target(&attempts, routing),
            attempts,
            combined: whole,
            timeout_us: timeout_ms.saturating_mul(1000),
            since: LogTime(0),
            started_at: Instant(0),
            deadline: None,
            paused_until: None,
            pending: if only_reads { PendingOp::InitialRead } else { PendingOp::Idle },
            has_waited: false,
            has_polled: false,
            final_reply: None,
            is_last_attempt: false,
            permit: None,
        }
    }

    /// Returns the timeout, unless the command is already ending.
    pub(super) fn timeout(&self) -> Option<Instant> {
        self.deadline.filter(|_| self.final_reply.is_none())
    }

    /// Returns when the end of input cancels the command, unless it has an operation in flight.
    pub(super) fn cancel_at(&self) -> Option<Instant> {
        let is_waiting = self.has_waited || self.paused_until.is_some();
        let grace = if is_waiting { Duration::ZERO } else { FIRST_ANSWER_TIMEOUT };
        matches!(self.pending, PendingOp::Idle | PendingOp::FinalRead)
            .then(|| self.started_at + grace)
    }

    pub(super) fn attempts_of(&self, part: &BlockedPart) -> Vec<Parsed> {
        part.attempts.iter().map(|&index| self.attempts[index].clone()).collect()
    }

    /// Returns whether no operation is in flight, so that closing the connection would lose
    /// nothing.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.pending, PendingOp::Idle)
    }

    /// Returns whether a read-only command has not registered yet.
    pub(super) fn is_beginning(&self) -> bool {
        self.parts.iter().all(|part| matches!(part.state, BlockedPartState::InitialRead(_)))
    }

    /// Returns the part and index of the next attempt. The first listed key with data must win, so
    /// all earlier keys must have been answered.
    pub(super) fn next_attempt(&self) -> Option<(usize, usize)> {
        let woken = self.parts.iter().enumerate().filter_map(|(index, part)| match part.state {
            BlockedPartState::Woken(attempt) => Some((attempt, index)),
            _ => None,
        });
        let (attempt, part) = woken.min()?;
        let is_unanswered = |part: &BlockedPart| {
            part.state == BlockedPartState::Requested
                && part.attempts.first().is_some_and(|&index| index < attempt)
        };
        (!self.parts.iter().any(is_unanswered)).then_some((part, attempt))
    }

    pub(super) fn registration_request(
        &self,
        part: &BlockedPart,
        registration: Registration,
    ) -> Request {
        let attempts = match registration {
            Registration::Cancel => Vec::new(),
            _ => self.attempts_of(part),
        };
        let (client, since, is_new) =
            (self.client, self.since, registration == Registration::First);
        let read = Read::Wait { client, since, is_new, attempts };
        Request { ticket: part.ticket, to: part.to, body: RequestBody::Read(read) }
    }

    pub(super) fn cancel_registrations(&self, requests: &mut Vec<Request>) {
        if let PendingOp::InitialRead | PendingOp::FinalRead = self.pending {
            return;
        }
        let is_registered = |part: &&BlockedPart| {
            matches!(
                part.state,
                BlockedPartState::Requested
                    | BlockedPartState::Waiting
                    | BlockedPartState::Woken(_)
            )
        };
        let parts = self.parts.iter().filter(is_registered);
        requests.extend(parts.map(|part| self.registration_request(part, Registration::Cancel)));
    }
}

/// Groups attempts by the target that owns their keys.
pub(super) fn split_by_target(attempts: &[Parsed], routing: &RoutingTable) -> Vec<BlockedPart> {
    let mut parts: Vec<BlockedPart> = Vec::new();
    for (index, attempt) in attempts.iter().enumerate() {
        let to = match attempt.keys().first() {
            Some(key) if routing.is_sharded() => Target::Slot(Slot::of(key)),
            _ => Target::Group(FIRST_GROUP),
        };
        match parts.iter_mut().find(|part| part.to == to) {
            Some(part) => part.attempts.push(index),
            None => {
                let attempts = vec![index];
                parts.push(BlockedPart {
                    to,
                    attempts,
                    ticket: 0,
                    state: BlockedPartState::Requested,
                });
            }
        }
    }
    parts
}
