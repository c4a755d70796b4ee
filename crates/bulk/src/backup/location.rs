//! The locations of backups and exports: files, objects in S3, and the standard streams.
//!
//! Object store calls block on a runtime of their own. They are wrapped in `block_in_place`, so
//! that they also work inside the commands' multi-threaded runtime.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use kontiki_objects::{ObjectUrl, ObjectWriter, is_url};
use kontiki_platform::names::FileName;
use kontiki_terminal::progress::print_stderr;
use tokio::task::block_in_place;

use super::file::{BackupSummary, MAGIC};

/// The suffix of a file that is still being written.
pub(super) const PARTIAL: &str = "partial";

/// A file or directory, by its name on the command line.
#[derive(Clone)]
pub(super) enum Location {
    /// `-`: stdin or stdout.
    Stream,
    File(PathBuf),
    /// An object, with its URL.
    Object(ObjectUrl, String),
}

/// A file in the listing of a directory or prefix.
pub(super) struct ListedFile {
    pub(super) name: OsString,
    pub(super) bytes: u64,
    pub(super) modified: Option<SystemTime>,
}

impl Location {
    pub(super) fn parse(name: &Path) -> Result<Self> {
        let bytes = name.as_os_str().as_bytes();
        if !is_url(bytes) {
            return Ok(if bytes == b"-" { Self::Stream } else { Self::File(name.to_owned()) });
        }
        let url =
            ObjectUrl::parse(bytes).with_context(|| format!("cannot use {}", name.escaped()))?;
        Ok(match url.file() {
            Some(path) => Self::File(path.to_owned()),
            None => Self::Object(url, name.display().to_string()),
        })
    }

    /// Parses the name of a command's output, which must not exist unless `overwrites` is set.
    pub(super) fn for_output(name: &Path, overwrites: bool) -> Result<Self> {
        let location = Self::parse(name)?;
        let exists = match &location {
            Self::Stream if io::stdout().is_terminal() => {
                bail!("stdout is a terminal\nhint: redirect it, or name a file")
            }
            Self::Stream => false,
            Self::File(path) => path.exists(),
            Self::Object(_, url) if is_prefix(url) => {
                bail!("{url} names no object\nhint: use s3://BUCKET/KEY")
            }
            Self::Object(..) if overwrites => false,
            Self::Object(object, url) => {
                object.length().with_context(|| format!("cannot access {url}"))?.is_some()
            }
        };
        if exists && !overwrites {
            bail!("{location} exists\nhint: choose another name, or pass --force");
        }
        Ok(location)
    }

    /// Starts writing. A file or an object appears only with [`BackupOutput::finish`].
    pub(super) fn create(&self) -> io::Result<BackupOutput> {
        let target = match self {
            Self::Stream => OutputTarget::Stream(BufWriter::new(
                io::stdout().as_fd().try_clone_to_owned()?.into(),
            )),
            Self::File(path) => {
                let file = create_partial(&with_suffix(path, PARTIAL))?;
                OutputTarget::File(BufWriter::new(file), path.clone())
            }
            Self::Object(object, _) => OutputTarget::Object(block_in_place(|| object.create())?),
        };
        Ok(BackupOutput(Some(target)))
    }

    pub(super) fn open(&self) -> io::Result<Box<dyn Read>> {
        Ok(match self {
            Self::Stream if io::stdin().is_terminal() => {
                return Err(io::Error::other("stdin is a terminal"));
            }
            Self::Stream => Box::new(io::stdin()),
            Self::File(path) => Box::new(File::open(path)?),
            Self::Object(object, _) => Box::new(BlockingReader(block_in_place(|| object.open())?)),
        })
    }

    /// Returns whether this is an existing file or object.
    pub(super) fn is_file(&self) -> io::Result<bool> {
        match self {
            Self::Stream => Ok(false),
            Self::File(path) => Ok(path.metadata()?.is_file()),
            Self::Object(object, url) => Ok(!is_prefix(url) && object.length()?.is_some()),
        }
    }

    /// Returns the name from which [`Location::parse`] makes this location.
    pub(super) fn name(&self) -> &OsStr {
        match self {
            Self::Stream => "-".as_ref(),
            Self::File(path) => path.as_ref(),
            Self::Object(_, url) => url.as_ref(),
        }
    }

    /// Returns an entry of this directory or prefix.
    pub(super) fn child(&self, name: impl AsRef<OsStr>) -> Self {
        match self {
            Self::Stream => Self::Stream,
            Self::File(path) => Self::File(path.join(name.as_ref())),
            Self::Object(prefix, url) => {
                // The name of an object is always UTF-8.
                let name = name.as_ref().to_string_lossy();
                Self::Object(prefix.child(&name), format!("{}/{name}", url.trim_end_matches('/')))
            }
        }
    }

    /// Returns the files directly in this directory or prefix.
    pub(super) fn list(&self) -> io::Result<Vec<ListedFile>> {
        let file = |entry: fs::DirEntry| {
            // A link counts as its target, if it has one.
            let metadata = fs::metadata(entry.path()).or_else(|_| entry.metadata()).ok();
            ListedFile {
                name: entry.file_name(),
                bytes: metadata.as_ref().map_or(0, fs::Metadata::len),
                modified: metadata.and_then(|it| it.modified().ok()),
            }
        };
        let object = |(name, bytes, modified): (String, u64, SystemTime)| ListedFile {
            name: name.into(),
            bytes,
            modified: Some(modified),
        };
        match self {
            Self::Stream => Ok(Vec::new()),
            Self::File(path) => fs::read_dir(path)?.map(|entry| entry.map(file)).collect(),
            Self::Object(prefix, _) => {
                Ok(prefix.list_children()?.into_iter().map(object).collect())
            }
        }
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        match self {
            Self::Stream => Ok(()),
            Self::File(path) => match fs::remove_file(path) {
                // Another node has deleted it first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            },
            Self::Object(object, _) => object.remove(),
        }
    }

    /// Returns whether the file starts like a backup. That takes one request, and a summary three.
    pub(super) fn may_be_backup(&self) -> bool {
        match self {
            Self::Object(object, _) => {
                object.read_start(MAGIC.len() as u64).is_ok_and(|start| *start == *MAGIC)
            }
            _ => true,
        }
    }

    /// Reads both ends of a backup. Returns `None` if they are corrupt.
    pub(super) fn summary(&self) -> io::Result<Option<BackupSummary>> {
        let ends = match self {
            Self::Stream => return Ok(None),
            Self::File(path) => {
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                let read = |offset| {
                    let mut end = vec![0; length.min(BackupSummary::BYTES) as usize];
                    file.read_exact_at(&mut end, offset).map(|()| end)
                };
                [read(0)?, read(length.saturating_sub(BackupSummary::BYTES))?]
            }
            Self::Object(object, _) => object.read_ends(BackupSummary::BYTES)?,
        };
        Ok(BackupSummary::decode(&ends))
    }

    /// Returns whether a second read sees the same bytes, which it does not with a pipe.
    pub(super) fn is_rereadable(&self) -> bool {
        match self {
            Self::Stream => false,
            Self::File(path) => path.is_file(),
            Self::Object(..) => true,
        }
    }

    /// Prints a command's summary, to stderr if the data went to stdout.
    pub(super) fn print_summary(&self, summary: &str) {
        match self {
            Self::Stream => print_stderr(format_args!("{summary}")),
            _ => println!("{summary}: {self}"),
        }
    }
}

/// Returns whether a URL names a bucket or a prefix, and thus cannot name an object.
fn is_prefix(url: &str) -> bool {
    url.ends_with('/') || url.matches('/').count() < 3
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.name().escaped())
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

struct BlockingReader<R>(R);

impl<R: Read> Read for BlockingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        block_in_place(|| self.0.read(buffer))
    }
}

/// An unfinished output. Dropping it deletes what was written to a file or an object.
pub(super) struct BackupOutput(Option<OutputTarget>);

enum OutputTarget {
    Stream(BufWriter<File>),
    /// The partial file, and its final name.
    File(BufWriter<File>, PathBuf),
    Object(ObjectWriter),
}

impl BackupOutput {
    /// Makes the output durable, and gives it its name.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        if let Some(OutputTarget::File(file, path)) = &self.0 {
            file.get_ref().sync_all()?;
            let partial = with_suffix(path, PARTIAL);
            if !is_named(file.get_ref(), &partial) {
                let message = format!("{} was removed or replaced meanwhile", partial.display());
                return Err(io::Error::other(message));
            }
            fs::rename(partial, path)?;
            sync_parent(path)?;
        }
        match self.0.take() {
            Some(OutputTarget::Object(upload)) => block_in_place(|| upload.finish()),
            _ => Ok(()),
        }
    }
}

impl Write for BackupOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.0 {
            Some(OutputTarget::Stream(file) | OutputTarget::File(file, _)) => file.write(bytes),
            Some(OutputTarget::Object(upload)) => block_in_place(|| upload.write(bytes)),
            None => Ok(0),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Some(OutputTarget::Stream(file) | OutputTarget::File(file, _)) => file.flush(),
            _ => Ok(()),
        }
    }
}

impl Drop for BackupOutput {
    fn drop(&mut self) {
        match self.0.take() {
            Some(OutputTarget::File(file, path)) => {
                let partial = with_suffix(&path, PARTIAL);
                if is_named(file.get_ref(), &partial) {
                    drop(fs::remove_file(partial));
                }
            }
            Some(OutputTarget::Object(upload)) => block_in_place(|| drop(upload)),
            _ => {}
        }
    }
}

/// Creates and locks a partial file, which a second writer must not replace: the first would then
/// give the unfinished replacement the final name. Its mode is 0600, because a backup contains all
/// data and the password hashes.
fn create_partial(path: &Path) -> io::Result<File> {
    // Where the file system has no locks, `BackupOutput::finish` detects the replacement.
    let lock = |file: &File| match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other(format!("another process is writing {}", path.display())))
        }
        _ => Ok(()),
    };
    // A file left by an interrupted run would keep its mode, and other processes may have it open.
    let leftover = path.is_file().then(|| File::options().write(true).open(path).ok()).flatten();
    leftover.as_ref().map_or(Ok(()), lock)?;
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    lock(&file).map(|()| file)
}

/// Returns whether `path` still names the open file.
fn is_named(file: &File, path: &Path) -> bool {
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    file.metadata().is_ok_and(|own| fs::metadata(path).is_ok_and(|named| id(own) == id(named)))
}

/// Returns `path` with a suffix appended, for temporary files.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

/// Syncs the parent directory, which makes the name of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_writer_cannot_publish_an_unfinished_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store.backup");
        let start = |text: &str| {
            let mut output = Location::File(path.clone()).create()?;
            output.write_all(text.as_bytes()).map(|()| output)
        };
        let first = start("good").unwrap();
        assert!(start("rival").is_err_and(|error| error.to_string().contains("another process")));
        first.finish().unwrap();

        // Without locks, a rival removes the partial file and starts its own.
        let first = start("lost").unwrap();
        fs::remove_file(with_suffix(&path, PARTIAL)).unwrap();
        let rival = start("rival").unwrap();
        assert!(first.finish().is_err());
        assert_eq!(fs::read(&path).unwrap(), b"good");
        rival.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"rival");
    }
}
