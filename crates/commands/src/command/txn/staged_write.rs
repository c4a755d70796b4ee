//! Writes that span several log entries (docs/internals/protocol.md, "Large writes").
//!
//! The leader logs the encoded command in [`Step::Stage`] chunks, and then a [`StagedWrite`] under the
//! client's request id. Replicas join the chunks, and apply the command as if that entry held it.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Reply;

#[cfg(doc)]
use super::protocol::Step;
use super::protocol::{Payload, TxnId};
use crate::AccessMut;
use crate::command::framework::declare::{CommandEncoding, Declared, WriteCommand, command};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [StagedWrite::ENCODING];

/// Returns the size above which a message or a command is split into chunks of `chunk_bytes`. The
/// margin spares those that their senders have cut at about that size.
pub const fn large_bytes(chunk_bytes: usize) -> usize {
    chunk_bytes.saturating_add(chunk_bytes / 8)
}

command! {
    /// The last entry of a staged write.
    write 222: StagedWrite [] {
        /// The transaction that holds the chunks.
        id: TxnId,
        /// The encoded command.
        command: Payload,
        /// Whether a full disk accepts the command.
        frees: bool,
    }
}

impl StagedWrite {
    /// Returns whether an encoded write is of this type.
    #[inline]
    pub fn is_encoded(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&Self::ENCODING.tag)
    }
}

impl WriteCommand for StagedWrite {
    /// Fails, since the state machine substitutes the command beforehand.
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        Err(Reply::Error(Bytes::from_static(b"ERR a staged write cannot be nested")))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        self.frees
    }
}
