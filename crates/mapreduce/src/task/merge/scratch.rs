//! Scratch files for intermediate merge passes.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::error::TaskError;
use crate::shuffle::{Bucket, Fetch, FileIdentity, Run, ShuffleError, ShuffleFile, ShuffleWriter};

/// The scratch files of one merge. Each is a shuffle file with a single bucket.
pub(super) struct Scratch {
    prefix: PathBuf,
    next: u32,
    files: BTreeMap<u32, (PathBuf, ShuffleFile)>,
}

/// A writer for one scratch file.
pub(super) struct ScratchWriter {
    number: u32,
    path: PathBuf,
    writer: ShuffleWriter,
}

impl ScratchWriter {
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskError> {
        let pushed = self.writer.push(0, key, value);
        pushed.map_err(|source| TaskError::files("write", &self.path, source))
    }
}

impl Scratch {
    pub(super) fn new(dir: &Path, name: &str) -> Scratch {
        Scratch { prefix: dir.join(name), next: 0, files: BTreeMap::new() }
    }

    /// Creates a scratch file.
    pub(super) fn create_file(&mut self) -> Result<ScratchWriter, TaskError> {
        let number = self.next;
        self.next += 1;
        let mut path = self.prefix.as_os_str().to_owned();
        path.push(format!(".merge-{number}"));
        let path = PathBuf::from(path);
        let identity = FileIdentity { job: 0, map: number, attempt: 0, buckets: 1 };
        let writer = ShuffleWriter::create(&path, identity)
            .map_err(|source| TaskError::files("write", &path, source))?;
        Ok(ScratchWriter { number, path, writer })
    }

    /// Finishes a scratch file, and returns its identity and its run.
    pub(super) fn finish(
        &mut self,
        mut scratch_file: ScratchWriter,
    ) -> Result<(FileIdentity, Run), TaskError> {
        let written = scratch_file.writer.end_run().and_then(|()| scratch_file.writer.finish());
        written.map_err(|source| TaskError::files("write", &scratch_file.path, source))?;
        let opened = ShuffleFile::open(&scratch_file.path, scratch_file.number);
        let file = opened.map_err(|error| self.error(&error))?;
        let bucket = file.bucket(0).map_err(|error| self.error(&error))?;
        let identity = *file.identity();
        self.files.insert(scratch_file.number, (scratch_file.path, file));
        Ok((identity, bucket.runs.first().copied().unwrap_or_default()))
    }

    /// Removes the files that are no longer needed.
    pub(super) fn retain(&mut self, needed: impl Fn(u32) -> bool) {
        self.files.retain(|number, (path, _)| {
            let keep = needed(*number);
            if !keep {
                // Best effort: a leftover file is removed with its directory.
                let _ = fs::remove_file(path);
            }
            keep
        });
    }

    /// Converts an error in a scratch file into a local file error.
    pub(super) fn error(&self, error: &ShuffleError) -> TaskError {
        TaskError::files("read", &self.prefix, io::Error::other(error.to_string()))
    }
}

impl Fetch for Scratch {
    fn bucket(&self, map: u32, bucket: u32) -> Result<Bucket, ShuffleError> {
        let lost = || ShuffleError::Lost { map, reason: "scratch file not found".into() };
        self.files.get(&map).ok_or_else(lost)?.1.bucket(bucket)
    }

    fn read(&self, map: u32, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError> {
        let lost = || ShuffleError::Lost { map, reason: "scratch file not found".into() };
        self.files.get(&map).ok_or_else(lost)?.1.read(offset, buf)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.retain(|_| false);
    }
}
