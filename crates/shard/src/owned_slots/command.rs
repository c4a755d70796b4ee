//! Migration commands in a data group's log, and their results.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, fields, from_bytes, tagged, to_bytes};
use kontiki_types::{Index, LogTime, Term};

use crate::controller::{Aborted, CancelReason, Committed};
use crate::{GroupRef, SlotIncarnation, SlotSet, Tag};

/// Command encoding version.
const VERSION: u8 = 1;

/// Maximum chunk payload size, in bytes.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// A migration command in a data group's log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupCommand {
    /// The intended group. Other generations of the same id ignore the command.
    pub group: GroupRef,
    /// The migration attempt.
    pub tag: Tag,
    /// The operation.
    pub op: GroupOp,
}

/// A migration step. The first four apply to the source, the rest to the target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupOp {
    /// Starts dirty key tracking for the slots on every replica.
    ExportOpen {
        /// The migrating slots.
        slots: SlotSet,
    },
    /// Starts the cutover, blocking reads and writes of the slots.
    Freeze,
    /// Closes an aborted attempt and resumes serving the slots.
    Unfreeze {
        /// Proof of the abort.
        cites: Aborted,
        /// The attempt's slots.
        slots: SlotSet,
    },
    /// Releases the slots. Their rows become garbage.
    Drop {
        /// Proof of the commit.
        cites: Committed,
    },
    /// Opens an empty staging area.
    ImportOpen {
        /// The migrating slots.
        slots: SlotSet,
        /// The incarnation under which the rows are staged.
        incarnation: SlotIncarnation,
    },
    /// Writes a chunk of data to the staging area.
    Chunk {
        /// The position in the chunk sequence.
        place: ChunkPosition,
        /// The transfer progress after this chunk.
        reached: Reached,
        /// The data, as produced by [`crate::SourceData`].
        payload: Bytes,
        /// CRC32C over the payload.
        checksum: u32,
    },
    /// Ends the transfer and validates the staged data.
    ImportComplete {
        /// The position in the chunk sequence.
        place: ChunkPosition,
        /// The source's slot checksums.
        sums: Checksums,
        /// The source's log time at the freeze.
        frozen_at: LogTime,
        /// The log time that a new source entry would have had when this was sent.
        sent_at: LogTime,
    },
    /// Starts serving the slots.
    Activate {
        /// Proof of the commit.
        cites: Committed,
        /// The migrating slots.
        slots: SlotSet,
        /// The incarnation under which the rows are stored.
        incarnation: SlotIncarnation,
        /// Whether the slots were unowned, so that no import is needed.
        is_founding: bool,
    },
    /// Closes an aborted attempt and discards its staged rows.
    Discard {
        /// Proof of the abort.
        cites: Aborted,
        /// The attempt's slots.
        slots: SlotSet,
    },
}

/// A chunk's sequence position. Each source leader starts its own sequence (rule "resent changes"),
/// and starts another after each progress query. This fences unacknowledged chunks of earlier
/// sequences, which may still arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ChunkPosition {
    /// The term of the sending leader.
    pub term: Term,
    /// The sequence number (high 32 bits) and the zero-based chunk number within it (low 32 bits).
    pub number: u64,
}

impl ChunkPosition {
    /// Returns the first position of a leader's sequence. Later sequences must have higher numbers.
    pub fn first(term: Term, sequence: u32) -> Self {
        Self { term, number: u64::from(sequence) << 32 }
    }

    /// Returns the first position of the same sequence number in `term`.
    pub(crate) fn first_in(self, term: Term) -> Self {
        Self::first(term, (self.number >> 32) as u32)
    }

    pub(crate) fn is_first(self) -> bool {
        self == self.first_in(self.term)
    }
}

/// The position of a row scan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cursor {
    /// The scan resumes at `place`, or at the start if it is empty. Only the source interprets the
    /// bytes.
    At {
        /// An opaque position from [`crate::SourceData`].
        place: Bytes,
    },
    /// The scan is complete.
    Done,
}

/// The progress of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reached {
    /// The bulk copy's cursor.
    pub rows: Cursor,
    /// The source log index up to which dirty keys have been sent.
    pub changes: Index,
    /// The cursor over data sent only after the freeze: completion records and versions.
    pub closing: Cursor,
}

/// Checksums of a set of slots (rule "slot sums").
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Checksums {
    /// Number of live keys.
    pub keys: u64,
    /// Checksum of key names, types, values, expiry times and versions, and of the slots' version
    /// counters.
    pub rows: u128,
    /// Checksum of completion records and low-water marks.
    pub records: u128,
}

/// The result of applying a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The command took effect.
    Done,
    /// The command had no effect.
    Void(Void),
}

/// The reason why a command had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Void {
    /// The command is for another group or generation.
    OtherGroup,
    /// The attempt is closed, or a later attempt has been seen for one of its slots
    /// (rule "slot incarnations").
    Old,
    /// The command is a duplicate.
    Already,
    /// The slots are not in the required state. A retry may succeed.
    NotReady,
    /// The chunk is out of sequence.
    OutOfSequence,
    /// The chunk's checksum does not match.
    Damaged,
    /// The cited proof does not cover this attempt.
    NotCited,
}

/// The stage of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ImportStage {
    /// Accepting chunks.
    Open,
    /// All data has arrived and the checksums match.
    Complete,
    /// The import failed, and the attempt must be aborted.
    Failed {
        /// The reason.
        why: CancelReason,
    },
}

fields!(GroupCommand { group, tag, op });
tagged!(GroupOp, "group op", {
    1 => ExportOpen { slots }
    2 => Freeze {}
    3 => Unfreeze { cites, slots }
    4 => Drop { cites }
    5 => ImportOpen { slots, incarnation }
    6 => Chunk { place, reached, payload, checksum }
    7 => ImportComplete { place, sums, frozen_at, sent_at }
    8 => Activate { cites, slots, incarnation, is_founding }
    9 => Discard { cites, slots }
});
tagged!(Void, "void", {
    1 => OtherGroup {}
    2 => Old {}
    3 => Already {}
    4 => NotReady {}
    5 => OutOfSequence {}
    6 => Damaged {}
    7 => NotCited {}
});
fields!(ChunkPosition { term, number });
tagged!(Cursor, "cursor", { 1 => At { place } 2 => Done {} });
fields!(Reached { rows, changes, closing });
fields!(Checksums { keys, rows, records });
tagged!(ImportStage, "import stage", { 1 => Open {} 2 => Complete {} 3 => Failed { why } });

impl Cursor {
    /// The start of a scan.
    pub const START: Self = Self::At { place: Bytes::new() };
}

impl GroupCommand {
    /// Encodes the command.
    pub fn to_bytes(&self) -> Vec<u8> {
        to_bytes(VERSION, self)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// [`DecodeError`] if `bytes` is not an output of [`GroupCommand::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        from_bytes(VERSION, bytes)
    }
}

impl Field for Verdict {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.push(1),
            Self::Void(reason) => {
                out.push(2);
                reason.put(out);
            }
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.byte()? {
            1 => Ok(Self::Done),
            2 => Void::take(reader).map(Self::Void),
            kind => Err(DecodeError::UnknownTag { what: "kind", tag: kind }),
        }
    }
}
