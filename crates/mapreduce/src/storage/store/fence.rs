//! The job fence: keys that exist while the job runs, and on which all its writes are conditional.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use kontiki_client::{Client, Op, Version};
use kontiki_types::{SLOTS, Slot};
use serde::{Deserialize, Serialize};

use super::mark::CommitMark;
use super::undo::{UndoLog, roll_back_all, value_of};
use super::{WriteOutcome, repeat_batch, to_io_error};
use crate::error::FenceLost;

/// The number of keys deleted per request.
const DELETE_BATCH_KEYS: usize = 512;
/// The number of marks read per request.
const READ_BATCH_MARKS: usize = 256;
/// How often a rollback is repeated if clients keep changing its keys.
const ROLLBACKS_MAX: usize = 100;

/// A fence that rejects writes from stale attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    key: Vec<u8>,
    /// The job key's version, or 0 if writes span slots and compare per-slot fence keys instead.
    version: u64,
}

impl Fence {
    /// Creates the job key. In a sharded store, unless the prefix has a hash tag, each written slot
    /// later gets its own fence key.
    pub(super) async fn create(client: &Client, key: Vec<u8>, prefix: &[u8]) -> io::Result<Self> {
        let created = client.put_if_version(&key, "", Version::ABSENT).await;
        let version = created.map_err(|error| to_io_error(&error))?.0;
        let is_per_slot = client.is_sharded() && !has_hash_tag(prefix);
        Ok(Self { key, version: if is_per_slot { 0 } else { version } })
    }

    /// Fails with [`FenceLost`] if the job key is gone.
    pub(super) async fn check(&self, client: &Client) -> io::Result<()> {
        let key = client.get(self.key()).await.map_err(|error| to_io_error(&error))?;
        key.map(drop).ok_or(FenceLost.into())
    }

    /// Deletes the fence, and the marks and logs of `outputs` outputs. All later writes are rejected.
    /// With `rolls_back`, also deletes the keys that the job has created.
    pub(super) async fn remove(
        &self,
        client: &Client,
        outputs: u32,
        rolls_back: bool,
    ) -> io::Result<()> {
        // Delete the job key first. An attempt checks it after creating a slot's fence key, so any
        // such key is either listed in a mark that is read below, or never used for a write.
        remove(client, &[self.key()]).await?;
        let fence_keys = self.slot_keys();
        for numbers in Vec::from_iter(0..outputs).chunks(READ_BATCH_MARKS) {
            let keys: Vec<Bytes> = numbers.iter().map(|number| self.mark_key(*number)).collect();
            let gets: Vec<Op> = keys.iter().map(Op::get).collect();
            let results = repeat_batch(client, gets).await?;
            let marks = numbers.iter().zip(results).filter_map(|(number, result)| {
                Some((*number, CommitMark::decode(&value_of(result)?.value).slots))
            });
            let marks: Vec<(u32, BTreeSet<Slot>)> = marks.collect();
            let mut fences = BTreeSet::new();
            for slot in marks.iter().flat_map(|(_, slots)| slots) {
                fences.extend(fence_keys.get(usize::from(slot.get())).cloned());
            }
            remove(client, &Vec::from_iter(fences)).await?;
            for (number, slots) in &marks {
                remove_logs(client, &fence_keys, *number, slots, rolls_back).await?;
            }
            remove(client, &keys).await?;
        }
        Ok(())
    }

    /// Returns the job key, which exists while the job runs and is a prefix of all its other fence
    /// keys.
    pub(super) fn key(&self) -> Bytes {
        Bytes::copy_from_slice(&self.key)
    }

    pub(super) fn is_per_slot(&self) -> bool {
        self.version == 0
    }

    /// Returns the slot whose fence key guards `key`. Without per-slot fencing, that is always the first.
    pub(super) fn slot_of(&self, key: &[u8]) -> Slot {
        // The empty key is in slot 0.
        Slot::of(if self.is_per_slot() { key } else { b"" })
    }

    /// Returns the key of an output's mark, which fences the attempts of one task.
    pub(super) fn mark_key(&self, number: u32) -> Bytes {
        [&self.key, format!("-{number}").as_bytes()].concat().into()
    }

    /// Returns a fence key for every slot, in slot order. The number in braces is the hash tag, or
    /// part of it if the prefix has an unclosed brace. Either way, it determines the slot.
    /// Without per-slot fencing, returns only the job key.
    pub(super) fn slot_keys(&self) -> Vec<Bytes> {
        if !self.is_per_slot() {
            return vec![self.key()];
        }
        let mut keys: Vec<Option<Bytes>> = vec![None; usize::from(SLOTS)];
        let (mut missing, mut number) = (keys.len(), 0_u64);
        while missing > 0 {
            let key = [&self.key, format!("{{{number}}}").as_bytes()].concat();
            if let Some(entry @ None) = keys.get_mut(usize::from(Slot::of(&key).get())) {
                *entry = Some(key.into());
                missing -= 1;
            }
            number += 1;
        }
        keys.into_iter().flatten().collect()
    }
}

/// Deletes the undo logs of an output whose fence keys are gone, and with `rolls_back` its keys.
async fn remove_logs(
    client: &Client,
    fence_keys: &[Bytes],
    output: u32,
    slots: &BTreeSet<Slot>,
    rolls_back: bool,
) -> io::Result<()> {
    for _ in 0..ROLLBACKS_MAX {
        let mut logs = UndoLog::read(client, fence_keys, output, slots).await?;
        let keys: Vec<Bytes> = logs.values().flat_map(UndoLog::keys).collect();
        if !rolls_back || roll_back_all(client, &mut logs, slots).await? == WriteOutcome::Written {
            return remove(client, &keys).await;
        }
    }
    Err(io::Error::other("cannot delete the job's keys, since clients keep changing them"))
}

pub(super) async fn remove(client: &Client, keys: &[Bytes]) -> io::Result<()> {
    for chunk in keys.chunks(DELETE_BATCH_KEYS) {
        let deletes = chunk.iter().map(|key| Op::Delete { key: key.clone() });
        repeat_batch(client, deletes.collect()).await?;
    }
    Ok(())
}

/// Returns whether the prefix has a hash tag, which puts all its keys in one slot.
fn has_hash_tag(prefix: &[u8]) -> bool {
    let open = prefix.iter().position(|byte| *byte == b'{');
    let rest = open.and_then(|open| prefix.get(open + 1..)).unwrap_or_default();
    rest.iter().position(|byte| *byte == b'}').is_some_and(|length| length > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_fence_key() {
        for prefix in ["out/", "a{b", "{}x"] {
            assert!(!has_hash_tag(prefix.as_bytes()));
            let fence = Fence { key: format!("{prefix}_mr-1").into(), version: 0 };
            let keys = fence.slot_keys();
            assert_eq!(keys.len(), usize::from(SLOTS));
            for (slot, key) in keys.iter().enumerate() {
                assert_eq!(usize::from(Slot::of(key).get()), slot, "{key:?}");
                assert!(key.starts_with(&fence.key));
            }
        }
        assert!(has_hash_tag(b"a{b}c") && has_hash_tag(b"{b}"));
    }
}
