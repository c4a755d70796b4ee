//! Whole values in transit between groups.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::fields;
use kontiki_values::{BadBytes, Kind, Reply, Value};

use super::encoding::{decode_reply, encode_reply};
use crate::Record;

/// A key's record, serialised for transfer between groups.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferredValue {
    /// The value's type.
    pub kind: Kind,
    /// The value in its row encoding.
    pub encoding: Bytes,
    /// The expiry, in log time.
    pub expires: Option<LogTime>,
    /// The key's version. 0 once the transaction has modified the value, since the owning group
    /// assigns the next version.
    pub version: u64,
}

fields!(TransferredValue { kind, encoding, expires, version });

impl TransferredValue {
    /// Serialises a record for transfer to another group.
    pub fn of(record: &Record) -> Self {
        let Record { value, expires, version } = record;
        Self {
            kind: value.kind(),
            encoding: value.to_bytes(),
            expires: *expires,
            version: *version,
        }
    }

    /// Returns a placeholder with only the metadata, for a value that the transaction never reads.
    pub fn unread(record: &Record) -> Self {
        let Record { expires, version, .. } = *record;
        Self { kind: Kind::String, encoding: Bytes::new(), expires, version }
    }

    /// Decodes the value.
    pub fn value(&self) -> Result<Value, BadBytes> {
        match self.kind {
            Kind::String => Ok(Value::String(self.encoding.clone())),
            kind => Value::read(kind, &self.encoding),
        }
    }
}

/// The values of the keys that a request has named, in order.
#[derive(Debug, PartialEq)]
pub struct Values(pub Vec<Option<TransferredValue>>);

impl Values {
    /// The reply if a key holds a paged collection. The gateway then has a coordinator execute the
    /// read.
    pub const PAGED: Reply = Reply::Error(Bytes::from_static(b"TRYAGAIN the value is paged"));

    /// Decodes the values from a reply.
    ///
    /// # Errors
    /// [`BadBytes`] for any other reply.
    pub fn read(reply: &Reply) -> Result<Self, BadBytes> {
        decode_reply(reply).map(Self)
    }

    /// Encodes the values as a reply.
    pub fn reply(&self) -> Reply {
        encode_reply(&self.0)
    }
}
