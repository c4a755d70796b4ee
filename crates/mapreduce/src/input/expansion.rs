//! Expansion of inputs into files, each of which is listed once.

use std::collections::BTreeSet;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_objects::parallel::try_map;
use kontiki_objects::{ObjectUrl, is_url};

use super::markers::{OutputDirs, components, is_hidden, is_own_marker, is_skipped_records};
use super::{glob, path_of};
use crate::input_plan::{InputError, InputFile};
use crate::storage::store::{self, is_store};

/// The files of some inputs, and what was left out. Directories end with a slash, or are empty.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The files, whose codecs have not been detected.
    pub files: Vec<InputFile>,
    /// The entries outside job outputs that were left out for their leading dot.
    pub hidden: Vec<Vec<u8>>,
    /// The outputs of Kontiki jobs.
    pub(crate) outputs: BTreeSet<Vec<u8>>,
    /// The outputs whose files of skipped records were left out.
    pub(crate) with_skipped_records: BTreeSet<Vec<u8>>,
    /// The outputs of Hadoop or Spark jobs that have `_temporary`, and no `_SUCCESS`.
    pub(crate) uncommitted: BTreeSet<Vec<u8>>,
}

/// A file, object or directory that an input names, matches or contains.
struct ListedEntry {
    /// The path. That of a directory ends with a slash.
    name: Vec<u8>,
    /// The offset of the first component that may be metadata. The user has spelled out the others.
    from: usize,
    is_hidden: bool,
    /// The length of an object.
    bytes: Option<u64>,
}

fn display_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn read_error(name: &[u8]) -> impl Fn(io::Error) -> InputError {
    move |source| match source.kind() {
        io::ErrorKind::NotFound => InputError::Absent(display_name(name)),
        _ => InputError::Unreadable { name: display_name(name), source },
    }
}

/// Expands `inputs` as [`list`](super::list) does, without opening a file. Everything under the
/// canonical directory `excluded` is left out.
///
/// # Errors
/// Fails if an input is missing, unreadable or empty.
pub fn find_files(inputs: &[&[u8]], excluded: Option<&Path>) -> Result<Listing, InputError> {
    let entries: Vec<Vec<ListedEntry>> =
        try_map(inputs, |input| find_entries(input)).collect::<Result<_, _>>()?;
    // A shell expands `DIR/*` to separate inputs, one of which marks the others as an output.
    let mut outputs = OutputDirs::default();
    let is_named = |entry: &ListedEntry, input: &[u8]| path_of(&entry.name) == path_of(input);
    if !matches!((inputs, entries.first()), ([input], Some(found)) if found.iter().all(|it| is_named(it, input)))
    {
        entries.iter().flatten().for_each(|entry| outputs.add(&entry.name, entry.from));
    }
    let walk = |(input, entries): &(&&[u8], &Vec<ListedEntry>)| {
        let mut walk = DirectoryWalk { excluded, ..DirectoryWalk::default() };
        walk.visit_all(entries, &outputs, true)?;
        let is_metadata = walk.visited.is_empty() && entries.iter().all(|it| is_named(it, input));
        match walk.keys.is_empty() && !(walk.has_excluded || is_metadata) {
            true => Err(InputError::Empty(display_name(input))),
            false => Ok(walk),
        }
    };
    let (mut listing, mut seen) = (Listing::default(), BTreeSet::new());
    let inputs_with_entries: Vec<_> = inputs.iter().zip(&entries).collect();
    for (index, (input, walk)) in inputs.iter().zip(try_map(&inputs_with_entries, walk)).enumerate()
    {
        let DirectoryWalk { listing: found, keys, .. } = walk?;
        // Stores are listed one by one, since their snapshot barriers would compete.
        if is_store(input) && !is_covered(inputs, index, input) {
            listing.files.extend(store::list(input)?);
        }
        for (mut file, key) in found.files.into_iter().zip(keys) {
            if input.starts_with(b"file://") {
                file.name = [b"file://", &file.name[..]].concat();
            }
            listing.files.extend(seen.insert(key).then_some(file));
        }
        listing.hidden.extend(found.hidden);
        listing.outputs.extend(found.outputs);
        listing.with_skipped_records.extend(found.with_skipped_records);
        listing.uncommitted.extend(found.uncommitted);
    }
    let has_succeeded = |dir: &Vec<u8>| {
        let marker = [dir, &b"_SUCCESS"[..]].concat();
        path_of(&marker).exists() || entries.iter().flatten().any(|entry| entry.name == marker)
    };
    listing.uncommitted.retain(|dir| !has_succeeded(dir));
    match inputs.first() {
        Some(first) if listing.files.is_empty() && excluded.is_none() && !is_store(first) => {
            Err(InputError::Empty(display_name(first)))
        }
        _ => Ok(listing),
    }
}

/// Returns whether another input has all the keys of the store prefix `inputs[index]`.
fn is_covered(inputs: &[&[u8]], index: usize, input: &[u8]) -> bool {
    inputs.iter().enumerate().any(|(position, other)| match input.strip_prefix(*other) {
        Some([]) => position < index,
        Some(_) => is_store(other) && memchr::memchr_iter(b'/', other).count() > 2,
        None => false,
    })
}

/// Returns the entries that an input names or matches, and all objects under those.
fn find_entries(input: &[u8]) -> Result<Vec<ListedEntry>, InputError> {
    if is_store(input) {
        return Ok(Vec::new());
    }
    let url = input.starts_with(b"file://").then(|| ObjectUrl::parse_verbatim(input));
    let url = url.transpose().map_err(read_error(input))?;
    let name = url.as_ref().and_then(ObjectUrl::file).map_or(input, |it| it.as_os_str().as_bytes());
    let find = |name: &[u8], is_pattern| match is_url(name) {
        true => find_objects(name, is_pattern).and_then(|found| match trim_slashes(name) {
            trimmed if found.is_empty() && trimmed != name => find_objects(&trimmed, is_pattern),
            _ => Ok(found),
        }),
        false => find_paths(name, is_pattern),
    };
    // An exact match wins, even if the name looks like a pattern.
    match find(name, false) {
        Ok(found) if !found.is_empty() => return Ok(found),
        found if !glob::is_pattern(name) => {
            return Err(
                found.map_or_else(read_error(input), |_| InputError::Absent(display_name(input)))
            );
        }
        _ => {}
    }
    let mut entries = Vec::new();
    for pattern in glob::expand_braces(name).map_err(read_error(input))? {
        let found = find(&pattern, glob::is_pattern(&pattern)).map_err(read_error(input))?;
        // As in `cat {a,b}`, a name without wildcards must exist.
        if found.is_empty() && !glob::is_pattern(&pattern) {
            return Err(InputError::Absent(display_name(&pattern)));
        }
        entries.extend(found);
    }
    if entries.is_empty() { Err(InputError::NoMatch(display_name(input))) } else { Ok(entries) }
}

/// Returns the offset of the first component with a wildcard, or else of the last component.
fn literal_length(name: &[u8], is_pattern: bool) -> usize {
    let wildcard = components(name, 0).find(|(_, name)| is_pattern && glob::is_pattern(name));
    wildcard.or_else(|| components(name, 0).last()).map_or(0, |(dir, _)| dir.len())
}

fn find_paths(name: &[u8], is_pattern: bool) -> io::Result<Vec<ListedEntry>> {
    let from = literal_length(name, is_pattern);
    let names = match is_pattern {
        true => glob::expand(name)?,
        false => match fs::symlink_metadata(path_of(name)) {
            Err(error) if glob::is_absent(&error) => Vec::new(),
            found => found.map(|_| vec![name.to_vec()])?,
        },
    };
    let entry = |mut name: Vec<u8>| {
        if !name.ends_with(b"/") && path_of(&name).is_dir() {
            name.push(b'/');
        }
        ListedEntry { name, from, is_hidden: false, bytes: None }
    };
    Ok(names.into_iter().map(entry).collect())
}

/// Removes redundant slashes before and after the URL's key.
fn trim_slashes(url: &[u8]) -> Vec<u8> {
    let host = memchr::memmem::find(url, b"://").map_or(0, |index| index + 3);
    let rest = url.get(host..).unwrap_or_default();
    let end = host + memchr::memchr(b'/', rest).unwrap_or(rest.len());
    let (host, mut key) = url.split_at_checked(end).unwrap_or((url, b""));
    let end: &[u8] = if key.len() > 1 && key.ends_with(b"/") { b"/" } else { b"" };
    while let Some(rest) = key.strip_prefix(b"/") {
        key = rest;
    }
    while let Some(rest) = key.strip_suffix(b"/") {
        key = rest;
    }
    [host, b"/", key, end].concat()
}

/// Returns a single object, or the objects under the prefixes that a URL names or matches.
fn find_objects(url: &[u8], is_pattern: bool) -> io::Result<Vec<ListedEntry>> {
    let from = literal_length(url, is_pattern);
    if !is_pattern
        && !url.ends_with(b"/")
        && let bytes @ Some(_) = ObjectUrl::parse_verbatim(url)?.length()?
    {
        return Ok(vec![ListedEntry { name: url.to_vec(), from, is_hidden: false, bytes }]);
    }
    let (dir, pattern) = url.split_at(if is_pattern { from } else { url.len() });
    let dir = dir.strip_suffix(b"/").unwrap_or(dir);
    let entry = |(name, bytes): (Vec<u8>, u64)| {
        let key = name.strip_prefix(dir)?.strip_prefix(b"/")?;
        let below = if is_pattern { glob::strip_match(pattern, key)? } else { key };
        let is_hidden = components(below, 0).any(|(_, name)| is_hidden(name));
        Some(ListedEntry { name, from: dir.len() + 1, is_hidden, bytes: Some(bytes) })
    };
    Ok(ObjectUrl::parse_verbatim(dir)?.list()?.into_iter().filter_map(entry).collect())
}

/// The traversal of one input.
#[derive(Default)]
struct DirectoryWalk<'a> {
    listing: Listing,
    /// The canonical name of each file.
    keys: Vec<Vec<u8>>,
    /// The canonical directories that have been read. Patterns and links may lead to one again.
    visited: BTreeSet<PathBuf>,
    /// The directory of the latest file, and its canonical path.
    parent: (PathBuf, PathBuf),
    excluded: Option<&'a Path>,
    has_excluded: bool,
}

impl DirectoryWalk<'_> {
    /// Visits the entries that are neither hidden nor metadata. With `are_named`, they must exist.
    fn visit_all(
        &mut self,
        entries: &[ListedEntry],
        outputs: &OutputDirs,
        are_named: bool,
    ) -> Result<(), InputError> {
        'entries: for entry in entries {
            for (dir, name) in components(&entry.name, entry.from) {
                let is_metadata = outputs.is_metadata((dir, name));
                if is_own_marker(name) {
                    self.listing.outputs.insert(dir.to_vec());
                } else if is_metadata && name == b"_temporary/" {
                    self.listing.uncommitted.insert(dir.to_vec());
                } else if is_metadata && is_skipped_records(name) {
                    self.listing.with_skipped_records.insert(dir.to_vec());
                }
                if is_metadata || entry.is_hidden && is_hidden(name) {
                    self.listing
                        .hidden
                        .extend((!outputs.contains(dir)).then(|| entry.name.clone()));
                    continue 'entries;
                }
            }
            match entry.bytes {
                Some(bytes) => {
                    // `s3a://` and `s3n://` mean `s3://`.
                    let scheme = memchr::memchr(b':', &entry.name).unwrap_or_default();
                    self.keys.push(entry.name.split_at(scheme).1.to_vec());
                    self.listing.files.push(InputFile::from_name(entry.name.clone(), bytes));
                }
                None => match self.visit_path(&entry.name) {
                    // Skip dangling symlinks, and special files, such as sockets.
                    Err(InputError::Absent(_) | InputError::Special(_)) if !are_named => {}
                    result => result?,
                },
            }
        }
        Ok(())
    }

    fn visit_path(&mut self, name: &[u8]) -> Result<(), InputError> {
        let (metadata, canonical) = self.resolve(path_of(name)).map_err(read_error(name))?;
        if self.excluded.is_some_and(|dir| canonical.starts_with(dir)) {
            self.has_excluded = true;
        } else if metadata.is_file() {
            self.keys.push(canonical.into_os_string().into_vec());
            self.listing.files.push(InputFile::plain(name.to_vec(), metadata.len()));
        } else if !metadata.is_dir() {
            return Err(InputError::Special(display_name(name)));
        } else if self.visited.insert(canonical) {
            let children = read_directory(name).map_err(read_error(name))?;
            let mut outputs = OutputDirs::default();
            children.iter().for_each(|child| outputs.add(&child.name, child.from));
            self.visit_all(&children, &outputs, false)?;
        }
        Ok(())
    }

    /// Returns the metadata and the canonical path of a path's target.
    fn resolve(&mut self, path: &Path) -> io::Result<(fs::Metadata, PathBuf)> {
        let metadata = fs::symlink_metadata(path)?;
        let Some(name) = path.file_name().filter(|_| metadata.is_file()) else {
            return Ok((fs::metadata(path)?, path.canonicalize()?));
        };
        let parent = Path::new(".").join(path.parent().unwrap_or(path));
        if parent != self.parent.0 {
            self.parent = (parent.clone(), parent.canonicalize()?);
        }
        Ok((metadata, self.parent.1.join(name)))
    }
}

/// Returns the entries of a directory, in byte order.
fn read_directory(dir: &[u8]) -> io::Result<Vec<ListedEntry>> {
    let mut children = Vec::new();
    for child in fs::read_dir(path_of(dir))? {
        let child = child?;
        let is_dir = child.file_type().is_ok_and(|kind| kind.is_dir())
            || child.file_type().is_ok_and(|kind| kind.is_symlink()) && child.path().is_dir();
        children.push((child.file_name().into_vec(), is_dir));
    }
    children.sort_unstable();
    let entry = |(name, is_dir): (Vec<u8>, bool)| ListedEntry {
        is_hidden: name.starts_with(b"."),
        name: [dir, &name, if is_dir { b"/" } else { b"" }].concat(),
        from: dir.len(),
        bytes: None,
    };
    Ok(children.into_iter().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_store_prefixes_are_listed_once() {
        let inputs = ["h:1/a/b", "h:1/a", "h:1/a", "h:1/b", "h:2", "h:21/a"];
        let inputs = inputs.map(|input| format!("kontiki://{input}"));
        let inputs = inputs.each_ref().map(String::as_bytes);
        let covered = [0, 1, 2, 3, 4, 5].map(|index| is_covered(&inputs, index, inputs[index]));
        assert_eq!(covered, [true, false, true, false, false, false]);
    }

    #[test]
    fn objects_follow_the_rules_of_files() {
        let url = |key: &str| format!("memory:///expansion/{key}").into_bytes();
        let data = ["_a", "done/_year=2025/part-00000", "killed/part-00000"];
        let metadata = ["done/_SUCCESS", "done/_metadata", "killed/_temporary/0/part-00001", ".a"];
        for key in data.iter().chain(&metadata) {
            ObjectUrl::parse(&url(key)).unwrap().write("").unwrap();
        }
        for input in ["", "*", "**/*"] {
            let listing = find_files(&[&url(input), &url("_a")], None).unwrap();
            let names: Vec<_> = listing.files.into_iter().map(|file| file.name).collect();
            assert_eq!(names, data.map(url), "{input}");
            assert_eq!(Vec::from_iter(listing.uncommitted), [url("killed/")], "{input}");
        }
    }
}
