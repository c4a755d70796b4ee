//! Bulk reading and loading, shared by `backup`, `restore` and `import`.
//!
//! The loader assumes that the store has no other writers. Every write sets a key to its final
//! value, so retried and delayed writes are harmless.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::{AnyRow, Client, Compare, Error, Op, OpResult, Options, Reason, Row, Version};
use kontiki_types::{SYSTEM_DATABASE, split_key};
use tokio::task::JoinSet;

use crate::cli::OverwriteArgs;
use crate::connect::{Connector, client_error};

/// Target size of a batch's keys and values.
const BATCH_BYTES: usize = 512 << 10;
/// Maximum number of keys per batch.
const BATCH_KEYS: usize = 512;
/// Longer strings are written in two parts, because a maximum-size string does not fit in one log
/// entry.
const STRING_BYTES: usize = kontiki_kv::command::MAX_VALUE_BYTES / 2;
/// Page size for reading a view.
pub(crate) const PAGE_BYTES: u32 = 1 << 20;
/// Maximum number of batches in flight.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Total time for which a batch is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}

/// Overwrites the progress line on stderr, if it is a terminal.
pub(crate) fn show_progress(line: &str) {
    use std::io::{IsTerminal, Write};
    let mut out = std::io::stderr();
    if out.is_terminal() {
        // Progress output is best effort.
        let _ = write!(out, "\r\x1b[K{line}");
    }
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
async fn count_keys(client: &Client) -> Result<u64> {
    let views = client.open_views().await.map_err(client_error)?;
    for view in &views.groups {
        let _ = view.node.close_view(view.opened.view).await;
    }
    Ok(views.groups.iter().map(|view| view.opened.keys).sum())
}

/// A bulk loader, which writes batches of rows concurrently.
pub(crate) struct BulkLoader {
    client: Client,
    in_flight: JoinSet<Result<u64>>,
    written: u64,
    /// With `--mirror`: the keys written so far. All others are deleted at the end.
    source_keys: Option<HashSet<Box<[u8]>>>,
    /// Error context for a partial load.
    hint: &'static str,
}

impl BulkLoader {
    /// Connects to a store, which must be empty unless `overwrite` allows otherwise. `action` is
    /// the command and its source, for the audit log.
    pub(crate) async fn open(
        connector: &Connector,
        action: [&str; 2],
        overwrite: &OverwriteArgs,
        hint: &'static str,
    ) -> Result<Self> {
        let mut action = action.to_vec();
        action.extend(overwrite.replace.then_some("--replace"));
        action.extend(overwrite.mirror.then_some("--mirror"));
        let client = connect(connector, &action).await?;
        if !overwrite.replace && !overwrite.mirror {
            let existing = count_keys(&client).await?;
            if existing > 0 {
                bail!(
                    "the store already has {existing} keys\nhint: --replace overwrites keys of the same \
                     name, and --mirror also deletes all others"
                );
            }
        }
        let source_keys = overwrite.mirror.then(HashSet::new);
        Ok(Self { source_keys, ..Self::replacing(client, hint) })
    }

    /// Returns a loader that overwrites keys of the same name, and keeps all others.
    pub(crate) fn replacing(client: Client, hint: &'static str) -> Self {
        Self { client, in_flight: JoinSet::new(), written: 0, source_keys: None, hint }
    }

    /// Submits rows for writing. Returns the number of keys acknowledged so far.
    pub(crate) async fn add(&mut self, rows: Vec<AnyRow>) -> Result<u64> {
        if let Some(keys) = &mut self.source_keys {
            // Copy the key: a slice would keep its whole buffer, values included, in memory.
            keys.extend(rows.iter().map(|any_row| Box::from(&any_row.row.key[..])));
        }
        for batch in split_into_batches(rows) {
            // A continuation of a collection depends on the earlier parts, so wait for all batches
            // in flight.
            let is_later_part = |op: &Op| matches!(op, Op::SetAny(row) if row.is_later_part());
            let max_in_flight =
                if batch.iter().any(is_later_part) { 1 } else { BATCHES_IN_FLIGHT_MAX };
            self.drain_to(max_in_flight - 1).await?;
            self.in_flight.spawn(write_batch(self.client.clone(), batch));
        }
        Ok(self.written)
    }

    /// Waits for all writes, and returns the number of keys written.
    ///
    /// With `--mirror`, then deletes all other keys in `only_database` (or in all databases), and
    /// prints their count. System keys are kept. Fails instead if the source had no keys, which
    /// usually means that it was the wrong one.
    pub(crate) async fn finish(mut self, only_database: Option<u64>) -> Result<u64> {
        self.drain_to(0).await?;
        show_progress("");
        let Some(source_keys) = self.source_keys.take() else { return Ok(self.written) };
        let is_stale = |row: &AnyRow| {
            let (database, _) = split_key(&row.row.key);
            database != SYSTEM_DATABASE
                && only_database.is_none_or(|only| only == u64::from(database))
                && !row.is_later_part()
                && !source_keys.contains(&row.row.key[..])
        };
        let is_empty = source_keys.iter().all(|key| split_key(key).0 == SYSTEM_DATABASE);
        let deleted = self.delete(is_stale, is_empty).await.context(self.hint)?;
        if is_empty && deleted > 0 {
            bail!(
                "the source has no keys, so --mirror would delete all {deleted}; none was \
                 deleted\nhint: check the source, or run FLUSHALL or FLUSHDB if that is intended"
            );
        }
        println!("{deleted} keys deleted, because the source does not have them");
        Ok(self.written)
    }

    /// Scans the whole store, deletes the selected keys, and returns their number. A dry run only
    /// counts them.
    async fn delete(&self, is_selected: impl Fn(&AnyRow) -> bool, is_dry_run: bool) -> Result<u64> {
        let views = self.client.open_views().await.map_err(client_error)?;
        let mut deleted = 0;
        for view in &views.groups {
            let mut after = None;
            loop {
                let page = view.node.read_view_of_any_kind(view.opened.view, after, PAGE_BYTES);
                let (rows, last) = page.await.map_err(client_error)?;
                let deletes = rows.into_iter().filter(&is_selected);
                let deletes: Vec<_> = deletes.map(|row| Op::Delete { key: row.row.key }).collect();
                for batch in deletes.chunks(BATCH_KEYS) {
                    deleted += match is_dry_run {
                        true => batch.len() as u64,
                        false => write_batch(self.client.clone(), batch.to_vec()).await?,
                    };
                }
                after = last;
                if after.is_none() {
                    break;
                }
            }
            // Best effort: an idle view expires anyway.
            let _ = view.node.close_view(view.opened.view).await;
        }
        Ok(deleted)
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

fn split_into_batches(rows: Vec<AnyRow>) -> Vec<Vec<Op>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for AnyRow { row: Row { key, value, expires_at_ms }, kind } in rows {
        let length = key.len() + value.len();
        if !batch.is_empty() && (bytes + length > BATCH_BYTES || batch.len() == BATCH_KEYS) {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += length;
        batch.push(match expires_at_ms {
            _ if kind != 0 => Op::SetAny(AnyRow { row: Row { key, value, expires_at_ms }, kind }),
            None => Op::Set { key, value },
            Some(expires_at_ms) => Op::SetUntil { key, value, expires_at_ms },
        });
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Writes a batch, retrying until it is acknowledged or times out. Returns its number of keys.
async fn write_batch(client: Client, batch: Vec<Op>) -> Result<u64> {
    let is_key = |op: &&Op| !matches!(op, Op::SetAny(row) if row.is_later_part());
    let keys = batch.iter().filter(is_key).count() as u64;
    let start = Instant::now();
    loop {
        match try_write_batch(&client, batch.clone()).await {
            Ok(()) => return Ok(keys),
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
async fn try_write_batch(client: &Client, mut batch: Vec<Op>) -> Result<(), Error> {
    let second_half: Option<(Bytes, Bytes)> = match &mut batch[..] {
        [Op::Set { key, value } | Op::SetUntil { key, value, .. }]
            if value.len() > STRING_BYTES =>
        {
            Some((key.clone(), value.split_off(STRING_BYTES)))
        }
        _ => None,
    };
    let results = client.batch_stored(batch).await?;
    // The version check fences a delayed append from an earlier attempt, and keeps the append from
    // recreating an expired key.
    if let (Some((key, value)), [OpResult::Set(version)]) = (second_half, &results[..])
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
