//! `kontiki import`: loads keys from an RDB file or a live Redis server into a running store.
//!
//! A file is read twice. The first pass only validates it, so that a corrupt file does not leave a
//! partial import. A server is either scanned once ([`Import::server`]), or replicated
//! ([`Switch::follow`]) until the [cutover](Switch::cutover).

mod checkpoint;
mod compare;
mod cutover;
mod file;
mod follow;
mod impact;
mod live;
mod preflight;
mod replication;
mod target;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kontiki_client::{AnyRow, Client, Error, LOAD_ALLOWANCE_BYTES, Row};
use kontiki_kv::command::MAX_VALUE_BYTES;
use kontiki_kv::{KeyRow, Reply, Value, check_client_key};
use kontiki_terminal::progress::{notice, show_progress};
use kontiki_terminal::{Connector, client_error};
use kontiki_types::{DATABASES, LogTime, key_in};

use crate::loader::{
    BulkLoader, ENTRY_OVERHEAD_BYTES, LargeString, Overwrite, connect, describe_key, runtime,
};
use crate::redis::balancer;
use crate::redis::connection::Connection;
use crate::redis::scan::library_title;
use crate::redis::servers::{REPLICA_HINT, Servers};
use crate::redis::shard::WHOLE_CLUSTER_HINT;
use cutover::Cutover;
use file::RdbFile;
use preflight::Step;

pub use crate::redis::access::SourceAccess;
pub use crate::redis::source::Source;

/// Buffered rows are flushed when they reach this count or this size.
const FLUSH_ROWS: usize = 512;
const FLUSH_BYTES: usize = 4 << 20;

/// A switch from a live server to the store.
pub struct Switch<'a> {
    /// The store.
    pub connector: &'a Connector,
    /// The server.
    pub source: &'a Source,
    /// The directory for temporary files.
    pub spool_dir: &'a Path,
}

impl Switch<'_> {
    /// Replicates the server into the store, until the cutover.
    pub fn follow(&self) -> Result<()> {
        runtime()?.block_on(async {
            let client = &self.connect("--follow").await?;
            let source = &balancer::pin(self.source).await?;
            preflight::check(client, source, Step::Follow).await?;
            follow::run(client, source, self.spool_dir).await
        })
    }

    /// Moves the writes to the store, pausing the server's writers for at most `pause`.
    pub fn cutover(&self, pause: Duration, compares_first: bool) -> Result<()> {
        runtime()?.block_on(async {
            let client = &self.connect("--cutover").await?;
            let (source, timeout) = (&balancer::pin(self.source).await?, self.connector.timeout);
            preflight::check(client, source, Step::Cutover).await?;
            let compare_in = compares_first.then_some(self.spool_dir);
            Cutover { client, source, timeout, pause, compare_in }.run().await
        })
    }

    /// Lists the keys that differ between the server and the store.
    pub fn compare(&self, is_whole_cluster: bool) -> Result<()> {
        runtime()?.block_on(async {
            let client = self.connect("--compare").await?;
            let (source, timeout) = (&balancer::pin(self.source).await?, self.connector.timeout);
            compare::run(&client, source, is_whole_cluster, self.spool_dir, timeout).await
        })
    }

    async fn connect(&self, flag: &str) -> Result<Client> {
        connect(self.connector, &["import", flag, &self.source.to_string()]).await
    }
}

/// Ends a switch without a cutover, and opens the store for writes.
pub fn abandon(connector: &Connector) -> Result<()> {
    runtime()?.block_on(async {
        cutover::abandon(&connect(connector, &["import", "--abandon"]).await?).await
    })
}

/// Verifies an RDB file, and lists what an import would skip.
pub fn check_file(name: &str, allow_partial: bool) -> Result<()> {
    let file = &File::open(name).with_context(|| format!("cannot open {name}"))?;
    let mut summary = ImportSummary::default();
    file::validate(RdbFile { file, name }, &mut summary)?;
    summary.report(&format!("sound: {} keys", summary.keys), allow_partial)
}

/// A one-time copy into the store.
pub struct Import<'a> {
    /// The store.
    pub connector: &'a Connector,
    /// The policy for its existing keys.
    pub overwrite: Overwrite,
    /// Whether the import succeeds even if it skips keys or function libraries.
    pub allow_partial: bool,
}

impl Import<'_> {
    /// Imports an RDB file.
    pub fn file(&self, name: &str) -> Result<()> {
        let file = &File::open(name).with_context(|| format!("cannot open {name}"))?;
        runtime()?.block_on(async {
            let mut loader = self.open_loader(name).await?;
            let mut summary = ImportSummary::new(loader.client());
            file::validate(RdbFile { file, name }, &mut summary)?;
            loader.index_store(None).await?;
            file::copy(RdbFile { file, name }, summary.keys, &mut loader).await?;
            self.finish(loader, "", summary).await
        })
    }

    /// Imports one scan of a live server, or of all primaries of its cluster.
    pub fn server(&self, source: &Source, is_whole_cluster: bool) -> Result<()> {
        runtime()?.block_on(async {
            let mut loader = self.open_loader(&source.to_string()).await?;
            let mut summary = ImportSummary::new(loader.client());
            let source = &balancer::pin(source).await?;
            if self.overwrite.mirror {
                // Fail before the store is read, which can outlast the source's idle timeout.
                self.find_servers(source, is_whole_cluster).await?;
            }
            loader.index_store(source.database).await?;
            let mut servers = self.find_servers(source, is_whole_cluster).await?;
            if servers.is_unsynchronized_replica() {
                notice(format_args!("warning: {source} is an unsynchronized replica"));
            }
            let mut origin = "";
            if let Some(shard) = servers.only_shard() {
                shard.warn(source);
                origin = " from one shard of a Redis Cluster";
            }
            let copy = async |redis: &mut Connection| {
                live::copy(redis, source.database, &mut summary, &mut loader).await
            };
            servers.scan(copy).await?;
            self.finish(loader, origin, summary).await
        })
    }

    /// Finds the servers to scan. With `--mirror`, they must have all keys of the source.
    async fn find_servers(&self, source: &Source, is_whole_cluster: bool) -> Result<Servers> {
        let servers = Servers::find(source, is_whole_cluster).await?;
        ensure!(
            servers.only_shard().is_none() || !self.overwrite.mirror,
            "{source} is one shard of a Redis Cluster, so --mirror would delete the keys of the \
             others\n{WHOLE_CLUSTER_HINT}"
        );
        ensure!(
            !servers.is_unsynchronized_replica() || self.allow_partial && !self.overwrite.mirror,
            "{source} is an unsynchronized replica, and may lack keys\n{REPLICA_HINT}\nhint: to \
             import what it has, run REPLICAOF NO ONE on it, or pass --allow-partial without \
             --mirror"
        );
        Ok(servers)
    }

    async fn open_loader(&self, name: &str) -> Result<BulkLoader> {
        let hint = "the keys were only partly imported\nhint: fix the cause, and import again with --mirror or --replace";
        BulkLoader::open(self.connector, ["import", name], self.overwrite, hint).await
    }

    /// Completes the import. `origin` qualifies the count of keys in the report.
    async fn finish(
        &self,
        loader: BulkLoader,
        origin: &str,
        mut summary: ImportSummary,
    ) -> Result<()> {
        let client = loader.client().clone();
        let keys = loader.finish().await?;
        summary.load_libraries(&client, self.overwrite.replace || self.overwrite.mirror).await?;
        summary.report(&format!("{keys} keys imported{origin}"), self.allow_partial)
    }
}

/// The tally of an import. It lists skipped items on stdout as they occur.
#[derive(Debug, Default)]
struct ImportSummary {
    /// Number of importable keys.
    keys: u64,
    /// The code of the function libraries.
    libraries: Vec<Bytes>,
    /// Number of skipped keys and libraries.
    skipped: u64,
    /// Whether an earlier pass has listed the skipped items.
    is_quiet: bool,
    /// The store's limit, or 0 if there is no store.
    entry_bytes_max: u64,
}

impl ImportSummary {
    fn new(client: &Client) -> Self {
        Self { entry_bytes_max: client.entry_bytes_max(), ..Self::default() }
    }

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
        let refusal = match value {
            Value::String(bytes) => {
                LargeString::new(&stored_key, bytes).and_then(|it| it.refusal(self.entry_bytes_max))
            }
            _ => KeyRow::size_limit_error(key, value),
        };
        if let Some(reason) = refusal {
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
        let element_bytes_max = MAX_VALUE_BYTES.max(self.entry_bytes_max as usize);
        let part_bytes_max =
            element_bytes_max + LOAD_ALLOWANCE_BYTES - stored_key.len() - ENTRY_OVERHEAD_BYTES;
        if rows.iter().any(|any_row| any_row.kind != 0 && any_row.row.value.len() > part_bytes_max)
        {
            let mib = element_bytes_max >> 20;
            let reason =
                &format!("an element, or the consumer groups of a stream, of more than {mib} MiB");
            self.skip_key(database, key, reason);
            return Vec::new();
        }
        self.keys += 1;
        rows
    }

    fn skip_key(&mut self, database: u64, key: &[u8], reason: &str) {
        self.skip(&describe_key(database, key), reason);
    }

    fn skip(&mut self, item: &str, reason: &str) {
        self.skipped += 1;
        if !self.is_quiet {
            show_progress(format_args!(""));
            // A closed stdout must not end the import half way. The count is still reported.
            let _ = writeln!(std::io::stdout(), "left out: {item}: {reason}");
        }
    }

    /// Loads the function libraries, skipping those that the store rejects.
    async fn load_libraries(&mut self, client: &Client, may_replace: bool) -> Result<()> {
        for code in std::mem::take(&mut self.libraries) {
            let words = ["FUNCTION", "LOAD"].into_iter().chain(may_replace.then_some("REPLACE"));
            match client.command(words.map(str::as_bytes).chain([&code[..]])).await {
                Ok(_) => {}
                Err(Error::NotApplied { message, .. }) => {
                    let title = library_title(&code).escape_ascii();
                    self.skip(&format!("function library \"{title}\""), &message);
                }
                Err(error) => return Err(client_error(error)),
            }
        }
        Ok(())
    }

    /// Prints the summary.
    ///
    /// # Errors
    /// Items were skipped, and `allow_partial` is not set.
    fn report(&self, summary: &str, allow_partial: bool) -> Result<()> {
        let count = self.skipped;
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
        show_progress(format_args!("{written} {progress_suffix}"));
        Ok(())
    }
}
