//! The check that an output is free or replaceable, and the recovery of one whose driver is gone.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kontiki_objects::is_remote;
use kontiki_objects::runtime::{block_on, storage_runtime};
use kontiki_platform::names::FileName;
use kontiki_schedule::JobId;
use kontiki_schedule::driver::{Call, Driver, Ending, Takeover};

use super::supervision::reply_of;
use crate::client::{Client, ClientError};
use crate::input::path_of;
use crate::job::completion::remove_work_dir;
use crate::output::descriptor::{self, Content, Descriptor, LOCK_FILE};
use crate::output::destination::{Destination, resolve_file_url};
use crate::output::fence::DirectoryFence;
use crate::output::inventory::Inventory;
use crate::output::lock::{self, OutputLock};
use crate::output::names::{DESCRIPTOR_FILE, KEPT_WORK_DIR, Names, STAGED_FILE, SUCCESS_FILE};
use crate::rpc::access::Security;
use crate::streaming::each::ITEMS_FILE;
use crate::table::{BAD_ROWS_FILE, SCHEMA_FILE};

/// The complete output that a job replaces.
pub(super) struct PreviousOutput {
    pub(super) descriptor: Descriptor,
    /// The descriptor's ETag, in an object store.
    pub(super) etag: Option<String>,
    /// The names of all other files.
    pub(super) files: Vec<String>,
}

/// Checks that `output` is empty or, with `overwrites`, has only the complete output of a job. Removes the
/// leftovers of a killed run first. Returns the files that would be replaced. Blocking.
///
/// # Errors
/// Fails if it has a result, or another job may be writing to it.
pub fn check_output(
    output: &Path,
    overwrites: bool,
    security: &Security,
) -> io::Result<Vec<PathBuf>> {
    let output = &resolve_file_url(output);
    let destination = Destination::parse(output).map_err(|error| in_output(output, &error))?;
    if output.join(ITEMS_FILE).exists() {
        let output = output.escaped();
        let message = format!("the output {output} belongs to `mr each`\nhint: choose another one");
        return Err(io::Error::other(message));
    }
    if matches!(destination, Destination::Directory(_)) {
        recover(output, security)?;
    }
    let previous = inspect(output, &destination, overwrites, &|_| false)?;
    Ok(previous.iter().flat_map(|previous| &previous.files).map(|name| output.join(name)).collect())
}

/// Checks that a job would replace none of the files that it reads, under any name.
///
/// # Errors
/// Fails if it would.
pub fn check_not_input(
    replaced: &[PathBuf],
    inputs: &mut dyn Iterator<Item = &[u8]>,
) -> io::Result<()> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum FileId {
        Inode(u64, u64),
        /// A bucket and key, without the scheme, which has several spellings.
        Object(PathBuf),
    }
    let id = |path: &Path| match is_remote(path.as_os_str().as_bytes()) {
        true => Some(FileId::Object(path.components().skip(1).collect())),
        false => {
            let found = fs::metadata(resolve_file_url(path)).ok().filter(fs::Metadata::is_file)?;
            Some(FileId::Inode(found.dev(), found.ino()))
        }
    };
    let mut ids = BTreeMap::new();
    ids.extend(replaced.iter().filter_map(|path| Some((id(path)?, path))));
    match inputs.take_while(|_| !ids.is_empty()).find_map(|name| ids.get(&id(path_of(name))?)) {
        Some(path) => Err(io::Error::other(format!(
            "the result would replace {}, which is an input\nhint: write it to another place",
            path.escaped()
        ))),
        None => Ok(()),
    }
}

/// Like [`check_output`], without the recovery. Ignores the files for which `is_own` holds.
pub(super) fn inspect(
    output: &Path,
    destination: &Destination,
    overwrites: bool,
    is_own: &dyn Fn(&str) -> bool,
) -> io::Result<Option<PreviousOutput>> {
    let failed = |error| in_output(output, &error);
    let not_empty = |reason: &str, hint: &str| {
        let output = output.escaped();
        Err(io::Error::other(format!("the output {output} is not empty{reason}\nhint: {hint}")))
    };
    let foreign = |reason: &str| not_empty(reason, "choose another one, or empty it");
    let unrecorded =
        if overwrites { ", and --overwrite replaces only a job's complete files" } else { "" };
    if matches!(destination, Destination::Keys(_)) {
        return if destination.is_empty().map_err(failed)? {
            Ok(None)
        } else {
            foreign(unrecorded)
        };
    }
    let mut files = destination.file_names().map_err(failed)?;
    files.retain(|name| !is_own(name));
    let Some(position) = files.iter().position(|name| name == DESCRIPTOR_FILE) else {
        return if files.is_empty() { Ok(None) } else { foreign(unrecorded) };
    };
    files.remove(position);
    let (text, etag) = match destination {
        Destination::Objects(prefix) => prefix.child(DESCRIPTOR_FILE).read_with_etag(),
        _ => destination.read_file(DESCRIPTOR_FILE).map(|text| (text.into(), None)),
    }
    .map_err(failed)?;
    let descriptor = match Descriptor::decode(&text) {
        Ok(Some(found))
            if found.is_unfinished && matches!(destination, Destination::Objects(_)) =>
        {
            return Err(is_claimed(output));
        }
        // `rm DIR/*` leaves the descriptor.
        Ok(Some(found)) if files.is_empty() => found,
        Ok(Some(found)) if !found.is_unfinished && found.content != Content::Items => found,
        _ => return foreign(unrecorded),
    };
    let inventory = descriptor.files.as_ref();
    match files.iter().find(|name| !is_recorded(inventory, name) && !DirectoryFence::is_name(name))
    {
        Some(name) => foreign(&format!(": no job has written {}", Path::new(name).escaped())),
        // Nothing records the files in it, and the user has asked to keep them.
        None if overwrites && files.iter().any(|name| name == KEPT_WORK_DIR) => not_empty(
            "",
            &format!("--overwrite does not delete {KEPT_WORK_DIR}, so remove that first"),
        ),
        None if overwrites || files.is_empty() => {
            Ok(Some(PreviousOutput { descriptor, etag, files }))
        }
        None => not_empty("", "choose another one, or replace it with --overwrite"),
    }
}

pub(super) fn is_claimed(output: &Path) -> io::Error {
    io::Error::other(format!(
        "the output {} is claimed by an unfinished job\nhint: if that job has failed or was killed, delete \
         the objects under the prefix, including {DESCRIPTOR_FILE}",
        output.escaped()
    ))
}

/// Returns whether a job has created the file `name`. Without an inventory, as in the outputs of releases
/// up to 0.6.0, that goes for every name that a job can give to a file.
fn is_recorded(inventory: Option<&Inventory>, name: &str) -> bool {
    let any = |names| Inventory { parts: u32::MAX, names, maps: u32::MAX, ..Inventory::default() };
    name == STAGED_FILE
        || match inventory {
            Some(inventory) => inventory.contains(name),
            None => {
                [SUCCESS_FILE, SCHEMA_FILE, BAD_ROWS_FILE].contains(&name)
                    || [Names::Plain, Names::Padded, Names::Hadoop]
                        .map(any)
                        .iter()
                        .any(|it| it.contains(name))
            }
        }
}

pub(super) fn in_output(output: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the output {}: {error}", output.escaped()))
}

/// Ends the run that has left its lock file in `dir`, if any. Keeps its output if that is a result, and
/// otherwise removes it.
pub(super) fn recover(dir: &Path, security: &Security) -> io::Result<()> {
    let Some(mut lock) = OutputLock::acquire_stale(dir)? else { return Ok(()) };
    lock.keep_file(true);
    let found = Descriptor::of(dir).unwrap_or(None);
    let has_begun = found.is_some() || lock.job().is_some();
    let destination = Destination::Directory(dir.to_owned());
    let names = destination.file_names()?;
    if !has_begun && names != [LOCK_FILE] && !names.iter().any(|name| DirectoryFence::is_name(name))
    {
        // Nothing shows that a job has created the lock file.
        return Ok(());
    }
    let ending = match lock.job() {
        _ if lock.is_complete() => Ending::Done,
        Some((url, job)) => end_abandoned(&url, JobId(job), lock.is_detached(), security)
            .map_err(|error| in_output(dir, &error))?,
        None => Ending::Forgotten,
    };
    let take_over = || {
        let fences = DirectoryFence::list(dir)?;
        let fences = fences.iter().map(DirectoryFence::revoke).collect::<io::Result<Vec<_>>>()?;
        let is_sealed =
            fences.iter().any(DirectoryFence::is_sealed) || descriptor::is_finished(dir);
        let takeover = ending.takeover(is_sealed);
        if takeover == Takeover::Complete {
            descriptor::finish_abandoned(dir)?;
        }
        let inventory = found.as_ref().and_then(|found| found.files.as_ref());
        // Before 0.6.0, attempts staged their files here, and orphaned ones may still commit them.
        if has_begun && inventory.is_none() && fences.is_empty() {
            remove_work_dir(&dir.join(KEPT_WORK_DIR))?;
        }
        fences.iter().try_for_each(DirectoryFence::remove)?;
        if takeover == Takeover::Clear {
            let mut files = destination.file_names()?;
            files.retain(|name| has_begun && is_recorded(inventory, name) || name == STAGED_FILE);
            files.extend(found.is_some().then(|| DESCRIPTOR_FILE.to_owned()));
            remove_files(&destination, &files)?;
        }
        io::Result::Ok(())
    };
    take_over().map_err(|error| in_output(dir, &error))?;
    lock.keep_file(false);
    Ok(())
}

/// Cancels the job of a driver that is gone, unless it was detached. Blocking.
///
/// # Errors
/// Fails if the job may still be running.
pub fn end_abandoned(
    url: &str,
    job: JobId,
    is_detached: bool,
    security: &Security,
) -> io::Result<Ending> {
    let mut driver = Driver::succeeding(job, is_detached);
    let status: Result<_, ClientError> = block_on(storage_runtime()?, async {
        let client = Client::with_security(url, security)?;
        match driver.call() {
            Call::Cancel(_) => client.cancel(job.0).await,
            _ => client.wait(job.0, Duration::ZERO).await,
        }
    });
    let message = match (driver.on_reply(reply_of(&status)), status) {
        (Some(ending), _) if ending.has_ended() => return Ok(ending),
        (_, Ok(_)) => format!(
            "job {job} still writes to it\nhint: use `kontiki mr wait` or `kontiki mr cancel`"
        ),
        (_, Err(error)) => format!(
            "job {job} may still write to it: {error}\nhint: make its coordinator reachable, with \
             --password-file if it has a password, or choose another output"
        ),
    };
    Err(io::Error::other(message))
}

/// Removes recorded files from an output, in order.
pub(super) fn remove_files(destination: &Destination, names: &[String]) -> io::Result<()> {
    for name in names {
        match destination {
            Destination::Directory(dir)
                if name == KEPT_WORK_DIR || DirectoryFence::is_name(name) =>
            {
                remove_work_dir(&dir.join(name))?;
            }
            _ => destination.remove_file(name)?,
        }
    }
    Ok(())
}

/// Removes the temporary files of the job that has completed `output`, as its last worker is about to.
/// Best effort.
pub fn remove_job_files(output: &Path) {
    for fence in DirectoryFence::list(output).unwrap_or_default() {
        // A job that overwrites the output takes the lock before it creates its fence.
        if !lock::is_incomplete(output) && descriptor::is_finished(output) {
            let _ = fence.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::descriptor::Inherited;

    fn names(dir: &Path) -> Vec<String> {
        let mut names = Destination::Directory(dir.to_owned()).file_names().expect("listed");
        names.sort();
        names
    }

    #[test]
    fn clears_only_the_leftovers_of_an_unsealed_output() {
        for is_sealed in [false, true] {
            let dir = tempfile::tempdir().expect("temp dir");
            let dir = dir.path();
            let fence = DirectoryFence::new(dir, 7);
            fence.create(dir).expect("created");
            let files = Some(Inventory { parts: 4, maps: 2, ..Inventory::default() });
            let descriptor = Descriptor::new(Content::Lines, &Inherited::default(), true);
            Descriptor { files, ..descriptor }.write(dir).expect("written");
            for name in [LOCK_FILE, "_work", "mr-out-3", "mr-out-4", "skipped-1", "skipped-x"] {
                fs::write(dir.join(name), "").expect("written");
            }
            if is_sealed {
                fence.seal().expect("sealed");
            }
            recover(dir, &Security::default()).expect("recovered");
            let expected: &[&str] = match is_sealed {
                true => {
                    &[DESCRIPTOR_FILE, "_work", "mr-out-3", "mr-out-4", "skipped-1", "skipped-x"]
                }
                false => &["_work", "mr-out-4", "skipped-x"],
            };
            assert_eq!(names(dir), expected);
        }
    }
}
