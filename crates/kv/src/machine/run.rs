//! Execution of [runs](kontiki_commands::command::run). A run ends before any command that cannot
//! execute at once and cheaply, and its gateway then sends that command alone. A
//! [read round](kontiki_commands::command::read_round) skips such a read, and continues.

use bytes::Bytes;
use kontiki_commands::Access as _;
use kontiki_commands::budget::{Budget, Scope, Usage};
use kontiki_commands::command::read_round::{ReadRound, RoundAnswer};
use kontiki_commands::command::run::{Prefix, ReadRun, WriteRun};
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, LogTime};
use kontiki_values::{Reply, Store};

use super::Machine;
use super::warm::Intent;
use crate::query::QueryView;
use crate::state::overlay::WARMED_KEYS_MAX;
use crate::{MachineError, QueryAnswer, expiry};

struct ExecutedRead {
    reply: Reply,
    effort: u64,
    /// The earliest expiry of a key that the read found alive.
    valid_until: u64,
}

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
            // This loop serves pipelined reads, so it does not move replies through `execute_admitted`.
            let usage = Usage::new(self.read_budget, Scope::Query);
            let view = QueryView { meter: usage.meter(), ..self.view(clock) };
            let lookups = self.query_lookups.counts();
            let reply = read.execute(&view);
            if run.with_versions {
                valid_until = valid_until.min(view.valid_until.get());
                read.each_version(&view, |it| versions.push(Reply::Integer(it.cast_signed())));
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

    /// Answers a round. Its reads are decoded a few at a time, so that they stay in the CPU's caches.
    #[inline(never)]
    pub(super) fn query_round(
        &self,
        round: &ReadRound,
        clock: LogTime,
    ) -> Result<QueryAnswer, MachineError> {
        let mut answer = RoundAnswer::new(round, self.log_time());
        let (mut reads, mut versions) = (round.decode(), Vec::new());
        let mut chunk: Vec<Read> = Vec::with_capacity(WARMED_KEYS_MAX);
        // At log time, no key is due.
        let stale = self.view(self.log_time());
        loop {
            let mut keys = 0;
            chunk.clear();
            while keys < WARMED_KEYS_MAX
                && let Some(read) = reads.next()
            {
                let before = keys;
                read.each_key(&mut |_| keys += 1);
                keys = keys.max(before + 1);
                chunk.push(read);
            }
            if chunk.is_empty() || answer.is_full() {
                break;
            }
            self.warm(|visit| chunk.iter().for_each(|read| read.each_key(visit)), Intent::Read);
            for read in &chunk {
                match round.is_first_phase {
                    true => read.each_version(&stale, |version| answer.push_version(version)),
                    false => self.execute_or_skip(read, clock, &mut versions, &mut answer)?,
                }
            }
        }
        match stale.error.take().or_else(|| self.page_failure()) {
            Some(error) => Err(error),
            None => Ok(QueryAnswer::Reply(answer.into_reply())),
        }
    }

    /// Executes a read of a round, unless it would wait or is expensive. `versions` is a scratch buffer.
    #[inline]
    fn execute_or_skip(
        &self,
        read: &Read,
        clock: LogTime,
        versions: &mut Vec<u64>,
        answer: &mut RoundAnswer,
    ) -> Result<(), MachineError> {
        let is_admitted = match injected(InjectedBug::RoundPassesLocks) {
            true => self.state.reject_if_closed(read).is_none(),
            false => self.admit_read(read, clock).is_ok(),
        };
        let lookups = self.query_lookups.counts();
        versions.clear();
        if is_admitted
            && !answer.is_full()
            && !ReadRound::is_placeholder(read)
            && !self.is_long_read(read, clock)
            && let Some(ExecutedRead { reply, effort, valid_until }) =
                self.execute_admitted(read, clock, |version| versions.push(version))?
        {
            if !answer.push(&reply, effort, valid_until, versions) {
                self.query_lookups.undo(lookups);
            }
        } else {
            answer.skip();
        }
        Ok(())
    }

    /// Executes a read of a round, and passes its keys' versions to `on_version`. Returns
    /// `None` if the read must wait for a tick.
    #[inline(always)]
    fn execute_admitted(
        &self,
        read: &Read,
        clock: LogTime,
        on_version: impl FnMut(u64),
    ) -> Result<Option<ExecutedRead>, MachineError> {
        let usage = Usage::new(self.read_budget, Scope::Query);
        let view = QueryView { meter: usage.meter(), ..self.view(clock) };
        let lookups = self.query_lookups.counts();
        let (reply, valid_until) = (read.execute(&view), view.valid_until.get());
        read.each_version(&view, on_version);
        view.error.take().map_or(Ok(()), Err)?;
        if view.needs_tick.get() {
            self.query_lookups.undo(lookups);
            return Ok(None);
        }
        Ok(Some(ExecutedRead { reply, effort: usage.effort(), valid_until }))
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
