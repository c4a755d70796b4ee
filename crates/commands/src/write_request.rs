//! A client's write request, and its encoding in a proposal.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::encoding::{BadBytes, Cursor};
use kontiki_values::{Reply, hash64};

/// The reply to a write whose [`RightsStamp`] is outdated. The gateway checks the command again.
pub const STALE_RIGHTS: Reply = Reply::Error(Bytes::from_static(STALE_RIGHTS_LINE.as_bytes()));

/// The text of [`STALE_RIGHTS`].
pub const STALE_RIGHTS_LINE: &str = "TRYAGAIN the user's permissions have changed meanwhile; nothing was read or written, try again";

/// A command with the metadata for exactly-once, in-order execution. Every retry carries the same
/// bytes, except that `low` may have advanced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// The client's id.
    pub client: ClientId,
    /// The client's sequence number for this write, starting at 1.
    pub seq: Seq,
    /// The client's low-water mark: every write below it has been answered or abandoned.
    /// `low <= seq`.
    pub low: Seq,
    /// The log time after which the write must not take effect. Retries keep it.
    pub deadline: LogTime,
    /// What must hold for the write to execute.
    pub precondition: Option<Precondition>,
    /// The slot that stores the completion record, and scopes the ordering.
    pub slot: Slot,
    /// The encoded `command::Write`.
    pub command: Bytes,
}

impl WriteRequest {
    /// The size of the header that precedes the command.
    pub(crate) const HEADER_BYTES: usize = 54;

    /// Returns the write that must be applied first, if any.
    pub fn predecessor(&self) -> Option<Seq> {
        self.precondition?.predecessor()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(Self::HEADER_BYTES + self.command.len());
        out.extend_from_slice(&self.client.to_bytes());
        out.extend_from_slice(&self.seq.0.to_be_bytes());
        out.extend_from_slice(&self.low.0.to_be_bytes());
        out.extend_from_slice(&self.deadline.0.to_be_bytes());
        out.extend_from_slice(&self.precondition.map_or(0, Precondition::to_bits).to_be_bytes());
        out.extend_from_slice(&self.slot.get().to_be_bytes());
        out.extend_from_slice(&self.command);
    }

    /// Decodes the rest of `bytes`. The command shares its buffer.
    pub(crate) fn decode(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        let client = ClientId::from_bytes(cursor.array()?);
        let seq = Seq(cursor.u64()?);
        let low = Seq(cursor.u64()?);
        let deadline = LogTime(cursor.u64()?);
        let precondition =
            Some(cursor.u64()?).filter(|bits| *bits > 0).map(Precondition::from_bits);
        let slot = Slot::new(cursor.u16()?).ok_or(BadBytes::new("proposal: slot out of range"))?;
        if seq.0 == 0
            || low > seq
            || matches!(precondition, Some(Precondition::After(it)) if it >= seq)
        {
            return Err(BadBytes::new("proposal: sequence numbers out of order"));
        }
        let command = bytes.slice(cursor.position()..);
        Ok(Self { client, seq, low, deadline, precondition, slot, command })
    }
}

/// A condition on the execution of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The client's previous unanswered write on the slot has been applied.
    After(Seq),
    /// The ACL user has not changed since the gateway checked its rights.
    Rights(RightsStamp),
}

impl Precondition {
    /// The flag of [`Precondition::Rights`], which no sequence number reaches.
    const RIGHTS: u64 = 1 << 63;

    /// Returns the write that must be applied first, if any.
    pub fn predecessor(self) -> Option<Seq> {
        if let Self::After(seq) = self { Some(seq) } else { None }
    }

    fn to_bits(self) -> u64 {
        match self {
            Self::After(seq) => seq.0,
            Self::Rights(RightsStamp(bits)) => bits | Self::RIGHTS,
        }
    }

    fn from_bits(bits: u64) -> Self {
        match bits & Self::RIGHTS {
            0 => Self::After(Seq(bits)),
            _ => Self::Rights(RightsStamp(bits & !Self::RIGHTS)),
        }
    }
}

impl Field for Precondition {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_bits().put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Field::take(reader).map(Self::from_bits)
    }
}

/// The version of the cluster record by which a user's rights were checked, and a short hash of the
/// user's name. Users with the same hash only cause each other a needless retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RightsStamp(u64);

impl RightsStamp {
    const BUCKET_BITS: u32 = 10;

    /// Returns the stamp of a check.
    pub fn new(user: &[u8], version: u64) -> Self {
        Self(version << Self::BUCKET_BITS | Self(hash64(0, user)).bucket())
    }

    /// Returns the hash of the user's name.
    pub fn bucket(self) -> u64 {
        self.0 % (1 << Self::BUCKET_BITS)
    }

    /// Returns the record's version.
    pub fn version(self) -> u64 {
        self.0 >> Self::BUCKET_BITS
    }
}
