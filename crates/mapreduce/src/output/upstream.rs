//! Validation of the outputs of earlier jobs among a job's input.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{fs, io};

use kontiki_platform::names::FileName;
use kontiki_types::CollectBTree;

use super::descriptor::{
    Descriptor, INCOMPLETE_FILE, Inherited, LOCK_FILE, check_complete, explain_empty,
};
use super::names::{DESCRIPTOR_FILE, is_native_part, is_part, split_path};
use crate::input::{self, InputError, InputFile, InputFiles, expand, path_of};
use crate::storage::objects::{ObjectUrl, is_url};
use crate::storage::store::is_store;

/// The prefixes of the bookkeeping files beside an output's parts. A shell expands `DIR/*` to them.
const BOOKKEEPING: [&[u8]; 2] = [b"_", SKIPPED];

/// The prefix of the files with the records that a job skipped.
const SKIPPED: &[u8] = b"skipped-";

/// The prefixes of the marker files of Hadoop and Spark, which are skipped without a warning.
const FOREIGN_MARKERS: [&[u8]; 5] =
    [b"_SUCCESS", b"_started", b"_committed", b"_metadata", b"_common_metadata"];

/// The entries under a job's input directories that a listing omits.
struct Unlisted {
    /// The output directories, each with a trailing slash.
    outputs: BTreeSet<Vec<u8>>,
    /// The other files whose names start with an underscore.
    underscored: BTreeSet<Vec<u8>>,
}

impl Unlisted {
    fn add(&mut self, file: &[u8]) {
        let (dir, name) = split_path(file);
        if is_marker(name) {
            self.outputs.insert(dir.to_vec());
        } else if name.starts_with(b"_")
            && !FOREIGN_MARKERS.iter().any(|marker| name.starts_with(marker))
        {
            self.underscored.insert(file.to_vec());
        }
    }
}

/// Lists a job's input.
///
/// # Errors
/// Fails like [`input::list`], but names the cause if an output of `mr each` is empty.
pub fn list(inputs: &[&[u8]]) -> Result<Vec<InputFile>, InputError> {
    input::list(inputs).map_err(|error| match error {
        InputError::Empty(name) => match explain_empty(Path::new(&name)) {
            Some(cause) => InputError::Unreadable { name, source: io::Error::other(cause) },
            None => InputError::Empty(name),
        },
        error => error,
    })
}

/// Checks that the outputs among `inputs` are complete, and removes their bookkeeping files from
/// `files`, the listing of `inputs`. The job's own `output` is exempt. Returns warnings, also
/// for files that were omitted because their names start with an underscore, or are listed twice,
/// and the properties that `output` inherits.
///
/// # Errors
/// Fails if the job of an output is still running, or was killed.
pub fn check<T>(
    inputs: &[&[u8]],
    output: &Path,
    files: &mut Vec<T>,
    name_of: impl Fn(&T) -> &[u8],
) -> io::Result<(Vec<String>, Inherited)> {
    let mut is_data = Vec::new();
    let checked = check_names(inputs, output, files.iter().map(name_of).collect(), &mut is_data)?;
    let mut is_data = is_data.into_iter();
    files.retain(|_| is_data.next() == Some(true));
    Ok(checked)
}

/// The body of [`check`], which is not generic, so that it is optimised even if the caller is not.
/// Appends a flag for each name to `is_data`.
fn check_names(
    inputs: &[&[u8]],
    output: &Path,
    mut names: Vec<&[u8]>,
    is_data: &mut Vec<bool>,
) -> io::Result<(Vec<String>, Inherited)> {
    let parts = names.iter().filter(|name| is_part(name) && !is_store(name));
    let mut with_parts: BTreeMap<Vec<u8>, bool> =
        parts.map(|name| (split_path(name).0.to_vec(), is_native_part(name))).collect_btree();
    // Other programs also use Hadoop's names.
    with_parts.retain(|dir, is_native| {
        *is_native
            || path_of(dir).join(LOCK_FILE).exists()
            || matches!(Descriptor::beside(&InputFiles::default(), dir), Ok(Some(_)))
    });

    // An unfinished output may have no part yet, and then the listing does not show it.
    let mut unlisted = Unlisted {
        outputs: with_parts.keys().cloned().collect_btree(),
        underscored: BTreeSet::new(),
    };
    let mut containers: BTreeSet<&[u8]> = inputs.iter().copied().collect_btree();
    for &name in &names {
        containers.remove(name);
    }
    containers.into_iter().for_each(|input| find_unlisted(input, &mut unlisted));
    let Unlisted { outputs, mut underscored } = unlisted;

    let own = fs::canonicalize(output).ok();
    let (mut warnings, mut inherited) = (BTreeSet::new(), Inherited::default());
    for dir in outputs.iter().map(|dir| directory_path(dir)) {
        if own.is_none() || fs::canonicalize(dir).ok() != own {
            warnings.extend(check_complete(dir)?);
            inherit(dir, &mut inherited);
        }
    }
    for &name in &names {
        underscored.remove(name);
    }
    underscored.retain(|file| !outputs.contains(split_path(file).0));
    if let Some(first) = underscored.first() {
        warnings.insert(format!(
            "skipped {} and any other file that starts with `_`\nhint: to read such a file, name \
             it as an input",
            path_of(first).escaped()
        ));
    }
    names.retain(|name| {
        let starts = std::iter::once(0).chain(memchr::memchr_iter(b'/', name).map(|at| at + 1));
        let found = starts.map(|start| name.split_at(start)).find(|(dir, rest)| {
            BOOKKEEPING.iter().any(|prefix| rest.starts_with(prefix))
                && with_parts.contains_key(*dir)
        });
        is_data.push(found.is_none());
        let Some((dir, rest)) = found else { return true };
        let kind = if rest.starts_with(SKIPPED) { "skipped records" } else { "`_` files" };
        let dir = directory_path(dir).escaped();
        warnings.insert(format!("the {kind} in the output {dir} are not read with its parts"));
        false
    });
    if inputs.len() > 1
        && let Some(name) = first_repeated(names.into_iter())
    {
        warnings
            .insert(format!("the inputs overlap, so {} is read more than once", name.escaped()));
    }
    Ok((warnings.into_iter().collect(), inherited))
}

/// Adds what a job inherits by reading the output `dir`. [`check_complete`] reports read errors.
fn inherit(dir: &Path, inherited: &mut Inherited) {
    let (files, prefix) = (InputFiles::default(), dir.join(""));
    let prefix = prefix.as_os_str().as_bytes();
    let descriptor = Descriptor::beside(&files, prefix).ok().flatten();
    let upstream = descriptor.map(|found| found.inherited).unwrap_or_default();
    inherited.is_localized |= upstream.is_localized;
    if inherited.incomplete_source.is_none() {
        inherited.incomplete_source = upstream
            .incomplete_source
            .or_else(|| files.read_beside(prefix, INCOMPLETE_FILE).ok()?.map(|_| dir.escaped()));
    }
}

/// Returns the first name with the same absolute path as an earlier one. Links are not resolved.
fn first_repeated<'a>(names: impl Iterator<Item = &'a [u8]>) -> Option<&'a Path> {
    let current = std::env::current_dir().unwrap_or_default();
    let mut seen = BTreeSet::new();
    names.filter(|name| !is_store(name)).map(path_of).find(|path| !seen.insert(current.join(path)))
}

/// Converts the directory part of a file's name to a path.
fn directory_path(dir: &[u8]) -> &Path {
    path_of(match dir {
        [] => b".",
        [rest @ .., b'/'] if !rest.is_empty() => rest,
        _ => dir,
    })
}

fn is_marker(name: &[u8]) -> bool {
    [DESCRIPTOR_FILE, INCOMPLETE_FILE].iter().any(|marker| marker.as_bytes() == name)
}

fn is_hidden(name: &[u8]) -> bool {
    matches!(name, [b'.' | b'_', ..])
}

/// Adds the output directories and omitted files under an input. Errors are ignored,
/// since listing the input has reported those that matter.
fn find_unlisted(input: &[u8], unlisted: &mut Unlisted) {
    if is_store(input) {
        return;
    }
    if is_url(input) {
        let prefix = input.strip_suffix(b"/").unwrap_or(input);
        let objects = ObjectUrl::parse_verbatim(prefix).and_then(|prefix| prefix.list());
        for (url, _) in objects.unwrap_or_default() {
            let (dir, _) = split_path(&url);
            let mut below = dir.get(prefix.len()..).unwrap_or_default().split(|byte| *byte == b'/');
            if !below.any(is_hidden) {
                unlisted.add(&url);
            }
        }
    } else if path_of(input).exists() {
        walk(path_of(input), unlisted);
    } else {
        expand(input).unwrap_or_default().iter().for_each(|name| walk(path_of(name), unlisted));
    }
}

fn walk(dir: &Path, unlisted: &mut Unlisted) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
        match (is_dir, is_hidden(entry.file_name().as_bytes())) {
            (true, false) => walk(&entry.path(), unlisted),
            (false, true) => unlisted.add(entry.path().as_os_str().as_bytes()),
            _ => {}
        }
    }
}
