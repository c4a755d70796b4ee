//! The destination of scheduled backups, and their retention.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_client::{Client, Options};
use kontiki_node::BackupDestination;
use tracing::warn;

use super::location::{Location, PARTIAL};
use super::write_backup;
use crate::commands::bulk::runtime;
use crate::connect::client_error;

const EXTENSION: &str = ".backup";

/// A directory or an S3 prefix with the latest backups.
#[derive(Debug)]
pub(crate) struct Archive {
    directory: Location,
    keep: usize,
}

impl Archive {
    /// Validates the location's name and credentials, without accessing it.
    pub(crate) fn open(name: &Path, keep: usize) -> Result<Self> {
        match Location::parse(name)? {
            Location::Stream => bail!("expected a directory or s3://BUCKET/PREFIX, not \"-\""),
            directory => Ok(Self { directory, keep }),
        }
    }

    fn entry(&self, name: &str) -> Location {
        match &self.directory {
            Location::Object(prefix, url) => Location::Object(
                prefix.child(name),
                format!("{}/{name}", url.trim_end_matches('/')),
            ),
            Location::File(path) => Location::File(path.join(name)),
            Location::Stream => Location::Stream,
        }
    }

    fn write(&self, addresses: &[String], options: Options, location: &Location) -> Result<()> {
        if let Location::File(path) = &self.directory {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("cannot create {}", path.display()))?;
        }
        runtime()?.block_on(async {
            let client = Client::connect(addresses, options).await.map_err(client_error)?;
            write_backup(&client, location).await.map(drop)
        })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        match &self.directory {
            Location::Object(prefix, url) => {
                let directory = format!("{}/", url.trim_end_matches('/'));
                let name = |(url, _)| {
                    Some(String::from_utf8(url).ok()?.strip_prefix(&directory)?.to_owned())
                };
                Ok(prefix.list()?.into_iter().filter_map(name).collect())
            }
            Location::File(path) => fs::read_dir(path)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into()))
                .collect(),
            Location::Stream => Ok(Vec::new()),
        }
    }

    fn delete_expired(&self, prefix: &str, newest: &str) -> io::Result<()> {
        expired(self.list()?, prefix, newest, self.keep).iter().try_for_each(|name| {
            match self.entry(name) {
                Location::Object(object, _) => object.remove(),
                Location::File(path) => fs::remove_file(path),
                Location::Stream => Ok(()),
            }
        })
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
        let location = self.entry(&name);
        self.write(addresses, options, &location).map_err(|error| crate::error_chain(&error))?;
        if let Err(error) = self.delete_expired(prefix, &name) {
            warn!(%error, "cannot delete expired backups in {}", self.directory);
        }
        Ok(location.to_string())
    }
}

/// Returns the names to delete: all but the last `keep` backups up to `newest`, and the partial
/// files of earlier attempts. Names sort by time. A name that anyone has changed is left alone.
fn expired(mut names: Vec<String>, prefix: &str, newest: &str, keep: usize) -> Vec<String> {
    let partial = format!(".{PARTIAL}");
    names.retain(|name| {
        let complete = name.strip_suffix(&partial).unwrap_or(name);
        complete.starts_with(prefix)
            && complete.ends_with(EXTENSION)
            && complete.len() == newest.len()
            && complete < newest
    });
    names.sort_unstable();
    let (mut complete, partials): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| name.ends_with(EXTENSION));
    complete.truncate(complete.len().saturating_sub(keep.saturating_sub(1)));
    [complete, partials].concat()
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
        assert_eq!(
            expired(names.map(String::from).into(), "a-", "a-5.backup", 2),
            ["a-1.backup", "a-3.backup", "a-2.backup.partial"]
        );
    }
}
