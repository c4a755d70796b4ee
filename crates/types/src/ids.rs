//! Newtypes for ids and log positions, so that they cannot be mixed up.

use core::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl $name {
            /// Returns the raw number.
            pub const fn get(self) -> $inner {
                self.0
            }

            /// Returns the next number, saturating at the maximum.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// Returns the previous number, saturating at 0.
            #[must_use]
            pub const fn prev(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl From<$inner> for $name {
            fn from(number: $inner) -> Self {
                Self(number)
            }
        }
    };
}

number! {
    /// A Raft term (Raft paper, §5.1). 0 before the first election.
    Term(u64), "t"
}
number! {
    /// A position in a Raft log. The first entry has index 1; 0 is "before the log".
    Index(u64), "i"
}
number! {
    /// The id of a cluster node, which is one process with one data directory. Starts at 1.
    NodeId(u64), "n"
}
number! {
    /// The id of a Raft group. Data groups start at 1; group 0 is the shard controller.
    GroupId(u32), "g"
}
number! {
    /// The version of the slot map (not a Raft term).
    Epoch(u64), "e"
}
number! {
    /// The sequence number of a client's write. Starts at 1.
    Seq(u64), "s"
}
number! {
    /// A random number assigned to a data directory when it is formatted. A node that loses its
    /// directory returns with a new incarnation, so it cannot be mistaken for the old member.
    Incarnation(u64), "x"
}
number! {
    /// The id of a group's replica on a node. A replica that is removed and added again gets a
    /// higher id, which fences messages to and from the old one.
    ReplicaId(u64), "r"
}

/// Position and term of a log entry; identifies its content (Log Matching, Raft paper §5.3).
///
/// Ordered by term, then index: the order of "at least as up-to-date" (§5.4.1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// Term in which a leader created the entry.
    pub term: Term,
    /// Position in the log.
    pub index: Index,
}

impl LogId {
    /// The position before the first entry.
    pub const ZERO: Self = Self { term: Term(0), index: Index(0) };

    /// Creates the id of the entry at `index` in `term`.
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Debug for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index.0, self.term.0)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// One member of a Raft group. All three parts must match for a message or a vote to count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The incarnation of that node's data directory.
    pub incarnation: Incarnation,
    /// The id of the replica in that directory.
    pub replica: ReplicaId,
}

impl Member {
    /// Creates a member.
    pub const fn new(node: NodeId, incarnation: Incarnation, replica: ReplicaId) -> Self {
        Self { node, incarnation, replica }
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}.{}", self.node.0, self.replica.0)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The id of a client session in the exactly-once protocol. Never reused: a restarted node has a
/// new boot counter, and a reformatted one a new incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClientId {
    /// The incarnation of the node that issued the id, or a random number for a native client.
    pub incarnation: Incarnation,
    /// The node's boot counter, which is synced to disk before the node serves.
    pub boot: u32,
    /// The connection number within that boot.
    pub connection: u64,
}

impl ClientId {
    /// The length of the encoding from [`ClientId::to_bytes`].
    pub const BYTES: usize = 20;

    /// Encodes the id in big-endian form, which preserves its ordering.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.incarnation.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.boot.to_be_bytes());
        bytes[12..].copy_from_slice(&self.connection.to_be_bytes());
        bytes
    }

    /// Decodes an id encoded by [`ClientId::to_bytes`].
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let (mut high, mut boot, mut low) = ([0; 8], [0; 4], [0; 8]);
        high.copy_from_slice(&bytes[..8]);
        boot.copy_from_slice(&bytes[8..12]);
        low.copy_from_slice(&bytes[12..]);
        Self {
            incarnation: Incarnation(u64::from_be_bytes(high)),
            boot: u32::from_be_bytes(boot),
            connection: u64::from_be_bytes(low),
        }
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{:x}.{}.{}", self.incarnation.0, self.boot, self.connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_ids_order_by_term_before_index() {
        let old_but_long = LogId::new(Term(1), Index(9));
        let new_but_short = LogId::new(Term(2), Index(3));
        assert!(new_but_short > old_but_long);
    }

    #[test]
    fn client_id_round_trips() {
        let id = ClientId { incarnation: Incarnation(u64::MAX - 1), boot: 7, connection: 1 << 40 };
        assert_eq!(ClientId::from_bytes(&id.to_bytes()), id);
    }
}
