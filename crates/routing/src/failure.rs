//! Request failures, and their consequences for the caller.

use kontiki_commands::write_request::STALE_RIGHTS_LINE;

/// The reason why a request failed without a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No quorum responded in time. Nothing was read or written, and the request can be retried.
    Unavailable,
    /// A queue limit was reached. Nothing was written, and the request can be retried later.
    Overloaded,
    /// The leader's disk is full, or every majority includes a full disk. Nothing was written.
    StorageFull,
    /// The store exceeds `maxmemory`, and no key can be evicted. Nothing was written.
    OutOfMemory,
    /// The write exceeds the maximum entry size. Nothing was written, and a retry would fail too.
    TooLarge,
    /// The write may or may not have taken effect, and the outcome can no longer be determined.
    Unknown,
    /// The client has already used this sequence number for a different command.
    NumberReused,
    /// The same write was retried in another call, which gets the answer.
    Superseded,
    /// The command was executed on another node, but its reply is too large to forward.
    ReplyTooLarge,
    /// The addressed group does not serve the slot. The request had no effect.
    NotHere,
    /// The user's rights have changed since the gateway checked them. The write had no effect.
    StaleRights,
}

impl Failure {
    /// All failures, indexed by their code in the peer protocol.
    pub const ALL: [Self; 11] = [
        Self::Unavailable,
        Self::Overloaded,
        Self::StorageFull,
        Self::TooLarge,
        Self::Unknown,
        Self::NumberReused,
        Self::Superseded,
        Self::ReplyTooLarge,
        Self::NotHere,
        Self::OutOfMemory,
        Self::StaleRights,
    ];

    /// Returns whether the request definitely had no effect, and never will.
    pub fn was_not_applied(self) -> bool {
        !matches!(self, Self::Unknown | Self::Superseded | Self::ReplyTooLarge)
    }

    /// Returns whether retrying the request unchanged may succeed.
    pub fn may_retry(self) -> bool {
        matches!(self, Self::Unavailable | Self::Overloaded | Self::NotHere)
    }

    /// Parses a Redis error line into a failure.
    pub fn from_line(line: &[u8]) -> Option<Self> {
        match line.starts_with(b"UNKNOWN ") {
            true => Some(Self::Unknown),
            false => Self::ALL.into_iter().find(|failure| failure.line().as_bytes() == line),
        }
    }

    /// Returns the Redis error line, starting with its error code.
    pub fn line(self) -> &'static str {
        match self {
            Self::Unavailable => {
                "CLUSTERDOWN no majority of the group answered in time; nothing was read or \
                 written, try again"
            }
            Self::Overloaded => {
                "TRYAGAIN too much is waiting to be committed; nothing was written, try again later"
            }
            Self::StorageFull => {
                "MISCONF the disk of the leader, or of too many followers, is full; nothing was written. \
                 Reads go on, and so do commands that only delete. Delete keys or free space: the log of \
                 the node whose disk is full says how much it needs"
            }
            Self::OutOfMemory => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::TooLarge => "ERR the write is larger than the log takes; nothing was written",
            Self::Unknown => {
                "UNKNOWN outcome unknown: no majority answered in time, the write may or may not \
                 have been applied"
            }
            Self::NumberReused => {
                "ERR this client has used the sequence number for another command; nothing was \
                 written"
            }
            Self::Superseded => "ERR the same write was sent again on another call",
            Self::ReplyTooLarge => {
                "ERR the reply is larger than nodes pass to each other; the command was carried \
                 out, ask a node with a replica of the group, or for less at once"
            }
            Self::StaleRights => STALE_RIGHTS_LINE,
            Self::NotHere => {
                "TRYAGAIN the group does not serve the slot; nothing was read or written, try again"
            }
        }
    }
}
