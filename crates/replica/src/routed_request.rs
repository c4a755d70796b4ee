//! Requests in transit to the group that serves them.
//!
//! # Why a rerouted write takes effect exactly once
//! A write may be in several logs at once, if it was sent to one group and, after a migration, to
//! another. All copies carry the same (client, sequence number, slot, deadline), and are
//! deduplicated as follows:
//!
//! - A copy takes effect only if its slot's gate is open when its entry is applied
//!   ([`kontiki_kv::SlotState`], rule "one owner"). Otherwise it changes nothing, not even its client's
//!   low-water mark. A slot's gate is open in one group at a time, since the source's closes before
//!   the target's opens. The entries at which a slot is open are therefore totally ordered, as if
//!   they were in one log.
//! - Completion records and low-water marks migrate with their slot, and log time never decreases
//!   from one owner to the next. The current owner thus checks a copy against that whole history
//!   (rule "exactly once"). The first copy is executed and recorded, and later ones are answered
//!   from the record. Once the record is gone, the low-water mark or the deadline rejects them.
//! - Suppose that a slot migrates from A to B and back. A delayed copy at A finds the gate closed
//!   while the slot is away, and afterwards finds B's records, which came back with the slot.
//!
//! A request may therefore be resent whenever its outcome is in doubt, and an answer from any
//! replica is valid. Rerouting must *not* change the sequence number or the deadline of a write
//! that may have a copy elsewhere ([`Routed::attempts`]).
//!
//! # Ordering
//! A connection has one write in flight per slot, so rerouting cannot reorder them. A gateway of the
//! previous release may have several, each of which names its predecessor. The state machine rejects
//! one whose predecessor has no completion record, and that gateway sends it again.
//!
//! # Reads
//! A read is served by a replica that has applied everything its group had committed when the read
//! was issued. The gate and the data come from the same state (rule "one state per read"). A source
//! commits the freeze before the target starts serving, so a delayed read finds a closed gate and
//! is rerouted.

use std::collections::BTreeMap;

use kontiki_commands::command::Read;
use kontiki_commands::command::run::AwaitedKeys;
use kontiki_kv::SlotState;
use kontiki_routing::{Caller, Failure, PendingRead, RequestBody, Target, renew_deadline};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Incarnation, Instant, LogTime, Slot};

/// A request with its routing state.
#[derive(Debug)]
pub(crate) struct Routed {
    pub(crate) caller: Caller,
    pub(crate) to: Target,
    pub(crate) request: RequestBody,
    pub(crate) deadline: Instant,
    /// Number of attempts that may have put the write into a log. Always zero for a read.
    pub(crate) attempts: u32,
}

impl Routed {
    /// Renews the expired deadline of a local write that was never sent, counting from `timestamp`.
    /// The deadline may have been assigned before the node knew the log time.
    pub(crate) fn with_renewed_deadline(
        mut self,
        me: Incarnation,
        timestamp: Option<LogTime>,
    ) -> Self {
        if let (RequestBody::Write(write), Some(timestamp), 0) =
            (&mut self.request, timestamp, self.attempts)
            && write.client.incarnation == me
        {
            renew_deadline(&mut write.proposal, timestamp, timestamp);
        }
        self
    }
}

impl From<PendingRead> for Routed {
    fn from(question: PendingRead) -> Self {
        let PendingRead { caller, read, to, deadline } = question;
        Self { caller, to, request: RequestBody::Read(read.not_waiting()), deadline, attempts: 0 }
    }
}

/// Returns whether a client may have pipelined a read behind others of the same keys. A node sends
/// all such reads of a group to the same replica, which changes only occasionally.
pub(crate) fn is_ordered(caller: Caller, to: Target, read: &Read, is_sharded: bool) -> bool {
    let names_keys = match to {
        Target::Slot(_) => true,
        Target::Group(_) => !is_sharded,
        Target::Replica(_) => false,
    };
    names_keys && !caller.is_internal() && !needs_leader(read)
}

/// Returns whether only the leader can answer a read, from its clock or its wait queue.
pub(crate) fn needs_leader(read: &Read) -> bool {
    read.counts_down() || read.data::<AwaitedKeys>().is_some()
}

/// Returns the timeout error: `Unknown` if the write may be in a log, otherwise `Unavailable`.
pub(crate) fn timeout_failure(attempts: u32) -> Failure {
    if attempts > 0 && !injected(InjectedBug::UnknownCalledRefused) {
        Failure::Unknown
    } else {
        Failure::Unavailable
    }
}

/// Removes and returns the entries whose value matches `predicate`, in key order.
pub(crate) fn remove_matching<K: Copy + Ord, V>(
    map: &mut BTreeMap<K, V>,
    mut predicate: impl FnMut(&V) -> bool,
) -> Vec<(K, V)> {
    let keys = map.iter().filter(|(_, value)| predicate(value)).map(|(&key, _)| key);
    let keys: Vec<K> = keys.collect();
    keys.into_iter().filter_map(|key| map.remove_entry(&key)).collect()
}

/// The reason why a group returns a request to the router.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReturnReason {
    /// One of its slots is not served; this attempt had no effect.
    Closed(Slot, SlotState),
    /// The write had no effect, because its session is full or the write that it names as its
    /// predecessor is missing.
    NotAdmitted,
    /// The group no longer owns its slot.
    Moved,
    /// The local replica can no longer serve it.
    ReplicaUnavailable,
}

/// A request that a local replica has returned to the router.
#[derive(Debug)]
pub(crate) struct Returned {
    pub(crate) group: GroupId,
    pub(crate) routed: Routed,
    pub(crate) reason: ReturnReason,
}
