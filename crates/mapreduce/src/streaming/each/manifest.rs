//! The numbered items of an output directory.
//!
//! Line N of [`ITEMS_FILE`] is item N. The file is only appended to, and a later run finds its items
//! there by content. An item therefore keeps its number and its output when the list is edited.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use kontiki_platform::directories::sync_directory;
use serde::{Deserialize, Serialize};

use super::spellings::respell;
use super::template::Template;
use super::versions::Versions;
use super::{escape, unescape};
use crate::output::destination::Destination;
use crate::output::names::Names;

/// The list of items, one per line. Backslashes, line breaks and invalid UTF-8 are escaped.
pub const ITEMS_FILE: &str = "_items";

/// The directory with one report for each failed item, named by its number.
pub const FAILED_DIR: &str = "_failed";

/// The template that produced the outputs.
pub const COMMAND_FILE: &str = "_command";

/// The checksum of the shipped code that produced the outputs, if there was any.
const CODE_FILE: &str = "_code_checksum";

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

/// The treatment of the outputs of earlier runs.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ResumeOptions {
    /// Whether the items are files or objects. A file is then recognized under any path.
    pub are_files: bool,
    /// Whether to delete the outputs of items that are no longer listed.
    pub prunes: bool,
    /// The [`code_checksum`](super::code_checksum) of the shipped code, if there is any.
    pub code: Option<u64>,
    /// The treatment of outputs that other code produced.
    pub on_new_code: OnNewCode,
}

/// The treatment of outputs that other code produced. Only the user knows if they are still valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnNewCode {
    /// Fail.
    #[default]
    Refuse,
    /// Delete them.
    Rerun,
    /// Keep them, as if the new code had produced them.
    Keep,
}

#[derive(Clone, Copy, Default)]
pub(super) struct ItemState {
    pub(super) is_listed: bool,
    pub(super) has_output: bool,
}

impl ItemState {
    fn is_missing(self) -> bool {
        self.is_listed && !self.has_output
    }
}

/// The items of the current list, and their progress. It takes two bytes of memory per item, unless
/// the list was edited other than by appending.
pub struct Manifest {
    dir: PathBuf,
    template: Template,
    pub(super) options: ResumeOptions,
    /// The state of each item, by number minus one.
    states: Vec<ItemState>,
    /// The current lines of the files that were recorded under another path, by number.
    respelled: BTreeMap<u64, String>,
    listed: u64,
    /// Whether the shipped code differs from the recorded one.
    has_new_code: bool,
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
        Self::resume(dir, template, items, ResumeOptions::default())
    }

    /// Like [`Manifest::open`], with options. Only [`Manifest::discard_outdated`] deletes outputs.
    ///
    /// # Errors
    /// Same as [`Manifest::open`].
    pub fn resume(
        dir: &Path,
        template: &Template,
        items: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
        options: ResumeOptions,
    ) -> io::Result<Self> {
        let (mut manifest, recorded_bytes) = Self::read(dir, template, options)?;
        if manifest.recorded_template().as_ref() != Some(&manifest.template) {
            Destination::Directory(dir.to_owned())
                .write_file(COMMAND_FILE, serde_json::to_vec(template)?)?;
        }
        let file = File::options().create(true).append(true).open(dir.join(ITEMS_FILE))?;
        // A crash may have cut the last line short.
        file.set_len(recorded_bytes)?;
        let (mut out, recorded) = (BufWriter::new(file), manifest.states.len() as u64);
        manifest.match_items(items, &mut |_, item| {
            if item.number > recorded { writeln!(out, "{}", item.line) } else { Ok(()) }
        })?;
        out.into_inner()?.sync_all()?;
        fs::create_dir_all(dir.join(FAILED_DIR))?;
        manifest.failure_reports()?.into_iter().try_for_each(|(_, path)| fs::remove_file(path))?;
        manifest.prepare_run()?;
        Ok(manifest)
    }

    /// Reads `dir`, with no item listed yet. Also returns the size of the recorded items.
    pub(super) fn read(
        dir: &Path,
        template: &Template,
        options: ResumeOptions,
    ) -> io::Result<(Self, u64)> {
        let (states, respelled, listed) = Default::default();
        let mut manifest = Self {
            dir: dir.to_owned(),
            template: template.clone(),
            options,
            states,
            respelled,
            listed,
            has_new_code: if_exists(fs::read_to_string(dir.join(CODE_FILE)))?
                != options.code.map(|checksum| checksum.to_string()),
        };
        if let Some(earlier) = manifest.recorded_template()
            && manifest.outputs()?.next().is_some()
        {
            if !earlier.has_same_words(template) {
                return Err(io::Error::other(format!(
                    "it holds the results of another command: {earlier}\nhint: choose another output"
                )));
            }
            if manifest.has_new_code && options.on_new_code == OnNewCode::Refuse {
                return Err(io::Error::other(
                    "it holds results that do not come from this --code\nhint: pass \
                     --rerun-changed to run all items again, or --keep-results if they are still valid",
                ));
            }
            manifest.template = earlier;
        }
        let mut bytes = 0;
        for item in manifest.recorded()? {
            bytes += item?.line.len() as u64 + 1;
            manifest.states.push(ItemState::default());
        }
        manifest.scan_outputs()?;
        Ok((manifest, bytes))
    }

    /// Makes the directory's entries durable, and drops the file versions of unfinished items.
    pub(super) fn prepare_run(&mut self) -> io::Result<()> {
        sync_directory(&self.dir)?;
        self.scan_outputs()?;
        self.versions()?.compact()
    }

    /// Returns whether all outputs must be deleted, because the code has changed.
    pub(super) fn reruns_all(&self) -> bool {
        self.has_new_code && self.options.on_new_code == OnNewCode::Rerun
    }

    /// Records the code. The deletion of the earlier code's outputs must be durable by now.
    pub(super) fn record_code(&mut self) -> io::Result<()> {
        match (std::mem::take(&mut self.has_new_code), self.options.code) {
            (false, _) => Ok(()),
            (true, Some(checksum)) => Destination::Directory(self.dir.clone())
                .write_file(CODE_FILE, checksum.to_string().into_bytes()),
            (true, None) => {
                fs::remove_file(self.dir.join(CODE_FILE)).and_then(|()| sync_directory(&self.dir))
            }
        }
    }

    fn recorded_template(&self) -> Option<Template> {
        serde_json::from_slice(&fs::read(self.dir.join(COMMAND_FILE)).ok()?).ok()
    }

    /// Gives each item its recorded number or else the next one, and passes it to `visit`.
    pub(super) fn match_items(
        &mut self,
        items: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
        visit: &mut dyn FnMut(&Self, &Item) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut items, mut names) = (items.fuse(), Vec::new());
        if self.options.are_files && !self.states.is_empty() {
            names = items.by_ref().collect::<io::Result<_>>()?;
            let recorded =
                self.recorded()?.map(|item| item.map(|item| (item.number, item.bytes())));
            self.respelled = respell(&names, recorded, |number| self.state(number).has_output)?;
        }
        let mut recorded = self.recorded()?.take(self.states.len());
        // The recorded items that the list has passed over without naming them.
        let mut passed: BTreeSet<(String, u64)> = BTreeSet::new();
        for item in names.into_iter().map(Ok).chain(items) {
            self.listed += 1;
            let line = escape(&check_item(item?, self.listed)?);
            let earlier =
                passed.range((line.clone(), 0)..).next().filter(|(other, _)| *other == line);
            let mut number =
                earlier.cloned().and_then(|entry| passed.take(&entry)).map(|(_, number)| number);
            while number.is_none()
                && let Some(next) = recorded.next().transpose()?
            {
                let next = self.with_current_path(next);
                if next.line == line {
                    number = Some(next.number);
                } else {
                    passed.insert((next.line, next.number));
                }
            }
            let number = number.unwrap_or(self.states.len() as u64 + 1);
            match self.states.get_mut(number as usize - 1) {
                Some(state) => state.is_listed = true,
                None => self.states.push(ItemState { is_listed: true, has_output: false }),
            }
            visit(self, &Item { number, line })?;
        }
        Ok(())
    }

    fn with_current_path(&self, Item { number, line }: Item) -> Item {
        Item { number, line: self.respelled.get(&number).cloned().unwrap_or(line) }
    }

    /// Iterates over the complete lines of the items file.
    fn recorded(&self) -> io::Result<impl Iterator<Item = io::Result<Item>> + use<>> {
        let mut reader = if_exists(File::open(self.dir.join(ITEMS_FILE)))?.map(BufReader::new);
        Ok((1..).map_while(move |number| {
            let mut line = Vec::new();
            match reader.as_mut()?.read_until(b'\n', &mut line) {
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
        let entries = if_exists(fs::read_dir(&self.dir))?.into_iter().flatten();
        Ok(entries.filter_map(move |entry| entry.map(number).transpose()))
    }

    fn scan_outputs(&mut self) -> io::Result<()> {
        self.states.iter_mut().for_each(|state| state.has_output = false);
        for number in self.outputs()? {
            if let Some(state) = self.states.get_mut((number? as usize).wrapping_sub(1)) {
                state.has_output = true;
            }
        }
        Ok(())
    }

    pub(super) fn state(&self, number: u64) -> ItemState {
        self.states.get((number as usize).wrapping_sub(1)).copied().unwrap_or_default()
    }

    pub(super) fn output_path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("mr-out-{number}"))
    }

    pub(super) fn versions(&self) -> io::Result<Versions> {
        Versions::load(&self.dir, |number| self.state(number).has_output)
    }

    /// Returns the command to run. It keeps the syntax of the release that wrote the first output.
    pub fn template(&self) -> &Template {
        &self.template
    }

    /// Looks for new outputs. A failure report of an item that has an output is removed: it came
    /// from an attempt whose worker was lost.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn refresh(&mut self) -> io::Result<()> {
        self.scan_outputs()?;
        for (number, path) in self.failure_reports()? {
            if !self.state(number).is_missing() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Returns the numbers and paths of the recorded items' failure reports.
    ///
    /// # Errors
    /// Fails if their directory cannot be read.
    pub fn failure_reports(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut reports = Vec::new();
        for entry in fs::read_dir(self.dir.join(FAILED_DIR))? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(number) = name.to_str().and_then(|name| name.parse::<u64>().ok())
                && (1..=self.states.len() as u64).contains(&number)
                && name == *number.to_string()
            {
                reports.push((number, entry.path()));
            }
        }
        Ok(reports)
    }

    /// Returns the number of items on the list.
    pub fn listed(&self) -> u64 {
        self.listed
    }

    /// Returns the number of listed items that have no output.
    pub fn missing_count(&self) -> u64 {
        self.states.iter().filter(|state| state.is_missing()).count() as u64
    }

    /// Iterates over the listed items that have no output.
    ///
    /// # Errors
    /// Fails if the items file cannot be read.
    pub fn missing(&self) -> io::Result<impl Iterator<Item = io::Result<Item>>> {
        self.select(ItemState::is_missing)
    }

    /// Iterates over the items that have an output, listed or not.
    pub(super) fn finished(&self) -> io::Result<impl Iterator<Item = io::Result<Item>>> {
        self.select(|state| state.has_output)
    }

    fn select(
        &self,
        is_wanted: fn(ItemState) -> bool,
    ) -> io::Result<impl Iterator<Item = io::Result<Item>>> {
        let items = self.recorded()?.zip(&self.states);
        let wanted = items.filter(move |(item, state)| is_wanted(**state) || item.is_err());
        Ok(wanted.map(|(item, _)| Ok(self.with_current_path(item?))))
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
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
