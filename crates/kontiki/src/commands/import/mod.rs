//! `kontiki import`: loads keys from an RDB file or a live Redis server into a running store.
//!
//! A file is read twice. The first pass only validates it, so that a corrupt file does not leave a
//! partial import.

mod file;
mod live;

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_client::{AnyRow, Row};
use kontiki_kv::command::MAX_VALUE_BYTES;
use kontiki_kv::{KeyRow, Reply, Value, check_client_key};
use kontiki_types::{DATABASES, LogTime, key_in};

use crate::cli::ImportArgs;
use crate::commands::bulk::{BulkLoader, runtime, show_progress};

/// Buffered rows are flushed when they reach this count or this size.
const FLUSH_ROWS: usize = 512;
const FLUSH_BYTES: usize = 4 << 20;
/// Upper bound on the size of a write, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Longer keys are truncated in the list of skipped keys.
const KEY_BYTES_SHOWN: usize = 1024;

pub(crate) fn run(args: &ImportArgs) -> Result<()> {
    let server = live::Server::from_url(&args.from)?;
    let mut summary = ImportSummary::default();
    if server.is_none() {
        file::validate(args.from.as_ref(), &mut summary)?;
    }
    if args.check {
        if server.is_some() {
            bail!("--check requires a file, not a URL");
        }
        return summary.report(&format!("sound: {} keys", summary.keys), args.allow_partial);
    }
    let keys = runtime()?.block_on(async {
        let hint =
            "the keys were only partly imported\nhint: import again with --mirror or --replace";
        // A URL may contain a password.
        let name = server.as_ref().map_or_else(|| args.from.clone(), live::Server::redacted_url);
        let mut loader =
            BulkLoader::open(&args.address.connector()?, ["import", &name], &args.overwrite, hint)
                .await?;
        match &server {
            Some(server) => server.copy(args.overwrite.mirror, &mut summary, &mut loader).await?,
            None => file::copy(args.from.as_ref(), summary.keys, &mut loader).await?,
        }
        loader.finish(server.as_ref().and_then(live::Server::database)).await
    })?;
    summary.report(&format!("{keys} keys imported"), args.allow_partial)
}

/// Counts of imported keys, and the list of skipped items.
#[derive(Debug, Default)]
struct ImportSummary {
    /// Number of importable keys.
    keys: u64,
    /// Skipped keys and libraries, each with its reason.
    skipped: Vec<String>,
}

impl ImportSummary {
    /// Converts a key to rows. If it cannot be imported, records the reason and returns no rows.
    fn convert_key(
        &mut self,
        database: u64,
        key: &Bytes,
        value: &Value,
        expires_at: Option<u64>,
    ) -> Vec<AnyRow> {
        let stored_key = u8::try_from(database).ok().filter(|database| *database < DATABASES);
        let Some(stored_key) = stored_key.map(|database| Bytes::from(key_in(database, key))) else {
            self.skip_key(database, key, &format!("there are {DATABASES} databases"));
            return Vec::new();
        };
        if let Err(Reply::Error(line)) = check_client_key(key) {
            let line = String::from_utf8_lossy(&line);
            self.skip_key(database, key, line.trim_start_matches("ERR "));
            return Vec::new();
        }
        if let Some(reason) = KeyRow::size_limit_error(key, value) {
            self.skip_key(database, key, &reason);
            return Vec::new();
        }
        // Zero would mean that the key never expires.
        let expires_at = expires_at.map(|at| at.max(1));
        let rows = KeyRow::of(&stored_key, value, expires_at.map(LogTime)).into_iter().map(|row| {
            let (kind, value) = row.packed();
            AnyRow { row: Row { key: row.key, value, expires_at_ms: expires_at }, kind }
        });
        let rows: Vec<AnyRow> = rows.collect();
        // A write contains its key twice.
        let part_bytes_max = MAX_VALUE_BYTES - 2 * stored_key.len() - ENTRY_OVERHEAD_BYTES;
        if rows.iter().any(|any_row| any_row.kind != 0 && any_row.row.value.len() > part_bytes_max)
        {
            let reason = "an element, or the consumer groups of a stream, of 8 MiB or more";
            self.skip_key(database, key, reason);
            return Vec::new();
        }
        self.keys += 1;
        rows
    }

    fn skip_key(&mut self, database: u64, key: &[u8], reason: &str) {
        let prefix = key.get(..KEY_BYTES_SHOWN).unwrap_or(key);
        let ellipsis = if prefix.len() < key.len() { "..." } else { "" };
        let key = prefix.escape_ascii();
        self.skipped.push(format!("key \"{key}\"{ellipsis} of database {database}: {reason}"));
    }

    fn skip_library(&mut self, name: &[u8]) {
        self.skipped.push(format!("functions, for FUNCTION LOAD: {}", name.escape_ascii()));
    }

    /// Prints the skipped items and a summary.
    ///
    /// # Errors
    /// Items were skipped, and `allow_partial` is not set.
    fn report(&self, summary: &str, allow_partial: bool) -> Result<()> {
        self.skipped.iter().for_each(|line| println!("left out: {line}"));
        let count = self.skipped.len();
        println!("{summary}, {count} left out");
        if count > 0 && !allow_partial {
            bail!(
                "the import is incomplete: {count} keys or function libraries are left out\nhint: \
                 they are listed on stdout; --allow-partial accepts this"
            );
        }
        Ok(())
    }
}

/// Rows buffered for the next write.
#[derive(Default)]
struct RowBuffer {
    rows: Vec<AnyRow>,
    bytes: usize,
}

impl RowBuffer {
    /// Adds rows, and flushes the buffer if it is full.
    async fn add(
        &mut self,
        rows: Vec<AnyRow>,
        progress_suffix: &str,
        loader: &mut BulkLoader,
    ) -> Result<()> {
        self.bytes += rows
            .iter()
            .map(|any_row| any_row.row.key.len() + any_row.row.value.len())
            .sum::<usize>();
        self.rows.extend(rows);
        if self.rows.len() < FLUSH_ROWS && self.bytes < FLUSH_BYTES {
            return Ok(());
        }
        self.flush(progress_suffix, loader).await
    }

    async fn flush(&mut self, progress_suffix: &str, loader: &mut BulkLoader) -> Result<()> {
        let Self { rows, .. } = std::mem::take(self);
        let written = loader.add(rows).await?;
        show_progress(&format!("{written} {progress_suffix}"));
        Ok(())
    }
}
