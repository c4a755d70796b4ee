//! One attempt's fenced write of an output, slot by slot.
//!
//! Invariants
//! - An attempt claims the output's mark with a compare-and-set on the version that it read before
//!   requesting the grant. If two attempts read the same version, only one claim succeeds. The mark
//!   lists all slots that any attempt may have written to.
//! - Each written slot has a fence key, which is created after the claim if it is missing. The
//!   attempt then checks that the job key still exists, and makes every write conditional on the
//!   fence key. Ending a job deletes the job key first, and then the fence keys in all slots that
//!   the marks list, so no write succeeds after the job ends.
//! - An attempt that takes over from another rolls back that one's undo logs, which also fences it
//!   off. The output therefore has the keys of one attempt only.
//! - The mark is set to done only after all slots are written.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Error, Op, Version, Versioned};
use kontiki_types::Slot;

use super::fence::{Fence, remove};
use super::mark::CommitMark;
use super::undo::{LogUpdate, UndoLog, roll_back_all, update_all, version_of};
use super::{WriteOutcome, is_transient, to_io_error};

/// The key versions that an attempt read before requesting the commit grant.
#[derive(Debug)]
pub(super) struct KeysWriter {
    fence: Fence,
    number: u32,
    mark: CommitMark,
    mark_version: Version,
    /// The slots that this attempt writes to.
    slots: BTreeSet<Slot>,
    logs: BTreeMap<Slot, UndoLog>,
}

impl KeysWriter {
    /// Reads the versions on which writes to `slots` will be conditional. `found` is the output's
    /// current mark, if any.
    pub(super) async fn prepare(
        client: &Client,
        fence: &Fence,
        number: u32,
        found: Option<&Versioned>,
        slots: BTreeSet<Slot>,
    ) -> io::Result<Self> {
        let mut mark = found.map(|found| CommitMark::decode(&found.value)).unwrap_or_default();
        mark.slots.extend(&slots);
        let logs = UndoLog::read(client, &fence.slot_keys(), number, &mark.slots).await?;
        Ok(Self {
            fence: fence.clone(),
            number,
            mark,
            mark_version: version_of(found),
            slots,
            logs,
        })
    }

    /// Claims the output. Must be called once, before the first write.
    pub(super) async fn claim(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        let is_first = self.mark_version == Version::ABSENT;
        if self.set_mark(client).await? == WriteOutcome::Superseded
            || self.create_fences(client).await? == WriteOutcome::Superseded
        {
            return Ok(WriteOutcome::Superseded);
        }
        if client.get(self.fence.key()).await.map_err(|error| to_io_error(&error))?.is_none() {
            // The job has ended, and its cleanup may have missed the keys that were just created. It
            // needs a mark that another attempt has used, to find that one's logs.
            let fences: Vec<Bytes> = self.logs.values().map(|log| log.fence.key.clone()).collect();
            remove(client, &fences).await?;
            if is_first {
                let key = self.fence.mark_key(self.number);
                let own = Compare::version(&key, self.mark_version);
                let deleted = client.transaction([own], [Op::delete(key)]).await;
                deleted.map_err(|error| to_io_error(&error))?;
            }
            return Ok(WriteOutcome::Superseded);
        }
        if is_first {
            Ok(WriteOutcome::Written)
        } else {
            // In its own slots, this attempt's first write fences off the earlier one.
            roll_back_all(client, &mut self.logs, &self.slots).await
        }
    }

    /// Marks the output as done.
    pub(super) async fn finish(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        self.mark.is_done = true;
        self.set_mark(client).await
    }

    async fn set_mark(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        let mark = self.fence.mark_key(self.number);
        match client.put_if_version(&mark, self.mark.encode(), self.mark_version).await {
            Ok(version) => {
                self.mark_version = version;
                Ok(WriteOutcome::Written)
            }
            Err(Error::VersionMismatch { .. }) => Ok(WriteOutcome::Superseded),
            // The outcome is unknown. The caller finds out by reading the mark again.
            Err(error) if is_transient(&error) => Ok(WriteOutcome::Superseded),
            Err(error) => Err(to_io_error(&error)),
        }
    }

    /// Creates the per-slot fence keys that no other output has created yet.
    async fn create_fences(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        let is_per_slot = self.fence.is_per_slot();
        let create = |_, log: &UndoLog| -> Option<LogUpdate> {
            if !is_per_slot || log.fence.version != Version::ABSENT {
                return None;
            }
            let (client, mut log) = (client.clone(), log.clone());
            Some(Box::pin(async move {
                log.fence.version =
                    match client.put_if_version(&log.fence.key, "", Version::ABSENT).await {
                        Ok(version) | Err(Error::VersionMismatch { version }) => version,
                        Err(error) if is_transient(&error) => return Ok(None),
                        Err(error) => return Err(to_io_error(&error)),
                    };
                Ok(Some(log))
            }))
        };
        update_all(&mut self.logs, create).await
    }

    /// Creates a batch of keys.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> io::Result<WriteOutcome> {
        let mut by_slot: BTreeMap<Slot, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for (key, value) in pairs {
            by_slot.entry(self.fence.slot_of(&key)).or_default().push((key, value));
        }
        if !by_slot.keys().all(|slot| self.logs.contains_key(slot)) {
            return Err(io::Error::other("the output's file has changed since it was prepared"));
        }
        let create = |slot, log: &UndoLog| -> Option<LogUpdate> {
            let (pairs, client, mut log) = (by_slot.remove(&slot)?, client.clone(), log.clone());
            Some(Box::pin(async move {
                Ok((log.create(&client, pairs).await? == WriteOutcome::Written).then_some(log))
            }))
        };
        update_all(&mut self.logs, create).await
    }
}
