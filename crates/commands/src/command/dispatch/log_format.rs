//! The log encoding of commands, and the tags of the system commands.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, VERSION, decode, tagged};

use crate::command::framework::declare::Declared;
use crate::command::import::is_import;
use crate::command::keyspace_read::AdvanceTime;
use crate::command::record::CopyRecord;
use crate::command::settings::ChangeSettings;
use crate::command::staging::{SetStagingLease, StagePart};
use crate::command::table::tags;
use crate::command::txn::barrier::RenewBarrier;
use crate::command::txn::staged_write::StagedWrite;
use crate::command::write_round::WriteRound;
use crate::command::{Parsed, Read, Write};

/// The tag of a slot ownership write.
const OWNERSHIP_TAG: u8 = 24;

/// The tag of a transaction step.
const TXN_TAG: u8 = 231;

/// The tag of an `Execute` among the steps.
const EXECUTE_TAG: u8 = 4;

/// The tag of [`Write::Transaction`].
const NATIVE_TRANSACTION_TAG: u8 = 21;

/// The tags of the system commands that carry clients' writes.
const CLIENT_TAGS: [u8; 6] = [20, 21, 22, 23, 26, 150];

/// The tags of the data commands that no client sends on their own.
const INTERNAL_TAGS: [u8; 8] = [
    WriteRound::ENCODING.tag,
    AdvanceTime::ENCODING.tag,
    ChangeSettings::ENCODING.tag,
    CopyRecord::ENCODING.tag,
    StagePart::ENCODING.tag,
    SetStagingLease::ENCODING.tag,
    StagedWrite::ENCODING.tag,
    RenewBarrier::ENCODING.tag,
];

impl Write {
    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        self.put(out);
    }

    /// Returns whether `encoded` is a client's write, by its tag alone.
    pub(crate) fn is_client_write(encoded: &[u8]) -> bool {
        encoded.get(1).is_some_and(|tag| {
            tags::write_decoder(*tag).is_some() && !INTERNAL_TAGS.contains(tag)
                || CLIENT_TAGS.contains(tag)
        })
    }

    /// Returns whether the write is a Redis command, unlike a step of an import or a staged load.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self, Self::Data(command) if !INTERNAL_TAGS.contains(&command.tag()))
            && !is_import(self)
    }

    /// Returns whether `encoded` is a [`Write::Txn`] with an `Execute` step.
    pub(crate) fn is_execute_step(encoded: &[u8]) -> bool {
        encoded.get(1..3) == Some(&[TXN_TAG, EXECUTE_TAG])
    }

    /// Returns whether `encoded` is a [`Write::Transaction`].
    pub(crate) fn is_native_transaction(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&NATIVE_TRANSACTION_TAG)
    }

    /// Returns whether `encoded` is a [`Write::Txn`].
    pub(crate) fn is_txn_step(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&TXN_TAG)
    }

    /// Returns whether `encoded` is a [`Write::Ownership`].
    pub(crate) fn is_ownership_write(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&OWNERSHIP_TAG)
    }

    /// Decodes the output of [`Write::encode`], which must span all of `bytes`. Keys and values are
    /// zero-copy slices of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] for malformed input. Arbitrary bytes are safe to pass.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        decode(bytes)
    }
}

impl Read {
    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        self.put(out);
    }

    /// Decodes the output of [`Read::encode`], which must span all of `bytes`. Keys are zero-copy
    /// slices of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] for malformed input. Arbitrary bytes are safe to pass.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        decode(bytes)
    }
}

tagged!(Write, "write", {
    20 => Exec { watched, commands }
    21 => Transaction { compare, commands }
    22 => PutIfVersion { key, value, version }
    23 => FlushSlots { slots }
    24 => Ownership { call }
    26 => PutEncoded { key, kind, encoding, expires, before }
    150 => InDatabase { database, write }
    230 => TxnV2 { step }
    231 => Txn { step }
} else Data tags::write_decoder);

tagged!(Read, "read", {
    1 => Answer { 0: reply }
    2 => IfLive { key, live, absent }
    21 => Versions { keys }
    22 => GetWithVersion { key }
    23 => CountSlots { slots }
    24 => KeysOfSlots { slots, pattern, limit }
    25 => Ownership { query }
    26 => IfKind { key, kind, live, absent }
    29 => Ready { attempts, watches }
    88 => Begin { reads }
    89 => Wait { client, since, is_new, attempts }
    150 => InDatabase { database, read }
    230 => Unresolved {}
    231 => Dated { reads, watched }
    232 => Values { keys }
    233 => InDoubt {}
    234 => Fetch { now, fetch }
    235 => Waiting { since, read }
    236 => WithValues { values, read }
    237 => Keyspace { slots, step }
    246 => GetString { key, is_lenient }
} else Data tags::read_decoder);

/// The encoding of a command nested in a transaction.
impl Field for Parsed {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Read(read) => {
                out.push(0);
                read.put(out);
            }
            Self::Write(write) => {
                out.push(1);
                if let Write::Data(command) = write { command.put(out) } else { write.put(out) }
            }
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.nested(|reader| match reader.byte()? {
            0 => match Read::take(reader)? {
                Read::Ownership { .. } => Err(DecodeError::TooDeep),
                read => Ok(Self::Read(read)),
            },
            1 => match Write::take(reader)? {
                Write::Exec { .. }
                | Write::Transaction { .. }
                | Write::TxnV2 { .. }
                | Write::Txn { .. }
                | Write::Ownership { .. } => Err(DecodeError::TooDeep),
                write => Ok(Self::Write(write)),
            },
            tag => Err(DecodeError::UnknownTag { what: "command", tag }),
        })
    }
}

/// The spare capacity that a [`CommandList`] reserves before each push. Most commands fit in it.
const SPARE_BYTES: usize = 64;

/// A sequence of encoded commands. MULTI queues its commands in this compact form until EXEC.
#[derive(Clone, Debug, Default)]
pub struct CommandList {
    bytes: Vec<u8>,
    len: usize,
}

impl CommandList {
    /// Appends a command. Transactions such as [`Write::Exec`], 2PC steps and slot ownership
    /// commands cannot be nested in a list.
    pub fn push(&mut self, command: &Parsed) {
        if self.bytes.capacity() - self.bytes.len() < SPARE_BYTES {
            // Grow by a quarter instead of doubling, since lists can be large and numerous.
            self.bytes.reserve_exact(SPARE_BYTES + self.bytes.len() / 4);
        }
        command.put(&mut self.bytes);
        self.len += 1;
    }

    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the encoded size of the commands in a [`Write::Exec`].
    pub fn encoded_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the allocated size in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Decodes the commands. Their keys and values are slices of one buffer.
    ///
    /// # Errors
    /// [`DecodeError`] if a command cannot be nested in a list.
    pub fn into_commands(self) -> Result<Vec<Parsed>, DecodeError> {
        let bytes = Bytes::from(self.bytes);
        let mut reader = Reader::new(&bytes);
        (0..self.len).map(|_| Parsed::take(&mut reader)).collect()
    }
}

#[cfg(test)]
mod tests;
