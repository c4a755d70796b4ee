//! Execution of [runs](kontiki_commands::command::run). A run ends before any command that cannot
//! execute at once and cheaply, and its gateway then sends that command alone.

use bytes::Bytes;
use kontiki_commands::Access as _;
use kontiki_commands::budget::{Budget, Scope, Usage};
use kontiki_commands::command::run::{Prefix, ReadRun, WriteRun};
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_types::{Index, LogTime};
use kontiki_values::{Reply, Store};

use super::Machine;
use super::warm::Intent;
use crate::query::QueryView;
use crate::{MachineError, QueryAnswer, expiry};

impl<S: Store> Machine<S> {
    /// Applies a prefix of a run, and returns its replies.
    pub(super) fn apply_run(&mut self, run: &WriteRun) -> Result<Reply, MachineError> {
        let mut prefix = Prefix::new(run.commands.0.len());
        for (position, command) in run.commands.0.iter().enumerate() {
            self.warm_run(&run.commands.0, position, Intent::Write);
            if prefix.is_full() || !self.state.is_accessible(command) {
                break;
            }
            // Where the apply batch began differs between replicas, so count from zero.
            let earlier = std::mem::take(&mut self.progress.effort);
            let reply = match command {
                Parsed::Read(read) => self.read_in_run(read)?,
                Parsed::Write(write) => self.write_in_run(write)?,
            };
            let effort = self.progress.effort;
            self.progress.effort = earlier.saturating_add(effort);
            let Some(reply) = reply else { break };
            prefix.push(reply, effort);
        }
        // Expiry must keep up with the commands, not with the entries.
        self.outbox.watched_keys.writer = None;
        self.batch().expire(expiry::PER_WRITE.max(run.commands.0.len()))?;
        Ok(prefix.into_reply())
    }

    pub(super) fn write_in_run(&mut self, write: &Write) -> Result<Option<Reply>, MachineError> {
        if write.covers_keyspace() || !self.has_valid_keys(write) {
            return Ok(None);
        }
        if self.state.tables.import.is_following()
            && let Some(refusal) = write.import_refusal(self.import_epoch())
        {
            return Ok(Some(refusal));
        }
        self.within_budget(Some(Budget::IN_RUN), write, |batch| write.execute(batch))
            .map(Result::ok)
    }

    fn read_in_run(&mut self, read: &Read) -> Result<Option<Reply>, MachineError> {
        if let Some(refusal) = read.import_refusal(self.import_epoch()) {
            return Ok(Some(refusal));
        }
        let usage = Usage::new(Budget::LOGGED_READ, Scope::Query);
        let lookups = self.applied_lookups.counts();
        let mut batch = self.batch();
        batch.meter = usage.meter();
        let reply = read.execute(&batch);
        batch.error.take().map_or(Ok(()), Err)?;
        self.progress.spend(usage.effort());
        if usage.meter().is_aborted() {
            self.applied_lookups.undo(lookups);
            return Ok(None);
        }
        Ok(Some(reply))
    }

    /// Executes a prefix of a run of reads. Only its first read waits for a lock or a tick, and may
    /// pass the locks taken after `waiting_since`: a later one could go back in time by doing so.
    pub(super) fn query_run(
        &self,
        run: &ReadRun,
        waiting_since: Option<Index>,
        clock: LogTime,
    ) -> Result<QueryAnswer, MachineError> {
        let (mut prefix, mut versions) = (Prefix::new(run.reads.len()), Vec::new());
        let mut valid_until = u64::MAX;
        for (position, read) in run.iter().enumerate() {
            self.warm_run(&run.reads, position, Intent::Read);
            let admitted = match waiting_since.filter(|_| prefix.is_empty()) {
                Some(since) => self.admit_read(&read.clone().waiting_since(since), clock).map(drop),
                None => self.admit_read(read, clock).map(drop),
            };
            match admitted {
                Ok(()) if !prefix.is_full() && !self.is_long_read(read, clock) => {}
                // A refusal answers one read, which the gateway then sends on its own.
                Err(QueryAnswer::Reply(_)) => break,
                // Keys in many slots may never all be unlocked. A snapshot read copes with that.
                Err(locked)
                    if prefix.is_empty()
                        && read.slot().is_some()
                        && self.state.reject_if_closed(read).is_none() =>
                {
                    return Ok(locked);
                }
                _ => break,
            }
            let usage = Usage::new(self.read_budget, Scope::Query);
            let view = QueryView { meter: usage.meter(), ..self.view(clock) };
            let lookups = self.query_lookups.counts();
            let reply = read.execute(&view);
            if run.with_versions {
                valid_until = valid_until.min(view.valid_until.get());
                read.push_versions(&view, &mut versions);
            }
            view.error.take().map_or(Ok(()), Err)?;
            if view.needs_tick.get() {
                self.query_lookups.undo(lookups);
                if prefix.is_empty() {
                    return Ok(QueryAnswer::Due);
                }
                break;
            }
            prefix.push(reply, usage.effort());
        }
        let mut answer = vec![prefix.into_reply(), Reply::Array(versions)];
        if run.with_versions {
            self.append_window(&mut answer, valid_until);
        }
        self.page_failure().map_or(Ok(QueryAnswer::Reply(Reply::Array(answer))), Err)
    }

    /// Returns whether a read would be [offloaded](Machine::query_or_offload).
    fn is_long_read(&self, read: &Read, clock: LogTime) -> bool {
        if read.long_from() == usize::MAX {
            return false;
        }
        let (view, lookups, mut bytes) = (self.view(clock), self.query_lookups.counts(), 0);
        read.each_key(&mut |key: &Bytes| {
            bytes += view.get(key).map_or(0, |record| record.value.weight());
        });
        let is_long = bytes >= read.long_from() && !read.is_short(&view);
        self.query_lookups.undo(lookups);
        is_long
    }
}
