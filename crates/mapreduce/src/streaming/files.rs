//! Files shipped with a streaming job, and the per-attempt working directory that holds them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use kontiki_platform::names::FileName;
use kontiki_wal::disk::{Disk, RealDisk};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::task::Attempt;

/// The limit on the total size of a job's shipped files. They are part of the job description,
/// which the coordinator stores.
pub const FILES_BYTES_MAX: u64 = 16 << 20;

/// A file that is shipped to the workers with a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedFile {
    /// The path within the working directory.
    name: String,
    /// Whether the file is executable.
    executable: bool,
    content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Text(String),
    /// Hex-encoded content that is not valid UTF-8.
    Hex(String),
}

impl ShippedFile {
    /// Reads files, to be shipped under their base names.
    ///
    /// # Errors
    /// Returns a human-readable message if a path is unreadable or not a regular file, if two names
    /// collide, or if the size limit is exceeded.
    pub fn read(paths: &[PathBuf]) -> Result<Vec<Self>, String> {
        Self::read_as(paths.iter().map(|path| (path.as_path(), None)))
    }

    /// Reads files, to be shipped under the given names or else their base names.
    ///
    /// # Errors
    /// Same as [`ShippedFile::read`]. Also fails if a name is invalid.
    pub fn read_as<'a>(
        paths: impl Iterator<Item = (&'a Path, Option<&'a str>)>,
    ) -> Result<Vec<Self>, String> {
        let mut files: Vec<Self> = Vec::new();
        let mut bytes = 0;
        for (path, name) in paths {
            let display = path.escaped();
            let name = name.or_else(|| path.file_name().and_then(|name| name.to_str()));
            let name = name.ok_or_else(|| format!("{display} has no UTF-8 file name"))?.to_owned();
            if name.contains('/') || ["", ".", ".."].contains(&name.as_str()) {
                return Err(format!("`{name}` is not a valid name for {display}"));
            }
            if files.iter().any(|other| other.name == name) {
                return Err(format!("two of --files are called {name}"));
            }
            files.push(Self::read_one(path, name, &mut bytes)?);
        }
        Ok(files)
    }

    /// Reads the files under `dir`, to be shipped under their relative paths. Names that start with
    /// a dot, such as `.git`, are left out.
    ///
    /// # Errors
    /// Same as [`ShippedFile::read`].
    pub fn read_directory(dir: &Path) -> Result<Vec<Self>, String> {
        let (mut files, mut bytes, mut pending) = (Vec::new(), 0, vec![String::new()]);
        while let Some(prefix) = pending.pop() {
            let failed = |error| format!("cannot read {}: {error}", dir.join(&prefix).escaped());
            for entry in fs::read_dir(dir.join(&prefix)).map_err(failed)? {
                let path = entry.map_err(failed)?.path();
                match path.file_name().and_then(|name| name.to_str()) {
                    None => return Err(format!("{} has no UTF-8 file name", path.escaped())),
                    Some(name) if name.starts_with('.') => {}
                    Some(name) if path.is_dir() => pending.push(format!("{prefix}{name}/")),
                    Some(name) => {
                        files.push(Self::read_one(&path, format!("{prefix}{name}"), &mut bytes)?)
                    }
                }
            }
        }
        Ok(files)
    }

    /// Reads a file, and adds its size to the total `bytes`.
    fn read_one(path: &Path, name: String, bytes: &mut u64) -> Result<Self, String> {
        let display = path.escaped();
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => format!("there is no file {display}"),
            _ => format!("cannot read {display}: {error}"),
        };
        let metadata = fs::metadata(path).map_err(failed)?;
        if !metadata.is_file() {
            return Err(format!("{display} is not a file"));
        }
        *bytes += metadata.len();
        if *bytes > FILES_BYTES_MAX {
            return Err(format!("the files to ship have more than {} MiB", FILES_BYTES_MAX >> 20));
        }
        let content = fs::read(path).map_err(failed)?;
        // Scripts often lose their executable bit when they are copied or extracted.
        let is_program = content.starts_with(b"#!") || content.starts_with(b"\x7fELF");
        let executable = is_program || metadata.permissions().mode() & 0o111 != 0;
        Ok(Self { name, executable, content: Content::from_bytes(content) })
    }

    /// Marks the file as executable.
    #[must_use]
    pub fn executable(self) -> Self {
        Self { executable: true, ..self }
    }

    pub(super) fn relative_path(&self) -> &Path {
        Path::new(&self.name)
    }

    pub(super) fn checksum(&self) -> u64 {
        let (Content::Text(content) | Content::Hex(content)) = &self.content;
        xxh3_64_with_seed(content.as_bytes(), xxh3_64_with_seed(self.name.as_bytes(), 0))
    }

    /// Returns whether `path` is a regular file with the same content.
    pub(super) fn has_content_of(&self, path: &Path) -> bool {
        self.content.bytes().is_ok_and(|bytes| {
            fs::symlink_metadata(path)
                .is_ok_and(|file| file.is_file() && file.len() == bytes.len() as u64)
                && fs::read(path).is_ok_and(|content| content == bytes)
        })
    }

    /// Returns whether a command whose first word is `word` runs this file.
    pub fn is_run_by(&self, word: &str) -> bool {
        self.executable && word.strip_prefix("./").unwrap_or(word) == self.name
    }
}

impl Content {
    fn from_bytes(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => Self::Text(text),
            Err(error) => {
                Self::Hex(error.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect())
            }
        }
    }

    fn bytes(&self) -> io::Result<Vec<u8>> {
        let hex = match self {
            Self::Text(text) => return Ok(text.clone().into_bytes()),
            Self::Hex(hex) => hex.as_bytes(),
        };
        let digit = |digit: u8| char::from(digit).to_digit(16);
        let byte = |pair: &[u8]| match pair {
            [high, low] => Some((digit(*high)? * 16 + digit(*low)?) as u8),
            _ => None,
        };
        let bytes: Option<Vec<u8>> = hex.chunks(2).map(byte).collect();
        bytes.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// The working directory of an attempt's commands, which is removed on drop.
#[derive(Debug)]
pub(super) struct WorkingDirectory {
    path: PathBuf,
    files: Vec<ShippedFile>,
    /// The directory's entries before any command ran.
    initial_entries: BTreeMap<OsString, FileVersion>,
}

/// A file's inode, modification time, length and mode. At least one of them changes when a command
/// modifies or replaces the file.
type FileVersion = (u64, i64, i64, u64, u32);

impl WorkingDirectory {
    /// Creates a directory that contains `files`. Returns `None` if there are no files.
    pub(super) fn create(
        files: &[ShippedFile],
        attempt: &Attempt,
        task: &str,
    ) -> io::Result<Option<Self>> {
        if files.is_empty() {
            return Ok(None);
        }
        let path = if attempt.work_dir.as_os_str().is_empty() {
            // A sequential run has no work directory.
            let private = fs::Permissions::from_mode(0o700);
            tempfile::Builder::new().prefix("kontiki-work-").permissions(private).tempdir()?.keep()
        } else {
            let path = attempt.work_dir.join(format!("work-{task}-{:016x}", attempt.attempt));
            // Remove the leftovers of a killed attempt with the same name.
            if path.exists() {
                fs::remove_dir_all(&path)?;
            }
            RealDisk.create_dir(&path)?;
            path
        };
        // The path must be absolute, because commands run inside the directory.
        let path = fs::canonicalize(path)?;
        let mut working_dir =
            Self { path, files: files.to_vec(), initial_entries: BTreeMap::new() };
        working_dir.write_files()?;
        Ok(Some(working_dir))
    }

    fn write_files(&mut self) -> io::Result<()> {
        for file in &self.files {
            let mode = if file.executable { 0o755 } else { 0o644 };
            let mut options = fs::OpenOptions::new();
            options.write(true).create_new(true).mode(mode);
            let path = self.path.join(&file.name);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut out = options.open(path)?;
            io::Write::write_all(&mut out, &file.content.bytes()?)?;
        }
        self.initial_entries = self.entries()?;
        Ok(())
    }

    fn entries(&self) -> io::Result<BTreeMap<OsString, FileVersion>> {
        let entry = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let metadata = entry.metadata()?;
            Ok((
                entry.file_name(),
                (
                    metadata.ino(),
                    metadata.mtime(),
                    metadata.mtime_nsec(),
                    metadata.len(),
                    metadata.mode(),
                ),
            ))
        };
        fs::read_dir(&self.path)?.map(entry).collect()
    }

    /// Restores the directory to its initial state. Writes nothing in the common case that it is
    /// unchanged.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        if self.entries().is_ok_and(|entries| entries == self.initial_entries) {
            return Ok(());
        }
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => fs::create_dir_all(&self.path)?,
        }
        self.write_files()
    }

    /// Returns whether a shipped text file contains `word`.
    pub(super) fn mentions(&self, word: &str) -> bool {
        self.files.iter().any(|file| match &file.content {
            Content::Text(text) => text.contains(word),
            Content::Hex(_) => false,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for WorkingDirectory {
    fn drop(&mut self) {
        // Best effort: leftovers are removed with the job's directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn working_dir_holds_files_until_dropped() {
        let dir = tempfile::tempdir().expect("temp dir");
        let write_file = |name: &str, bytes: &[u8], mode| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(&path, bytes).expect("written");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("set");
            path
        };
        let all_bytes: Vec<u8> = (0..=255).collect();
        let paths = [
            write_file("in/run.sh", b"#!/bin/sh\n", 0o750),
            write_file("in/data", &all_bytes, 0o600),
        ];
        let files = ShippedFile::read(&paths).expect("read");
        let json = serde_json::to_string(&files).expect("JSON");
        assert_eq!(serde_json::from_str::<Vec<ShippedFile>>(&json).expect("JSON"), files);
        assert!(files[0].is_run_by("./run.sh") && files[0].is_run_by("run.sh"));
        assert!(!files[1].is_run_by("./data"), "it cannot be run");
        let script =
            ShippedFile::read(&[write_file("in/map.py", b"#!/usr/bin/env python3\n", 0o644)]);
        assert!(script.expect("read")[0].is_run_by("map.py"), "a shebang makes it executable");
        let attempt = Attempt {
            job: 1,
            attempt: 2,
            reduces: 1,
            memory_bytes: 4 << 20,
            work_dir: dir.path().join("attempts"),
            skip: Vec::new(),
        };
        let working_dir =
            WorkingDirectory::create(&files, &attempt, "m-1").expect("created").expect("files");
        let path = working_dir.path().to_path_buf();
        assert_eq!(fs::read(path.join("data")).expect("read"), all_bytes);
        let mode = fs::metadata(path.join("run.sh")).expect("present").permissions().mode();
        assert_eq!(mode & 0o111, 0o111);
        let mut working_dir = working_dir;
        let inode = || fs::metadata(path.join("data")).map(|file| file.ino()).expect("present");
        let before = inode();
        working_dir.reset().expect("nothing changed");
        assert_eq!(inode(), before, "nothing is written twice");
        for change in ["mine", "data"] {
            fs::write(path.join(change), "changed").expect("written");
            working_dir.reset().expect("reset");
            assert!(!path.join("mine").exists());
            assert_eq!(fs::read(path.join("data")).expect("read"), all_bytes, "{change}");
        }
        // Create it again, as after a killed attempt.
        let recreated =
            WorkingDirectory::create(&files, &attempt, "m-1").expect("created").expect("files");
        drop(recreated);
        assert!(!path.exists());
        drop(working_dir);
        assert!(WorkingDirectory::create(&[], &attempt, "m-1").expect("nothing").is_none());
    }

    #[test]
    fn rejects_unshippable_files() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = |name: &str, bytes: u64| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::File::create(&path).and_then(|file| file.set_len(bytes)).expect("written");
            path
        };
        for (paths, expected) in [
            (vec![dir.path().join("absent")], "there is no file"),
            (vec![dir.path().to_path_buf()], "is not a file"),
            (vec![file("a", 1), file("b/a", 1)], "two of --files are called a"),
            (vec![file("large", FILES_BYTES_MAX), file("one", 1)], "more than 16 MiB"),
        ] {
            let message = ShippedFile::read(&paths).expect_err(expected);
            assert!(message.contains(expected), "{message}");
        }
    }
}
