//! The source of the restore at bootstrap: the setting `restore-from`.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::{Client, Options};
use kontiki_node::RestoreSource;
use tracing::warn;

use super::file::{BackupError, EXTENSION, Header, SPLIT_WARNING};
use super::location::Location;
use super::restore::Source;
use crate::commands::bulk::{BulkLoader, runtime};
use crate::connect::client_error;

/// The name of a backup, or of a directory or S3 prefix with backups. It is resolved only when it
/// is needed, so that an obsolete setting cannot keep a node from starting.
#[derive(Debug)]
pub(crate) struct BootstrapSource(pub(crate) PathBuf);

impl RestoreSource for BootstrapSource {
    fn choose(&self) -> Result<String, String> {
        choose(&self.0).map_err(|error| crate::error_chain(&error))
    }

    fn restore(&self, backup: &str, addresses: &[String], options: Options) -> Result<(), String> {
        restore(backup, addresses, options).map_err(|error| crate::error_chain(&error))
    }
}

/// Returns the id of the backup at `name`, or of the newest sound one in it.
fn choose(name: &Path) -> Result<String> {
    let location = Location::parse(name)?;
    ensure!(!matches!(location, Location::Stream), "expected a file, a directory or an S3 URL");
    if location.is_file().with_context(|| format!("cannot access {location}"))? {
        return verify(&location);
    }
    let mut backups = Vec::new();
    let names = location.list().with_context(|| format!("cannot list {location}"))?;
    for name in names.iter().filter(|name| name.ends_with(EXTENSION)) {
        let backup = location.child(name);
        match backup.summary().with_context(|| format!("cannot read {backup}"))? {
            Some(summary) => backups.push((summary, backup)),
            None => warn!("restore-from skips {backup}, which is corrupt"),
        }
    }
    backups.sort_by_key(|(summary, _)| (summary.may_split, Reverse(summary.taken_at_ms)));
    for (_, backup) in backups {
        match verify(&backup) {
            // A read error may be transient, and is no reason to lose the newer data.
            Err(error) if error.downcast_ref().is_some_and(BackupError::is_corruption) => {
                warn!("restore-from skips a backup: {}", crate::error_chain(&error));
            }
            result => return result,
        }
    }
    bail!("{location} has no intact backup")
}

fn verify(location: &Location) -> Result<String> {
    let header = Source::new(location.clone(), true)?.verify()?.header;
    Ok(backup_id(location, &header))
}

/// Returns a backup's location and time, which distinguishes it from a later one of the same name.
fn backup_id(location: &Location, header: &Header) -> String {
    format!("{location}@{}", header.taken_at_ms)
}

fn restore(id: &str, addresses: &[String], options: Options) -> Result<()> {
    const HINT: &str = "an interrupted restore needs the same backup\nhint: to restore another, \
                        empty the data directories of all nodes";
    let location = Location::parse(id.rsplit_once('@').map_or(id, |(name, _)| name).as_ref())?;
    let source = Source::new(location.clone(), true)?;
    let (mut reader, header) = source.open().context(HINT)?;
    ensure!(backup_id(&location, &header) == id, "{location} was replaced, but {HINT}");
    if header.may_split {
        warn!("{location} {SPLIT_WARNING}");
    }
    runtime()?.block_on(async {
        let client = Client::connect(addresses, options).await.map_err(client_error)?;
        let mut loader = BulkLoader::replacing(client, "the backup was only partly restored");
        while let Some(rows) = reader.next_rows()? {
            loader.add(rows).await?;
        }
        loader.finish(None).await.map(drop)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::file::Writer;
    use super::*;

    #[test]
    fn newest_sound_backup_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        let add = |name: &str, taken_at_ms, may_split, damage: fn(&mut Vec<u8>)| {
            let header = Header { taken_at_ms, may_split, ..Header::default() };
            let mut writer = Writer::new(Vec::new(), &header).unwrap();
            writer.write_rows(&[]).unwrap();
            let (mut bytes, _) = writer.finish().unwrap();
            damage(&mut bytes);
            fs::write(dir.path().join(name), bytes).unwrap();
            choose(dir.path()).ok().and_then(|id| Some(id.rsplit_once('/')?.1.to_owned()))
        };
        assert_eq!(add("truncated.backup", 9, false, |bytes| bytes.truncate(50)), None);
        assert_eq!(add("flipped.backup", 8, false, |bytes| bytes[51] ^= 1), None);
        assert_eq!(add("split.backup", 7, true, |_| {}).unwrap(), "split.backup@7");
        assert_eq!(add("z.backup", 1, false, |_| {}).unwrap(), "z.backup@1");
        assert_eq!(add("a.backup", 2, false, |_| {}).unwrap(), "a.backup@2");
        assert_eq!(add("b.backup.partial", 3, false, |_| {}).unwrap(), "a.backup@2");

        let chosen = choose(dir.path()).unwrap();
        add("a.backup", 4, false, |_| {});
        let error = restore(&chosen, &[], Options::default()).unwrap_err();
        assert!(error.to_string().contains("was replaced"), "{error}");
    }
}
