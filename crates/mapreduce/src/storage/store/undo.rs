//! The undo log of one output in one slot, which records the keys that the output has created.
//!
//! ```text
//! FENCE-OUTPUT-log    the head: the number of entries, in decimal
//! FENCE-OUTPUT-logN   entry N: for each key, its length (4 bytes), its value's checksum (8), the key
//! ```
//! A batch of keys is written atomically with its entry, on the condition that none of them exists. A
//! rollback deletes the keys whose values are unchanged. Both are conditional on the versions of the fence
//! key and the head, and update the head, which fences off any other attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Op, OpResult, Version, Versioned};
use kontiki_types::Slot;
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

use super::{WriteOutcome, is_transient, repeat_batch, to_io_error};
use crate::error::KeyConflict;

/// The target size of one transaction, which is far below the entry size limit.
const TXN_BYTES: usize = 512 << 10;
/// The maximum number of keys per transaction.
const TXN_KEYS: usize = 512;
/// The number of slots written concurrently. More would queue on a busy store until they time out.
const CONCURRENT_SLOTS_MAX: usize = 64;
/// The number of slots whose versions are read in one request.
const READ_BATCH_SLOTS: usize = 256;

/// An undo log, as of the versions at which it was read or last written.
#[derive(Clone, Debug)]
pub(super) struct UndoLog {
    pub(super) fence: Compare,
    head: Compare,
    length: u64,
}

impl UndoLog {
    /// Reads the logs of `output` in `slots`, whose fence keys are among `fence_keys`.
    pub(super) async fn read(
        client: &Client,
        fence_keys: &[Bytes],
        output: u32,
        slots: &BTreeSet<Slot>,
    ) -> io::Result<BTreeMap<Slot, Self>> {
        let keys = slots.iter().filter_map(|slot| {
            let fence = fence_keys.get(usize::from(slot.get()))?;
            let head = Bytes::from([fence, format!("-{output}-log").as_bytes()].concat());
            Some((*slot, [fence.clone(), head]))
        });
        let mut logs = BTreeMap::new();
        for chunk in keys.collect::<Vec<_>>().chunks(READ_BATCH_SLOTS) {
            let gets = chunk.iter().flat_map(|(_, keys)| keys).map(Op::get);
            let results = repeat_batch(client, gets.collect()).await?;
            let mut values = results.into_iter().map(value_of);
            for (slot, [fence, head]) in chunk {
                let fence = Compare::version(fence, version_of(values.next().flatten().as_ref()));
                let value = values.next().flatten();
                let head = Compare::version(head, version_of(value.as_ref()));
                let length = value.and_then(|it| std::str::from_utf8(&it.value).ok()?.parse().ok());
                logs.insert(*slot, Self { fence, head, length: length.unwrap_or(0) });
            }
        }
        Ok(logs)
    }

    fn entry_key(&self, number: u64) -> Bytes {
        [&self.head.key, number.to_string().as_bytes()].concat().into()
    }

    /// Returns the log's own keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = Bytes> {
        (0..self.length).map(|number| self.entry_key(number)).chain([self.head.key.clone()])
    }

    /// Creates keys.
    ///
    /// # Errors
    /// Fails with [`KeyConflict`] if one exists, or is repeated.
    pub(super) async fn create(
        &mut self,
        client: &Client,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> io::Result<WriteOutcome> {
        let mut pairs = pairs.into_iter().peekable();
        while pairs.peek().is_some() {
            let (mut ops, mut keys, mut entry, mut bytes) = (vec![], BTreeSet::new(), vec![], 0);
            while bytes < TXN_BYTES
                && keys.len() < TXN_KEYS
                && let Some((key, value)) = pairs.next()
            {
                if !keys.insert(key.clone()) {
                    return Err(KeyConflict::new(&key).into());
                }
                // The key is also in the condition and in the entry.
                bytes += 3 * key.len() + value.len();
                entry.extend((key.len() as u32).to_le_bytes());
                entry.extend(xxh3_64(&value).to_le_bytes());
                entry.extend_from_slice(&key);
                ops.push(Op::Set { key, value });
            }
            ops.push(Op::Set { key: self.entry_key(self.length), value: entry.into() });
            let absent = keys.iter().map(Compare::absent).collect();
            if self.commit(client, self.length + 1, absent, ops).await? == WriteOutcome::Superseded
            {
                return self.check_conflict(client, keys).await.map(|()| WriteOutcome::Superseded);
            }
        }
        Ok(WriteOutcome::Written)
    }

    /// Fails if a transaction was rejected because one of `keys` exists, and not because of the fence.
    async fn check_conflict(&self, client: &Client, keys: BTreeSet<Bytes>) -> io::Result<()> {
        for key in keys {
            if get_string(client, &key).await? == Some(None) {
                continue;
            }
            // The log is read last, since its own entry accounts for a key if it has changed.
            for guard in [&self.fence, &self.head] {
                let found = client.get(&guard.key).await.map_err(|error| to_io_error(&error))?;
                if version_of(found.as_ref()) != guard.version {
                    return Ok(());
                }
            }
            return Err(KeyConflict::new(&key).into());
        }
        Ok(())
    }

    /// Deletes the logged keys, except those that a client has changed, and empties the log.
    pub(super) async fn roll_back(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        if self.length == 0 {
            return self.commit(client, 0, Vec::new(), Vec::new()).await;
        }
        let mut outcome = WriteOutcome::Written;
        while self.length > 0 && outcome == WriteOutcome::Written {
            let key = self.entry_key(self.length - 1);
            let entry = client.get(&key).await.map_err(|error| to_io_error(&error))?;
            let entry = entry.map(|entry| entry.value).unwrap_or_default();
            let unchanged = unchanged_keys(client, &entry).await?;
            let keys = unchanged.iter().map(|it| it.key.clone()).chain([key]);
            let deletes = keys.map(|key| Op::Delete { key }).collect();
            outcome = self.commit(client, self.length - 1, unchanged, deletes).await?;
        }
        Ok(outcome)
    }

    /// Runs a fenced transaction, after which the log has `length` entries.
    async fn commit(
        &mut self,
        client: &Client,
        length: u64,
        mut compares: Vec<Compare>,
        mut ops: Vec<Op>,
    ) -> io::Result<WriteOutcome> {
        compares.extend([self.fence.clone(), self.head.clone()]);
        ops.push(Op::set(&self.head.key, length.to_string()));
        match client.transaction(compares, ops).await {
            Ok(Some(results)) => {
                if let Some(OpResult::Set(version)) = results.last() {
                    (self.head.version, self.length) = (*version, length);
                }
                Ok(WriteOutcome::Written)
            }
            Ok(None) => Ok(WriteOutcome::Superseded),
            // The outcome is unknown. The caller finds out by reading the log again.
            Err(error) if is_transient(&error) => Ok(WriteOutcome::Superseded),
            Err(error) => Err(to_io_error(&error)),
        }
    }
}

/// Returns the keys of a log entry that still have their logged values, with their versions.
async fn unchanged_keys(client: &Client, mut entry: &[u8]) -> io::Result<Vec<Compare>> {
    let mut logged = Vec::new();
    while let Some((length, rest)) = entry.split_first_chunk()
        && let Some((checksum, rest)) = rest.split_first_chunk()
        && let Some((key, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)
    {
        logged.push((key, u64::from_le_bytes(*checksum)));
        entry = rest;
    }
    let gets: Vec<Op> = logged.iter().map(|(key, _)| Op::get(key)).collect();
    let mut values = Vec::new();
    match client.batch(gets).await {
        Ok(results) => values.extend(results.into_iter().map(value_of)),
        // A key of another type fails the whole batch.
        Err(_) => {
            for (key, _) in &logged {
                values.push(get_string(client, key).await?.flatten());
            }
        }
    }
    let unchanged = logged.into_iter().zip(values).filter_map(|((key, checksum), found)| {
        let found = found.filter(|found| xxh3_64(&found.value) == checksum)?;
        Some(Compare::version(key, found.version))
    });
    Ok(unchanged.collect())
}

/// Reads a key. Returns `None` if the store refuses, as it does for a key that is no string.
async fn get_string(client: &Client, key: &[u8]) -> io::Result<Option<Option<Versioned>>> {
    match client.get(key).await {
        Err(error) if is_transient(&error) => Err(to_io_error(&error)),
        result => Ok(result.ok()),
    }
}

pub(super) fn value_of(result: OpResult) -> Option<Versioned> {
    match result {
        OpResult::Get(found) => found,
        _ => None,
    }
}

pub(super) fn version_of(found: Option<&Versioned>) -> Version {
    found.map_or(Version::ABSENT, |found| found.version)
}

/// The pending update of one slot's log, which yields the log unless it was superseded.
pub(super) type LogUpdate = crate::runtime::BoxFuture<io::Result<Option<UndoLog>>>;

/// Runs concurrently the updates that `update` returns for `logs`.
pub(super) async fn update_all(
    logs: &mut BTreeMap<Slot, UndoLog>,
    mut update: impl FnMut(Slot, &UndoLog) -> Option<LogUpdate>,
) -> io::Result<WriteOutcome> {
    let calls: Vec<_> =
        logs.iter().filter_map(|(slot, log)| Some((*slot, update(*slot, log)?))).collect();
    let (mut calls, mut running) = (calls.into_iter(), JoinSet::new());
    let mut outcome = WriteOutcome::Written;
    loop {
        if running.len() < CONCURRENT_SLOTS_MAX
            && outcome == WriteOutcome::Written
            && let Some((slot, call)) = calls.next()
        {
            running.spawn(async move { (slot, call.await) });
            continue;
        }
        let Some(joined) = running.join_next().await else { return Ok(outcome) };
        let (slot, log) = joined.map_err(io::Error::other)?;
        match log? {
            Some(log) => drop(logs.insert(slot, log)),
            None => outcome = WriteOutcome::Superseded,
        }
    }
}

/// Rolls back all `logs`, except the empty ones of the slots in `skipped`.
pub(super) async fn roll_back_all(
    client: &Client,
    logs: &mut BTreeMap<Slot, UndoLog>,
    skipped: &BTreeSet<Slot>,
) -> io::Result<WriteOutcome> {
    let roll_back = |slot, log: &UndoLog| -> Option<LogUpdate> {
        if log.length == 0 && skipped.contains(&slot) {
            return None;
        }
        let (client, mut log) = (client.clone(), log.clone());
        Some(Box::pin(async move {
            Ok((log.roll_back(&client).await? == WriteOutcome::Written).then_some(log))
        }))
    };
    update_all(logs, roll_back).await
}
