//! Scratch directories in a parent that has other files, such as `--work` or the system's temporary
//! directory.
//!
//! Each has a random name, and an owner file that repeats the name and is locked while the directory is in
//! use. An unlocked owner file thus proves that a killed process has left the directory behind.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use kontiki_platform::names::FileName;
use kontiki_platform::random_u64;

/// The dot keeps the directory out of a job's input.
const PREFIX: &str = ".kontiki-mr-";
const OWNER_FILE: &str = "owner";

/// A new private directory. Dropping it removes it.
#[derive(Debug)]
pub struct ScratchDir {
    path: PathBuf,
    is_parent_new: bool,
    /// The locked owner file, or `None` if the directory is to be kept.
    owner: Option<File>,
}

impl ScratchDir {
    /// Creates a directory in `parent`, and removes those that killed processes have left there.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(parent: &Path) -> io::Result<Self> {
        let create = || {
            let is_parent_new = !parent.is_dir();
            fs::create_dir_all(parent)?;
            let name = format!("{PREFIX}{:016x}", random_u64()?);
            let path = parent.join(&name);
            fs::DirBuilder::new().mode(0o700).create(&path)?;
            let mut owner = File::create_new(path.join(OWNER_FILE))?;
            // Without locks, the file stays empty, and no other process removes the directory.
            if owner.lock().is_ok() {
                owner.write_all(name.as_bytes())?;
            }
            remove_abandoned(parent, owner.metadata()?.uid(), &name);
            Ok(Self { path, is_parent_new, owner: Some(owner) })
        };
        create().map_err(|error: io::Error| {
            let message = format!("cannot create a directory in {}: {error}", parent.escaped());
            io::Error::new(error.kind(), message)
        })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Hands the directory over to the user, so that nothing removes it.
    pub(crate) fn keep(mut self) -> io::Result<()> {
        fs::remove_file(self.path.join(OWNER_FILE))?;
        self.owner = None;
        Ok(())
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if self.owner.is_some() {
            // Best effort: the next run collects the rest.
            let _ = remove(&self.path);
            if let Some(parent) = self.path.parent().filter(|_| self.is_parent_new) {
                let _ = fs::remove_dir(parent);
            }
        }
    }
}

/// Removes the scratch directories of `user` in `parent` whose process is gone. Best effort.
fn remove_abandoned(parent: &Path, user: u32, own_name: &str) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let (name, owner) = (entry.file_name(), entry.path().join(OWNER_FILE));
        if name.as_bytes().starts_with(PREFIX.as_bytes())
            && name != own_name
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && fs::read(&owner).is_ok_and(|text| text == name.as_bytes())
            && let Ok(owner) = File::options().write(true).open(&owner)
            && owner.try_lock().is_ok()
        {
            let _ = remove(&entry.path());
        }
    }
}

/// Removes a scratch directory. The owner file goes last, so that an interrupted removal is resumed.
fn remove(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        match entry? {
            entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
            entry if entry.file_name() != OWNER_FILE => fs::remove_file(entry.path())?,
            _ => {}
        }
    }
    fs::remove_dir_all(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collects_only_abandoned_directories() {
        let root = tempfile::tempdir().expect("temp dir");
        let create = || ScratchDir::create(root.path()).expect("created");
        let (live, kept, mut killed) = (create(), create(), create());
        let (kept_path, copy) = (kept.path().to_owned(), root.path().join(format!("{PREFIX}1")));
        kept.keep().expect("kept");
        fs::create_dir(&copy).expect("created");
        fs::copy(killed.path().join(OWNER_FILE), copy.join(OWNER_FILE)).expect("copied");
        // Another test's child process may share the descriptor for a moment.
        killed.owner.take().expect("an owner").unlock().expect("unlocked");

        let next = create().path().to_owned();
        assert!(live.path().exists() && kept_path.exists() && copy.exists());
        assert!(!killed.path().exists() && !next.exists());
    }
}
