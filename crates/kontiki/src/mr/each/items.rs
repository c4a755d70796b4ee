//! The list of items for `mr each`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use kontiki_mapreduce::input::{self, enable_legacy_text, list, path_of};
use kontiki_mapreduce::output::descriptor::Inherited;
use kontiki_mapreduce::output::upstream;
use kontiki_mapreduce::storage::store::is_store;
use kontiki_objects::is_url;
use kontiki_platform::names::FileName;

use super::files::FileLister;

/// The number of bytes after which an item is cut. It is then rejected for its length.
const READ_BYTES_MAX: u64 = 1 << 20;

pub(super) type Items = Box<dyn Iterator<Item = io::Result<Vec<u8>>>>;

/// The source of the items.
#[derive(Args, Debug)]
pub(super) struct ItemArgs {
    /// A file with one item per line, or `-` for stdin. Empty lines are skipped.
    #[arg(long, value_name = "FILE", required_unless_present = "input", conflicts_with = "input")]
    items: Option<PathBuf>,
    /// The items are separated by NUL, as from `find -print0`.
    #[arg(long, conflicts_with = "input")]
    null: bool,
    /// Files, directories and glob patterns. The name of each file is an item.
    #[arg(long, num_args = 1.., value_name = "PATH")]
    input: Vec<OsString>,
}

impl ItemArgs {
    pub(super) fn list_file(&self) -> Option<&Path> {
        self.items.as_deref()
    }

    pub(super) fn are_files(&self) -> bool {
        self.items.is_none()
    }

    /// Opens the list. With `is_absolute`, the names of files do not depend on the directory.
    pub(super) fn open(
        &self,
        lister: &FileLister,
        is_absolute: bool,
    ) -> Result<(Items, Inherited)> {
        let Some(path) = &self.items else { return self.file_names(lister, is_absolute) };
        let name = path.as_os_str().as_bytes();
        let inherited = match path.is_file() || is_url(name) {
            true => lister.check_upstream(&upstream::list(&[name], None)?)?,
            false => Inherited::default(),
        };
        let text =
            self.open_text(path).with_context(|| format!("cannot read {}", path.escaped()))?;
        let (mut text, is_null) = (BufReader::new(text), self.null);
        if text.fill_buf()?.starts_with(b"\xef\xbb\xbf") {
            text.consume(3);
        }
        let items = std::iter::from_fn(move || {
            let (mut item, end) = (Vec::new(), if is_null { 0 } else { b'\n' });
            match text.by_ref().take(READ_BYTES_MAX).read_until(end, &mut item) {
                Ok(0) => return None,
                Ok(_) => item.pop_if(|last| *last == end),
                Err(error) => return Some(Err(error)),
            };
            item.pop_if(|last| *last == b'\r' && !is_null);
            Some(Ok(item))
        });
        let items =
            items.filter(move |item| !item.as_ref().is_ok_and(|item| item.trim_ascii().is_empty()));
        Ok((Box::new(items), inherited))
    }

    fn open_text(&self, path: &Path) -> Result<Box<dyn Read>> {
        if path == Path::new("-") {
            return Ok(Box::new(io::stdin()));
        }
        let name = path.as_os_str().as_bytes();
        if self.null || !path.is_file() && !is_url(name) {
            return Ok(Box::new(File::open(path)?));
        }
        // Like a job's input, the list may be compressed or in UTF-16.
        let mut files = list(&[name])?;
        enable_legacy_text(&mut files, None)?;
        ensure!(files.len() == 1 && !is_store(name), "--items takes a single file");
        Ok(input::open_text(&files[0])?)
    }

    fn file_names(&self, lister: &FileLister, is_absolute: bool) -> Result<(Items, Inherited)> {
        let inputs: Vec<&[u8]> = self.input.iter().map(|input| input.as_bytes()).collect();
        let argument = move |name: Vec<u8>| match name.first() {
            _ if is_absolute && !is_url(&name) => {
                Ok(std::path::absolute(path_of(&name))?.into_os_string().into_vec())
            }
            // The name must not look like an option.
            Some(b'-') => Ok([b"./", &name[..]].concat()),
            _ => Ok(name),
        };
        let (names, inherited) = lister.list(&inputs)?;
        Ok((Box::new(names.into_iter().map(argument)), inherited))
    }
}
