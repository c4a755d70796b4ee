//! A client's write request, and its encoding in a proposal.

use bytes::Bytes;
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::encoding::{BadBytes, Cursor};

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
    /// The predecessor: the client's previous unanswered write on `slot`, which must be applied
    /// first.
    pub after: Option<Seq>,
    /// The slot that stores the completion record, and scopes the ordering.
    pub slot: Slot,
    /// The encoded `command::Write`.
    pub command: Bytes,
}

impl WriteRequest {
    /// The size of the header that precedes the command.
    pub(crate) const HEADER_BYTES: usize = 54;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(Self::HEADER_BYTES + self.command.len());
        out.extend_from_slice(&self.client.to_bytes());
        out.extend_from_slice(&self.seq.0.to_be_bytes());
        out.extend_from_slice(&self.low.0.to_be_bytes());
        out.extend_from_slice(&self.deadline.0.to_be_bytes());
        out.extend_from_slice(&self.after.map_or(0, Seq::get).to_be_bytes());
        out.extend_from_slice(&self.slot.get().to_be_bytes());
        out.extend_from_slice(&self.command);
    }

    /// Decodes the rest of `bytes`. The command shares its buffer.
    pub(crate) fn decode(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        let client = ClientId::from_bytes(cursor.array()?);
        let seq = Seq(cursor.u64()?);
        let low = Seq(cursor.u64()?);
        let deadline = LogTime(cursor.u64()?);
        let after = Some(Seq(cursor.u64()?)).filter(|seq| seq.0 > 0);
        let slot = Slot::new(cursor.u16()?).ok_or(BadBytes::new("proposal: slot out of range"))?;
        if seq.0 == 0 || low > seq || after.is_some_and(|after| after >= seq) {
            return Err(BadBytes::new("proposal: sequence numbers out of order"));
        }
        let command = bytes.slice(cursor.position()..);
        Ok(Self { client, seq, low, deadline, after, slot, command })
    }
}
