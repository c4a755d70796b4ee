//! Atomic writes of whole keys.
//!
//! A value that takes several log entries goes through a [staged copy](kontiki_commands::command::staging).

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::{AnyRow, Error, Op};
use kontiki_commands::KeyRow;
use kontiki_commands::command::Write;
use kontiki_commands::command::staging::{
    LEASE_MS, SetStagingLease, StagePart, UploadStatus, staging_keys,
};
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_types::LogTime;
use kontiki_values::Kind;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::sorted_set::Regrouper;
use super::writer::{LoadCounts, STRING_BYTES, StoreWriter, ValuePart, retry};

/// The time without a part after which the lease is renewed. The rest of it outlasts the retries.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(LEASE_MS / 6);

/// The longest wait for the release of a lease, which otherwise just expires.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes keys of one row each, or deletes them.
pub(super) async fn write_batch(writer: StoreWriter, batch: Vec<Op>) -> Result<LoadCounts> {
    let (StoreWriter { client, replaces }, keys) = (&writer, batch.len() as u64);
    let kept = if *replaces {
        retry(|| client.load_stored(&batch)).await?;
        0
    } else {
        match retry(|| client.load_absent_stored(&batch)).await? {
            // The keys are those of the attempt whose outcome was unknown.
            (kept, true) if kept == keys => 0,
            (kept, _) => kept,
        }
    };
    Ok(LoadCounts { written: keys - kept, kept })
}

/// Writes a value whose rows arrive on `parts`. The key keeps its old value until the last one.
pub(super) async fn write_value(
    writer: StoreWriter,
    key: Bytes,
    mut parts: mpsc::Receiver<ValuePart>,
) -> Result<LoadCounts> {
    let ((copy, record), id) = (staging_keys(&key), RandomState::new().hash_one(&key));
    let mut upload = StagedUpload { writer, key, copy, record, id, sent: 0 };
    let result = upload.send_all(&mut parts).await;
    drop(parts);
    let _ = timeout(RELEASE_TIMEOUT, upload.send(&upload.lease(true))).await;
    result
}

struct StagedUpload {
    writer: StoreWriter,
    key: Bytes,
    copy: Bytes,
    record: Bytes,
    id: u64,
    /// The number of acknowledged parts.
    sent: u64,
}

impl StagedUpload {
    async fn send_all(&mut self, parts: &mut mpsc::Receiver<ValuePart>) -> Result<LoadCounts> {
        let mut regrouper = Regrouper::default();
        loop {
            let Ok(part) = timeout(RENEWAL_INTERVAL, parts.recv()).await else {
                if self.sent > 0 {
                    self.execute(&self.lease(false)).await?;
                }
                continue;
            };
            let ValuePart { row: AnyRow { mut row, kind }, is_last } =
                part.context("the source ended before the value's last part")?;
            let expires = row.expires_at_ms.map(LogTime);
            let pieces = match KeyRow::unpacked(&row.key, kind, &row.value, 0) {
                Some(Write::PutEncoded { kind: kind @ Kind::SortedSet, encoding, .. }) => {
                    let ready = regrouper.push(encoding, is_last)?;
                    let (count, ready) = (ready.len(), (1..).zip(ready));
                    ready
                        .map(|(nth, (before, encoding))| {
                            (kind, before, encoding, is_last && nth == count)
                        })
                        .collect()
                }
                Some(Write::PutEncoded { kind, encoding, before, .. }) => {
                    vec![(kind, before, encoding, is_last)]
                }
                _ if kind == 0 && row.value.len() > STRING_BYTES => {
                    let end = row.value.split_off(STRING_BYTES);
                    let before = STRING_BYTES as u64;
                    vec![(Kind::String, 0, row.value, false), (Kind::String, before, end, is_last)]
                }
                _ => bail!("a part of the value is malformed"),
            };
            for (kind, before, encoding, is_last) in pieces {
                let part = StagePart {
                    key: self.key.clone(),
                    copy: self.copy.clone(),
                    record: self.record.clone(),
                    upload: self.id,
                    number: self.sent,
                    is_last,
                    replaces: self.writer.replaces,
                    expires,
                    kind,
                    before,
                    encoding,
                };
                match self.execute(&part.into()).await? {
                    UploadStatus::Written => return Ok(LoadCounts::WRITTEN),
                    UploadStatus::Kept => return Ok(LoadCounts::KEPT),
                    _ => self.sent += 1,
                }
            }
        }
    }

    fn lease(&self, releases: bool) -> Write {
        let (copy, record) = (self.copy.clone(), self.record.clone());
        SetStagingLease { copy, record, upload: self.id, releases }.into()
    }

    /// Sends a step until it is acknowledged. The progress record makes repetitions harmless.
    async fn execute(&self, step: &Write) -> Result<UploadStatus> {
        let (status, _) = retry(|| self.send(step)).await?;
        Ok(decode_field(&status)?)
    }

    async fn send(&self, step: &Write) -> Result<Bytes, Error> {
        let mut encoded = Vec::new();
        step.encode(&mut encoded);
        self.writer.client.stage_stored(&self.key, encoded.into()).await
    }
}
