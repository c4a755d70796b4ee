//! Checkpoints within an entry, for applying huge transactions and flushes of old cluster versions
//! in bounded memory.
//!
//! A transaction or script that was logged without a [budget](kontiki_commands::budget) may write
//! gigabytes, and its effects must be preserved. The machine commits such an entry in parts, each
//! with a checkpoint row that records the number of completed commands. The applied index stays at
//! the previous entry. After a crash, the entry is replayed and resumes after those commands.
//!
//! Clients never observe a partial entry: it is committed, so every read waits until it is fully
//! applied. Snapshots include the checkpoint row, and their receivers resume the same way.

use bytes::Bytes;
use kontiki_commands::budget::{Budget, Scope, Usage};
use kontiki_commands::command::{Parsed, Write};
use kontiki_types::LogTime;
use kontiki_types::{ClientId, Index, LogId, Seq};
use kontiki_values::encoding::Cursor;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Reply, Store, layout};

use super::Machine;
use crate::MachineError;

/// The overlay size that triggers a checkpoint. No write with a budget reaches it.
const OVERLAY_BYTES_MAX: u64 = 160 << 20;

const REPLY_LOST: &str =
    "ERR the transaction took effect, but its reply was lost in a restart of the node";

/// The progress within the current entry.
#[derive(Debug, Default)]
pub(super) struct EntryProgress {
    /// The entry before the current one.
    pub(super) previous: LogId,
    /// The low-water mark raised by the current write, if it is not in the delta log yet.
    pub(super) raised_low: Option<(ClientId, Seq)>,
    /// The stored checkpoint: an entry's index and its number of completed commands.
    stored: Option<(Index, u64)>,
}

impl EntryProgress {
    pub(super) fn open(store: &impl Store) -> Result<Self, MachineError> {
        let Some(row) = store.get(&layout::CHECKPOINT)? else { return Ok(Self::default()) };
        let row = row.into_bytes();
        let mut cursor = Cursor::new(&row);
        Ok(Self { stored: Some((Index(cursor.u64()?), cursor.u64()?)), ..Self::default() })
    }

    /// Returns the number of commands of this entry that are already committed, or `None` if it has
    /// no checkpoint.
    pub(super) fn completed_commands(&self, index: Index) -> Option<u64> {
        self.stored.filter(|(entry, _)| *entry == index).map(|(_, completed)| completed)
    }
}

impl<S: Store> Machine<S> {
    /// Executes a transaction that has no budget.
    pub(super) fn exec_unbudgeted(
        &mut self,
        watched: Vec<(Bytes, u64)>,
        commands: &[Parsed],
    ) -> Result<Reply, MachineError> {
        let resumed = self.progress.completed_commands(self.current_index);
        if resumed.is_none() {
            // Validate the watched keys with an empty transaction. A resumed entry has already
            // passed this check.
            let check = Write::Exec { watched, commands: Vec::new() };
            if self.within_budget(None, &check, |batch| check.execute(batch))?
                == Ok(Reply::NilArray)
            {
                return Ok(Reply::NilArray);
            }
        }
        let usage = Usage::new(Budget::STANDARD, Scope::Unbudgeted);
        let mark = usage.meter().begin(true);
        let mut replies = Vec::new();
        for (completed, command) in (1..).zip(commands).skip(resumed.unwrap_or(0) as usize) {
            let mut batch = self.batch();
            batch.meter = usage.meter();
            replies.push(match command {
                Parsed::Read(read) => read.execute(&batch),
                Parsed::Write(write) => write.execute(&mut batch),
            });
            batch.error.take().map_or(Ok(()), Err)?;
            self.checkpoint_if_large(completed)?;
        }
        self.effort = self.effort.saturating_add(usage.effort());
        Ok(match resumed {
            Some(_) => Reply::Error(Bytes::from_static(REPLY_LOST.as_bytes())),
            None => usage.meter().finish(mark, Reply::Array(replies)),
        })
    }

    /// Commits the first `completed` commands of the current entry, if their effects are large.
    pub(super) fn checkpoint_if_large(&mut self, completed: u64) -> Result<(), MachineError> {
        if self.overlay.bytes_put().min(self.overlay.dirty_bytes() as u64) <= OVERLAY_BYTES_MAX {
            return Ok(());
        }
        self.checkpoint(completed)
    }

    /// Executes a `FLUSHDB` that deletes key by key, and commits it in parts. Returns `None` for any
    /// other write. It must be the first of its entry, which then simply repeats it after a crash.
    #[inline]
    pub(super) fn flush_in_parts(
        &mut self,
        write: &Write,
        now: LogTime,
    ) -> Result<Option<Reply>, MachineError> {
        let Write::InDatabase { database, write: inner } = write else { return Ok(None) };
        let is_flush =
            matches!(**inner, Write::Data(_) | Write::FlushSlots { .. }) && inner.leaves_garbage();
        if !is_flush || self.rules().lazy_flush() {
            return Ok(None);
        }
        let mut cursor = ScanPosition::START;
        loop {
            let mut batch = self.batch();
            (batch.now, batch.flush_cursor) = (now, Some(cursor));
            batch.database.set(Some(*database));
            let reply = batch.other_databases_have_keys().then(|| inner.execute(&mut batch));
            batch.error.take().map_or(Ok(()), Err)?;
            let Some(next) = batch.flush_cursor.filter(|_| reply.is_some()) else {
                return Ok(reply);
            };
            cursor = next;
            self.checkpoint(0)?;
        }
    }

    fn checkpoint(&mut self, completed: u64) -> Result<(), MachineError> {
        if let Some((client, low)) = self.progress.raised_low.take() {
            self.delta_log.log_low_mark(client, low, self.tables.log_time);
        }
        let row = [self.current_index.0.to_be_bytes(), completed.to_be_bytes()].concat();
        self.overlay.put(layout::CHECKPOINT, row);
        self.progress.stored = Some((self.current_index, completed));
        self.commit_at(self.progress.previous)
    }

    /// Deletes the checkpoint of the entry that has just been applied, if it has one.
    pub(super) fn end_entry(&mut self, entry: LogId) {
        if self.progress.stored.is_some() {
            self.overlay.delete(layout::CHECKPOINT);
        }
        self.progress = EntryProgress { previous: entry, ..EntryProgress::default() };
    }
}
