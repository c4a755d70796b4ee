//! Input file resolution and change detection.
//!
//! Input names keep the user's spelling. A worker runs in a different directory, perhaps on another
//! machine, so the job description carries:
//! - the base directory for relative names;
//! - a *sample* of each file, which is a checksum of a few pieces of it. Copies on different
//!   machines have the same sample, although their timestamps and inode numbers differ. The sample of an
//!   object is a checksum of its ETag;
//! - each file's modification time and whole checksum. A worker whose file has another time has a
//!   copy, and verifies all of it.
//!
//! Within one process, a file must also keep its inode number and modification time, and an object
//! its ETag. A file that changed during the job would produce results that match none of its
//! versions.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use kontiki_objects::parallel::try_map;
use kontiki_objects::{CHUNK_BYTES, is_remote, is_url, replaced};
use kontiki_platform::names::FileName;
use kontiki_types::CollectBTree;
use serde::{Deserialize, Serialize};

use super::source::{InputSource, RangeReader, Version};
use super::{path_of, versions};
use crate::input_plan::{MapTask, Part};

/// The number of pieces in a sample, spread evenly over the file.
const PIECES: u64 = 8;
/// The size of each piece. A file no larger than all pieces together is checksummed in full.
const PIECE_BYTES: u64 = 4096;

/// The fetch size for objects of which only the start is needed.
const HEAD_CHUNK_BYTES: u64 = 256 << 10;

/// The evidence that identifies a file's content. It is a tuple, since journals store it as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSample(
    /// The checksum of the file's name.
    pub(crate) u32,
    /// The sample.
    pub(crate) u32,
    /// The modification time.
    #[serde(default)]
    pub(crate) Option<(i64, i64)>,
    /// The checksum of the whole file, if workers may have copies.
    #[serde(default)]
    pub(crate) Option<u32>,
);

/// The samples by input file index.
pub(crate) type FileSamples = BTreeMap<u32, FileSample>;

/// The identity of a job's input files, as recorded at submission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InputIdentity {
    /// The base directory for relative names, or empty for the current directory.
    #[serde(rename = "folder")]
    base_dir: Vec<u8>,
    pub(crate) samples: FileSamples,
}

impl InputIdentity {
    /// Uses the current directory as the base directory, and takes no samples.
    pub(crate) fn in_current_dir() -> Self {
        let dir = logical_current_dir().map(PathBuf::into_os_string).unwrap_or_default();
        Self { base_dir: dir.into_vec(), samples: BTreeMap::new() }
    }

    /// Returns a copy with samples of all files. An object needs one only if the planner has read it, or
    /// several tasks will. With `may_be_copied`, files are read in full. Blocking.
    ///
    /// # Errors
    /// Fails if a file can no longer be read.
    pub(crate) fn with_samples(&self, maps: &[MapTask], may_be_copied: bool) -> io::Result<Self> {
        let parts = maps.iter().flat_map(|map| &map.parts);
        let is_sampled = |part: &&Part| {
            !is_remote(&part.name)
                || part.bytes() < part.file_bytes
                || versions::pinned(&part.name).is_some()
        };
        let mut files: Vec<&Part> =
            parts.filter(|part| part.keys.is_none()).filter(is_sampled).collect();
        files.dedup_by_key(|part| part.file);
        let read = |part: &&Part| -> io::Result<FileSample> {
            let name = name_checksum(&part.name);
            if let Some(version) = versions::pinned(&part.name) {
                return Ok(FileSample(name, version, None, None));
            }
            let (source, bytes) = InputSource::open(&self.resolve(&part.name))?;
            let (bytes, modified) = (bytes.min(part.file_bytes), source.version()?.modified());
            let whole = (may_be_copied && source.is_file()).then(|| checksum(&source, bytes));
            Ok(FileSample(name, sample(&source, bytes)?, modified, whole.transpose()?))
        };
        let mut identity = self.without_samples();
        for (part, sample) in files.iter().zip(try_map(&files, read)) {
            identity.samples.insert(part.file, sample?);
        }
        Ok(identity)
    }

    pub(crate) fn without_samples(&self) -> Self {
        Self { base_dir: self.base_dir.clone(), samples: FileSamples::new() }
    }

    pub(crate) fn samples_of(&self, task: &MapTask) -> FileSamples {
        task.parts
            .iter()
            .filter_map(|part| Some((part.file, *self.samples.get(&part.file)?)))
            .collect_btree()
    }

    /// Resolves `name` against the base directory.
    fn resolve(&self, name: &[u8]) -> Vec<u8> {
        if self.base_dir.is_empty() || is_url(name) || name.starts_with(b"/") {
            return name.to_vec();
        }
        path_of(&self.base_dir).join(path_of(name)).into_os_string().into_vec()
    }
}

/// Returns the logical current directory (`$PWD`), without resolving symlinks, which may have
/// different targets on another machine.
pub(crate) fn logical_current_dir() -> io::Result<PathBuf> {
    let real = env::current_dir()?;
    let identity = |dir: &Path| fs::metadata(dir).map(|metadata| (metadata.dev(), metadata.ino()));
    let logical = env::var_os("PWD").map(PathBuf::from).filter(|logical| logical.is_absolute());
    let same = logical.filter(|logical| identity(logical).ok() == identity(&real).ok());
    Ok(same.unwrap_or(real))
}

/// Returns the checksum of a file's name. It is inverted for an object, as journals store it.
fn name_checksum(name: &[u8]) -> u32 {
    if is_remote(name) { !crc32c::crc32c(name) } else { crc32c::crc32c(name) }
}

/// Computes the checksum of a file's first `bytes` bytes.
fn checksum(source: &InputSource, bytes: u64) -> io::Result<u32> {
    let (mut checksum, mut offset, mut buf) = (0, 0, vec![0; bytes.min(256 << 10) as usize]);
    while let read @ 1.. = source.read_before(bytes, &mut buf, offset)? {
        checksum = crc32c::crc32c_append(checksum, buf.get(..read).unwrap_or_default());
        offset += read as u64;
    }
    Ok(checksum)
}

/// Computes the sampled checksum of a file's first `bytes` bytes.
fn sample(source: &InputSource, bytes: u64) -> io::Result<u32> {
    if let InputSource::Object(reader) = source {
        return Ok(reader.version());
    }
    let mut checksum = 0;
    let mut buf = vec![0; PIECE_BYTES as usize];
    for piece in 0..PIECES {
        let offset = if bytes <= PIECES * PIECE_BYTES {
            piece * PIECE_BYTES
        } else {
            // The first piece is at the start of the file, and the last one at its end.
            let scaled = u128::from(bytes - PIECE_BYTES) * u128::from(piece);
            u64::try_from(scaled / u128::from(PIECES - 1)).unwrap_or(0)
        };
        let mut filled = 0;
        while let Some(rest) = buf.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match source.read_before(bytes, rest, offset + filled as u64)? {
                0 => break,
                read => filled += read,
            }
        }
        checksum = crc32c::crc32c_append(checksum, buf.get(..filled).unwrap_or_default());
    }
    Ok(checksum)
}

/// One process's access to a job's input files, with change detection.
#[derive(Debug, Default)]
pub struct InputFiles {
    identity: InputIdentity,
    /// The samples, which a worker may receive task by task.
    samples: Mutex<FileSamples>,
    reads_heads: bool,
    /// The version of each file that was opened, by name.
    versions: Mutex<BTreeMap<Vec<u8>, Version>>,
}

impl InputFiles {
    /// Samples the input files of a job that runs in this process.
    pub(crate) fn from_maps(maps: &[MapTask]) -> Self {
        // Ignore errors: a missing file will fail the task that reads it.
        Self::new(InputIdentity::default().with_samples(maps, false).unwrap_or_default())
    }

    pub(crate) fn new(identity: InputIdentity) -> Self {
        Self {
            identity: identity.without_samples(),
            samples: Mutex::new(identity.samples),
            ..Self::default()
        }
    }

    /// Creates an opener for planning, which downloads little more of an object than is read.
    pub(crate) fn for_heads() -> Self {
        Self { reads_heads: true, ..Self::default() }
    }

    /// Forgets the files that only this task reads, of which a worker may see millions.
    pub(crate) fn forget_unsplit(&self, task: &MapTask) {
        for part in task.parts.iter().filter(|part| part.bytes() == part.file_bytes) {
            self.samples.lock().unwrap_or_else(PoisonError::into_inner).remove(&part.file);
            self.versions.lock().unwrap_or_else(PoisonError::into_inner).remove(&part.name);
        }
    }

    pub(crate) fn add_samples(&self, samples: FileSamples) {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).extend(samples);
    }

    /// Reads the small file `name` in the directory of the input file `sibling`, if it exists.
    pub(crate) fn read_beside(&self, sibling: &[u8], name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut path = self.identity.resolve(sibling);
        path.truncate(memchr::memrchr(b'/', &path).map_or(0, |slash| slash + 1));
        path.extend_from_slice(name.as_bytes());
        let (source, bytes) = match InputSource::open_unpinned(&path, CHUNK_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut content = Vec::new();
        RangeReader::new(source, bytes).read_to_end(&mut content)?;
        Ok(Some(content))
    }

    /// Opens a part's file and returns it with its length. If the file has only grown, returns the
    /// planned length.
    ///
    /// # Errors
    /// Fails if the file is missing, or was modified or replaced.
    pub(super) fn open(&self, part: &Part) -> io::Result<(InputSource, u64)> {
        let name = self.identity.resolve(&part.name);
        let chunk_bytes = if self.reads_heads { HEAD_CHUNK_BYTES } else { CHUNK_BYTES };
        let (source, bytes) =
            InputSource::open_with_chunk_size(&name, chunk_bytes).map_err(|error| {
                let is_same_name = name == part.name;
                let message = || format!("{}: {error}", String::from_utf8_lossy(&name).escaped());
                if is_same_name { error } else { io::Error::new(error.kind(), message()) }
            })?;
        let version = source.version()?;
        let previous = {
            let seen = self.versions.lock().unwrap_or_else(PoisonError::into_inner);
            seen.get(&part.name).cloned()
        };
        // A log may grow during the job. It is read up to its planned length.
        let has_grown = source.is_file() && bytes > part.file_bytes;
        let is_first_open = previous.is_none();
        match previous {
            Some(previous) if previous == version => {
                return Ok((source, bytes.min(part.file_bytes)));
            }
            Some(previous) if !(has_grown && previous.is_same_file(&version)) => {
                return Err(io::Error::other("the file changed during the job"));
            }
            _ => {}
        }
        let expected =
            self.samples.lock().unwrap_or_else(PoisonError::into_inner).get(&part.file).copied();
        let expected = expected.filter(|expected| expected.0 == name_checksum(&part.name));
        let is_same = |FileSample(_, sampled, modified, whole)| -> io::Result<bool> {
            let is_touched = is_first_open && modified.is_some() && modified != version.modified();
            Ok(sample(&source, part.file_bytes)? == sampled
                && match whole {
                    _ if !is_touched => true,
                    Some(whole) => checksum(&source, part.file_bytes)? == whole,
                    None => has_grown,
                })
        };
        // If the file cannot be verified, return its actual length. The reader rejects a mismatch.
        let is_verified = match expected.filter(|_| bytes >= part.file_bytes) {
            Some(expected) if is_same(expected)? => true,
            Some(_) if !source.is_file() => return Err(replaced()),
            Some(FileSample(.., whole)) if has_grown || whole.is_none() => {
                return Err(io::Error::other("the file changed during the job"));
            }
            Some(_) => {
                let name = String::from_utf8_lossy(&name).into_owned();
                let message =
                    format!("{name} differs from the file on the machine that submitted the job");
                return Err(io::Error::other(message));
            }
            None => false,
        };
        let mut seen = self.versions.lock().unwrap_or_else(PoisonError::into_inner);
        seen.insert(part.name.clone(), version);
        Ok((source, if is_verified { part.file_bytes } else { bytes }))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::ffi::OsStrExt;

    use super::super::{BatchReader, list, plan};
    use super::*;

    fn task(path: &Path) -> MapTask {
        plan(&list(&[path.as_os_str().as_bytes()]).expect("listed"), 1 << 30).remove(0)
    }

    #[test]
    fn accepts_copy_and_rejects_different_content() {
        let dir = tempfile::tempdir().expect("temp dir");
        for bytes in [10, 100_000, 1_000_000] {
            let path = dir.path().join("file");
            let text: Vec<u8> = (0..bytes).map(|index| b'a' + (index % 23) as u8).collect();
            fs::write(&path, &text).expect("written");
            let task = task(&path);
            let identity = InputIdentity::in_current_dir()
                .with_samples(std::slice::from_ref(&task), true)
                .expect("read");
            let open = || InputFiles::new(identity.clone()).open(&task.parts[0]).map(drop);
            open().expect("the file itself");
            fs::remove_file(&path).expect("removed");
            fs::write(&path, &text).expect("written");
            open().expect("a copy");
            for change in [0, bytes / 14, bytes - 1] {
                let mut other = text.clone();
                other[change] = b'z';
                fs::write(&path, other).expect("written");
                let file = fs::File::open(&path).expect("opened");
                file.set_modified(std::time::UNIX_EPOCH).expect("set");
                let error = open().expect_err("file differs");
                assert!(error.to_string().contains("differs from the file"), "{error}");
            }
        }
    }

    #[test]
    fn sample_in_an_old_journal_opens() {
        assert_eq!(serde_json::from_str("[1,2]").ok(), Some(FileSample(1, 2, None, None)));
    }

    #[test]
    fn resolves_names_against_base_dir() {
        let identity = InputIdentity { base_dir: b"/data/x".to_vec(), samples: BTreeMap::new() };
        for (name, resolved) in [
            ("in/a", "/data/x/in/a"),
            ("../a", "/data/x/../a"),
            ("/a", "/a"),
            ("file:///a", "file:///a"),
            ("s3://b/a", "s3://b/a"),
        ] {
            assert_eq!(identity.resolve(name.as_bytes()), resolved.as_bytes());
        }
    }

    #[test]
    fn reads_growing_file_to_planned_length() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("log");
        fs::write(&path, "one\ntwo\n").expect("written");
        let task = task(&path);
        let identity = InputIdentity::default()
            .with_samples(std::slice::from_ref(&task), false)
            .expect("read");
        let files = InputFiles::new(identity);
        let lines = || -> Result<Vec<u8>, String> {
            let mut reader = BatchReader::open_in(&files, &task.parts[0], 0, 1000)
                .map_err(|error| format!("{error:?}"))?;
            let batch = reader.next_batch().map_err(|error| error.to_string())?;
            Ok(batch.expect("lines").bytes.to_vec())
        };
        for more in ["three\n", "fo"] {
            fs::OpenOptions::new()
                .append(true)
                .open(&path)
                .unwrap()
                .write_all(more.as_bytes())
                .unwrap();
            assert_eq!(lines().expect("read"), b"one\ntwo\n");
        }
        fs::write(&path, "another one that is longer\n").expect("written");
        assert!(lines().expect_err("file differs").contains("changed"));
    }

    #[test]
    fn rejects_file_replaced_between_opens() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("file");
        fs::write(&path, "one\n").expect("written");
        let task = task(&path);
        let files = InputFiles::default();
        files.open(&task.parts[0]).map(drop).expect("opened");
        files.open(&task.parts[0]).map(drop).expect("opened again");
        fs::write(dir.path().join("new"), "two\n").expect("written");
        fs::rename(dir.path().join("new"), &path).expect("replaced");
        let error = files.open(&task.parts[0]).map(drop).expect_err("file was replaced");
        assert!(error.to_string().contains("changed"), "{error}");
    }
}
