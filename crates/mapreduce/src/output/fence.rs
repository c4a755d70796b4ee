//! The fence of an output directory, which keeps a job from writing once the directory is no longer its
//! own.
//!
//! ```text
//! OUTPUT/_work.TOKEN/               the job's temporary files
//! OUTPUT/_work.TOKEN/fence/         created by the driver, and by nobody else
//! OUTPUT/_work.TOKEN/fence/sealed   exists once all parts are final
//! ```
//! A job reaches its output as `OUTPUT/_work.TOKEN/fence/../..`. The kernel resolves that path for each
//! write and each deletion, so they all fail once the output has been removed, emptied or taken over.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kontiki_platform::directories::sync_directory;

use super::names::is_token;
use crate::error::FenceLost;

const PREFIX: &str = "_work.";
const REVOKED_SUFFIX: &str = "-ended";
const FENCE_DIR: &str = "fence";
const SEAL_FILE: &str = "sealed";

/// A job's private subdirectory of the output, which fences its writes.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryFence {
    dir: PathBuf,
}

impl DirectoryFence {
    pub(crate) fn new(output: &Path, token: u64) -> Self {
        Self { dir: output.join(format!("{PREFIX}{token:016x}")) }
    }

    /// Returns whether `name` is that of a job's directory, with its random token.
    pub(crate) fn is_name(name: &str) -> bool {
        name.strip_prefix(PREFIX)
            .is_some_and(|rest| is_token(rest.trim_end_matches(REVOKED_SUFFIX)))
    }

    /// Returns the directories of all jobs in `output`, including those that are being removed.
    pub(crate) fn list(output: &Path) -> io::Result<Vec<Self>> {
        let mut fences = Vec::new();
        for entry in fs::read_dir(output)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(Self::is_name) {
                fences.push(Self { dir: entry.path() });
            }
        }
        Ok(fences)
    }

    /// Creates the fence, with the permissions of `output`, since workers may run as other users.
    pub(crate) fn create(&self, output: &Path) -> io::Result<()> {
        let permissions = fs::metadata(output)?.permissions();
        for dir in [self.dir.clone(), self.fence()] {
            fs::create_dir(&dir)?;
            // Some file systems have no permissions.
            let _ = fs::set_permissions(&dir, permissions.clone());
        }
        Ok(())
    }

    /// Returns the directory for the job's temporary files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    fn fence(&self) -> PathBuf {
        self.dir.join(FENCE_DIR)
    }

    /// Returns the path of the output that resolves only while the fence exists.
    pub(crate) fn output(&self) -> PathBuf {
        self.fence().join("../..")
    }

    /// Fails with [`FenceLost`] unless the output is still the job's.
    pub(crate) fn check(&self) -> io::Result<()> {
        match fs::metadata(self.fence()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(FenceLost.into()),
            result => result.map(drop),
        }
    }

    /// Durably records that all parts are final. From then on, none is replaced or deleted.
    pub(crate) fn seal(&self) -> io::Result<()> {
        if !self.is_sealed() {
            fs::write(self.fence().join(SEAL_FILE), "")?;
        }
        sync_directory(&self.fence())
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.fence().join(SEAL_FILE).exists()
    }

    /// Fences off the job's workers by renaming the directory. Returns the fence that replaces theirs.
    pub(crate) fn revoke(&self) -> io::Result<Self> {
        let mut dir = self.dir.clone().into_os_string();
        dir.push(REVOKED_SUFFIX);
        match fs::rename(&self.dir, &dir) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(Self { dir: dir.into() }),
        }
    }

    /// Removes the directory, which other processes may be writing to or removing as well.
    pub(crate) fn remove(&self) -> io::Result<()> {
        loop {
            match fs::remove_dir_all(&self.dir) {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
                Err(error) if error.kind() == ErrorKind::NotFound && self.dir.exists() => {}
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_resolves_only_for_the_owner() {
        let root = tempfile::tempdir().expect("temp dir");
        let output = root.path();
        let fence = DirectoryFence::new(output, 7);
        fence.create(output).expect("created");
        fs::write(fence.output().join("part"), "first").expect("the owner writes");
        let driver = fence.revoke().expect("revoked");
        // A task may recreate its temporary directory, but that is no fence.
        fs::create_dir_all(fence.dir().join("worker")).expect("created");
        assert!(fence.check().is_err() && fence.seal().is_err());
        assert!(fs::write(fence.output().join("part"), "second").is_err());
        assert!(fs::remove_file(fence.output().join("part")).is_err());
        assert_eq!(fs::read(driver.output().join("part")).expect("read"), b"first");
    }
}
