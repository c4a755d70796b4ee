//! The destination of scheduled backups.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_client::{Client, Options};
use kontiki_node::BackupDestination;
use kontiki_terminal::calendar::now_ms;
use kontiki_terminal::{client_error, error_chain};
use tokio::task::block_in_place;
use tracing::warn;

use super::file::{BackupHeader, EXTENSION, SPLIT_WARNING};
use super::location::{ListedFile, Location, PARTIAL};
use super::retention::{self, Retention, StoredBackup};
use super::{open_snapshot, write_backup};
use crate::loader::runtime;

/// A directory or an S3 prefix with the latest backups.
#[derive(Debug)]
pub struct Archive {
    directory: Location,
    keep: usize,
    interval: Duration,
    /// Whether the last attempt got no snapshot barrier.
    lacks_barrier: AtomicBool,
    /// The outcome of the last retention pass.
    retention: Mutex<Retention>,
}

impl Archive {
    /// Validates the location's name and credentials, without accessing it.
    pub fn open(name: &Path, keep: usize, interval: Duration) -> Result<Self> {
        match Location::parse(name)? {
            Location::Stream => bail!("expected a directory or s3://BUCKET/PREFIX, not \"-\""),
            directory => Ok(Self {
                directory,
                keep,
                interval,
                lacks_barrier: AtomicBool::new(false),
                retention: Mutex::default(),
            }),
        }
    }

    /// Takes a backup. Returns whether it is atomic.
    fn write(
        &self,
        addresses: &[String],
        options: Options,
        prefix: &str,
        name: &str,
    ) -> Result<bool> {
        if let Location::File(path) = &self.directory {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("cannot create {}", path.display()))?;
        }
        runtime()?.block_on(async {
            let client = Client::connect(addresses, options).await.map_err(client_error)?;
            let location = self.directory.child(name);
            let output = location.create().with_context(|| format!("cannot write {location}"))?;
            let (header, views) = open_snapshot(&client).await?;
            // Every node retries each minute. One torn copy of the store per interval is enough.
            if header.may_split && self.has_recent_torn_backup(prefix, name) {
                views.close().await;
            } else {
                let (output, _) = write_backup(&header, &views, output, &location).await?;
                output.finish().with_context(|| format!("cannot write {location}"))?;
            }
            Ok(!header.may_split)
        })
    }

    /// Returns whether the last backup before `name` lacks a barrier, and is under an interval old.
    fn has_recent_torn_backup(&self, prefix: &str, name: &str) -> bool {
        let files = block_in_place(|| self.directory.list()).unwrap_or_default();
        let last = own_files(files, prefix, name).0.pop();
        last.and_then(|(last, _)| block_in_place(|| self.header(&last))).is_some_and(|header| {
            let age = Duration::from_millis(now_ms().abs_diff(header.taken_at_ms));
            header.may_split && age < self.interval
        })
    }

    fn header(&self, name: &str) -> Option<BackupHeader> {
        Some(self.directory.child(name).summary().ok()??.header)
    }

    fn last_retention(&self) -> MutexGuard<'_, Retention> {
        self.retention.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Deletes the expired backups and the partial files up to `newest`.
    fn apply_retention(&self, prefix: &str, newest: &str) -> Retention {
        let directory = &self.directory;
        // An error names the location, so only the log gets it.
        let block = |mut retention: Retention, problem: &str| {
            retention.warnings.push(format!("Retention is blocked: {problem}."));
            Retention { is_blocked: true, ..retention }
        };
        let (complete, partials) = match directory.list() {
            Ok(files) => own_files(files, prefix, newest),
            Err(error) => {
                warn!(%error, "cannot list the backups in {directory}");
                return block(Retention::default(), "the backups cannot be listed");
            }
        };
        let read = |(name, bytes): OwnFile| {
            let summary = directory.child(&name).summary();
            StoredBackup { name, bytes, summary }
        };
        let backups: Vec<_> = complete.into_iter().map(read).collect();
        // An archive may hold thousands, which fail for the same reason.
        let unreadable = backups.iter().rev().find_map(|it| Some((it, it.summary.as_ref().err()?)));
        if let Some((backup, error)) = unreadable {
            warn!(%error, "cannot read the backup {}", directory.child(&backup.name));
        }
        let mut retention = retention::plan(&backups, self.keep);
        // Oldest first, so that an interruption leaves no gap that looks like a drop.
        let expired = std::mem::take(&mut retention.expired).into_iter().rev();
        for name in expired.chain(partials.into_iter().map(|(name, _)| name)) {
            if let Err(error) = directory.child(&name).remove() {
                warn!(%error, "cannot delete expired backups in {directory}");
                return block(retention, &format!("{name} cannot be deleted"));
            }
        }
        retention
    }
}

impl BackupDestination for Archive {
    fn back_up(
        &self,
        addresses: &[String],
        options: Options,
        prefix: &str,
        timestamp: &str,
    ) -> Result<String, String> {
        let name = format!("{prefix}{timestamp}{EXTENSION}");
        let written = self.write(addresses, options, prefix, &name);
        self.lacks_barrier.store(matches!(written, Ok(false)), Ordering::Relaxed);
        let is_sound = written.map_err(|error| error_chain(&error))?;
        let retention = self.apply_retention(prefix, &name);
        *self.last_retention() = retention;
        if !is_sound {
            return Err(format!(
                "no snapshot barrier was established, so the newest backup in {} {SPLIT_WARNING}",
                self.directory
            ));
        }
        Ok(self.directory.child(&name).to_string())
    }

    fn has_backup_since(&self, prefix: &str, timestamp: &str) -> bool {
        let is_current = |name: &str| {
            let time = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(EXTENSION));
            time.is_some_and(|time| time.len() == timestamp.len() && time >= timestamp)
                && !self.header(name).is_some_and(|header| header.may_split)
        };
        self.directory
            .list()
            .is_ok_and(|files| files.iter().filter_map(|it| it.name.to_str()).any(is_current))
    }

    fn warnings(&self) -> Vec<String> {
        self.last_retention().warnings.clone()
    }

    fn lacks_barrier(&self) -> bool {
        self.lacks_barrier.load(Ordering::Relaxed)
    }

    fn is_retention_blocked(&self) -> bool {
        self.last_retention().is_blocked
    }
}

/// The name and the size of a file that this cluster has written.
type OwnFile = (String, u64);

/// Returns the backups up to `newest`, and the partial files of earlier attempts. Names sort by
/// time. A name that differs from `newest` in more than the digits of its time is left out.
fn own_files(files: Vec<ListedFile>, prefix: &str, newest: &str) -> (Vec<OwnFile>, Vec<OwnFile>) {
    let partial = format!(".{PARTIAL}");
    let shape = |name: &str| name.replace(|char: char| char.is_ascii_digit(), "0");
    let is_own = |name: &String| {
        name.starts_with(prefix)
            && shape(name.strip_suffix(&partial).unwrap_or(name)) == shape(newest)
            && name.as_str() <= newest
    };
    let own = |file: ListedFile| Some((file.name.into_string().ok().filter(is_own)?, file.bytes));
    let mut files: Vec<_> = files.into_iter().filter_map(own).collect();
    files.sort_unstable();
    files.into_iter().partition(|(name, _)| name.ends_with(EXTENSION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_backups_of_this_cluster_expire() {
        let names = [
            "a-3.backup",
            "a-1.backup",
            "a-2.backup.partial",
            "a-4.backup",
            "a-5.backup",
            "a-6.backup.partial",
            "a-0-keep.backup",
            "a-!.backup",
            "b-1.backup",
            "notes.txt",
        ];
        let files = names.map(|name| ListedFile { name: name.into(), bytes: 0, modified: None });
        let (complete, partials) = own_files(files.into(), "a-", "a-4.backup");
        let names = |files: Vec<OwnFile>| files.into_iter().map(|it| it.0).collect::<Vec<_>>();
        assert_eq!(names(complete), ["a-1.backup", "a-3.backup", "a-4.backup"]);
        assert_eq!(names(partials), ["a-2.backup.partial"]);
    }
}
