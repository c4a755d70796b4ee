//! Job output destinations: a directory, an object store prefix, or keys in a Kontiki store.
//!
//! Output is committed in two steps. An attempt *prepares* it before requesting the commit grant,
//! and it only becomes visible when the attempt *commits* it, by renaming a file or completing an
//! upload. All calls block.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use kontiki_objects::{ObjectUrl, Upload, is_url};
use kontiki_platform::directories::sync_directory;

use crate::output::inventory::Inventory;
use crate::output::names::{DESCRIPTOR_FILE, STAGED_FILE};
use crate::storage::store::{Fence, KeysOutput, PreparedKeys, RowFormat, is_store};

/// The destination of a job's output.
#[derive(Clone)]
pub enum Destination {
    /// A directory.
    Directory(PathBuf),
    /// A prefix in an object store.
    Objects(ObjectUrl),
    /// A key prefix in a Kontiki store.
    Keys(KeysOutput),
}

/// Output that is prepared but not yet committed.
pub(crate) enum Prepared {
    /// A file under a temporary name.
    File { file: PathBuf, dir: PathBuf, name: String },
    /// An upload that is not yet completed, and thus invisible.
    Upload(Upload),
    /// Keys that are not yet written.
    Keys(PreparedKeys),
}

impl Destination {
    /// Parses an output path or URL.
    ///
    /// # Errors
    /// Fails if the URL does not name a supported store.
    pub fn parse(output: &Path) -> io::Result<Self> {
        Self::parse_fenced(output, None)
    }

    /// Like [`Destination::parse`], but guards writes to a Kontiki store with `fence`. Used by
    /// workers.
    pub(crate) fn parse_fenced(output: &Path, fence: Option<Fence>) -> io::Result<Self> {
        let bytes = output.as_os_str().as_bytes();
        if is_store(bytes) {
            return KeysOutput::parse(bytes, fence).map(Self::Keys);
        }
        if is_url(bytes) {
            return ObjectUrl::parse(bytes).map(Self::Objects);
        }
        Ok(Self::Directory(output.to_path_buf()))
    }

    /// Returns whether the destination is empty. A missing directory counts as empty, and so does
    /// the descriptor of a job that was killed before its first output.
    ///
    /// # Errors
    /// Fails if the destination cannot be listed.
    pub fn is_empty(&self) -> io::Result<bool> {
        match self {
            Self::Keys(keys) => keys.is_empty(),
            _ => Ok(self.file_names()?.iter().all(|name| name == DESCRIPTOR_FILE)),
        }
    }

    /// Sets the format by which a Kontiki store splits rows into keys and values.
    pub(crate) fn with_format(self, format: RowFormat) -> Self {
        match self {
            Self::Keys(keys) => Self::Keys(keys.with_format(format)),
            other => other,
        }
    }

    /// Creates the job's fence if the destination is a Kontiki store.
    pub(crate) fn begin(&self) -> io::Result<Option<Fence>> {
        match self {
            Self::Keys(keys) => keys.begin().map(Some),
            _ => Ok(None),
        }
    }

    /// Finishes a job with `outputs` output files, after which no attempt can write to a Kontiki
    /// store. Blocking.
    ///
    /// # Errors
    /// Fails if the store is unreachable.
    pub fn end(&self, outputs: u32) -> io::Result<()> {
        match self {
            Self::Keys(keys) => keys.end(outputs, false),
            Self::Objects(prefix) => {
                prefix.remove_stale_uploads();
                Ok(())
            }
            Self::Directory(_) => Ok(()),
        }
    }

    /// Prepares the synced `file` as output `number`, under the file name `name`.
    pub(crate) fn prepare(&self, file: &Path, number: u32, name: String) -> io::Result<Prepared> {
        match self {
            Self::Directory(dir) => {
                let (file, dir) = (file.to_path_buf(), dir.clone());
                Ok(Prepared::File { file, dir, name })
            }
            Self::Objects(prefix) => {
                let upload = prefix.child(&name).upload(file)?;
                // The data is uploaded, so the local copy is no longer needed.
                let _ = fs::remove_file(file);
                Ok(Prepared::Upload(upload))
            }
            Self::Keys(keys) => keys.prepare(file, number).map(Prepared::Keys),
        }
    }

    /// Adds an auxiliary file, such as a file of skipped records.
    ///
    /// # Errors
    /// Fails if the file cannot be written to the destination.
    pub fn add(&self, file: &Path, name: &str) -> io::Result<()> {
        match self {
            Self::Directory(dir) => {
                copy_synced(file, &dir.join(name))?;
                sync_directory(dir)
            }
            Self::Objects(prefix) => prefix.child(name).upload(file)?.finish(),
            Self::Keys(_) => {
                Err(io::Error::other("a kontiki:// output has no place for skipped records"))
            }
        }
    }

    /// Lists the entries of a directory, or all objects under a prefix. A Kontiki store has none.
    pub(crate) fn file_names(&self) -> io::Result<Vec<String>> {
        let name =
            |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
        match self {
            Self::Directory(dir) => match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                entries => entries?.map(name).collect(),
            },
            Self::Objects(prefix) => prefix.list_names(),
            Self::Keys(_) => Ok(Vec::new()),
        }
    }

    /// Reads one of the [`Destination::file_names`].
    pub(crate) fn read_file(&self, name: &str) -> io::Result<Vec<u8>> {
        match self {
            Self::Directory(dir) => fs::read(dir.join(name)),
            Self::Objects(prefix) => prefix.child(name).read().map(Vec::from),
            Self::Keys(_) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Durably writes a small file that describes the output. A Kontiki store gets none.
    pub(crate) fn write_file(&self, name: &str, content: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Directory(dir) => {
                // A rename is atomic, and also replaces a file of another user.
                let staged = dir.join(STAGED_FILE);
                let mut file = fs::File::create(&staged)?;
                file.write_all(&content)?;
                file.sync_all()?;
                fs::rename(&staged, dir.join(name))?;
                sync_directory(dir)
            }
            Self::Objects(prefix) => prefix.child(name).write(content),
            Self::Keys(_) => Ok(()),
        }
    }

    pub(crate) fn remove_file(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Directory(dir) => fs::remove_file(dir.join(name)),
            Self::Objects(prefix) => prefix.child(name).remove(),
            Self::Keys(_) => Ok(()),
        }
    }

    /// Removes a failed job's files or keys. Only the latter can fail, since leftover files keep their
    /// descriptor, which marks them as unfinished.
    pub(crate) fn remove_listed(&self, files: &Inventory) -> io::Result<()> {
        if let Self::Keys(keys) = self {
            return keys.end(files.parts, true);
        }
        // `_SUCCESS` sorts first, and must go first: the job commit may have overtaken a cancellation.
        let mut names = self.file_names().unwrap_or_default();
        names.sort_unstable();
        for name in names.iter().filter(|name| files.contains(name)) {
            let _ = self.remove_file(name);
        }
        Ok(())
    }

    /// Syncs the output directory, which makes its entries durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        match self {
            Self::Directory(dir) => sync_directory(dir),
            Self::Objects(_) | Self::Keys(_) => Ok(()),
        }
    }
}

/// Returns the directory that a `file://` output names, and any other output unchanged. Drivers treat
/// both spellings of a directory alike, or one would bypass the other's lock and fence.
pub(crate) fn resolve_file_url(output: &Path) -> PathBuf {
    let bytes = output.as_os_str().as_bytes();
    let url = bytes.starts_with(b"file://").then(|| ObjectUrl::parse(bytes).ok()).flatten();
    url.as_ref().and_then(ObjectUrl::file).unwrap_or(output).to_owned()
}

/// Copies a file and syncs the copy, but not its directory entry.
fn copy_synced(file: &Path, to: &Path) -> io::Result<()> {
    fs::copy(file, to)?;
    fs::File::open(to)?.sync_all()
}

impl Prepared {
    /// Commits the output without syncing the directory. For callers with no competing attempts.
    pub(crate) fn commit_unsynced(self) -> io::Result<()> {
        match self {
            Self::Keys(keys) => keys.write_alone(),
            Self::File { file, dir, name } => fs::rename(file, dir.join(name)),
            Self::Upload(upload) => upload.finish(),
        }
    }

    /// Commits the output durably. Returns `Some` if the commit was fenced off, in which case the
    /// attempt needs a new grant.
    pub(crate) fn commit(self) -> io::Result<Option<Self>> {
        match self {
            Self::File { file, dir, name } => {
                fs::rename(file, dir.join(name))?;
                sync_directory(&dir).map(|()| None)
            }
            Self::Upload(upload) => upload.finish().map(|()| None),
            Self::Keys(keys) => Ok(keys.write()?.map(Self::Keys)),
        }
    }
}
