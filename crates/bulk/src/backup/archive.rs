//! The destination of scheduled backups.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_client::{Client, Options};
use kontiki_node::BackupDestination;
use kontiki_terminal::calendar::now_ms;
use kontiki_terminal::{client_error, error_chain};
use tokio::task::block_in_place;
use tracing::warn;

use super::file::{EXTENSION, Header, SPLIT_WARNING};
use super::location::{Location, PARTIAL};
use super::retention::{self, Retention};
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
    /// The warnings of the last retention pass.
    warnings: Mutex<Vec<String>>,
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
                warnings: Mutex::default(),
            }),
        }
    }

    /// Takes a backup. Returns whether it got a snapshot barrier, or the store can have none.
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
            if header.has_barrier_failed() && self.has_recent_torn_backup(prefix, name) {
                views.close().await;
            } else {
                write_backup(&header, &views, output, &location).await?;
            }
            Ok(!header.has_barrier_failed())
        })
    }

    /// Returns whether the last backup before `name` lacks a barrier, and is under an interval old.
    fn has_recent_torn_backup(&self, prefix: &str, name: &str) -> bool {
        let names = block_in_place(|| self.directory.list()).unwrap_or_default();
        let last = own_files(names, prefix, name).0.pop();
        last.and_then(|last| block_in_place(|| self.header(&last))).is_some_and(|header| {
            let age = Duration::from_millis(now_ms().abs_diff(header.taken_at_ms));
            header.has_barrier_failed() && age < self.interval
        })
    }

    fn header(&self, name: &str) -> Option<Header> {
        Some(self.directory.child(name).summary().ok()??.header)
    }

    fn delete_expired(&self, prefix: &str, newest: &str) -> io::Result<()> {
        let (complete, partials) = own_files(self.directory.list()?, prefix, newest);
        let summarize = |name: String| self.directory.child(&name).summary().map(|it| (name, it));
        let backups = complete.into_iter().map(summarize).collect::<io::Result<_>>()?;
        let Retention { expired, warnings } = retention::plan(backups, self.keep);
        *self.warnings.lock().unwrap_or_else(PoisonError::into_inner) = warnings;
        // Oldest first, so that an interruption leaves no gap that looks like a drop.
        expired
            .iter()
            .rev()
            .chain(&partials)
            .try_for_each(|name| self.directory.child(name).remove())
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
        if let Err(error) = self.delete_expired(prefix, &name) {
            warn!(%error, "cannot delete expired backups in {}", self.directory);
        }
        if !is_sound {
            return Err(format!(
                "no snapshot barrier was established, so the newest backup in {} {SPLIT_WARNING}",
                self.directory
            ));
        }
        Ok(self.directory.child(&name).to_string())
    }

    fn has_backup_since(&self, prefix: &str, timestamp: &str) -> bool {
        let is_current = |name: &String| {
            let time = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(EXTENSION));
            time.is_some_and(|time| time.len() == timestamp.len() && time >= timestamp)
                && !self.header(name).is_some_and(|header| header.has_barrier_failed())
        };
        self.directory.list().is_ok_and(|names| names.iter().any(is_current))
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn lacks_barrier(&self) -> bool {
        self.lacks_barrier.load(Ordering::Relaxed)
    }
}

/// Returns the backups up to `newest`, and the partial files of earlier attempts. Names sort by
/// time. A name that anyone has changed is left out.
fn own_files(mut names: Vec<String>, prefix: &str, newest: &str) -> (Vec<String>, Vec<String>) {
    let partial = format!(".{PARTIAL}");
    names.retain(|name| {
        let complete = name.strip_suffix(&partial).unwrap_or(name);
        complete.starts_with(prefix)
            && complete.ends_with(EXTENSION)
            && complete.len() == newest.len()
            && name.as_str() <= newest
    });
    names.sort_unstable();
    names.into_iter().partition(|name| name.ends_with(EXTENSION))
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
            "b-1.backup",
            "notes.txt",
        ];
        let (complete, partials) = own_files(names.map(String::from).into(), "a-", "a-4.backup");
        assert_eq!(complete, ["a-1.backup", "a-3.backup", "a-4.backup"]);
        assert_eq!(partials, ["a-2.backup.partial"]);
    }
}
