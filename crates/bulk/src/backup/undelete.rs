//! `kontiki restore --match`: restores selected keys, while the store's clients keep writing.

use std::io::Write;

use anyhow::{Context, Result, ensure};
use kontiki_client::{AnyRow, Client};
use kontiki_kv::command::glob;
use kontiki_terminal::Connector;
use kontiki_terminal::calendar::now_ms;
use kontiki_types::{SYSTEM_DATABASE, split_key};

use super::restore::Backup;
use crate::contents;
use crate::loader::{ConditionalLoader, Fingerprints, connect, describe_key, runtime};

const INCOMPLETE_HINT: &str = "restore the keys that are listed as incomplete with --replace";

/// A restore of the keys that match a pattern, in all databases.
pub struct Undelete<'a> {
    /// The glob patterns, as for `KEYS`.
    pub patterns: &'a [String],
    /// Whether to overwrite matching keys that exist.
    pub replace: bool,
    /// Whether to list the keys instead of writing them.
    pub dry_run: bool,
}

/// The numbers of the backup's matching keys.
#[derive(Default)]
struct Tally {
    missing: u64,
    existing: u64,
    expired: u64,
}

impl Undelete<'_> {
    /// Restores the keys, and prints their numbers.
    pub fn run(&self, backup: &Backup, connector: &Connector) -> Result<()> {
        runtime()?.block_on(self.restore(backup, connector))
    }

    async fn restore(&self, backup: &Backup, connector: &Connector) -> Result<()> {
        let name = backup.source.location.to_string();
        let mut action = vec!["restore", &name];
        action.extend(self.patterns.iter().flat_map(|pattern| ["--match", pattern]));
        action.extend(self.replace.then_some("--replace"));
        action.extend(self.dry_run.then_some("--dry-run"));
        let client = connect(connector, &action).await?;
        // Earlier releases do not return the version of a collection.
        ensure!(
            client.describe(&[], false).await?.is_some(),
            "--match needs nodes of 0.5.0 or later"
        );
        let existing = self.existing_keys(&client).await?;
        let mut loader = ConditionalLoader::new(client, self.replace);
        let tally = self.copy(backup, existing, &mut loader).await;
        loader.incomplete().for_each(|key| list("incomplete", key));
        let Tally { missing, existing, expired } = tally.with_context(|| {
            format!("the restore has stopped\nhint: run it again, and {INCOMPLETE_HINT}")
        })?;
        ensure!(
            missing + existing + expired > 0,
            "no key of the backup matches\nhint: a pattern must match the whole name, as in 'order:*'"
        );
        ensure!(
            loader.incomplete().next().is_none(),
            "clients wrote to large keys while they were restored; all others are complete\nhint: \
             stop those clients, and {INCOMPLETE_HINT}"
        );
        let (restored, verb) = match self.dry_run {
            true => (missing + if self.replace { existing } else { 0 }, "would be restored"),
            false => (loader.written, "restored"),
        };
        let kept = missing + existing - restored;
        println!(
            "{restored} keys {verb}, {kept} kept as they are, {expired} expired since the backup"
        );
        Ok(())
    }

    fn matches(&self, stored_key: &[u8]) -> bool {
        let (database, key) = split_key(stored_key);
        database != SYSTEM_DATABASE
            && self.patterns.iter().any(|it| it == "*" || glob::matches(it.as_bytes(), key))
    }

    /// Scans the store. The writes check again, but each rejection costs log entries.
    async fn existing_keys(&self, client: &Client) -> Result<Fingerprints> {
        let mut keys = Fingerprints::default();
        let add = async |AnyRow { row, .. }| {
            if self.matches(&row.key) {
                keys.insert(row.key);
            }
            Ok(())
        };
        contents::rows(&contents::open(client).await?, add).await?;
        Ok(keys)
    }

    async fn copy(
        &self,
        backup: &Backup,
        mut existing: Fingerprints,
        loader: &mut ConditionalLoader,
    ) -> Result<Tally> {
        let ((mut reader, _), mut tally, now) = (backup.source.open()?, Tally::default(), now_ms());
        while let Some(rows) = reader.next_rows()? {
            for row in rows.into_iter().filter(|it| self.matches(&it.row.key)) {
                let (key, is_first) = (&row.row.key, !row.is_later_part());
                let (count, action) = match row.row.expires_at_ms {
                    Some(at) if at <= now => (&mut tally.expired, None),
                    _ if existing.contains(key) => {
                        (&mut tally.existing, self.replace.then_some("would overwrite"))
                    }
                    _ => (&mut tally.missing, Some("would restore")),
                };
                *count += u64::from(is_first);
                let Some(action) = action else { continue };
                let parts = backup.verified.part_counts.get(key).copied().unwrap_or(1);
                if is_first
                    && (self.dry_run || ConditionalLoader::takes_several_writes(&row, parts))
                {
                    list(if self.dry_run { action } else { "restoring in parts" }, key);
                }
                if !self.dry_run {
                    loader.add(row, parts).await?;
                }
            }
        }
        loader.flush().await?;
        Ok(tally)
    }
}

fn list(label: &str, stored_key: &[u8]) {
    let (database, key) = split_key(stored_key);
    // A closed stdout must not end the restore half way.
    let _ = writeln!(std::io::stdout(), "{label}: {}", describe_key(database.into(), key));
}
