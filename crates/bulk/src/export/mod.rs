//! `kontiki export URL`: writes a snapshot of the store into a running Redis or Valkey server.

mod writer;

use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use bytes::Buf;
use kontiki_client::Views;
use kontiki_resp::Reply;
use kontiki_terminal::Connector;
use kontiki_terminal::progress::{ProgressLine, notice};

use crate::contents::{self, StoredKey};
use crate::loader::{
    KeyDifference, Overwrite, Side, check_mirror, connect, describe_key, runtime, spill_error,
};
use crate::redis::connection::{Connection, Info};
use crate::redis::scan;
use crate::redis::source::Source;
use writer::Writer;

const PARTIAL_HINT: &str = "the keys were only partly exported\nhint: fix the cause, and export again with --mirror or --replace";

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
        let target = self.target;
        let client = connect(self.connector, &["export", &target.to_string()]).await?;
        let mut redis = target.probe().await?;
        let before = redis.info("default").await?;
        self.check_target(&mut redis, &before).await?;
        let mut writer = Writer::new(redis).await?;
        let views = contents::open(&client).await?;
        let mut names = self.overwrite.mirror.then(KeyDifference::new);
        let (keys, skipped) =
            self.copy(&views, &mut writer, &mut names).await.context(PARTIAL_HINT)?;
        if let Some(names) = names {
            self.delete_surplus(&mut writer, names, keys > 0).await?;
        }
        println!("{keys} keys exported to {target}, {skipped} left out");

        let evictions = |info: &Info| info.number("evicted_keys").unwrap_or(0);
        let evicted = evictions(&writer.flush().await?.info("stats").await?)
            .saturating_sub(evictions(&before));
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
        let split = "there was no snapshot barrier, so the export may hold part of a transaction";
        ensure!(!views.has_barrier_failed(), "{split}\nhint: export again with --mirror");
        if !views.are_whole {
            notice(format_args!("warning: {split}"));
        }
        Ok(())
    }

    fn may_replace(&self) -> bool {
        self.overwrite.replace || self.overwrite.mirror
    }

    async fn check_target(&self, redis: &mut Connection, info: &Info) -> Result<()> {
        let target = self.target;
        ensure!(
            !info.is_cluster(),
            "{target} is a node of a Redis Cluster\nhint: export to a standalone server, and \
             distribute its keys with `redis-cli --cluster import`"
        );
        if let Some(version) = info.version_below([7, 0]) {
            bail!("{target} is Redis {version}, and an export needs 7.0 or later");
        }
        ensure!(
            info.get("role") != Some("slave"),
            "{target} is a replica\nhint: name its primary; after a cutover, run REPLICAOF NO ONE on it"
        );
        let mut existing = 0;
        for database in scan::databases(redis, target.database).await? {
            redis.run(&["SELECT", &database.to_string()]).await?;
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

    /// Returns the numbers of written keys and of skipped items, and adds the former to `names`.
    async fn copy(
        &self,
        views: &Views,
        writer: &mut Writer,
        names: &mut Option<KeyDifference>,
    ) -> Result<(u64, u64)> {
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
            names
                .iter_mut()
                .try_for_each(|names| add_name(names, Side::Source, database, &stored.key))
        };
        let libraries = contents::keys(views, self.target.database, write).await?;
        writer.flush().await?;
        for code in libraries {
            if let Some(reason) = writer.load_library(&code, self.may_replace()).await? {
                skip(
                    format!("function library \"{}\"", scan::library_title(&code).escape_ascii()),
                    &reason,
                );
            }
        }
        Ok((keys, skipped))
    }

    async fn delete_surplus(
        &self,
        writer: &mut Writer,
        mut names: KeyDifference,
        has_keys: bool,
    ) -> Result<()> {
        let (redis, mut found, mut deleted) = (writer.flush().await?, 0, 0_u64);
        for database in scan::databases(redis, self.target.database).await? {
            redis.run(&["SELECT", &database.to_string()]).await?;
            let mut cursor = "0".to_owned();
            loop {
                for key in scan::next_page(redis, &mut cursor).await? {
                    add_name(&mut names, Side::Target, database, &key)?;
                    found += 1;
                }
                if cursor == "0" {
                    break;
                }
            }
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
