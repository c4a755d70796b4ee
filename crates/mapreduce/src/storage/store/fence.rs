//! The job fence: keys that exist while the job runs, and on which all its writes are conditional.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Op, OpResult, Version};
use kontiki_types::{SLOTS, Slot};
use serde::{Deserialize, Serialize};

use super::mark::CommitMark;
use super::to_io_error;
use crate::error::FenceLost;

/// The number of keys deleted per request.
const DELETE_BATCH_KEYS: usize = 2048;
/// The number of marks read per request.
const READ_BATCH_MARKS: usize = 256;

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

    /// Deletes the fence and the marks of `outputs` outputs. All later writes are rejected.
    pub(super) async fn remove(&self, client: &Client, outputs: u32) -> io::Result<()> {
        // Delete the job key first. An attempt checks it after creating a slot's fence key, so any
        // such key is either listed in a mark that is read below, or never used for a write.
        remove(client, &[self.key()]).await?;
        self.remove_marks(client, 0..outputs).await
    }

    /// Deletes the marks of `outputs`, and the fence and takeover keys in the slots that they list.
    pub(super) async fn remove_marks(
        &self,
        client: &Client,
        outputs: Range<u32>,
    ) -> io::Result<()> {
        let marks: Vec<(u32, Bytes)> =
            outputs.map(|number| (number, self.mark_key(number).into())).collect();
        if self.is_per_slot() {
            let keys = self.slot_keys();
            let mut leftovers = BTreeSet::new();
            for chunk in marks.chunks(READ_BATCH_MARKS) {
                let gets = chunk.iter().map(|(_, key)| Op::Get { key: key.clone() });
                let result = client.batch(gets).await.map_err(|error| to_io_error(&error))?;
                for ((number, _), result) in chunk.iter().zip(&result) {
                    let Some((value, _)) = versioned_value(result) else { continue };
                    let CommitMark { slots, is_takeover: is_again, .. } = CommitMark::decode(value);
                    for key in slots.iter().filter_map(|slot| keys.get(usize::from(slot.get()))) {
                        leftovers.insert(key.clone());
                        leftovers.extend(is_again.then(|| takeover_key(key, *number)));
                    }
                }
            }
            remove(client, &Vec::from_iter(leftovers)).await?;
        }
        let marks: Vec<Bytes> = marks.into_iter().map(|(_, key)| key).collect();
        remove(client, &marks).await
    }

    /// Returns the job key, which exists while the job runs and is a prefix of all its other fence
    /// keys.
    pub(super) fn key(&self) -> Bytes {
        Bytes::copy_from_slice(&self.key)
    }

    pub(super) fn is_per_slot(&self) -> bool {
        self.version == 0
    }

    /// Returns the condition that holds while the job runs. Not valid with per-slot fencing.
    pub(super) fn compare(&self) -> Compare {
        Compare::version(&self.key, Version(self.version))
    }

    /// Returns the key of an output's mark, which fences the attempts of one task.
    pub(super) fn mark_key(&self, number: u32) -> Vec<u8> {
        [&self.key, format!("-{number}").as_bytes()].concat()
    }

    /// Returns a fence key for every slot, in slot order. The number in braces is the hash tag, or
    /// part of it if the prefix has an unclosed brace. Either way, it determines the slot.
    pub(super) fn slot_keys(&self) -> Vec<Bytes> {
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

/// Returns the takeover key of `output` in the slot whose fence key is `key`.
pub(super) fn takeover_key(key: &[u8], output: u32) -> Bytes {
    [key, format!("-{output}").as_bytes()].concat().into()
}

/// Returns the value and version from a `Get` result.
pub(super) fn versioned_value(result: &OpResult) -> Option<(&Bytes, Version)> {
    match result {
        OpResult::Get(Some(result)) => Some((&result.value, result.version)),
        _ => None,
    }
}

async fn remove(client: &Client, keys: &[Bytes]) -> io::Result<()> {
    for chunk in keys.chunks(DELETE_BATCH_KEYS) {
        let deletes = chunk.iter().map(|key| Op::Delete { key: key.clone() });
        client.batch(deletes).await.map_err(|error| to_io_error(&error))?;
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
