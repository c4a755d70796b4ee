//! Request and result types.

use std::fmt;

use bytes::Bytes;
use kontiki_net::proto;

/// The version of a key. Increases with every write, even across deletions, so it can serve as a
/// fencing token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Version(pub u64);

impl Version {
    /// The version of a key that does not exist.
    pub const ABSENT: Self = Self(0);
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A value and the version at which it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// The key's version.
    pub version: Version,
}

/// One operation of a batch or a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Sets a key unconditionally.
    Set {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Sets a key that expires at the given log time.
    SetUntil {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// Expiry time in milliseconds since the Unix epoch, at least 1. A time in the past deletes
        /// the key.
        expires_at_ms: u64,
    },
    /// Restores a row returned by
    /// [`Client::read_view_of_any_kind`](crate::Client::read_view_of_any_kind).
    SetAny(AnyRow),
    /// Appends to a key. A missing key is treated as empty.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
}

/// A key/value pair read from a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Expiry time in milliseconds of log time, or `None` if the key does not expire.
    pub expires_at_ms: Option<u64>,
}

/// A row of any data type read from a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnyRow {
    /// Key, value and expiry. Non-string values use Kontiki's internal encoding, for use with
    /// [`Op::SetAny`](crate::Op::SetAny).
    pub row: Row,
    /// The value's type tag. 0 is a string.
    pub kind: u8,
}

impl AnyRow {
    /// Returns whether this row continues a large collection that starts in an earlier row. Write
    /// the parts in order, each after the previous one is acknowledged. Writing a part twice is
    /// idempotent.
    pub fn is_later_part(&self) -> bool {
        self.kind & 0x80 > 0
    }
}

fn to_bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl Op {
    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::Get { key: to_bytes(key) }
    }

    /// Sets a key unconditionally.
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::Set { key: to_bytes(key), value: to_bytes(value) }
    }

    /// Appends to a key.
    pub fn append(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::Append { key: to_bytes(key), value: to_bytes(value) }
    }

    /// Removes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::Delete { key: to_bytes(key) }
    }

    pub(crate) fn key(&self) -> &Bytes {
        match self {
            Self::Get { key }
            | Self::Delete { key }
            | Self::Set { key, .. }
            | Self::SetUntil { key, .. }
            | Self::Append { key, .. }
            | Self::SetAny(AnyRow { row: Row { key, .. }, .. }) => key,
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Get { key } | Self::Delete { key } => key.len(),
            Self::Set { key, value }
            | Self::SetUntil { key, value, .. }
            | Self::Append { key, value }
            | Self::SetAny(AnyRow { row: Row { key, value, .. }, .. }) => key.len() + value.len(),
        }
    }
}

impl From<Op> for proto::Op {
    fn from(op: Op) -> Self {
        use proto::op::Op as Wire;
        Self {
            op: Some(match op {
                Op::Get { key } => Wire::Get(proto::GetOp { key }),
                Op::Set { key, value } => {
                    Wire::Set(proto::SetOp { key, value, ..proto::SetOp::default() })
                }
                Op::SetAny(AnyRow { row: Row { key, value, expires_at_ms }, kind }) => {
                    let expires_at_ms = expires_at_ms.unwrap_or_default();
                    Wire::Set(proto::SetOp { key, value, expires_at_ms, kind: i32::from(kind) })
                }
                Op::SetUntil { key, value, expires_at_ms } => {
                    let expires_at_ms = expires_at_ms.max(1);
                    Wire::Set(proto::SetOp { key, value, expires_at_ms, ..proto::SetOp::default() })
                }
                Op::Append { key, value } => Wire::Append(proto::AppendOp { key, value }),
                Op::Delete { key } => Wire::Delete(proto::DeleteOp { key }),
            }),
        }
    }
}

/// The result of an [`Op`], in the matching variant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OpResult {
    /// The value and version, if the key exists.
    Get(Option<Versioned>),
    /// The new version.
    Set(Version),
    /// The result of an append.
    Append {
        /// The new length of the value, in bytes.
        length: u64,
        /// The new version.
        version: Version,
    },
    /// The result of a delete.
    Delete {
        /// Whether the key existed.
        found: bool,
    },
}

impl OpResult {
    pub(crate) fn from_proto(op: &proto::Op, result: proto::OpResult) -> Self {
        use proto::op::Op as Wire;
        let proto::OpResult { found, value, version, length } = result;
        let version = Version(version);
        match op.op {
            Some(Wire::Set(_)) => Self::Set(version),
            Some(Wire::Append(_)) => Self::Append { length, version },
            Some(Wire::Delete(_)) => Self::Delete { found },
            Some(Wire::Get(_)) | None => Self::Get(found.then_some(Versioned { value, version })),
        }
    }
}

/// A transaction precondition on a key's version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    /// The key.
    pub key: Bytes,
    /// The expected version, or [`Version::ABSENT`] if the key must not exist.
    pub version: Version,
}

impl Compare {
    /// Requires the key to have this version.
    pub fn version(key: impl AsRef<[u8]>, version: Version) -> Self {
        Self { key: to_bytes(key), version }
    }

    /// Requires the key not to exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::version(key, Version::ABSENT)
    }
}

/// Cluster status as seen by one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The cluster id.
    pub cluster_id: u64,
    /// The responding node.
    pub node: u64,
    /// The node's software version.
    pub version: String,
    /// The leader, if the node knows it.
    pub leader: Option<u64>,
    /// The nodes with their gRPC addresses.
    pub endpoints: Vec<(u64, String)>,
}
