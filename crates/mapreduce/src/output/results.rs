//! Listing and reading of a finished job's output files.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use kontiki_objects::{CHUNK_BYTES, ObjectUrl, is_url};

use crate::input::InputSource;
use crate::output::names::Names;

/// Lists the output files in a directory or under a URL prefix, ordered by output number.
///
/// # Errors
/// Fails if the directory or prefix cannot be listed.
pub fn outputs(output: &Path) -> io::Result<Vec<Vec<u8>>> {
    let dir = output.as_os_str().as_bytes();
    let paths: Vec<Vec<u8>> = if is_url(dir) {
        let listed = ObjectUrl::parse(dir)?.list()?.into_iter().map(|(url, _)| url);
        let depth = |url: &[u8]| url.iter().filter(|byte| **byte == b'/').count();
        let direct_depth = depth(dir.trim_ascii_end().strip_suffix(b"/").unwrap_or(dir)) + 1;
        listed.filter(|url| depth(url) == direct_depth).collect()
    } else {
        let path = |entry: io::Result<fs::DirEntry>| Ok(entry?.path().into_os_string().into_vec());
        fs::read_dir(output)?.map(path).collect::<io::Result<_>>()?
    };
    let number = |path: &Vec<u8>| {
        let name = path.rsplit(|byte| *byte == b'/').next()?;
        Names::number(std::str::from_utf8(name).ok()?)
    };
    let mut numbered: Vec<(u32, Vec<u8>)> =
        paths.into_iter().filter_map(|path| Some((number(&path)?, path))).collect();
    numbered.sort();
    Ok(numbered.into_iter().map(|(_, path)| path).collect())
}

/// Copies one of the files from [`outputs`] to `to`.
///
/// # Errors
/// Fails if reading the file or writing to `to` fails.
pub fn copy(output: &[u8], to: &mut dyn Write) -> io::Result<()> {
    let (source, _) = InputSource::open(output)?;
    let mut buf = vec![0; (CHUNK_BYTES / 16) as usize];
    let mut position = 0;
    loop {
        let read = source.read_at(&mut buf, position)?;
        if read == 0 {
            return Ok(());
        }
        to.write_all(buf.get(..read).unwrap_or_default())?;
        position += read as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_outputs_in_numeric_order() {
        let dir = tempfile::tempdir().expect("temp dir");
        for names in [Names::Plain, Names::Padded, Names::Hadoop] {
            let output = dir.path().join(format!("{names:?}"));
            fs::create_dir_all(output.join("mr-out-1.d")).expect("created");
            for number in [10, 9, 1000, 0] {
                fs::write(output.join(names.file_name(number)), format!("{number} "))
                    .expect("written");
            }
            for other in ["skipped-3", "mr-out-", "mr-out-+1", "part-x", "_SUCCESS"] {
                fs::write(output.join(other), "no output").expect("written");
            }
            for location in [output.clone(), format!("file://{}/", output.display()).into()] {
                let mut text = Vec::new();
                for output in outputs(&location).expect("listed") {
                    copy(&output, &mut text).expect("read");
                }
                assert_eq!(text, b"0 9 10 1000 ", "{names:?}");
            }
        }
        assert_eq!(Names::number("part-r-00012"), Some(12));
    }
}
