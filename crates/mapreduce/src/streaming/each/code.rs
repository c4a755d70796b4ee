//! Working copies of shipped code, and the files that commands write in them.
//!
//! Each worker has one copy per run, under [`COPIES_DIR`] in the output directory. Workers never
//! remove a copy, so the files of a finished item survive any kill. The driver collects them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_types::CollectBTree;

use crate::streaming::files::{ShippedFile, WorkingDirectory};
use crate::task::Attempt;

const COPIES_DIR: &str = "_code";

/// The directory with the files that commands have created or modified.
const WRITTEN_DIR: &str = "_files";

/// Python's bytecode cache, which is derived from the code.
const CACHE_DIR: &str = "__pycache__";

/// Returns a checksum of the names and contents of `code`, except for the paths under `ignored`. It is
/// stored, so it must not change.
pub fn code_checksum(code: &[ShippedFile], ignored: &[PathBuf]) -> u64 {
    let is_code = |file: &&ShippedFile| {
        let path = file.relative_path();
        !path.iter().any(|name| name == CACHE_DIR) && !ignored.iter().any(|it| path.starts_with(it))
    };
    // The order of a directory's entries is arbitrary.
    code.iter().filter(is_code).map(ShippedFile::checksum).fold(0, u64::wrapping_add)
}

/// Returns this worker's copy of `code` for the run that holds `lease_file`. The first call
/// creates it.
pub(super) fn unpack(
    code: &[ShippedFile],
    output: &Path,
    lease_file: &Path,
    attempt: &Attempt,
) -> io::Result<PathBuf> {
    // The attempt's directory is named after the worker.
    let name = [lease_file, &attempt.work_dir].map(|path| path.file_name().unwrap_or_default());
    let copy = output.join(COPIES_DIR).join(name.join("-".as_ref()));
    if !copy.is_dir()
        && let Some(staged) =
            WorkingDirectory::create(code, attempt, &format!("{:x}", attempt.job))?
    {
        fs::create_dir_all(output.join(COPIES_DIR))?;
        match fs::rename(staged.path(), &copy) {
            // Another wave of the run may have won the race.
            Err(error) if !copy.is_dir() => return Err(error),
            _ => {}
        }
    }
    Ok(copy)
}

/// Removes the copies of `code` from `output`, and keeps the files that commands wrote in them.
/// Returns the directory that received those files, if there were any.
///
/// # Errors
/// Fails on an I/O error. The next call continues.
pub fn collect_written_files(code: &[ShippedFile], output: &Path) -> io::Result<Option<PathBuf>> {
    let (copies_dir, written_dir) = (output.join(COPIES_DIR), output.join(WRITTEN_DIR));
    if !copies_dir.exists() {
        return Ok(None);
    }
    let shipped: BTreeMap<_, _> =
        code.iter().map(|file| (file.relative_path(), file)).collect_btree();
    let mut has_written = false;
    // Names start with the run's time, so the latest file gets the plain name.
    for copy in sorted_entries(&copies_dir)? {
        // A copy is named after its run's lease file.
        if !copy.is_dir()
            || !copy.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"run-"))
        {
            continue;
        }
        let mut pending = sorted_entries(&copy)?;
        while let Some(path) = pending.pop() {
            let name = path.strip_prefix(&copy).map_err(io::Error::other)?;
            if name.ends_with(CACHE_DIR) {
                continue;
            }
            if fs::symlink_metadata(&path)?.is_dir() {
                pending.extend(sorted_entries(&path)?);
            } else if !shipped.get(name).is_some_and(|file| file.has_content_of(&path)) {
                move_with_backup(&path, &written_dir, name)?;
                has_written = true;
            }
        }
        match fs::remove_dir_all(copy) {
            // A cancelled command on a worker is still writing. The next run collects the rest.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            removed => removed?,
        }
    }
    let _ = fs::remove_dir(copies_dir);
    Ok(has_written.then_some(written_dir))
}

fn sorted_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    Ok(paths)
}

/// Moves a file to `name` in `dir`. A file in the way is renamed as by `mv --backup=numbered`.
fn move_with_backup(file: &Path, dir: &Path, name: &Path) -> io::Result<()> {
    let (target, mut path) = (dir.join(name), dir.to_owned());
    for component in name {
        fs::create_dir_all(&path)?;
        path.push(component);
        if fs::symlink_metadata(&path).is_ok_and(|found| path == target || !found.is_dir()) {
            let mut backups = (1..u64::MAX).map(|number| {
                let mut backup = path.clone().into_os_string();
                backup.push(format!(".~{number}~"));
                backup
            });
            let unused = backups.find(|backup| fs::symlink_metadata(backup).is_err());
            fs::rename(&path, unused.unwrap_or_default())?;
        }
    }
    fs::rename(file, target)
}
