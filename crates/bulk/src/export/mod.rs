//! `kontiki export URL`: writes a snapshot of the store into a running Redis or Valkey server.
//!
//! `--mirror` reads the snapshot twice. The first pass lists its keys, so that the server's other
//! keys are deleted before the second needs their memory.

mod staging;
mod writer;

use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes};
use kontiki_client::{AnyRow, Views};
use kontiki_resp::Reply;
use kontiki_terminal::Connector;
use kontiki_terminal::progress::ProgressLine;
use kontiki_types::{SYSTEM_DATABASE, split_key};

use crate::contents::{self, StoredKey};
use crate::loader::{
    KeyDifference, Overwrite, Side, check_mirror, connect, describe_key, runtime, spill_error,
};
use crate::redis::connection::{Connection, Info};
use crate::redis::source::Source;
use crate::redis::{balancer, scan};
use writer::RedisWriter;

const PARTIAL_HINT: &str = "the keys were only partly exported\nhint: fix the cause, and export again with --mirror or --replace";
const NO_BARRIER: &str =
    "there was no snapshot barrier, so the export may hold part of a transaction";

/// A one-time copy out of the store.
pub struct Export<'a> {
    /// The store.
    pub connector: &'a Connector,
    /// The server.
    pub target: &'a Source,
    /// The policy for the server's existing keys.
    pub overwrite: Overwrite,
    /// Whether the export succeeds even if it skips keys or function libraries.
    pub allow_partial: bool,
}

impl Export<'_> {
    /// Copies the keys and function libraries.
    pub fn run(&self) -> Result<()> {
        runtime()?.block_on(self.export())
    }

    async fn export(&self) -> Result<()> {
        let client = connect(self.connector, &["export", &self.target.to_string()]).await?;
        let target = &balancer::pin(self.target).await?;
        if self.overwrite.mirror {
            // Fail before the store is listed, which can outlast the server's idle timeout.
            self.connect(target).await?;
        }
        let views = contents::open(&client).await?;
        let result = self.export_views(&views, target).await;
        if result.is_err() {
            views.close().await;
        }
        result
    }

    async fn export_views(&self, views: &Views, target: &Source) -> Result<()> {
        let listing = if self.overwrite.mirror { Some(self.list(views).await?) } else { None };
        // All further checks and writes share this connection, and thus one server.
        let (mut redis, before) = self.connect(target).await?;
        self.prepare_databases(&mut redis).await?;
        let mut writer = RedisWriter::new(redis, self.may_replace()).await?;
        if let Some((names, has_keys)) = listing {
            self.delete_surplus(&mut writer, names, has_keys).await?;
        }
        writer.await_lazy_free().await?;
        let (keys, skipped) = self.copy(views, &mut writer).await.context(PARTIAL_HINT)?;
        if writer.kept > 0 {
            println!("{} keys kept, because a client created them meanwhile", writer.kept);
        }
        println!("{} keys exported to {target}, {skipped} left out", keys - writer.kept);

        let after = writer.flush().await?.info("default").await?;
        ensure!(
            !after.is_replica(),
            "{target} became a replica during the export\nhint: export to its primary with --mirror"
        );
        let evictions = |info: &Info| info.number("evicted_keys").unwrap_or(0);
        let evicted = evictions(&after).saturating_sub(evictions(&before));
        ensure!(
            evicted == 0 || self.allow_partial,
            "{target} evicted {evicted} keys during the export\nhint: raise its maxmemory, and \
             export again with --mirror; --allow-partial accepts this"
        );
        ensure!(
            skipped == 0 || self.allow_partial,
            "the export is incomplete: {skipped} keys or function libraries are left out\nhint: \
             they are listed on stdout; --allow-partial accepts this"
        );
        ensure!(!views.has_barrier_failed(), "{NO_BARRIER}\nhint: export again with --mirror");
        Ok(())
    }

    fn may_replace(&self) -> bool {
        self.overwrite.replace || self.overwrite.mirror
    }

    /// Connects to a server that can take an export, and returns its `INFO` too.
    async fn connect(&self, target: &Source) -> Result<(Connection, Info)> {
        let mut redis = target.connect().await?;
        let info = redis.info("default").await?;
        ensure!(
            !info.is_cluster(),
            "{target} is a node of a Redis Cluster\nhint: export to a standalone server, and \
             distribute its keys with `redis-cli --cluster import`"
        );
        if let Some(version) = info.version_below([7, 0]) {
            bail!("{target} is Redis {version}, and an export needs 7.0 or later");
        }
        ensure!(
            !info.is_replica(),
            "{target} is a replica\nhint: name its primary; after a cutover, run REPLICAOF NO ONE on it"
        );
        Ok((redis, info))
    }

    /// Deletes abandoned staging keys. Fails if other keys exist and may not be replaced.
    async fn prepare_databases(&self, redis: &mut Connection) -> Result<()> {
        let (target, mut existing) = (self.target, 0);
        for database in scan::databases(redis, target.database).await? {
            redis.run(&["SELECT", &database.to_string()]).await?;
            staging::delete_abandoned(redis).await?;
            if let Reply::Integer(keys) = redis.run(&["DBSIZE"]).await? {
                existing += keys;
            }
        }
        ensure!(
            existing == 0 || self.may_replace(),
            "{target} already has {existing} keys\nhint: --replace overwrites keys of the same \
             name, and --mirror also deletes all others"
        );
        Ok(())
    }

    /// Returns the names of all keys to export, and whether there are any.
    async fn list(&self, views: &Views) -> Result<(KeyDifference, bool)> {
        // Without the barrier, a key that moves between groups may be in none of the views.
        ensure!(
            !views.has_barrier_failed(),
            "there was no snapshot barrier, so --mirror cannot tell which keys to delete\nhint: \
             nothing was changed; export again"
        );
        let (mut names, mut progress, mut keys) =
            (KeyDifference::new(), ProgressLine::default(), 0_u64);
        let add = async |row: AnyRow| {
            let (database, key) = split_key(&row.row.key);
            let is_selected = self.target.database.is_none_or(|only| only == u64::from(database));
            if database == SYSTEM_DATABASE || !is_selected || row.is_later_part() {
                return Ok(());
            }
            keys += 1;
            progress.update(format_args!("{keys} keys listed"));
            add_name(&mut names, Side::Source, database.into(), key)
        };
        contents::read_rows(views, add).await?;
        Ok((names, keys > 0))
    }

    /// Returns the numbers of sent keys and of skipped items.
    async fn copy(&self, views: &Views, writer: &mut RedisWriter) -> Result<(u64, u64)> {
        let (mut progress, mut keys, mut skipped) = (ProgressLine::default(), 0, 0);
        let mut skip = |item: String, reason: &str| {
            skipped += 1;
            // A closed stdout must not end the export half way.
            let _ = writeln!(std::io::stdout(), "left out: {item}: {reason}");
        };
        let write = async |stored: StoredKey| {
            let database = stored.database.into();
            if let Some(reason) = writer.write(&stored).await? {
                skip(describe_key(database, &stored.key), reason);
                return Ok(());
            }
            keys += 1;
            progress.update(format_args!("{keys} keys"));
            Ok(())
        };
        let libraries = contents::keys(views, self.target.database, write).await?;
        writer.flush().await?;
        for code in libraries {
            if let Some(reason) = writer.load_library(&code).await? {
                skip(
                    format!("function library \"{}\"", scan::library_title(&code).escape_ascii()),
                    &reason,
                );
            }
        }
        Ok((keys, skipped))
    }

    /// Deletes the server's keys that are not among `names`.
    async fn delete_surplus(
        &self,
        writer: &mut RedisWriter,
        mut names: KeyDifference,
        has_keys: bool,
    ) -> Result<()> {
        let (redis, mut found, mut deleted) = (writer.flush().await?, 0, 0_u64);
        for database in scan::databases(redis, self.target.database).await? {
            redis.run(&["SELECT", &database.to_string()]).await?;
            let add = |key: Bytes| {
                found += 1;
                add_name(&mut names, Side::Target, database, &key)
            };
            scan::names(redis, &[], add).await?;
        }
        check_mirror(has_keys, found)?;
        while let Some(surplus) = names.next_surplus().with_context(spill_error)? {
            for mut name in surplus {
                writer.delete(name.get_u64(), &name).await?;
                deleted += 1;
            }
        }
        writer.flush().await?;
        println!("{deleted} keys deleted, because the export does not have them");
        Ok(())
    }
}

/// Adds a key, with a prefix for its database. The server may have more of them than the store.
fn add_name(names: &mut KeyDifference, side: Side, database: u64, key: &[u8]) -> Result<()> {
    names.add(side, &[&database.to_be_bytes(), key].concat()).with_context(spill_error)
}
