//! Error types.

use core::fmt;

use kontiki_types::{Index, LogId, Member};

/// A refused call, which had no effect. Returns the payload to the caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Refused<P> {
    /// The payload passed to the call.
    pub payload: P,
    /// The reason for the refusal.
    pub reason: Reason,
}

/// Free storage space, which determines the proposals that are accepted. Ordered from least to
/// most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorageSpace {
    /// The remaining space is only for votes, no-ops and configurations.
    Spent,
    /// Commands that free space are also accepted
    /// ([`Raft::propose_freeing`](crate::Raft::propose_freeing)).
    Reserved,
    /// All proposals are accepted.
    #[default]
    Enough,
}

/// The reason why a proposal or read was refused. A refused call never takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This replica is not the leader. Retry at the leader, or later if none is known.
    NotLeader {
        /// The current leader, if known.
        leader: Option<Member>,
    },
    /// A [`Config`](crate::Config) limit was reached. Retry after more entries are committed and
    /// applied.
    Full,
    /// The entry alone exceeds the limit on uncommitted bytes. Do not retry.
    TooLarge,
    /// The storage is full; see [`Raft::set_storage_full`](crate::Raft::set_storage_full).
    StorageFull,
    /// A leadership transfer is in progress, or the leader is committing its own removal. Retry shortly.
    Transferring,
    /// This replica was removed from the group.
    Removed,
    /// This replica stopped after a failed write.
    Faulted,
}

impl<P> fmt::Debug for Refused<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Refused").field(&self.reason).finish()
    }
}

impl<P> fmt::Display for Refused<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

impl<P> core::error::Error for Refused<P> {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        Some(&self.reason)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "not the leader; the leader is {leader}")
            }
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::Full => f.write_str("too many pending proposals or reads"),
            Self::TooLarge => f.write_str("the entry is too large"),
            Self::StorageFull => f.write_str("the storage is full"),
            Self::Transferring => f.write_str("leadership is being transferred"),
            Self::Removed => f.write_str("this replica was removed from the group"),
            Self::Faulted => f.write_str("this replica stopped after a failed disk write"),
        }
    }
}

impl core::error::Error for Reason {}

/// The reason why a membership change was refused. The call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This replica is not the leader, or cannot accept proposals.
    Refused(Reason),
    /// The leader has not yet committed an entry in its term. Retry shortly.
    NotReady,
    /// Another membership change is in progress. Retry when it completes.
    InProgress,
    /// The configuration to be replaced is not the current one.
    Replaced {
        /// The log id of the current configuration.
        current: LogId,
    },
    /// The configuration has no voters, too many members, or a duplicate node.
    Malformed,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => reason.fmt(f),
            Self::NotReady => f.write_str("the leader has not committed an entry of its term yet"),
            Self::InProgress => f.write_str("another membership change is in progress"),
            Self::Replaced { current } => {
                write!(f, "stale membership change: the current configuration is {current}")
            }
            Self::Malformed => {
                f.write_str("no voters, too many members, or a node named more than once")
            }
        }
    }
}

impl core::error::Error for ChangeError {}

/// The reason why a leadership transfer was refused. The call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This replica is not the leader, or is already transferring leadership.
    Refused(Reason),
    /// The target is not a voter of the group.
    NotVoter,
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => reason.fmt(f),
            Self::NotVoter => f.write_str("the target is not a voter of the group"),
        }
    }
}

impl core::error::Error for TransferError {}

/// The reason why a replica cannot start. Except for `Config`, the recovered state is inconsistent
/// and the storage must not be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartError {
    /// The entries are not contiguous with the base or with each other, or their terms decrease.
    Gap {
        /// The index at which an entry was expected.
        at: Index,
    },
    /// An entry or the base has a higher term than the hard state.
    TermAhead {
        /// The offending entry.
        id: LogId,
    },
    /// The applied index lies outside the log.
    Applied {
        /// The index of the log's base.
        base: Index,
        /// The log's last index.
        last: Index,
        /// The applied index.
        applied: Index,
    },
    /// A configuration in the log is malformed.
    Membership {
        /// The configuration's entry.
        id: LogId,
    },
    /// The `Config` is invalid: a required value is zero, or the heartbeat interval exceeds a third
    /// of the election timeout.
    Config,
}

impl fmt::Display for RestartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gap { at } => write!(f, "the log has no valid entry at {at}"),
            Self::TermAhead { id } => write!(f, "entry {id} is ahead of the stored term"),
            Self::Applied { base, last, applied } => write!(
                f,
                "applied index {applied} is outside the log (base {base}, last index {last})"
            ),
            Self::Membership { id } => write!(f, "the configuration at {id} is malformed"),
            Self::Config => f.write_str("invalid Raft timeouts or limits"),
        }
    }
}

impl core::error::Error for RestartError {}
