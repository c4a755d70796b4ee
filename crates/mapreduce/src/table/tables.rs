//! The table layouts of a job's input files.

use std::collections::{BTreeMap, HashMap};
use std::io;

use serde::{Deserialize, Serialize};

use super::detection::{detect, from_schema};
use super::layout::{Layout, Shape};
use super::location::TablePart;
use super::options::TableOptions;
use super::parser::{PartParser, Projection};
use super::schema::Schema;
use super::splits::{FirstLines, align};
use super::unreadable;
use crate::api::Batch;
use crate::input::{BatchReader, InputFiles, InputSource, plan};
use crate::input_plan::{InputError, InputFile, MapTask, Part};
use crate::storage::objects::is_url;
use crate::storage::store::is_store;

/// The line length limit outside map tasks.
const LINE_BYTES_MAX: usize = 16 << 20;

/// The layouts of a job's input files and the columns that it reads. It is part of the job
/// description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    #[serde(flatten)]
    pub(super) projection: Projection,
    /// The distinct layouts.
    layouts: Vec<Layout>,
    /// The index into `layouts` for each file.
    files: Vec<u32>,
    lines: FirstLines,
    /// The offset at which the text of each split file ends, before any blank lines.
    #[serde(default)]
    ends: BTreeMap<u32, u64>,
}

impl Tables {
    /// Detects the layout of each file, and aligns the splits in `tasks` to row boundaries.
    /// `columns` are header names or 1-based positions, and `None` selects all.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a column.
    pub fn detect(
        columns: Option<&[String]>,
        hints: &TableOptions,
        files: &[InputFile],
        tasks: &mut [MapTask],
    ) -> Result<Tables, InputError> {
        Self::plan(Projection::new(columns, hints.clone().into()), files, tasks)
    }

    pub(super) fn plan(
        projection: Projection,
        files: &[InputFile],
        tasks: &mut [MapTask],
    ) -> Result<Tables, InputError> {
        let (mut layouts, mut numbers, mut indexes) = (Vec::new(), HashMap::new(), Vec::new());
        let opener = InputFiles::default();
        for file in files {
            let whole = plan(std::slice::from_ref(file), u64::MAX / 2);
            let layout = match whole.first().and_then(|task| task.parts.first()) {
                Some(part) => detect_file(&opener, part, &projection, true),
                None => Ok(Layout::new(Shape::Empty, 0)),
            };
            let layout = layout.map_err(|source| unreadable(&file.name, source))?;
            indexes.push(*numbers.entry(layout).or_insert_with_key(|layout: &Layout| {
                layouts.push(layout.clone());
                layouts.len() as u32 - 1
            }));
        }
        if let ([Layout { shape: Shape::Empty, .. }], Some(file)) = (&layouts[..], files.first()) {
            return Err(unreadable(&file.name, io::Error::other("the file is empty")));
        }
        let (lines, ends) = Default::default();
        let mut tables = Tables { projection, layouts, files: indexes, lines, ends };
        tables.align(tasks).map_err(|source| unreadable(b"the input", source))?;
        Ok(tables)
    }

    fn align(&mut self, tasks: &mut [MapTask]) -> io::Result<()> {
        let quoting = |part: &Part| self.layout(part.file)?.quoting(&self.projection.options);
        self.lines = align(tasks, &quoting)?;
        for part in tasks.iter().flat_map(|task| &task.parts) {
            if part.start == 0 && part.end < part.file_bytes {
                self.ends.insert(part.file, text_end(part)?);
            }
        }
        Ok(())
    }

    /// Returns the layout of the given file.
    pub(super) fn layout(&self, file: u32) -> Option<&Layout> {
        self.layouts.get(*self.files.get(file as usize)? as usize)
    }

    /// Returns the names of the requested columns in the first file that has names.
    pub(super) fn column_names(&self) -> Option<&[String]> {
        let mut names = self.layouts.iter().filter_map(|layout| Some(&layout.cells()?.names[..]));
        names.find(|names| !names.is_empty())
    }

    /// Returns the part of a table that starts with `batch`.
    pub(super) fn part(&self, batch: &Batch<'_>) -> TablePart {
        let (file, start) = (batch.source.number, batch.offset);
        TablePart {
            file,
            name: String::from_utf8_lossy(batch.source.name).into_owned(),
            start,
            first_line: self.lines.line(file, start),
            table_end: self.ends.get(&file).copied().unwrap_or(0),
        }
    }

    /// Describes the detected layouts of `files`, one line for each. The layouts of archive members
    /// are reported in the job's counters instead.
    pub fn describe(&self, files: &[InputFile]) -> Vec<String> {
        let descriptions: Vec<Option<String>> =
            self.layouts.iter().map(|layout| layout.describe(&self.projection.columns)).collect();
        let mut by_description: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for (file, layout) in self.files.iter().enumerate() {
            if let Some(Some(description)) = descriptions.get(*layout as usize) {
                by_description.entry(description).or_insert((file, 0)).1 += 1;
            }
        }
        let mut groups: Vec<_> = by_description.into_iter().collect();
        groups.sort_by_key(|(_, (first, _))| *first);
        let line = |(description, (first, count)): (&str, (usize, usize))| {
            let name = String::from_utf8_lossy(&files.get(first)?.name);
            let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
            Some(format!("{}{others}: {description}", name.escape_debug()))
        };
        groups.into_iter().filter_map(line).collect()
    }
}

/// Returns a part that covers all of the file of `part`.
pub(super) fn whole_file(part: &Part) -> Part {
    Part { start: 0, end: part.file_bytes, ..part.clone() }
}

/// Opens a file from its start, with each archive member as a separate source.
pub(super) fn open_file<'a>(files: &InputFiles, whole: &'a Part) -> io::Result<BatchReader<'a>> {
    let reader = BatchReader::open_in(files, whole, 0, LINE_BYTES_MAX).map_err(io::Error::other)?;
    Ok(reader.separate_members(true))
}

/// Detects the layout of the file that the part `whole` covers. With `checks_keys`, a JSON file is
/// read until each requested key has occurred.
pub(super) fn detect_file(
    files: &InputFiles,
    whole: &Part,
    projection: &Projection,
    checks_keys: bool,
) -> io::Result<Layout> {
    if is_store(&whole.name) {
        return Err(io::Error::other("a Kontiki store cannot be read as a table"));
    }
    let schema = Schema::beside(files, &whole.name)?;
    let mut reader = open_file(files, whole)?;
    let mut batch = reader.next_batch().map_err(io::Error::other)?;
    if batch.is_some_and(|batch| batch.source.name != whole.name) {
        return Ok(Layout::new(Shape::Archive, 0));
    }
    let head = batch.map(|batch| batch.bytes).unwrap_or_default();
    let layout = match schema {
        Some(schema) => from_schema(&schema, head, projection),
        None => detect(head, projection),
    };
    let layout = layout.map_err(io::Error::other)?;
    if checks_keys && layout.shape == Shape::Json {
        let mut parser = PartParser::lenient(TablePart::default(), layout.clone(), projection);
        while let Some(Batch { bytes, .. }) = batch {
            parser.feed(bytes, |_| Ok(())).map_err(io::Error::other)?;
            parser.take_bad_rows();
            if parser.has_seen_object() && parser.check_keys().is_ok() {
                break;
            }
            batch = reader.next_batch().map_err(io::Error::other)?;
        }
        parser.check_keys().map_err(io::Error::other)?;
    }
    Ok(layout)
}

/// Returns the offset at which a plain file's text ends, before any blank rows.
fn text_end(part: &Part) -> io::Result<u64> {
    const TAIL_BYTES: u64 = 64 << 10;
    if is_url(&part.name) {
        return Ok(part.file_bytes);
    }
    let start = part.file_bytes.saturating_sub(TAIL_BYTES);
    let mut tail = vec![0; (part.file_bytes - start) as usize];
    InputSource::open(&part.name)?.0.read_at(&mut tail, start)?;
    let last = tail.iter().rposition(|byte| !b" \t\r\n,;|".contains(byte));
    Ok(start + last.map_or(0, |last| last as u64 + 1))
}
