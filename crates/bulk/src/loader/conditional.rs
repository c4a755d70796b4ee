//! Loading into a store that has other writers.
//!
//! Each write is a transaction that requires its keys to be absent. A value that takes several writes
//! requires the version of its previous part instead, so a client's write is never overwritten.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use kontiki_client::{AnyRow, Client, Compare, Error, Op, OpResult, Version};
use kontiki_kv::command::MAX_VALUE_BYTES;
use kontiki_terminal::client_error;
use kontiki_types::Slot;

use super::slot_owners::SlotOwners;
use super::{BATCH_BYTES, BATCH_KEYS, STRING_BYTES, key_of, op_bytes, split_into_batches, to_op};

pub(crate) struct ConditionalLoader {
    client: Client,
    /// Whether a key may exist before its first write.
    replaces: bool,
    owners: SlotOwners,
    buffer: Vec<(Slot, Op)>,
    buffered_bytes: usize,
    /// The partly written keys, each with its version and the number of its missing parts.
    incomplete: BTreeMap<Bytes, (Version, u64)>,
    pub(crate) written: u64,
}

impl ConditionalLoader {
    pub(crate) fn new(client: Client, replaces: bool) -> Self {
        Self {
            client,
            replaces,
            owners: SlotOwners::default(),
            buffer: Vec::new(),
            buffered_bytes: 0,
            incomplete: BTreeMap::new(),
            written: 0,
        }
    }

    /// Returns the keys that have only some of their parts.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = &Bytes> {
        self.incomplete.keys()
    }

    pub(crate) fn takes_several_writes(row: &AnyRow, parts: u64) -> bool {
        parts > 1
            || row.kind == 0 && (STRING_BYTES + 1..=MAX_VALUE_BYTES).contains(&row.row.value.len())
    }

    /// Submits a row of a key that has `parts` rows.
    pub(crate) async fn add(&mut self, mut row: AnyRow, parts: u64) -> Result<()> {
        if parts > 1 {
            let parts = (!row.is_later_part()).then_some(parts);
            return self.write_part(to_op(row), parts).await;
        }
        if Self::takes_several_writes(&row, parts) {
            let (key, value) = (row.row.key.clone(), row.row.value.split_off(STRING_BYTES));
            self.write_part(to_op(row), Some(2)).await?;
            return self.write_part(Op::Append { key, value }, None).await;
        }
        let op = to_op(row);
        self.buffered_bytes += op_bytes(&op);
        self.buffer.push((Slot::of(key_of(&op)), op));
        if self.buffer.len() >= BATCH_KEYS || self.buffered_bytes >= BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Writes the buffered keys. A rejected batch is halved, down to the keys that exist.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        self.owners.refresh(&self.client).await;
        self.buffered_bytes = 0;
        let by_group = self.owners.partition(std::mem::take(&mut self.buffer));
        let mut batches: Vec<Vec<Op>> = by_group.flat_map(split_into_batches).collect();
        while let Some(mut batch) = batches.pop() {
            let absent =
                batch.iter().filter(|_| !self.replaces).map(|op| Compare::absent(key_of(op)));
            let is_written = match self.client.transaction_stored(absent, batch.clone()).await {
                Err(Error::NotApplied { message, .. })
                    if batch.len() > 1 && message.contains("CROSSSLOT") =>
                {
                    false
                }
                result => result.map_err(client_error)?.is_some(),
            };
            if is_written {
                self.written += batch.len() as u64;
            } else if batch.len() > 1 {
                batches.extend([batch.split_off(batch.len() / 2), batch]);
            }
        }
        Ok(())
    }

    /// Writes a part of a value. The first comes with the number of `parts`.
    async fn write_part(&mut self, op: Op, parts: Option<u64>) -> Result<()> {
        let (key, is_first) = (key_of(&op).clone(), parts.is_some());
        self.incomplete.extend(parts.map(|parts| (key.clone(), (Version::ABSENT, parts))));
        let Some((version, missing)) = self.incomplete.get_mut(&key) else { return Ok(()) };
        let compare = (!(is_first && self.replaces)).then(|| Compare::version(&key, *version));
        let results = self.client.transaction_stored(compare, [op]).await.map_err(client_error)?;
        let is_finished = match results.as_deref() {
            Some([OpResult::Set(next) | OpResult::Append { version: next, .. }]) => {
                (*version, *missing) = (*next, *missing - 1);
                self.written += u64::from(*missing == 0);
                *missing == 0
            }
            _ => is_first,
        };
        if is_finished {
            self.incomplete.remove(&key);
        }
        Ok(())
    }
}
