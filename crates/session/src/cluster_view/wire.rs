//! The wire format of the cluster view, in the log codec.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, fields, tagged};

use super::CallId;
use super::command::{ClientCommand, CommandOutcome};
use super::counts::NameCount;
use crate::clients::KillFilter;

/// A packet of the stream protocol.
#[derive(Debug)]
pub(super) enum Packet {
    /// A request to replace the sender's previous stream.
    Open { stream: u64 },
    /// The bytes from `offset` on. A heartbeat has none.
    Data { stream: u64, offset: u64, bytes: Bytes },
    /// The acknowledgement of all bytes before `offset`.
    Ack { stream: u64, offset: u64 },
    /// A request to start over, because the receiver has detected a gap.
    Reset { stream: u64 },
}

impl Packet {
    pub(super) fn encode(self, boot_nonce: u64) -> Bytes {
        let mut out = Vec::new();
        (boot_nonce, self).put(&mut out);
        out.into()
    }
}

/// A message in a stream.
#[derive(Debug)]
pub(super) enum StreamItem {
    /// All subscriber counts of the sender. Every stream starts with them.
    AllCounts(Vec<NameCount>),
    /// The counts that have changed.
    Counts(Vec<NameCount>),
    Request {
        call: CallId,
        commands: Vec<ClientCommand>,
    },
    Response {
        call: CallId,
        outcomes: Vec<CommandOutcome>,
    },
    /// An invalidation of `keys`, or of all keys, for one of the receiver's connections.
    Invalidation {
        target: u64,
        keys: Option<Vec<Bytes>>,
    },
    /// A notice that a `REDIRECT` target on the sender has closed.
    TargetClosed(u64),
    // The steps of a lease, each with its id.
    LeaseRequest(u64),
    LeaseGrant(u64),
    LeaseRevocation(u64),
    LeaseRelease(u64),
}

tagged!(Packet, "packet", {
    0 => Open { stream }
    1 => Data { stream, offset, bytes }
    2 => Ack { stream, offset }
    3 => Reset { stream }
});
tagged!(StreamItem, "stream item", {
    0 => AllCounts { 0: counts }
    1 => Counts { 0: counts }
    2 => Request { call, commands }
    3 => Response { call, outcomes }
    4 => Invalidation { target, keys }
    5 => TargetClosed { 0: target }
    6 => LeaseRequest { 0: id }
    7 => LeaseGrant { 0: id }
    8 => LeaseRevocation { 0: id }
    9 => LeaseRelease { 0: id }
});
tagged!(ClientCommand, "client command", {
    0 => List { ids, kind }
    1 => Kill { filter, age_seconds }
    2 => Unblock { id, with_error }
    3 => Pause { millis, only_writes }
    4 => Unpause {}
    5 => Redirect { 0: target }
});
fields!(NameCount { topic, name, count });
fields!(CommandOutcome { count, lists });

impl Field for KillFilter {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { id, address, local_address, kind, user, skip } = self;
        (*id, *skip).put(out);
        for text in [address, local_address, kind, user] {
            text.clone().map(Bytes::from).put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (id, skip) = Field::take(reader)?;
        let mut text = || -> Result<_, DecodeError> {
            let bytes: Option<Bytes> = Field::take(reader)?;
            Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
        };
        let (address, local_address, kind, user) = (text()?, text()?, text()?, text()?);
        Ok(Self { id, address, local_address, kind, user, skip })
    }
}
