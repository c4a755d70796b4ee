//! Speculative execution of a [run](crate::command::run).
//!
//! Each command executes as a write of its own, with its own budget and `maxmemory` check. Those that
//! succeed are merged under the run's request id.

use bytes::Bytes;
use kontiki_values::Reply;

use super::{Speculation, SpeculationFailure};
use crate::budget::{Budget, reply_weight};
use crate::command::run::{Prefix, REPLY_BYTES_MAX, WriteRun};
use crate::command::scripting::scripts::Missing;
use crate::command::txn::locks::{Footprint, KEYS_MAX};
use crate::command::{Parsed, Write};
use crate::{Run, WriteRequest};

impl Speculation<'_> {
    /// Executes a prefix of a run. Returns its approximate size in the log.
    pub(super) fn speculate_run(
        &mut self,
        request: &WriteRequest,
        run: &WriteRun,
        bytes_max: usize,
    ) -> Result<usize, SpeculationFailure> {
        let header = WriteRequest { command: Bytes::new(), ..*request };
        let (mut prefix, mut footprint) = (Prefix::default(), Footprint::default());
        let (mut effects, mut bytes) = (Vec::new(), 0);
        for command in &run.commands.0 {
            match self.speculate_in_run(&header, command, bytes_max.saturating_sub(bytes)) {
                Ok(more) => bytes += more,
                // Another attempt or another batch can do better than an empty prefix.
                Err(failure @ SpeculationFailure::Stale) if prefix.is_empty() => {
                    self.footprint = footprint;
                    return Err(failure);
                }
                Err(failure @ SpeculationFailure::NotAlone)
                    if prefix.is_empty() && !self.batch.runs.is_empty() =>
                {
                    self.footprint = footprint;
                    return Err(failure);
                }
                Err(_) => break,
            }
            let Run { commands, reply, .. } = self.batch.runs.pop().expect("it was just added");
            let reply = unwrap(reply);
            prefix.push(if matches!(command, Parsed::Read(_)) { unwrap(reply) } else { reply }, 0);
            effects.extend(commands);

            footprint.extend(&self.footprint);
            if prefix.is_full() {
                break;
            }
        }
        self.footprint = footprint;
        self.batch.runs.push(Run::new(request, effects, prefix.into_reply()));
        Ok(bytes)
    }

    fn speculate_in_run(
        &mut self,
        header: &WriteRequest,
        command: &Parsed,
        bytes_max: usize,
    ) -> Result<usize, SpeculationFailure> {
        let (write, reply_bytes_max) = match command {
            Parsed::Write(write) => (write, REPLY_BYTES_MAX as u64 / 2),
            Parsed::Read(_) => (
                &Write::Exec { watched: Vec::new(), commands: vec![command.clone()] },
                Budget::LOGGED_READ_BYTES,
            ),
        };
        self.run_reply_bytes_max = Some(reply_bytes_max);
        let result = self.speculate(header, write, bytes_max);
        self.run_reply_bytes_max = None;
        result
    }

    /// Checks that the command just executed, on up to `keys` keys, may be part of its run, if it has
    /// one. Returns its reply, nested as deeply as it will be in the log.
    pub(super) fn fit_into_run(
        &self,
        reply: Reply,
        keys: usize,
    ) -> Result<Reply, SpeculationFailure> {
        let Some(reply_bytes_max) = self.run_reply_bytes_max else { return Ok(reply) };
        let locks = self.batch.reads.keys.len() + self.batch.changes.len() + keys;
        let fits = self.footprint.weight() < KEYS_MAX
            && locks <= KEYS_MAX
            && reply_weight(&reply) <= reply_bytes_max
            && Missing::read(&reply).is_none();
        fits.then(|| Reply::Array(vec![reply])).ok_or(SpeculationFailure::NotAlone)
    }
}

/// Returns the only element of an array, or the error that has replaced the array.
fn unwrap(reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut replies) if replies.len() == 1 => replies.swap_remove(0),
        error => error,
    }
}
