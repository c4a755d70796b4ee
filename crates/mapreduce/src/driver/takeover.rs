//! The check that an output is free, and the recovery of one whose driver is gone.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use kontiki_platform::names::FileName;
use kontiki_schedule::JobId;
use kontiki_schedule::driver::{Call, Driver, Ending, Takeover};

use super::supervision::reply_of;
use crate::client::{Client, ClientError};
use crate::job::completion::remove_work_dir;
use crate::output::descriptor;
use crate::output::destination::{Destination, resolve_file_url};
use crate::output::fence::DirectoryFence;
use crate::output::lock::OutputLock;
use crate::output::names::{DESCRIPTOR_FILE, Names, STAGED_FILE, SUCCESS_FILE};
use crate::rpc::access::Security;
use crate::runtime::{block_on, storage_runtime};
use crate::streaming::each::ITEMS_FILE;
use crate::table::{BAD_ROWS_FILE, SCHEMA_FILE};

/// Checks that `output` is empty, after removing the leftovers of a killed run. Blocking.
///
/// # Errors
/// Fails if it has a result, or another job may be writing to it.
pub fn check_output(output: &Path, security: &Security) -> io::Result<()> {
    let output = &resolve_file_url(output);
    let destination = Destination::parse(output).map_err(|error| in_output(output, &error))?;
    if output.join(ITEMS_FILE).exists() {
        let output = output.escaped();
        let message = format!("the output {output} belongs to `mr each`\nhint: choose another one");
        return Err(io::Error::other(message));
    }
    if matches!(destination, Destination::Folder(_)) {
        recover(output, security)?;
    }
    match destination.is_empty().map_err(|error| in_output(output, &error))? {
        true => Ok(()),
        false => Err(not_empty(output)),
    }
}

pub(super) fn not_empty(output: &Path) -> io::Error {
    let hint = "hint: choose another one, or empty it";
    io::Error::other(format!("the output {} is not empty\n{hint}", output.escaped()))
}

pub(super) fn in_output(output: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the output {}: {error}", output.escaped()))
}

/// Ends the run that has left its lock file in `dir`, if any. Keeps its output if that is a result, and
/// otherwise removes it.
pub(super) fn recover(dir: &Path, security: &Security) -> io::Result<()> {
    let Some(mut lock) = OutputLock::acquire_stale(dir)? else { return Ok(()) };
    lock.keep_file(true);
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
        // Orphaned attempts may still commit their temporary files, so those go first.
        remove_work_dir(&dir.join("_work"))?;
        fences.iter().try_for_each(DirectoryFence::remove)?;
        if takeover == Takeover::Clear { clear(dir) } else { Ok(()) }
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

/// Removes the files that a job writes to its output directory.
fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        let is_ours = text.starts_with("skipped-")
            || [
                "_sequential",
                SUCCESS_FILE,
                DESCRIPTOR_FILE,
                STAGED_FILE,
                SCHEMA_FILE,
                BAD_ROWS_FILE,
            ]
            .contains(&&*text);
        if is_ours || Names::number(&text).is_some() {
            fs::remove_file(dir.join(name))?;
        }
    }
    Ok(())
}

/// Removes the temporary files of the job that has completed `output`, as its last worker is about to.
/// Best effort.
pub fn remove_job_files(output: &Path) {
    for fence in DirectoryFence::list(output).unwrap_or_default() {
        if descriptor::is_finished(output) {
            let _ = fence.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::descriptor::LOCK_FILE;

    fn names(dir: &Path) -> Vec<String> {
        let mut names = Destination::Folder(dir.to_owned()).file_names().expect("listed");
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
            fs::create_dir_all(dir.join("_work/worker")).expect("created");
            for name in [LOCK_FILE, "_work/worker/x", "mr-out-3", "skipped-1", "mr-out-x", "mine"] {
                fs::write(dir.join(name), "").expect("written");
            }
            if is_sealed {
                fence.seal().expect("sealed");
            }
            recover(dir, &Security::default()).expect("recovered");
            let expected: &[&str] = match is_sealed {
                true => &["mine", "mr-out-3", "mr-out-x", "skipped-1"],
                false => &["mine", "mr-out-x"],
            };
            assert_eq!(names(dir), expected);
        }
    }
}
