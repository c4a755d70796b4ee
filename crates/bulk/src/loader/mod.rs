//! Bulk reading and loading, shared by `backup`, `restore` and `import`.
//!
//! The loader assumes that the store has no other writers. Every write sets a key to its final
//! value, so retried and delayed writes are harmless. Each batch has the keys of one group, and is
//! one log entry there.

mod conditional;
mod fingerprints;
mod key_difference;
mod large_string;
mod slot_owners;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_client::{AnyRow, Client, Compare, Error, Op, OpResult, Options, Reason, Row, Version};
use kontiki_kv::Value;
use kontiki_kv::command::MAX_VALUE_BYTES;
use kontiki_terminal::progress::show_progress;
use kontiki_terminal::{Connector, client_error};
use kontiki_types::{DATABASES, SYSTEM_DATABASE, Slot, key_in, split_key};
use tokio::task::JoinSet;

use crate::contents::{self, StoredKey};
use crate::digest::Digest;
pub(crate) use conditional::ConditionalLoader;
pub(crate) use fingerprints::Fingerprints;
pub(crate) use key_difference::{KeyDifference, Side};
pub(crate) use large_string::LargeString;
use slot_owners::SlotOwners;

/// Target size of a batch's keys and values.
const BATCH_BYTES: usize = 512 << 10;
/// Maximum number of keys per batch.
const BATCH_KEYS: usize = 1024;
/// The most groups for which the loader buffers a batch each. With more, batches get smaller.
const BUFFERED_BATCHES_MAX: usize = 16;
/// Longer strings are written in two parts, because one of [`MAX_VALUE_BYTES`] does not fit in a log
/// entry by default.
const STRING_BYTES: usize = MAX_VALUE_BYTES / 2;
/// Upper bound on the size of a write, excluding its key and value.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Longer keys are truncated in messages.
const KEY_BYTES_SHOWN: usize = 1024;
/// Maximum number of batches in flight.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Total time for which a batch is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) const MAXMEMORY_HINT: &str =
    "hint: raise the store's `maxmemory`; the same data can count for more than in Redis";

pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}

/// Connects a client configured for large pages and batches, and records `action` in the audit log.
pub(crate) async fn connect(connector: &Connector, action: &[&str]) -> Result<Client> {
    // Bound each attempt, so that the client can fail over to another node.
    let options = Options { attempt_timeout: Duration::from_secs(5), ..connector.options() };
    let connected = Client::connect([&connector.addr], options).await;
    let client = connected.map_err(|error| connector.connect_error(error))?;
    client.announce(action).await.map_err(client_error)?;
    Ok(client)
}

/// Counts a store's keys, excluding system keys.
pub(crate) async fn count_keys(client: &Client) -> Result<u64> {
    let views = client.open_views().await.map_err(client_error)?;
    for view in &views.groups {
        let _ = view.node.close_view(view.opened.view).await;
    }
    Ok(views.groups.iter().map(|view| view.opened.keys).sum())
}

pub(crate) fn describe_key(database: u64, key: &[u8]) -> String {
    let prefix = key.get(..KEY_BYTES_SHOWN).unwrap_or(key);
    let ellipsis = if prefix.len() < key.len() { "..." } else { "" };
    format!("key \"{}\"{ellipsis} of database {database}", prefix.escape_ascii())
}

/// The policy for a store that is not empty. By default, it is refused.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overwrite {
    /// Whether to overwrite keys of the same name, and keep the others.
    pub replace: bool,
    /// Whether to overwrite keys of the same name, and delete the others.
    pub mirror: bool,
}

/// A bulk loader, which writes batches of rows concurrently.
pub(crate) struct BulkLoader {
    client: Client,
    owners: SlotOwners,
    /// The operations that have not been sent yet, and the size of their keys and values.
    buffer: Vec<(Slot, Op)>,
    buffered_bytes: usize,
    in_flight: JoinSet<Result<u64>>,
    /// The number of keys whose writes or deletions are acknowledged.
    written: u64,
    /// Whether any key besides the system keys was added.
    has_user_keys: bool,
    /// With `--mirror`: the keys written so far. All others are deleted at the end.
    source_keys: Option<KeyDifference>,
    /// After [`BulkLoader::index_store`]: the store's contents, and their number of keys.
    index: Option<(Fingerprints, u64)>,
    unchanged: u64,
    /// Error context for a partial load.
    hint: &'static str,
}

impl BulkLoader {
    /// Connects to a store, which must be empty unless `overwrite` allows otherwise. `action` is
    /// the command and its source, for the audit log.
    pub(crate) async fn open(
        connector: &Connector,
        action: [&str; 2],
        overwrite: Overwrite,
        hint: &'static str,
    ) -> Result<Self> {
        let mut action = action.to_vec();
        action.extend(overwrite.replace.then_some("--replace"));
        action.extend(overwrite.mirror.then_some("--mirror"));
        let client = connect(connector, &action).await?;
        // If the state is unknown, the store rejects the writes instead.
        if let Ok(Some(import)) = client.import_state().await {
            bail!(
                "the store follows {} and is read-only\nhint: end that with `kontiki import \
                 --cutover URL` or `kontiki import --abandon`",
                import.checkpoint.source
            );
        }
        if !overwrite.replace && !overwrite.mirror {
            let existing = count_keys(&client).await?;
            if existing > 0 {
                let undelete = match action[0] {
                    "restore" => {
                        "; both also roll back users and functions\nhint: to bring back deleted \
                         keys and touch nothing else, use --match PATTERN"
                    }
                    _ => "",
                };
                bail!(
                    "the store already has {existing} keys\nhint: --replace overwrites keys of the same \
                     name, and --mirror also deletes all others{undelete}"
                );
            }
        }
        let source_keys = overwrite.mirror.then(KeyDifference::new);
        Ok(Self { source_keys, ..Self::replacing(client, hint) })
    }

    /// Returns a loader that overwrites keys of the same name, and keeps all others.
    pub(crate) fn replacing(client: Client, hint: &'static str) -> Self {
        Self {
            client,
            owners: SlotOwners::default(),
            buffer: Vec::new(),
            buffered_bytes: 0,
            in_flight: JoinSet::new(),
            written: 0,
            has_user_keys: false,
            source_keys: None,
            index: None,
            unchanged: 0,
            hint,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// With `--mirror`, scans the store, so that unchanged keys can be [kept](BulkLoader::keep_if_equal).
    pub(crate) async fn index_store(&mut self, only_database: Option<u64>) -> Result<()> {
        let Some(keys) = &mut self.source_keys else { return Ok(()) };
        let (index, count) = self.index.insert(Default::default());
        let add = async |StoredKey { database, key, value, expires_at }| {
            *count += 1;
            index.insert((database, &key[..], Digest::exact(&value, expires_at)?));
            keys.add(Side::Target, &key_in(database, &key)).with_context(spill_error)
        };
        contents::keys(&contents::open(&self.client).await?, only_database, add).await.map(drop)
    }

    /// Keeps a key that already has this value and deadline. Returns `false` if it must be written.
    pub(crate) fn keep_if_equal(
        &mut self,
        database: u64,
        key: &[u8],
        value: &Value,
        expires_at: Option<u64>,
    ) -> Result<bool> {
        if let (Some((index, 1..)), Some(keys)) = (&mut self.index, &mut self.source_keys)
            && let Ok(database @ ..DATABASES) = u8::try_from(database)
            && index.contains((database, key, Digest::exact(value, expires_at)?))
        {
            keys.add(Side::Source, &key_in(database, key)).with_context(spill_error)?;
            self.has_user_keys = true;
            self.unchanged += 1;
            return Ok(true);
        }
        Ok(false)
    }

    /// Submits rows for writing. Returns the number of keys acknowledged so far.
    pub(crate) async fn add(&mut self, rows: Vec<AnyRow>) -> Result<u64> {
        for row in rows {
            if let Some(string) = LargeString::of_row(&row) {
                string.ensure_fits(&self.client)?;
            }
            let key = &row.row.key;
            self.has_user_keys |= split_key(key).0 != SYSTEM_DATABASE;
            if let Some(keys) = &mut self.source_keys {
                keys.add(Side::Source, key).with_context(spill_error)?;
            }
            self.push(Slot::of(key), to_op(row)).await?;
        }
        Ok(self.written)
    }

    async fn push(&mut self, slot: Slot, op: Op) -> Result<()> {
        self.buffered_bytes += op_bytes(&op);
        self.buffer.push((slot, op));
        // Aim below the limits, so that an uneven split rarely leaves a small remainder.
        let target = |max: usize| max / 4 * 3 * self.owners.groups().clamp(1, BUFFERED_BATCHES_MAX);
        if self.buffer.len() >= target(BATCH_KEYS) || self.buffered_bytes >= target(BATCH_BYTES) {
            self.send_buffer().await?;
        }
        Ok(())
    }

    async fn send_buffer(&mut self) -> Result<()> {
        self.owners.refresh(&self.client).await;
        self.buffered_bytes = 0;
        let parts = self.owners.partition(std::mem::take(&mut self.buffer));
        for batch in parts.flat_map(split_into_batches) {
            // A continuation of a collection depends on the earlier parts, so wait for all batches
            // in flight.
            let max_in_flight =
                if batch.iter().any(is_later_part) { 1 } else { BATCHES_IN_FLIGHT_MAX };
            self.drain_to(max_in_flight - 1).await?;
            self.in_flight.spawn(write_batch(self.client.clone(), batch));
        }
        Ok(())
    }

    /// Waits for all operations, and returns the number of their keys since the last call.
    async fn complete(&mut self) -> Result<u64> {
        self.send_buffer().await?;
        self.drain_to(0).await?;
        Ok(std::mem::take(&mut self.written))
    }

    /// Waits for all writes, and returns the number of keys written.
    ///
    /// With `--mirror`, then deletes all other keys (of the indexed database, if there is one), and
    /// prints their count. System keys are kept. Fails instead if the source had no keys, which
    /// usually means that it was the wrong one.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        let written = self.complete().await?;
        show_progress(format_args!(""));
        let Some(mut keys) = self.source_keys.take() else { return Ok(written) };
        let stored = match self.index {
            Some((_, count)) => count,
            None => self.add_store_keys(&mut keys).await.context(self.hint)?,
        };
        check_mirror(self.has_user_keys, stored)?;
        while let Some(surplus) = keys.next_surplus().with_context(spill_error)? {
            for key in surplus {
                self.push(Slot::of(&key), Op::Delete { key }).await?;
            }
        }
        println!("{} keys deleted, because the source does not have them", self.complete().await?);
        if self.unchanged > 0 {
            println!("{} keys unchanged", self.unchanged);
        }
        Ok(written)
    }

    /// Scans the store for the keys that `--mirror` applies to, and returns their number.
    async fn add_store_keys(&self, keys: &mut KeyDifference) -> Result<u64> {
        let mut count = 0;
        let add = async |row: AnyRow| {
            if split_key(&row.row.key).0 == SYSTEM_DATABASE || row.is_later_part() {
                return Ok(());
            }
            count += 1;
            keys.add(Side::Target, &row.row.key).with_context(spill_error)
        };
        contents::rows(&contents::open(&self.client).await?, add).await?;
        Ok(count)
    }

    async fn drain_to(&mut self, max_in_flight: usize) -> Result<()> {
        while self.in_flight.len() > max_in_flight
            && let Some(result) = self.in_flight.join_next().await
        {
            self.written += result?.context(self.hint)?;
        }
        Ok(())
    }
}

/// Refuses to mirror an empty source onto `stored` keys.
pub(crate) fn check_mirror(source_has_keys: bool, stored: u64) -> Result<()> {
    if !source_has_keys && stored > 0 {
        bail!(
            "the source has no keys, so --mirror would delete all {stored}; none was \
                 deleted\nhint: check the source, or run FLUSHALL or FLUSHDB if that is intended"
        );
    }
    Ok(())
}

pub(crate) fn spill_error() -> String {
    format!("--mirror cannot keep the key names in {} (TMPDIR)", std::env::temp_dir().display())
}

fn to_op(row: AnyRow) -> Op {
    if row.kind != 0 {
        return Op::SetAny(row);
    }
    match row.row {
        Row { key, value, expires_at_ms: None } => Op::Set { key, value },
        Row { key, value, expires_at_ms: Some(expires_at_ms) } => {
            Op::SetUntil { key, value, expires_at_ms }
        }
    }
}

fn key_of(op: &Op) -> &bytes::Bytes {
    match op {
        Op::Get { key }
        | Op::Delete { key }
        | Op::Set { key, .. }
        | Op::SetUntil { key, .. }
        | Op::Append { key, .. }
        | Op::SetAny(AnyRow { row: Row { key, .. }, .. }) => key,
    }
}

fn op_bytes(op: &Op) -> usize {
    match op {
        Op::Get { key } | Op::Delete { key } => key.len(),
        Op::Set { key, value }
        | Op::SetUntil { key, value, .. }
        | Op::Append { key, value }
        | Op::SetAny(AnyRow { row: Row { key, value, .. }, .. }) => key.len() + value.len(),
    }
}

fn is_later_part(op: &Op) -> bool {
    matches!(op, Op::SetAny(row) if row.is_later_part())
}

fn split_into_batches(ops: Vec<Op>) -> Vec<Vec<Op>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for op in ops {
        let length = op_bytes(&op);
        if !batch.is_empty() && (bytes + length > BATCH_BYTES || batch.len() == BATCH_KEYS) {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += length;
        batch.push(op);
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Writes a batch, retrying until it is acknowledged or times out. Returns its number of keys.
async fn write_batch(client: Client, batch: Vec<Op>) -> Result<u64> {
    let keys = batch.iter().filter(|op| !is_later_part(op)).count() as u64;
    let start = Instant::now();
    loop {
        match try_write_batch(&client, &batch).await {
            Ok(()) => return Ok(keys),
            // The client has already waited for evictions.
            Err(error @ Error::MayRetry { .. }) if error.to_string().contains("'maxmemory'") => {
                bail!("the store has reached its `maxmemory`\n{MAXMEMORY_HINT}")
            }
            Err(Error::MayRetry { .. } | Error::Unknown { .. })
                if start.elapsed() < RETRY_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(client_error(error)),
        }
    }
}

/// Sends a batch once. A string longer than [`STRING_BYTES`] is always alone in its batch.
async fn try_write_batch(client: &Client, batch: &[Op]) -> Result<(), Error> {
    let mut first = batch.first().cloned();
    let (key, value) = match &mut first {
        Some(Op::Set { key, value } | Op::SetUntil { key, value, .. })
            if (STRING_BYTES + 1..=MAX_VALUE_BYTES).contains(&value.len()) =>
        {
            (key.clone(), value.split_off(STRING_BYTES))
        }
        _ => return client.load_stored(batch).await,
    };
    let results = client.batch_stored(first).await?;
    // The version check fences a delayed append from an earlier attempt, and keeps the append from
    // recreating an expired key.
    if let [OpResult::Set(version)] = &results[..]
        && *version != Version::ABSENT
    {
        let unchanged = Compare { key: key.clone(), version: *version };
        if client.transaction_stored([unchanged], [Op::Append { key, value }]).await?.is_none() {
            return Err(Error::MayRetry {
                reason: Reason::Conflict,
                message: "a large string changed while it was written".to_owned(),
            });
        }
    }
    Ok(())
}
