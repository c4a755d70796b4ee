//! The log payload of [speculatively executed](crate::Speculation) writes: their read set and
//! effects.

use bytes::Bytes;
use kontiki_types::codec::{Field, fields};
use kontiki_types::{ClientId, GroupId, Index, LogTime, Seq, Slot};
use kontiki_values::checksum::hash64;
use kontiki_values::codec::decode_exact;
use kontiki_values::encoding::BadBytes;
use kontiki_values::reply::Reply;

use crate::Precondition;
use crate::command::txn::writes::Assign;
use crate::command::{Parsed, Write};
use crate::write_request::WriteRequest;

/// The initial capacity of a temporary buffer for encoded effects. Most then need no reallocation.
pub(crate) const SCRATCH_BYTES: usize = 512;

/// The read set and effects of a batch of writes. The batch is applied atomically, or not at all.
#[derive(Clone, Debug, PartialEq)]
pub struct ScriptEffects {
    /// The log time at which the writes were executed.
    pub now: LogTime,
    /// The index that this entry must directly follow, if the writes depend on the whole state.
    pub directly_after: Option<Index>,
    /// The read set: each key with its version, or `None` if it was absent.
    pub keys: Vec<(Bytes, Option<u64>)>,
    /// The results of version queries ([`Access::version`](crate::Access::version)).
    pub versions: Vec<(Bytes, u64)>,
    /// The script cache lookups: each SHA-1, and whether it was found.
    pub scripts: Vec<(Bytes, bool)>,
    /// The writes, in execution order.
    pub runs: Vec<Run>,
}

/// One speculatively executed write, with its effects and reply.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    /// The client of the [`WriteRequest`].
    pub client: ClientId,
    /// The sequence number of the [`WriteRequest`].
    pub seq: Seq,
    /// The low-water mark of the [`WriteRequest`].
    pub low: Seq,
    /// The deadline of the [`WriteRequest`].
    pub deadline: LogTime,
    /// The precondition of the [`WriteRequest`].
    pub precondition: Option<Precondition>,
    /// The completion record's slot, from the [`WriteRequest`].
    pub slot: Slot,
    /// The digest of the requested command. The effects cannot identify a retry, since each attempt
    /// may have different ones.
    pub digest: u64,
    /// The commands that modified the state.
    pub commands: Vec<Write>,
    /// The reply.
    pub reply: Reply,
}

impl Run {
    pub(crate) fn new(request: &WriteRequest, commands: Vec<Write>, reply: Reply) -> Self {
        let &WriteRequest { client, seq, low, deadline, precondition, slot, ref command } = request;
        let digest = hash64(0, command);
        Self { client, seq, low, deadline, precondition, slot, digest, commands, reply }
    }

    /// Returns whether the write has changed anything. A transaction of reads has not, but an empty one
    /// stands for changes in other groups.
    pub fn has_effects(&self) -> bool {
        self.commands.iter().any(|write| match write {
            Write::Exec { commands, .. } if !commands.is_empty() => {
                commands.iter().any(|command| matches!(command, Parsed::Write(_)))
            }
            _ => true,
        })
    }

    /// Returns the run's approximate size in the log without its commands, and checks that replicas
    /// can decode it and its `remote` effects.
    ///
    /// A script can build values that no parser produces, and an undecodable entry stops every
    /// replica.
    pub(crate) fn checked_bytes(&self, remote: &[(GroupId, Write)]) -> Result<usize, BadBytes> {
        const FIXED_BYTES: usize = 80;
        let mut bytes = Vec::with_capacity(SCRATCH_BYTES);
        self.reply.put(&mut bytes);
        let reply_bytes = bytes.len();
        // Whole values may be huge, and always decode.
        let commands = self.commands.iter().chain(remote.iter().map(|(_, write)| write));
        let commands = commands.filter(|write| write.data::<Assign>().is_none());
        (commands.clone().count() as u64).put(&mut bytes);
        commands.for_each(|write| write.put(&mut bytes));
        decode_exact::<(Reply, Vec<Write>)>(&bytes.into(), "its effects or its reply")?;
        Ok(reply_bytes + FIXED_BYTES)
    }
}

impl ScriptEffects {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    /// Decodes the payload of a [`Commit`](crate::command::txn::protocol::Commit).
    ///
    /// # Errors
    /// [`BadBytes`] for malformed input.
    pub fn decode(bytes: &Bytes) -> Result<Self, BadBytes> {
        decode_exact(bytes, "script effects")
    }
}

fields!(ScriptEffects { now, directly_after, keys, versions, scripts, runs });
fields!(Run { client, seq, low, deadline, precondition, slot, digest, commands, reply });
