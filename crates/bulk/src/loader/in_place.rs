//! Writes to a store below cluster version 6, which cannot stage.
//!
//! A large value grows under its own key, where clients can see it. Plain writes assume that the
//! store has no other writers. *Guarded* ones are transactions: they require their keys to be absent,
//! or to have the version of the previous part, so that they detect a client's write.

use std::io::Write as _;

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_client::{AnyRow, Client, Compare, Error, Op, OpResult, Reason, Version};
use kontiki_commands::KeyRow;
use kontiki_commands::command::Write;
use kontiki_terminal::calendar::now_ms;
use kontiki_terminal::client_error;
use kontiki_types::LogTime;
use kontiki_values::Kind;
use kontiki_values::collection::field_expiry::FieldExpiry;
use tokio::sync::mpsc;

use super::writer::{Loaded, Part, STRING_BYTES, Writer, is_split_string, retry};
use super::{describe_stored_key, key_of, to_op};

/// The assumed bound on how far log time is ahead of this machine's clock.
const CLOCK_SKEW_MS: u64 = 60_000;

const TRUNCATED: &str = "the source ended before the value's last part";

/// Writes keys of one row each, or deletes them.
pub(super) async fn write_batch(client: Client, batch: Vec<Op>) -> Result<Loaded> {
    retry(|| client.load_stored(&batch)).await?;
    Ok(Loaded { written: batch.len() as u64, ..Loaded::default() })
}

/// Writes a value whose rows arrive on `parts`.
pub(super) async fn write_value(client: Client, mut parts: mpsc::Receiver<Part>) -> Result<Loaded> {
    loop {
        let Part { row, is_last } = parts.recv().await.context(TRUNCATED)?;
        match &to_ops(row)[..] {
            [set, append] => retry(|| write_string(&client, set, append)).await?,
            ops => retry(|| client.load_stored(ops)).await?,
        };
        if is_last {
            return Ok(Loaded::WRITTEN);
        }
    }
}

/// Returns the write of a row, or the two of a string that is too long for one.
fn to_ops(mut row: AnyRow) -> Vec<Op> {
    if !is_split_string(&row) {
        return vec![to_op(row)];
    }
    let (key, value) = (row.row.key.clone(), row.row.value.split_off(STRING_BYTES));
    vec![to_op(row), Op::Append { key, value }]
}

async fn write_string(client: &Client, set: &Op, append: &Op) -> Result<(), Error> {
    let results = client.batch_stored([set.clone()]).await?;
    // The version check fences a delayed append from an earlier attempt, and keeps the append from
    // recreating an expired key.
    if let [OpResult::Set(version)] = &results[..]
        && *version != Version::ABSENT
    {
        let unchanged = Compare::version(key_of(set), *version);
        if client.transaction_stored([unchanged], [append.clone()]).await?.is_none() {
            return Err(Error::MayRetry {
                reason: Reason::Conflict,
                message: "a large string changed while it was written".to_owned(),
            });
        }
    }
    Ok(())
}

/// Writes keys of one row each. A rejected batch is halved, down to the keys that exist.
pub(super) async fn write_batch_guarded(writer: Writer, batch: Vec<Op>) -> Result<Loaded> {
    let (mut batches, mut loaded) = (vec![batch], Loaded::default());
    while let Some(mut batch) = batches.pop() {
        let absent = batch.iter().filter(|_| !writer.replaces);
        let absent: Vec<_> = absent.map(|op| Compare::absent(key_of(op))).collect();
        let is_written = match writer.client.transaction_stored(absent, batch.clone()).await {
            Err(Error::NotApplied { message, .. })
                if batch.len() > 1 && message.contains("CROSSSLOT") =>
            {
                false
            }
            result => result.map_err(client_error)?.is_some(),
        };
        match (is_written, batch.len()) {
            (true, keys) => loaded.written += keys as u64,
            (false, 1) => loaded.kept += 1,
            (false, keys) => batches.extend([batch.split_off(keys / 2), batch]),
        }
    }
    Ok(loaded)
}

/// Writes a value whose rows arrive on `parts`, and stops if a client changes the key.
pub(super) async fn write_value_guarded(
    Writer { client, replaces }: Writer,
    key: Bytes,
    mut parts: mpsc::Receiver<Part>,
) -> Result<Loaded> {
    let mut notice = IncompleteNotice::new(&key);
    let (mut version, mut first_deadline) = (None, FieldExpiry::NONE.first);
    loop {
        let Part { row, is_last } = parts.recv().await.context(TRUNCATED)?;
        let deadline = earliest_field_deadline(&row);
        for op in to_ops(row) {
            let expected = version.or((!replaces).then_some(Version::ABSENT));
            let compare = expected.map(|version| Compare::version(&key, version));
            let mut results = client.transaction_stored(compare, [op.clone()]).await;
            // An expiring field changes the version too, and the store does not reveal the cause.
            // Giving up would truncate the hash, whereas adding fields is harmless.
            if matches!(results, Ok(None)) && first_deadline.0 <= now_ms() + CLOCK_SKEW_MS {
                results = client.transaction_stored([], [op]).await;
            }
            version = match (results.map_err(client_error)?.as_deref(), version) {
                (Some([OpResult::Set(next) | OpResult::Append { version: next, .. }]), _) => {
                    Some(*next)
                }
                (_, None) => return Ok(notice.cancel(Loaded::KEPT)),
                (_, Some(_)) => return Ok(Loaded::INCOMPLETE),
            };
        }
        if is_last {
            return Ok(notice.cancel(Loaded::WRITTEN));
        }
        first_deadline = first_deadline.min(deadline);
    }
}

fn earliest_field_deadline(AnyRow { row, kind }: &AnyRow) -> LogTime {
    match KeyRow::unpacked(&row.key, *kind, &row.value, 0) {
        Some(Write::PutForm { kind: Kind::Hash, form, .. }) => {
            FieldExpiry::read(Kind::Hash, &form).unwrap_or(FieldExpiry::NONE).first
        }
        _ => FieldExpiry::NONE.first,
    }
}

/// A guard that lists a key as incomplete, however its write ends early.
struct IncompleteNotice(Option<String>);

impl IncompleteNotice {
    /// Names the key at once, in case the process is killed.
    fn new(key: &[u8]) -> Self {
        let key = describe_stored_key(key);
        // A closed stdout must not end the restore half way.
        let _ = writeln!(std::io::stdout(), "restoring in parts: {key}");
        Self(Some(key))
    }

    fn cancel(&mut self, outcome: Loaded) -> Loaded {
        self.0 = None;
        outcome
    }
}

impl Drop for IncompleteNotice {
    fn drop(&mut self) {
        if let Some(key) = &self.0 {
            let _ = writeln!(std::io::stdout(), "incomplete: {key}");
        }
    }
}
