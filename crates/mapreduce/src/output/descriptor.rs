//! The output descriptor, which records what a directory holds and whether its job has finished.
//!
//! A driver calls [`begin`] before the first task, and then [`finish`] or [`discard`]. Outputs of
//! releases up to 0.3.0 have no descriptor, and neither has a Kontiki store.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kontiki_platform::names::FileName;
use serde::{Deserialize, Serialize};

use super::destination::Destination;
use super::inventory::Inventory;
use super::names::{DESCRIPTOR_FILE, Names, is_part};
use crate::input::InputFiles;

/// The file that a run locks.
pub const LOCK_FILE: &str = "_running";

/// The suffix of the lock file once the result is complete.
pub const LOCK_COMPLETE: &str = "complete\n";

/// The file that marks an output of `mr each` which does not match its list. It is empty if items
/// have no result, and otherwise some results are outdated.
pub const INCOMPLETE_FILE: &str = "_incomplete";

/// The format of an output's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Content {
    /// Lines of `word count`.
    WordCounts,
    /// Lines of `word count files`.
    Index,
    /// CSV without a header, with a schema beside it.
    Table,
    /// The stdout of one command per file. [`INCOMPLETE_FILE`] tracks its completeness.
    Items,
    /// Lines whose format is up to the job's code or input.
    #[serde(other)]
    Lines,
}

/// The properties that an output inherits from its job's inputs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    /// Whether a point in a number may be a thousands separator.
    #[serde(rename = "localized", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_localized: bool,
    /// The first upstream output that had an [`INCOMPLETE_FILE`] when it was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) incomplete_source: Option<String>,
}

/// The content of the descriptor file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) content: Content,
    #[serde(rename = "unfinished", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unfinished: bool,
    /// The job's files. Releases up to 0.6.0 recorded none, and `mr each` has its own list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<Inventory>,
    #[serde(flatten)]
    pub(crate) inherited: Inherited,
}

impl Descriptor {
    pub(crate) fn new(content: Content, inherited: &Inherited, is_unfinished: bool) -> Self {
        let mut inherited = inherited.clone();
        // Words have no digits.
        inherited.is_localized &= !matches!(content, Content::WordCounts | Content::Index);
        Self { content, is_unfinished, files: None, inherited }
    }

    /// Reads the descriptor in the directory of the file `sibling`.
    pub(crate) fn beside(files: &InputFiles, sibling: &[u8]) -> io::Result<Option<Self>> {
        files.read_beside(sibling, DESCRIPTOR_FILE)?.map_or(Ok(None), |text| Self::decode(&text))
    }

    /// Reads the descriptor of `output`.
    pub(crate) fn of(output: &Path) -> io::Result<Option<Self>> {
        Self::beside(&InputFiles::default(), output.join("").as_os_str().as_bytes())
    }

    pub(crate) fn decode(text: &[u8]) -> io::Result<Option<Self>> {
        if text.is_empty() {
            // The driver crashed while writing it.
            return Ok(Some(Self::new(Content::Lines, &Inherited::default(), true)));
        }
        serde_json::from_slice(text).map_err(|error| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{DESCRIPTOR_FILE} is invalid: {error}"),
            )
        })
    }

    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        Ok((serde_json::to_string(self)? + "\n").into_bytes())
    }

    /// Durably replaces the descriptor of `output`.
    pub(crate) fn write(&self, output: &Path) -> io::Result<()> {
        Destination::parse(output)?.write_file(DESCRIPTOR_FILE, self.encode()?)
    }
}

/// Returns whether `name` is a part of an output with [`Inherited::is_localized`]. Unreadable
/// descriptors are left to [`check_complete`].
pub(crate) fn is_localized_part(files: &InputFiles, name: &[u8]) -> bool {
    is_part(name)
        && matches!(Descriptor::beside(files, name), Ok(Some(found)) if found.inherited.is_localized)
}

/// Explains why `dir`, which has no parts, is empty, if it is an output of `mr each`.
pub fn explain_empty(dir: &Path) -> Option<&'static str> {
    let found = Descriptor::beside(&InputFiles::default(), dir.join("").as_os_str().as_bytes());
    (found.ok()??.content == Content::Items).then(|| match dir.join(INCOMPLETE_FILE).exists() {
        true => "it is an output of `mr each` in which no item has succeeded",
        false => "it is an output of `mr each` whose list was empty",
    })
}

/// Marks `output` as unfinished.
///
/// # Errors
/// Fails if the output cannot be written.
pub fn begin(output: &Path, content: Content, inherited: &Inherited) -> io::Result<()> {
    Descriptor::new(content, inherited, true).write(output)
}

/// Durably describes `output`, without the mark of [`begin`].
///
/// # Errors
/// Fails if the output cannot be written.
pub fn finish(output: &Path, content: Content, inherited: &Inherited) -> io::Result<()> {
    Descriptor::new(content, inherited, false).write(output)
}

/// Like [`finish`], for a job that succeeded after its driver was killed.
///
/// # Errors
/// Fails if the descriptor cannot be read or written.
pub fn finish_abandoned(output: &Path) -> io::Result<()> {
    let finish = |found| Descriptor { is_unfinished: false, ..found }.write(output);
    Descriptor::of(output)?.map_or(Ok(()), finish)
}

/// Returns whether `output` has the descriptor of a finished job.
pub(crate) fn is_finished(output: &Path) -> bool {
    matches!(Descriptor::of(output), Ok(Some(descriptor)) if !descriptor.is_unfinished)
}

/// Removes the descriptor of a failed job, unless some of its parts remain. Best effort.
pub fn discard(output: &Path) {
    if let Ok(destination) = Destination::parse(output)
        && let Ok(names) = destination.file_names()
        && !names.iter().any(|name| is_part(name.as_bytes()))
    {
        let _ = destination.remove_file(DESCRIPTOR_FILE);
    }
}

/// Describes the parts that a finished job has written to the directory `output`, and that are gone.
pub fn missing_parts(output: &Path) -> Option<String> {
    let found = Descriptor::of(output).ok()?.filter(|found| !found.is_unfinished)?;
    let Inventory { parts, names, .. } = found.files?;
    let files = std::fs::read_dir(output).ok()?.flatten();
    // A part may have been compressed since.
    let number =
        |file: std::fs::DirEntry| Names::number(file.file_name().to_str()?.split('.').next()?);
    let present: BTreeSet<u32> = files.filter_map(number).collect();
    let first = (0..parts).find(|part| !present.contains(part))?;
    Some(format!(
        "{} lacks {}, which its job has written",
        output.escaped(),
        names.file_name(first)
    ))
}

/// Checks that `output` can be read as a result. Returns a warning for an [`INCOMPLETE_FILE`],
/// whether its own or upstream.
///
/// # Errors
/// Fails if its job has not finished, its descriptor is invalid, or a read fails.
pub fn check_complete(output: &Path) -> io::Result<Option<String>> {
    let (files, dir, name) = (InputFiles::default(), output.join(""), output.escaped());
    let dir = dir.as_os_str().as_bytes();
    let mut source = None;
    let mut read = || -> io::Result<(bool, Option<Vec<u8>>)> {
        let lock = files.read_beside(dir, LOCK_FILE)?;
        let is_unfinished = lock.is_some_and(|text| !text.ends_with(LOCK_COMPLETE.as_bytes()))
            || Descriptor::beside(&files, dir)?.is_some_and(|found| {
                source = found.inherited.incomplete_source;
                found.is_unfinished
            });
        Ok((is_unfinished, files.read_beside(dir, INCOMPLETE_FILE)?))
    };
    match read() {
        Ok((true, _)) => Err(io::Error::other(format!(
            "{name} is not complete: its job is still running, has failed or was killed\nhint: \
             unless that job is running, run it again"
        ))),
        Ok((false, None)) => Ok(source.map(|source| {
            format!(
                "{name} derives from {source}, which had missing or outdated items when it was \
                 read\nhint: bring {source} up to date, and run the later jobs again"
            )
        })),
        Ok((false, Some(reason))) if reason.is_empty() => Ok(Some(format!(
            "some items of {name} have failed or have not run, so the result is incomplete"
        ))),
        Ok((false, Some(_))) => Ok(Some(format!(
            "{name} has outputs of items that have changed or are no longer listed\nhint: run \
             `mr each` again, with --prune if its list has shrunk"
        ))),
        // A bucket's policy may grant access to the parts alone. The caller reports a wrong path.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(Some(format!("cannot check whether {name} is complete: {error}")))
        }
        Err(error) => Err(io::Error::other(format!("{name}: {error}"))),
    }
}
