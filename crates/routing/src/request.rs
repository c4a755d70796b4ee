//! Requests, with their callers, targets and answers.

use bytes::Bytes;
use kontiki_commands::command::{Read, Write};
use kontiki_commands::{Body, Proposal, WriteRequest};
use kontiki_types::{ClientId, GroupId, Instant, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::failure::Failure;

/// The only group of a single-group store, and the first data group of a sharded one.
pub const FIRST_GROUP: GroupId = GroupId(1);

/// The controller's group.
pub const CONTROLLER: GroupId = GroupId(0);

/// The destination of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The group that owns the slot when the request arrives.
    Slot(Slot),
    /// A specific group.
    Group(GroupId),
    /// The local replica of a group, for a caller that goes on to use that replica's state. Never
    /// forwarded.
    Replica(GroupId),
}

/// The recipient of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// The connection's id, or an id that the driver assigns to another kind of caller.
    pub connection: u64,
    /// The request's ticket on that connection.
    pub ticket: u64,
}

impl Caller {
    /// Returns whether the request is internal: the core issued it, for itself or on behalf of a
    /// peer. The driver passes such answers to `Core::answered` in `kontiki-replica`.
    pub fn is_internal(self) -> bool {
        self.connection >= Self::DEFERRABLE
    }

    /// Returns whether the request is a peer's, which repeats it if its reply finds no room.
    #[inline]
    pub fn is_deferrable(self) -> bool {
        self.connection == Self::DEFERRABLE
    }

    /// Marks an internal caller as [deferrable](Caller::is_deferrable).
    #[must_use]
    pub fn deferrable(self) -> Self {
        Self { connection: Self::DEFERRABLE, ..self }
    }

    /// The connection ids reserved for internal requests.
    const INTERNAL: u64 = u64::MAX;
    const DEFERRABLE: u64 = u64::MAX - 1;

    /// The first of the 256 connection ids that are reserved for the event loop's own tasks.
    const FIRST_DRIVER_TASK: u64 = 0xd << 60;

    /// Returns the caller for a request of one of the event loop's tasks.
    pub fn driver(task: u8, ticket: u64) -> Self {
        Self { connection: Self::FIRST_DRIVER_TASK + u64::from(task), ticket }
    }

    /// Returns the event loop's task that has sent the request, if any.
    #[inline]
    pub fn driver_task(self) -> Option<u8> {
        u8::try_from(self.connection.wrapping_sub(Self::FIRST_DRIVER_TASK)).ok()
    }

    /// Returns whether the answer goes to the event loop, instead of to a connection.
    #[inline]
    pub fn is_in_event_loop(self) -> bool {
        self.is_internal() || self.driver_task().is_some()
    }

    /// The flag in the ticket of a hint, whose other bits are those of the write's ticket.
    pub const NO_EFFECT_TICKET: u64 = 1 << 61;

    /// Returns the recipient of the hint that this connection's write has had no effect. The hint is
    /// an extra answer, which precedes that of the write.
    #[must_use]
    pub fn no_effect_hint(self) -> Self {
        Self { ticket: self.ticket | Self::NO_EFFECT_TICKET, ..self }
    }

    /// Returns the caller for a request that the core issues itself.
    pub fn internal(ticket: u64) -> Self {
        Self { connection: Self::INTERNAL, ticket }
    }
}

/// A request from a connection to its node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The id under which the connection receives the answer.
    pub ticket: u64,
    /// The destination.
    pub to: Target,
    /// The read or write.
    pub body: RequestBody,
}

/// A read or a write.
#[derive(Clone, Debug)]
pub enum RequestBody {
    /// A linearizable read.
    Read(Read),
    /// An exactly-once write.
    Write(SessionWrite),
}

/// A write with its request id, which makes it safe to retry. It is ready for the log except for
/// the leader's timestamp.
#[derive(Clone, Debug)]
pub struct SessionWrite {
    /// The client id.
    pub client: ClientId,
    /// The write's sequence number.
    pub seq: Seq,
    /// The encoded [`Proposal`], with a zero timestamp.
    pub proposal: Bytes,
}

impl SessionWrite {
    /// Encodes a write. `low` is the client's low-water mark, `slot`
    /// stores the completion record, and the retry window starts at `now`.
    pub fn new(
        write: &Write,
        client: ClientId,
        seq: Seq,
        low: Seq,
        slot: Slot,
        now: LogTime,
    ) -> Self {
        let mut encoded = Vec::new();
        write.encode(&mut encoded);
        Self::from_encoded(encoded, client, seq, low, slot, now)
    }

    /// Like [`SessionWrite::new`], for the output of [`Write::encode`].
    pub fn from_encoded(
        encoded: Vec<u8>,
        client: ClientId,
        seq: Seq,
        low: Seq,
        slot: Slot,
        now: LogTime,
    ) -> Self {
        let (deadline, command) = (LogTime(now.0.saturating_add(RETENTION_MILLIS)), Bytes::new());
        let request =
            WriteRequest { client, seq, low, deadline, precondition: None, slot, command };
        Self { client, seq, proposal: Proposal::encode_write_in_place(request, encoded) }
    }
}

/// The result of a request.
#[derive(Debug)]
pub enum Response {
    /// The command's reply.
    Reply(Reply),
    /// The request failed.
    Failed(Failure),
}

impl Response {
    /// Turns an error reply that a coordinator has logged for a failure back into that failure.
    #[must_use]
    pub fn with_logged_failure(self) -> Self {
        let Self::Reply(Reply::Error(line)) = &self else { return self };
        Failure::from_line(line).map_or(self, Self::Failed)
    }
}

/// The minimum retention of a write's completion record, in log time. It exceeds the retry period
/// of every client and node (rule "exactly once"), and is half of what the state machine accepts,
/// to tolerate clock skew.
pub const RETENTION_MILLIS: u64 = 30_000;

/// Restarts the retry window of an encoded write at `now`, if its deadline is before `due`. Returns
/// whether it did. No copy of the write may have taken effect, or be able to.
pub fn renew_deadline(proposal: &mut Bytes, now: LogTime, due: LogTime) -> bool {
    let Ok(Proposal { timestamp, body: Body::Write(mut request) }) = Proposal::decode(proposal)
    else {
        return false;
    };
    if request.deadline >= due {
        return false;
    }
    request.deadline = LogTime(now.0.saturating_add(RETENTION_MILLIS));
    // Without the command's reference to the buffer, a large write need not be copied.
    request.command = Bytes::new();
    let header = Proposal::write(timestamp, request).to_bytes();
    let mut renewed = Vec::from(std::mem::take(proposal));
    renewed[..header.len()].copy_from_slice(&header);
    *proposal = renewed.into();
    true
}

/// A pending read.
#[derive(Debug)]
pub struct PendingRead {
    /// The caller.
    pub caller: Caller,
    /// The read.
    pub read: Read,
    /// The destination.
    pub to: Target,
    /// The deadline, after which the read fails.
    pub deadline: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(now: u64) -> Bytes {
        let (client, slot) = (ClientId::default(), Slot::of(b"k"));
        SessionWrite::from_encoded(vec![7; 100], client, Seq(2), Seq(1), slot, LogTime(now))
            .proposal
    }

    #[test]
    fn renewal_changes_only_a_deadline_that_is_due_and_keeps_the_buffer() {
        let mut write = proposal(0);
        let buffer = write.as_ptr();
        assert!(!renew_deadline(&mut write, LogTime(5), LogTime(RETENTION_MILLIS)));
        assert_eq!(write, proposal(0));
        assert!(renew_deadline(&mut write, LogTime(5), LogTime(RETENTION_MILLIS + 1)));
        assert_eq!((write.as_ptr(), &write), (buffer, &proposal(5)));
    }
}
