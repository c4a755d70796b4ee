//! Expansion of command-line inputs into a list of files.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;

use super::encoding::{LINE_ENDING_SAMPLE_BYTES, has_cr_line_endings};
use super::format::{HEAD_BYTES, detect_format};
use super::source::InputSource;
use super::split::SPLIT_BYTES;
use super::{glob, path_of};
use crate::input_plan::{Codec, InputError, InputFile};
use crate::runtime::parallel::try_map;
use crate::storage::objects::{ObjectUrl, is_url};
use crate::storage::store::{self, is_store};

fn display_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Lists the files that `inputs` refer to.
///
/// An input is a file, a directory or a glob pattern, either local or in an object store, or a key
/// prefix in a Kontiki store. Directories are read recursively, skipping names that start with `.`
/// or `_`. Keys are read from a snapshot that is taken during this call.
///
/// Files are listed in input order, and in byte order within a directory or pattern. As in a shell,
/// a file that matches two inputs is listed twice.
///
/// # Errors
/// Fails if an input is missing, matches nothing, or includes a file that cannot be opened.
pub fn list<I: AsRef<[u8]>>(inputs: &[I]) -> Result<Vec<InputFile>, InputError> {
    let mut files = expand_inputs(inputs)?;
    // An unreadable or unsupported file should fail the job before it starts. An object costs
    // requests, so it is left to its task unless it would be split.
    detect_codecs(&mut files, &|file| !is_url(&file.name) || file.bytes > SPLIT_BYTES)?;
    Ok(files)
}

/// Detects the formats of the listed objects that are split only because `split_bytes` is below the
/// default.
///
/// # Errors
/// Fails if one of them is unreadable or unsupported.
pub fn inspect_objects(files: &mut [InputFile], split_bytes: u64) -> Result<(), InputError> {
    detect_codecs(files, &|file| {
        is_url(&file.name) && split_bytes < file.bytes && file.bytes <= SPLIT_BYTES
    })
}

fn detect_codecs(
    files: &mut [InputFile],
    is_due: &(dyn Fn(&InputFile) -> bool + Sync),
) -> Result<(), InputError> {
    let mut due: Vec<_> = files.iter_mut().filter(|file| is_due(file)).collect();
    let detect = |file: &&mut InputFile| {
        detect_codec(file)
            .map_err(|source| InputError::Unreadable { name: display_name(&file.name), source })
    };
    let codecs: Vec<Codec> = try_map(&due, detect).collect::<Result<_, _>>()?;
    due.iter_mut().zip(codecs).for_each(|(file, codec)| file.codec = codec);
    Ok(())
}

/// Returns the codec of a file, by its first bytes if it is assumed to be plain text.
pub(crate) fn detect_codec(file: &InputFile) -> io::Result<Codec> {
    if file.codec != Codec::Plain || file.keys.is_some() {
        return Ok(file.codec);
    }
    Ok(detect_format(&file.name, &read_head(&file.name, HEAD_BYTES)?)?.codec())
}

/// Like [`list`], but returns only the names, and accepts files of any format.
///
/// # Errors
/// Fails if an input is missing or matches nothing.
pub fn list_names<I: AsRef<[u8]>>(inputs: &[I]) -> Result<Vec<Vec<u8>>, InputError> {
    Ok(expand_inputs(inputs)?.into_iter().map(|file| file.name).collect())
}

fn expand_inputs<I: AsRef<[u8]>>(inputs: &[I]) -> Result<Vec<InputFile>, InputError> {
    expand_names(&inputs.iter().map(AsRef::as_ref).collect::<Vec<_>>())
}

fn expand_names(inputs: &[&[u8]]) -> Result<Vec<InputFile>, InputError> {
    let expand = |input: &&[u8]| {
        let mut files = Vec::new();
        add_input(input, &mut files).map(|()| files)
    };
    let mut files = Vec::new();
    // Stores are listed one by one, since their snapshot barriers would compete.
    for batch in inputs.chunk_by(|a, b| !is_store(a) && !is_store(b)) {
        try_map(batch, expand).try_for_each(|listed| listed.map(|listed| files.extend(listed)))?;
    }
    Ok(files)
}

/// Adds the files that one input refers to.
fn add_input(input: &[u8], files: &mut Vec<InputFile>) -> Result<(), InputError> {
    if is_store(input) {
        files.extend(store::list(input)?);
        return Ok(());
    }
    if is_url(input) {
        return add_objects(input, files);
    }
    let is_literal = fs::symlink_metadata(path_of(input)).is_ok();
    if is_literal || !glob::is_pattern(input) {
        return add_path(input, files);
    }
    let unreadable = |source| InputError::Unreadable { name: display_name(input), source };
    let names = glob::expand(input).map_err(unreadable)?;
    if names.is_empty() {
        return Err(InputError::NoMatch(display_name(input)));
    }
    names.iter().try_for_each(|name| add_path(name, files))
}

/// Adds a single object, the objects under a prefix, or the objects that match a pattern.
fn add_objects(url: &[u8], files: &mut Vec<InputFile>) -> Result<(), InputError> {
    let objects = match find_objects(url) {
        Err(InputError::Absent(_) | InputError::NoMatch(_)) if url != trim_slashes(url) => {
            find_objects(&trim_slashes(url))
        }
        objects => objects,
    };
    files.extend(objects?.into_iter().map(|(name, bytes)| InputFile::from_name(name, bytes)));
    Ok(())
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

fn find_objects(url: &[u8]) -> Result<Vec<(Vec<u8>, u64)>, InputError> {
    let failed = |source| InputError::Unreadable { name: display_name(url), source };
    let is_pattern = glob::is_pattern(url);
    if !url.ends_with(b"/") {
        // As with files, an exact match wins even if the name looks like a pattern.
        match ObjectUrl::parse_verbatim(url).and_then(|location| location.length()) {
            Ok(Some(bytes)) => return Ok(vec![(url.to_vec(), bytes)]),
            Err(error) if !is_pattern => return Err(failed(error)),
            _ => {}
        }
    }
    let list = |dir: &[u8]| {
        let dir = dir.strip_suffix(b"/").unwrap_or(dir);
        ObjectUrl::parse_verbatim(dir).and_then(|location| location.list()).map_err(failed)
    };
    if !is_pattern {
        let mut prefix = url.strip_suffix(b"/").unwrap_or(url).to_vec();
        prefix.push(b'/');
        let children = list(url)?.into_iter().filter(|(name, _)| {
            name.strip_prefix(prefix.as_slice()).is_some_and(|rest| {
                let mut parts = rest.split(|byte| *byte == b'/');
                !parts.any(|part| part.starts_with(b".") || part.starts_with(b"_"))
            })
        });
        let children: Vec<_> = children.collect();
        return if children.is_empty() {
            Err(InputError::Absent(display_name(url)))
        } else {
            Ok(children)
        };
    }
    let first_wildcard =
        url.iter().position(|byte| glob::is_pattern(&[*byte])).unwrap_or(url.len());
    let literal = url.get(..first_wildcard).unwrap_or_default();
    let dir = literal.iter().rposition(|byte| *byte == b'/').map_or(0, |index| index + 1);
    let (dir, pattern) = url.split_at_checked(dir).unwrap_or((url, b""));
    let pattern: Vec<&[u8]> = pattern.split(|byte| *byte == b'/').collect();
    let matching = list(dir)?.into_iter().filter(|(name, _)| {
        name.strip_prefix(dir).is_some_and(|rest| {
            let parts: Vec<&[u8]> = rest.split(|byte| *byte == b'/').collect();
            glob::path_matches(&pattern, &parts)
        })
    });
    let matching: Vec<_> = matching.collect();
    if matching.is_empty() { Err(InputError::NoMatch(display_name(url))) } else { Ok(matching) }
}

/// Adds a file, or all files under a directory.
fn add_path(name: &[u8], files: &mut Vec<InputFile>) -> Result<(), InputError> {
    let unreadable = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => InputError::Absent(display_name(name)),
        _ => InputError::Unreadable { name: display_name(name), source },
    };
    let metadata = fs::metadata(path_of(name)).map_err(unreadable)?;
    if metadata.is_dir() {
        let before = files.len();
        add_directory(name, files)?;
        if files.len() == before {
            return Err(InputError::Empty(display_name(name)));
        }
        return Ok(());
    }
    if !metadata.is_file() {
        return Err(InputError::Special(display_name(name)));
    }
    files.push(InputFile::plain(name.to_vec(), metadata.len()));
    Ok(())
}

/// Enables legacy text decoding for `files`. Text without newlines is split at carriage returns.
/// With `is_latin1`, invalid UTF-8 is decoded as Windows-1252. Affected files are not splittable.
///
/// # Errors
/// Fails if a file can no longer be read.
pub fn enable_legacy_text(files: &mut [InputFile], is_latin1: bool) -> io::Result<()> {
    let detect = |file: &InputFile| {
        Ok(match file.codec {
            codec if file.keys.is_some() => codec,
            _ if is_latin1 => Codec::Latin1,
            Codec::Plain
                if !is_url(&file.name)
                    && has_cr_line_endings(&read_head(&file.name, HEAD_BYTES)?)
                    && has_cr_line_endings(&read_head(
                        &file.name,
                        LINE_ENDING_SAMPLE_BYTES as usize,
                    )?) =>
            {
                Codec::Returns
            }
            codec => codec,
        })
    };
    let codecs: Vec<Codec> = try_map(files, detect).collect::<io::Result<_>>()?;
    files.iter_mut().zip(codecs).for_each(|(file, codec)| file.codec = codec);
    Ok(())
}

fn read_head(name: &[u8], bytes: usize) -> io::Result<Vec<u8>> {
    let mut head = vec![0; bytes];
    let read = InputSource::open_with_chunk_size(name, bytes as u64)?.0.read_at(&mut head, 0)?;
    head.truncate(read);
    Ok(head)
}

/// Returns the first plain file that does not start with valid UTF-8. Objects are not checked.
pub fn first_without_utf8(files: &[InputFile]) -> Option<&InputFile> {
    const INSPECTED_BYTES: usize = 64 << 10;
    const FILES: usize = 1000;
    let is_file = |file: &&InputFile| file.codec == Codec::Plain && !is_url(&file.name);
    let mut local = files.iter().filter(|file| file.keys.is_none()).filter(is_file).take(FILES);
    local.find(|file| {
        let head = read_head(&file.name, INSPECTED_BYTES).unwrap_or_default();
        // A character that is truncated by the end of the sample is not an error.
        std::str::from_utf8(&head).is_err_and(|error| error.error_len().is_some())
    })
}

fn add_directory(dir: &[u8], files: &mut Vec<InputFile>) -> Result<(), InputError> {
    let unreadable = |source| InputError::Unreadable { name: display_name(dir), source };
    let mut names = Vec::new();
    for entry in fs::read_dir(path_of(dir)).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name().as_bytes().to_vec();
        if !name.starts_with(b".") && !name.starts_with(b"_") {
            names.push(name);
        }
    }
    names.sort_unstable();
    for name in names {
        let mut path = dir.to_vec();
        if !path.ends_with(b"/") {
            path.push(b'/');
        }
        path.extend_from_slice(&name);
        match fs::metadata(path_of(&path)) {
            Ok(metadata) if metadata.is_dir() => add_directory(&path, files)?,
            // Skip special files, such as sockets, and dangling symlinks.
            Ok(metadata) if !metadata.is_file() => {}
            Ok(metadata) => files.push(InputFile::plain(path, metadata.len())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => add_path(&path, files)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input_plan::Codec;

    #[test]
    fn lists_directories_in_order_without_hidden_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap();
        fs::create_dir(dir.path().join("in")).unwrap();
        fs::create_dir(dir.path().join("in/b")).unwrap();
        for name in ["in/c", "in/a.gz", "in/b/x.zst", "in/_SUCCESS", "in/.hidden"] {
            let content: &[u8] = if name.ends_with("gz") { b"\x1f\x8b\x08" } else { b"123" };
            fs::write(dir.path().join(name), content).unwrap();
        }
        let files = list(&[format!("{root}/in")]).unwrap();
        let actual: Vec<(String, Codec)> =
            files.iter().map(|file| (display_name(&file.name), file.codec)).collect();
        let expected = [("a.gz", Codec::Gzip), ("b/x.zst", Codec::Plain), ("c", Codec::Plain)];
        let expected: Vec<(String, Codec)> =
            expected.map(|(name, codec)| (format!("{root}/in/{name}"), codec)).to_vec();
        assert_eq!(actual, expected);
        assert_eq!(files[0].bytes, 3);
    }

    #[test]
    fn missing_input_error_names_it() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap();
        let message = |input: String| list(&[input]).unwrap_err().to_string();
        assert_eq!(message(format!("{root}/x")), format!("there is no {root}/x"));
        assert_eq!(message(format!("{root}/*.txt")), format!("nothing matches {root}/*.txt"));
        assert_eq!(message(root.to_string()), format!("there is no file in {root}"));
        assert_eq!(message("/dev/null".into()), "/dev/null is not a regular file or directory");
    }

    #[test]
    fn literal_name_wins_over_pattern() {
        let dir = tempfile::tempdir().unwrap();
        let path = format!("{}/a[1].txt", dir.path().to_str().unwrap());
        fs::write(&path, "").unwrap();
        assert_eq!(list(&[&path]).unwrap()[0].name, path.as_bytes());
    }
}
