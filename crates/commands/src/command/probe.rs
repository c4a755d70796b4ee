//! Probes: writes that are tried as reads, because they will probably change nothing
//! (docs/internals/pipelines.md).
//!
//! A probe has no request id, so it can never be logged. Its reply is an array with the write's
//! reply, or nil if the write must go through the log.

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};
use kontiki_values::Reply;

use crate::command::framework::declare::{CommandEncoding, Cost, Declared, ReadCommand, command};
use crate::command::import::is_following;
use crate::command::run::RunCommands;
use crate::command::txn::protocol::Reads;
use crate::command::{Parsed, Write};
use crate::{Access, Lookup};

pub(crate) const ENCODINGS: [CommandEncoding; 2] = [WriteProbe::ENCODING, ValidateReads::ENCODING];

command! {
    /// The probe of one write, whose completion record would be in `slot`.
    read 253: WriteProbe [command] { slot: Slot, command: RunCommands }
}

command! {
    /// The validation of a group's part of a probe's read set. Replies nil on a conflict, and
    /// otherwise with the keys' versions. `keys` also has those whose versions were queried.
    read 254: ValidateReads [keys] {
        keys: Vec<Bytes>,
        reads: Reads,
        /// See [`Part::valid_until`](crate::command::txn::protocol::Part::valid_until).
        valid_until: Option<LogTime>,
    }
}

impl WriteProbe {
    /// The reply of a probe whose write must go through the log.
    pub const DECLINED: Reply = Reply::Nil;

    /// Creates the probe of a write.
    pub fn new(slot: Slot, write: Write) -> Self {
        Self { slot, command: RunCommands(vec![Parsed::Write(write)]) }
    }

    /// Returns the write, unless the probe is malformed.
    pub fn write(&self) -> Option<&Write> {
        match &self.command.0[..] {
            [Parsed::Write(write)] => Some(write),
            _ => None,
        }
    }

    /// Returns the reply of a probe whose write has changed nothing.
    pub fn accepted(reply: Reply) -> Reply {
        Reply::Array(vec![reply])
    }
}

impl ReadCommand for WriteProbe {
    /// Declines. The state machine or the leader intercepts the probes that it can execute.
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Self::DECLINED)
    }

    /// Returns `true`: whether a write has an effect may depend on the leader's clock.
    fn counts_down(&self) -> bool {
        true
    }
}

impl ValidateReads {
    pub(crate) fn new(reads: Reads, valid_until: Option<LogTime>) -> Self {
        let keys = reads.keys.iter().map(|(key, _)| key);
        let keys = keys.chain(reads.versions.iter().map(|(key, _)| key)).cloned().collect();
        Self { keys, reads, valid_until }
    }
}

impl ReadCommand for ValidateReads {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Reads { keys, versions, scripts, keyspace } = &self.reads;
        let live_version = |key| state.get_partial(key, Lookup::UNCOUNTED).map(|it| it.version);
        let is_valid = keyspace.is_none()
            && !is_following(state.import_epoch())
            && self.valid_until.is_none_or(|expiry| state.now() < expiry)
            && keys.iter().all(|(key, version)| live_version(key) == *version)
            && versions.iter().all(|(key, version)| state.version(key) == *version)
            && scripts.iter().all(|(sha1, is_cached)| state.script(sha1).is_some() == *is_cached);
        // Asking for a version also makes the read wait for the key's due fields.
        let version = |key: &Bytes| Reply::Integer(state.version(key).cast_signed());
        Ok(if is_valid {
            Reply::Array(self.keys.iter().map(version).collect())
        } else {
            Reply::Nil
        })
    }

    fn cost(&self) -> Cost {
        Cost::for_lookups(self.keys.len()).max(Cost::Value)
    }
}
