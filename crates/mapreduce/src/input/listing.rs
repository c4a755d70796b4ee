//! Listing of a job's input files, with their formats.

use std::io;

use kontiki_objects::is_url;
use kontiki_objects::parallel::try_map;

use super::encoding::{LINE_ENDING_SAMPLE_BYTES, has_cr_line_endings};
use super::expansion::find_files;
use super::format::{HEAD_BYTES, detect_format};
use super::source::InputSource;
use super::split::SPLIT_BYTES;
use crate::input_plan::{Codec, InputError, InputFile};

fn display_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Lists the files that `inputs` refer to.
///
/// An input is a file, a directory or a glob pattern, either local or in an object store, or a key
/// prefix in a Kontiki store. Directories are read recursively, skipping names that start with `.`,
/// and the metadata of job outputs. Keys are read from a snapshot that is taken during this call.
///
/// Files are listed in input order, and in byte order within a directory or pattern. A file with
/// several paths is listed once, under the first.
///
/// # Errors
/// Fails if an input is missing, matches nothing, or includes a file that cannot be opened.
pub fn list<I: AsRef<[u8]>>(inputs: &[I]) -> Result<Vec<InputFile>, InputError> {
    inspect(find_files(&inputs.iter().map(AsRef::as_ref).collect::<Vec<_>>(), None)?.files)
}

/// Detects the formats of the files of a [`Listing`](super::Listing).
///
/// # Errors
/// Fails if one of them is unreadable or unsupported.
pub fn inspect(mut files: Vec<InputFile>) -> Result<Vec<InputFile>, InputError> {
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

/// Enables legacy text decoding for `files`. Text without newlines is split at carriage returns.
/// With `encoding`, text is converted from it. Affected files are not splittable.
///
/// # Errors
/// Fails if a file can no longer be read.
pub fn enable_legacy_text(
    files: &mut [InputFile],
    encoding: Option<&'static encoding_rs::Encoding>,
) -> io::Result<()> {
    let detect = |file: &InputFile| {
        Ok(match encoding.map_or(file.codec, Codec::Encoded) {
            codec if file.keys.is_some() => codec,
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

#[cfg(test)]
mod tests {
    use std::fs;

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
