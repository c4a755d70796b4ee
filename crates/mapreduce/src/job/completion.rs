//! The steps that turn a job's committed parts into a complete output. Each may be repeated, since
//! a worker may die among them, and the driver takes them too.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kontiki_platform::names::FileName;

use super::spec::Application;
use crate::output::descriptor::{Content, Descriptor, Inherited};
use crate::output::destination::Destination;
use crate::output::inventory::Inventory;
use crate::output::names::{Names, SUCCESS_FILE};
use crate::table::join_bad_rows;

/// The time within which a network file system must show the files of other machines.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the format of an application's output.
pub fn content_of(application: &Application) -> Content {
    match application {
        Application::WordCount | Application::Top { .. } => Content::WordCounts,
        Application::Indexer => Content::Index,
        Application::Table(_) => Content::Table,
        _ => Content::Lines,
    }
}

/// Writes the files that accompany the parts, and marks the output as complete.
///
/// # Errors
/// Fails if the output cannot be read or written.
pub fn complete(
    output: &Path,
    application: &Application,
    names: Names,
    inherited: &Inherited,
) -> io::Result<()> {
    complete_listed(output, application, names, inherited, None)
}

/// Like [`complete`], and records the job's files.
pub(super) fn complete_listed(
    output: &Path,
    application: &Application,
    names: Names,
    inherited: &Inherited,
    files: Option<Inventory>,
) -> io::Result<()> {
    if let Application::Table(query) = application {
        join_bad_rows(output, files.as_ref().map_or(u32::MAX, |files| files.maps))?;
        query.schema().write(output)?;
    }
    Descriptor { files, ..Descriptor::new(content_of(application), inherited, false) }
        .write(output)?;
    if names == Names::Hadoop {
        Destination::parse(output)?.write_file(SUCCESS_FILE, Vec::new())?;
    }
    Ok(())
}

/// Waits until the parts are visible. Workers on other machines may have written them to an unshared
/// directory with the same path.
pub(super) fn await_parts(dir: &Path, names: impl Iterator<Item = String>) -> io::Result<()> {
    let start = Instant::now();
    for name in names {
        while !dir.join(&name).is_file() {
            if start.elapsed() > VISIBILITY_TIMEOUT || !dir.is_dir() {
                return Err(io::Error::other(format!(
                    "the workers wrote {name}, but it is not in {}\nhint: the output directory \
                     must be shared by all machines",
                    dir.escaped()
                )));
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

/// Removes a directory that other processes may still be writing to. It is renamed first, so that
/// their paths stop resolving.
///
/// # Errors
/// Fails if it exists, and cannot be removed.
pub fn remove_work_dir(work: &Path) -> io::Result<()> {
    let mut renamed_path = work.to_path_buf();
    renamed_path.set_extension(format!("{:016x}", kontiki_platform::random_u64()?));
    match fs::rename(work, &renamed_path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    loop {
        match fs::remove_dir_all(&renamed_path) {
            // A file was created concurrently. Retry.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            result => return result,
        }
    }
}
