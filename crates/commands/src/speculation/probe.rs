//! The execution of [probes](crate::command::probe). A write changes nothing if its speculative
//! execution has no effects. Messages, cached scripts and logged accesses are effects too.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{ClientId, GroupId, Index, LogTime, Seq, Slot};
use kontiki_values::Reply;

use super::{Base, Interpreter, Plan, Speculation};
use crate::command::probe::{ValidateReads, WriteProbe};
use crate::command::scripting::scripts::{Eval, Missing};
use crate::command::txn::encoding::decode_field;
use crate::command::txn::protocol::{Part, Reads};
use crate::{Access, Proposal, ScriptEffects, WriteRequest};

/// The most bytes of a probe's reply and read set. A larger write gains little from skipping the log.
const BYTES_MAX: usize = 1 << 20;

/// A state that cannot change during the execution.
pub(super) struct Pinned<'a>(pub(super) &'a dyn Access);

impl Base for Pinned<'_> {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        look(self.0, Index(0));
        true
    }

    fn is_quick(&self) -> bool {
        true
    }

    fn is_pinned(&self) -> bool {
        true
    }
}

/// The interpreter of the apply stage, which runs no scripts.
pub(super) struct NoScripts;

impl Interpreter for NoScripts {
    fn run(&mut self, _: &Eval, speculation: &mut Speculation<'_>) -> Reply {
        speculation.defer();
        Reply::Nil
    }
}

/// Returns the header that an execution needs. Its id belongs to no client, and is never logged.
fn anonymous_request(slot: Slot) -> WriteRequest {
    let (client, seq, deadline) = (ClientId::default(), Seq(1), LogTime(0));
    WriteRequest {
        client,
        seq,
        low: seq,
        deadline,
        precondition: None,
        slot,
        command: Bytes::new(),
    }
}

impl WriteProbe {
    /// Executes a probe without scripts against one group's state, and returns its reply.
    pub fn execute_on(&self, state: &dyn Access) -> Reply {
        let Some(write) = self.write() else { return Self::DECLINED };
        let (base, interpreter) = (Pinned(state), &mut NoScripts);
        let mut speculation = Speculation::new(&base, interpreter, state.now());
        let bytes = speculation.speculate(&anonymous_request(self.slot), write, usize::MAX);
        match speculation.batch.runs.pop().filter(|_| bytes.is_ok_and(|it| it <= BYTES_MAX)) {
            Some(run) if run.commands.is_empty() && Missing::read(&run.reply).is_none() => {
                state.count_lookups(speculation.hits.get(), speculation.misses.get());
                Self::accepted(run.reply)
            }
            _ => Self::DECLINED,
        }
    }

    /// Returns the input for [`execute_batch`](super::execute_batch). Its plan must not be committed.
    pub fn to_proposal(&self) -> Option<Bytes> {
        let mut command = Vec::new();
        self.write().filter(|write| !write.has_unseeded_call())?.encode(&mut command);
        Some(Proposal::encode_write(anonymous_request(self.slot), &command))
    }
}

impl Plan {
    /// Returns the reply of the batch's only write, and the reads that validate it in each group.
    /// Returns `None` if the write must be logged. `own` is the group that has executed it.
    pub fn without_effects(
        &self,
        own: GroupId,
    ) -> Option<(Reply, BTreeMap<GroupId, ValidateReads>)> {
        let parts = self.participants.values().chain([&self.own]);
        let is_large = parts.map(|part| part.payload.len()).sum::<usize>() > BYTES_MAX;
        // Scripts seed `math.random` with `TIME`. Keeping only the executions without effects would
        // bias them.
        if is_large || self.has_read_time {
            return None;
        }
        let ScriptEffects { keys, versions, scripts, mut runs, .. } =
            ScriptEffects::decode(&self.own.payload).ok()?;
        let run = runs.pop().filter(|run| run.commands.is_empty())?;
        let mut parts = vec![(own, Reads { keys, versions, scripts, keyspace: self.keyspace })];
        for (group, part) in &self.participants {
            let Part { reads, writes, .. } = decode_field(&part.payload).ok()?;
            parts.push((*group, writes.is_empty().then_some(reads)?));
        }
        // An aborted script drops its read set, and its state may have been stale.
        let is_unchecked_error =
            matches!(run.reply, Reply::Error(_)) && parts.iter().all(|(_, it)| it.keys.is_empty());
        if is_unchecked_error
            || Missing::read(&run.reply).is_some()
            || parts.iter().any(|(_, reads)| reads.keyspace.is_some())
        {
            return None;
        }
        let valid_until =
            self.participants.values().chain([&self.own]).find_map(|it| it.valid_until);
        let validate = |(group, reads)| (group, ValidateReads::new(reads, valid_until));
        Some((run.reply, parts.into_iter().map(validate).collect()))
    }
}
