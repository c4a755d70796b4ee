//! Fenced output to a sharded store, where each slot is written in separate transactions.
//!
//! Invariants
//! - An attempt claims the output's mark with a compare-and-set on the version that it read before
//!   requesting the grant. If two attempts read the same version, only one claim succeeds. The mark
//!   lists all slots of the output.
//! - Each written slot has a fence key, which is created after the claim if it is missing. The
//!   attempt then checks that the job key still exists, and makes every write conditional on the
//!   fence key. Ending a job deletes the job key first, and then the fence keys in all slots that
//!   the marks list, so no write succeeds after the job ends.
//! - The first attempt to claim the mark makes its writes conditional on the slot's takeover key
//!   being absent. A later attempt sets that key with its first write to the slot, conditional on
//!   the version that it read before requesting the grant. Once a slot is taken over, no write from
//!   an earlier attempt is applied there. Without failures, the only overhead is the fence keys.
//! - The mark is set to done only after all slots are written.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Error, Op, OpResult, Version, Versioned};
use kontiki_types::Slot;
use tokio::task::JoinSet;

use super::fence::{Fence, takeover_key, versioned_value};
use super::mark::CommitMark;
use super::{WriteOutcome, is_transient, to_io_error};
use crate::runtime::BoxFuture;

/// The number of bytes to buffer before writing to their slots. Larger batches need fewer writes.
pub(super) const WRITE_BYTES: usize = 8 << 20;
/// The same limit as a number of keys.
pub(super) const WRITE_KEYS: usize = 64 << 10;

/// The target size of one transaction's keys and values.
const TXN_BYTES: usize = 512 << 10;
/// The number of slots written concurrently.
const CONCURRENT_SLOTS_MAX: usize = 256;
/// The number of slots whose versions are read in one request.
const READ_BATCH_SLOTS: usize = 1024;

/// A conditional write to one slot. It yields a key version, or `None` if it was fenced off.
type SlotCall = BoxFuture<io::Result<Option<Version>>>;

/// The key versions that an attempt read before requesting the commit grant.
#[derive(Debug)]
pub(super) struct ShardedWriter {
    fence: Fence,
    number: u32,
    mark: CommitMark,
    version: Version,
    slots: BTreeMap<Slot, SlotFence>,
}

/// The fencing state of one slot of the output.
#[derive(Clone, Debug)]
struct SlotFence {
    fence: Compare,
    /// The slot's takeover key, whose expected version is `taken`.
    takeover_key: Bytes,
    takeover_version: Version,
}

impl ShardedWriter {
    /// Reads the versions on which writes to `slots` will be conditional. `mark` is the output's
    /// current mark, if any.
    pub(super) async fn prepare(
        client: &Client,
        fence: &Fence,
        number: u32,
        mark: Option<&Versioned>,
        slots: BTreeSet<Slot>,
    ) -> io::Result<Self> {
        let keys = fence.slot_keys();
        let fence_key =
            |slot: &Slot| keys.get(usize::from(slot.get())).cloned().unwrap_or_default();
        let previous = mark.map(|mark| CommitMark::decode(&mark.value)).unwrap_or_default();
        let mut prepared = Self {
            fence: fence.clone(),
            number,
            mark: CommitMark { is_takeover: mark.is_some(), ..previous },
            version: mark.map_or(Version::ABSENT, |mark| mark.version),
            slots: BTreeMap::new(),
        };
        let slots: Vec<Slot> = slots.into_iter().collect();
        for chunk in slots.chunks(READ_BATCH_SLOTS) {
            let gets = chunk.iter().flat_map(|slot| {
                let key = fence_key(slot);
                [Op::Get { key: takeover_key(&key, number) }, Op::Get { key }]
            });
            let result = client.batch(gets).await.map_err(|error| to_io_error(&error))?;
            for (slot, result) in chunk.iter().zip(result.chunks(2)) {
                let version_of = |result: Option<&OpResult>| {
                    result.and_then(versioned_value).map_or(Version::ABSENT, |(_, version)| version)
                };
                let (taken, fence) = (version_of(result.first()), version_of(result.get(1)));
                let (key, fence) = (fence_key(slot), Compare::version(fence_key(slot), fence));
                let slot_fence = SlotFence {
                    fence,
                    takeover_key: takeover_key(&key, number),
                    takeover_version: taken,
                };
                prepared.slots.insert(*slot, slot_fence);
            }
        }
        prepared.mark.slots.extend(slots);
        Ok(prepared)
    }

    /// Claims the output. Must be called once, before the first write.
    pub(super) async fn claim(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        if self.set_mark(client).await? == WriteOutcome::Superseded
            || self.create_fences(client).await? == WriteOutcome::Superseded
        {
            return Ok(WriteOutcome::Superseded);
        }
        if client.get(self.fence.key()).await.map_err(|error| to_io_error(&error))?.is_none() {
            // The job has ended and its cleanup may have missed these keys, so remove them here.
            self.fence.remove_marks(client, self.number..self.number + 1).await?;
            return Ok(WriteOutcome::Superseded);
        }
        Ok(WriteOutcome::Written)
    }

    /// Marks the output as done.
    pub(super) async fn finish(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        self.mark.is_done = true;
        self.set_mark(client).await
    }

    async fn set_mark(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        let mark = self.fence.mark_key(self.number);
        match client.put_if_version(&mark, self.mark.encode(), self.version).await {
            Ok(version) => {
                self.version = version;
                Ok(WriteOutcome::Written)
            }
            Err(Error::VersionMismatch { .. }) => Ok(WriteOutcome::Superseded),
            // The outcome is unknown. The caller finds out by reading the mark again.
            Err(error) if is_transient(&error) => Ok(WriteOutcome::Superseded),
            Err(error) => Err(to_io_error(&error)),
        }
    }

    /// Creates the fence keys that no other output has created yet.
    async fn create_fences(&mut self, client: &Client) -> io::Result<WriteOutcome> {
        let missing =
            self.slots.iter().filter(|(_, slot_fence)| slot_fence.fence.version == Version::ABSENT);
        let calls = missing.map(|(slot, slot_fence)| {
            let (client, key) = (client.clone(), slot_fence.fence.key.clone());
            let create = async move {
                match client.put_if_version(&key, "", Version::ABSENT).await {
                    Ok(version) | Err(Error::VersionMismatch { version }) => Ok(Some(version)),
                    Err(error) if is_transient(&error) => Ok(None),
                    Err(error) => Err(to_io_error(&error)),
                }
            };
            (*slot, Box::pin(create) as SlotCall)
        });
        let calls: Vec<_> = calls.collect();
        self.run_concurrently(calls, |slot_fence, version| slot_fence.fence.version = version).await
    }

    /// Writes a batch of keys, grouped by slot.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        ops: Vec<Op>,
    ) -> io::Result<WriteOutcome> {
        let mut pairs_by_slot: BTreeMap<Slot, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for op in ops {
            if let Op::Set { key, value } = op {
                pairs_by_slot.entry(Slot::of(&key)).or_default().push((key, value));
            }
        }
        let calls = pairs_by_slot.into_iter().map(|(slot, pairs)| {
            let slot_fence = self.slots.get(&slot).cloned().ok_or_else(|| {
                let message = "the output's file has changed since it was prepared";
                io::Error::new(io::ErrorKind::InvalidData, message)
            })?;
            let write = write_slot(client.clone(), slot_fence, !self.mark.is_takeover, pairs);
            Ok((slot, Box::pin(write) as SlotCall))
        });
        let calls = calls.collect::<io::Result<Vec<_>>>()?;
        self.run_concurrently(calls, |slot_fence, version| slot_fence.takeover_version = version)
            .await
    }

    /// Runs per-slot calls concurrently. Each returns a key version for `record_version` to record,
    /// or `None` if this attempt has been superseded.
    async fn run_concurrently(
        &mut self,
        calls: Vec<(Slot, SlotCall)>,
        record_version: fn(&mut SlotFence, Version),
    ) -> io::Result<WriteOutcome> {
        let (mut calls, mut running) = (calls.into_iter(), JoinSet::new());
        let mut outcome = WriteOutcome::Written;
        loop {
            if running.len() < CONCURRENT_SLOTS_MAX
                && let Some((slot, call)) = calls.next()
            {
                running.spawn(async move { (slot, call.await) });
                continue;
            }
            let Some(joined) = running.join_next().await else { return Ok(outcome) };
            let (slot, version) = joined.map_err(io::Error::other)?;
            match (version?, self.slots.get_mut(&slot)) {
                (Some(version), Some(slot_fence)) => record_version(slot_fence, version),
                _ => outcome = WriteOutcome::Superseded,
            }
        }
    }
}

/// Writes keys to one slot. Returns the takeover key's resulting version, or `None` if another
/// attempt has taken over or the job has ended.
async fn write_slot(
    client: Client,
    mut slot_fence: SlotFence,
    is_first: bool,
    pairs: Vec<(Bytes, Bytes)>,
) -> io::Result<Option<Version>> {
    let mut pairs = pairs.into_iter().peekable();
    while pairs.peek().is_some() {
        let (mut ops, mut bytes) = (Vec::new(), 0);
        while bytes < TXN_BYTES
            && let Some((key, value)) = pairs.next()
        {
            bytes += key.len() + value.len();
            ops.push(Op::Set { key, value });
        }
        if !is_first {
            ops.push(Op::Set { key: slot_fence.takeover_key.clone(), value: Bytes::new() });
        }
        let compares = [
            slot_fence.fence.clone(),
            Compare::version(&slot_fence.takeover_key, slot_fence.takeover_version),
        ];
        match client.transaction(compares, ops).await {
            Ok(Some(results)) => {
                if let (false, Some(OpResult::Set(version))) = (is_first, results.last()) {
                    slot_fence.takeover_version = *version;
                }
            }
            Ok(None) => return Ok(None),
            // The outcome is unknown. The caller finds out by reading the mark again.
            Err(error) if is_transient(&error) => return Ok(None),
            Err(error) => return Err(to_io_error(&error)),
        }
    }
    Ok(Some(slot_fence.takeover_version))
}
