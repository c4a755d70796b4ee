//! The messages of function shipping: a coordinator sends a command to a large value, instead of
//! fetching the value.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::fields;
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::{Kind, Value};

/// A coordinator's request to get only a [`Summary`] of each large value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Withholding {
    /// The execution's timestamp.
    pub now: LogTime,
    /// The size of the largest value that is sent. A paged collection never is.
    pub bytes_max: u64,
}

fields!(Withholding { now, bytes_max });

impl Withholding {
    /// Returns the summary of a value, if it is to be withheld.
    pub(crate) fn summary(self, value: &Value) -> Option<Summary> {
        let (bytes, root_row_bytes) = match value {
            Value::Collection(collection) => (collection.bytes(), collection.root_row_bytes()),
            value => (value.weight(), 0),
        };
        if bytes.max(root_row_bytes) as u64 <= self.bytes_max && !value.is_paged() {
            return None;
        }
        let kind = value.kind();
        // Lists and streams are mostly accessed at their ends, which takes only a few pages.
        let is_sequence = matches!(kind, Kind::List | Kind::Stream);
        Some(Summary {
            kind,
            fetch_bytes: if is_sequence { root_row_bytes } else { bytes } as u64,
            next_field_deadline: value
                .next_field_deadline(self.now)
                .unwrap_or(FieldExpiry::NONE.first),
            last_field_deadline: value.field_expiry().last,
        })
    }
}

/// The metadata of a withheld value.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub(crate) kind: Kind,
    /// The bytes that a coordinator would fetch to execute many commands on the value itself.
    pub(crate) fetch_bytes: u64,
    /// The first deadline of a hash field after the execution's timestamp.
    pub(crate) next_field_deadline: LogTime,
    pub(crate) last_field_deadline: LogTime,
}

fields!(Summary { kind, fetch_bytes, next_field_deadline, last_field_deadline });

/// A command to execute on an overlay of a group's state. It changes nothing there.
#[derive(Clone, Debug, PartialEq)]
pub struct Shipment {
    /// The execution's timestamp, and which of the modified values to withhold.
    pub withholding: Withholding,
    /// The stored keys that the commands may access, each with the version in the coordinator's read
    /// set, or `None` if it was absent.
    pub versions: Vec<(Bytes, Option<u64>)>,
    /// The encoded writes of the batch on which the command depends, in order.
    pub history: Vec<Bytes>,
    /// The encoded command.
    pub command: Bytes,
}

fields!(Shipment { withholding, versions, history, command });
