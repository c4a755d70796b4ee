//! The numbered items of an output directory.
//!
//! Line N of [`ITEMS_FILE`] is item N. The file is only appended to, and a later run finds its items
//! there by content. An item therefore keeps its number and its output when the list is edited.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::template::Template;
use super::{escape, unescape};
use crate::output::destination::Destination;
use crate::output::names::Names;
use crate::storage::directories::sync_directory;

/// The list of items, one per line. Backslashes, line breaks and invalid UTF-8 are escaped.
pub const ITEMS_FILE: &str = "_items";

/// The directory with one report for each failed item, named by its number.
pub const FAILED_DIR: &str = "_failed";

/// The template that produced the outputs.
const COMMAND_FILE: &str = "_command";

/// The size limit for an item. Linux allows 128 KiB for an argument, including its NUL.
const ITEM_BYTES_MAX: usize = (128 << 10) - 1;

/// An item, with its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub(super) number: u64,
    /// The escaped item.
    pub(super) line: String,
}

impl Item {
    /// Returns the item's number, counting from 1.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the item.
    pub fn bytes(&self) -> Vec<u8> {
        unescape(&self.line)
    }
}

/// The items of the current list, and their progress. It takes one byte of memory per item, unless
/// the list was edited other than by appending.
pub struct Manifest {
    dir: PathBuf,
    /// Whether each item is on the current list and has no output, by number minus one.
    is_missing: Vec<bool>,
    listed: u64,
}

impl Manifest {
    /// Records `items` in `dir`, which the caller has locked, and finds those without output.
    ///
    /// # Errors
    /// Fails if `dir` has outputs of another command, an item cannot be an argument, or on an I/O
    /// error.
    pub fn open(
        dir: &Path,
        template: &Template,
        items: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<Self> {
        let mut manifest = Self { dir: dir.to_owned(), is_missing: Vec::new(), listed: 0 };
        manifest.record_command(template)?;
        manifest.record_items(items)?;
        match fs::remove_dir_all(dir.join(FAILED_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => fs::create_dir(dir.join(FAILED_DIR))?,
        }
        sync_directory(dir)?;
        manifest.refresh()?;
        Ok(manifest)
    }

    fn record_command(&self, template: &Template) -> io::Result<()> {
        let earlier = fs::read(self.dir.join(COMMAND_FILE)).ok();
        match earlier.and_then(|text| serde_json::from_slice::<Template>(&text).ok()) {
            Some(earlier) if earlier == *template => Ok(()),
            Some(earlier) if self.outputs()?.next().is_some() => Err(io::Error::other(format!(
                "it holds the results of another command: {earlier}\nhint: choose another output"
            ))),
            _ => Destination::Folder(self.dir.clone())
                .write_file(COMMAND_FILE, serde_json::to_vec(template)?),
        }
    }

    fn record_items(
        &mut self,
        items: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let file = File::options().create(true).append(true).open(self.dir.join(ITEMS_FILE))?;
        // A crash may have cut the last line short.
        let (count, bytes) = self.recorded()?.try_fold((0, 0), |(count, bytes), item| {
            item.map(|item| (count + 1, bytes + item.line.len() as u64 + 1))
        })?;
        file.set_len(bytes)?;
        self.is_missing = vec![false; count];
        let mut recorded = self.recorded()?.take(count);
        // The recorded items that the list has passed over without naming them.
        let mut passed: BTreeSet<(String, u64)> = BTreeSet::new();
        let mut out = BufWriter::new(&file);
        for item in items {
            self.listed += 1;
            let line = escape(&check_item(item?, self.listed)?);
            let earlier =
                passed.range((line.clone(), 0)..).next().filter(|(other, _)| *other == line);
            let mut number =
                earlier.cloned().and_then(|entry| passed.take(&entry)).map(|(_, number)| number);
            while number.is_none()
                && let Some(next) = recorded.next().transpose()?
            {
                if next.line == line {
                    number = Some(next.number);
                } else {
                    passed.insert((next.line, next.number));
                }
            }
            match number.and_then(|number| self.is_missing.get_mut(number as usize - 1)) {
                Some(is_missing) => *is_missing = true,
                None => {
                    writeln!(out, "{line}")?;
                    self.is_missing.push(true);
                }
            }
        }
        out.flush()?;
        file.sync_all()
    }

    /// Iterates over the complete lines of the items file.
    fn recorded(&self) -> io::Result<impl Iterator<Item = io::Result<Item>> + use<>> {
        let mut reader = BufReader::new(File::open(self.dir.join(ITEMS_FILE))?);
        Ok((1..).map_while(move |number| {
            let mut line = Vec::new();
            match reader.read_until(b'\n', &mut line) {
                Err(error) => Some(Err(error)),
                Ok(_) => line.pop_if(|last| *last == b'\n').map(|_| {
                    Ok(Item { number, line: String::from_utf8(line).map_err(io::Error::other)? })
                }),
            }
        }))
    }

    /// Iterates over the numbers of the items that have an output.
    fn outputs(&self) -> io::Result<impl Iterator<Item = io::Result<u32>> + use<>> {
        let number = |entry: fs::DirEntry| Names::number(entry.file_name().to_str()?);
        Ok(fs::read_dir(&self.dir)?.filter_map(move |entry| entry.map(number).transpose()))
    }

    /// Looks for new outputs. A failure report of an item that has an output is removed: it came
    /// from an attempt whose worker was lost.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn refresh(&mut self) -> io::Result<()> {
        for number in self.outputs()? {
            if let Some(is_missing) = self.is_missing.get_mut((number? as usize).wrapping_sub(1)) {
                *is_missing = false;
            }
        }
        for entry in fs::read_dir(self.dir.join(FAILED_DIR))? {
            let entry = entry?;
            let number = entry.file_name().to_str().and_then(|name| name.parse::<usize>().ok());
            if number
                .is_some_and(|number| self.is_missing.get(number.wrapping_sub(1)) == Some(&false))
            {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Returns the number of items on the list.
    pub fn listed(&self) -> u64 {
        self.listed
    }

    /// Returns the number of listed items that have no output.
    pub fn missing_count(&self) -> u64 {
        self.is_missing.iter().filter(|is_missing| **is_missing).count() as u64
    }

    /// Iterates over the listed items that have no output.
    ///
    /// # Errors
    /// Fails if the items file cannot be read.
    pub fn missing(&self) -> io::Result<impl Iterator<Item = io::Result<Item>>> {
        let items = self.recorded()?.zip(&self.is_missing);
        Ok(items.filter(|(item, is_missing)| **is_missing || item.is_err()).map(|(item, _)| item))
    }
}

fn check_item(item: Vec<u8>, position: u64) -> io::Result<Vec<u8>> {
    let problem = if item.contains(&0) {
        "contains a NUL byte\nhint: pass --null if NUL separates the items"
    } else if item.len() > ITEM_BYTES_MAX {
        "is longer than the 128 KiB that an argument can have"
    } else {
        return Ok(item);
    };
    Err(io::Error::other(format!("item {position} {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(dir: &Path, program: &str, items: &[&str]) -> io::Result<Vec<(u64, String)>> {
        let template = Template::new(&[program.into()], None).unwrap();
        let mut items = items.iter().map(|item| Ok(item.as_bytes().to_vec()));
        let manifest = Manifest::open(dir, &template, &mut items)?;
        manifest.missing()?.map(|item| item.map(|item| (item.number, item.line))).collect()
    }

    #[test]
    fn items_keep_their_numbers_when_the_list_is_edited() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(missing(dir, "typo", &["a", "b", "a", "c"]).unwrap().len(), 4);
        assert_eq!(missing(dir, "cat", &["a", "b", "a", "c"]).unwrap().len(), 4);
        for number in [1, 4] {
            fs::write(dir.join(format!("mr-out-{number}")), "").unwrap();
        }
        File::options()
            .append(true)
            .open(dir.join(ITEMS_FILE))
            .unwrap()
            .write_all(b"tor\xc3")
            .unwrap();
        let expected =
            [(3, "a"), (5, "d"), (6, "a")].map(|(number, line)| (number, line.to_owned()));
        assert_eq!(missing(dir, "cat", &["c", "d", "a", "a", "a"]).unwrap(), expected);
        assert_eq!(fs::read_to_string(dir.join(ITEMS_FILE)).unwrap(), "a\nb\na\nc\nd\na\n");
        assert!(
            missing(dir, "tac", &["a"]).unwrap_err().to_string().contains("another command: cat")
        );
    }
}
