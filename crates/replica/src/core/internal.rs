//! Requests that the core issues itself, or on behalf of a peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_routing::{Caller, Target};
use kontiki_types::{GroupId, NodeId};
use kontiki_values::Reply;

use crate::control::ReconcilerCall;
use crate::peer::ForwardedId;
use crate::routing::read_rounds::RoundId;
use crate::routing::write_rounds::Round;
use crate::txn::messages::StepTicket;

/// The recipient of an answer to an internal request.
#[derive(Debug)]
pub(super) enum InternalCaller {
    /// A peer that forwarded the request, and the bytes that it has granted for the reply.
    Peer(NodeId, ForwardedId, usize),
    /// The caller whose request is the probe for its slot.
    Probe(Caller, Target),
    /// The clients blocked on this key of the group.
    KeyQuery(GroupId, Bytes),
    /// The wait queue of this group, which has cancelled its watches.
    WatchReset(GroupId),
    /// The reply with this number, which waits for a participant.
    HeldReply(u64),
    /// The coordinator of this group.
    Coordinator(GroupId, StepTicket),
    /// The write probe with this batch id, whose read set this group validates.
    Validation(u64, GroupId),
    WriteRound(Round),
    ReadRound(RoundId),
    Reconciler(ReconcilerCall),
    Libraries(LibraryRead),
}

/// A connection's request for the libraries of these functions.
#[derive(Debug)]
pub(super) struct LibraryCall {
    pub(super) caller: Caller,
    pub(super) functions: Vec<Bytes>,
}

/// The purpose of one of the library cache's reads.
#[derive(Debug)]
pub(super) enum LibraryRead {
    /// The version of the libraries' key, for these calls.
    Version(Vec<LibraryCall>),
    /// The libraries that the cache lacked at this version.
    Code(LibraryCall, Vec<Reply>),
}

/// The outstanding internal requests, and the source of all request numbers in this boot.
#[derive(Debug, Default)]
pub(super) struct InternalRequests {
    callers: BTreeMap<u64, InternalCaller>,
    last_number: u64,
}

impl InternalRequests {
    pub(super) fn len(&self) -> usize {
        self.callers.len()
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Registers an internal request under a new number, and returns its caller.
    pub(super) fn register(&mut self, recipient: InternalCaller) -> Caller {
        let number = self.next_number();
        self.insert(number, recipient)
    }

    /// Registers an internal request under `number`, and returns its caller.
    pub(super) fn insert(&mut self, number: u64, recipient: InternalCaller) -> Caller {
        let previous = self.callers.insert(number, recipient);
        debug_assert!(
            previous.is_none() && number <= self.last_number,
            "request number {number} is not fresh"
        );
        Caller::internal(number)
    }

    pub(super) fn get(&self, number: u64) -> Option<&InternalCaller> {
        self.callers.get(&number)
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<InternalCaller> {
        self.callers.remove(&number)
    }
}
