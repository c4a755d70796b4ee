//! The table layouts of a job's input files.

use std::collections::{BTreeMap, HashMap};
use std::io;

use kontiki_objects::parallel::try_map;
use kontiki_types::IndirectSort;
use serde::{Deserialize, Serialize};

use super::bare_parts::{BareParts, FirstLine};
use super::conventions::{implies_point, withdraw_contradicted_defaults};
use super::detection::detect;
use super::json_keys::KeySearch;
use super::layout::{Layout, RowShape};
use super::location::TablePart;
use super::options::TableOptions;
use super::origin::Origin;
use super::parser::Projection;
use super::splits::{FirstLines, align};
use super::unreadable;
use crate::api::Batch;
use crate::input::{BatchReader, InputFiles, plan};
use crate::input_plan::{InputError, InputFile, MapTask, Part};
use crate::output::descriptor::is_localized_part;
use crate::output::names::{is_part, split_path};
use crate::storage::store::is_store;

/// The line length limit without a memory budget, which is the most that any budget allows.
const LINE_BYTES_MAX: usize = 1 << 30;

/// The layouts of a job's input files and the columns that it reads. It is part of the job
/// description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    #[serde(flatten)]
    pub(super) projection: Projection,
    /// The distinct layouts.
    pub(super) layouts: Vec<Layout>,
    /// The index into `layouts` for each file.
    files: Vec<u32>,
    lines: FirstLines,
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
        let mut has_outputs = false;
        let is_same_output = |a: &InputFile, b: &InputFile| {
            is_part(&a.name) && is_part(&b.name) && split_path(&a.name).0 == split_path(&b.name).0
        };
        let groups: Vec<&[InputFile]> = files.chunk_by(is_same_output).collect();
        let origins: Vec<_> =
            try_map(&groups, |siblings| origin_of(siblings)).collect::<Result<_, _>>()?;
        let members = groups
            .iter()
            .zip(&origins)
            .flat_map(|(siblings, (origin, _))| siblings.iter().map(move |file| (file, origin)));
        let members: Vec<_> = members.collect();
        let mut detected = try_map(&members, |(file, origin)| match whole_part(file) {
            Some(part) => detect_file(&InputFiles::for_heads(), &part, origin, &projection),
            None => Ok((Layout::new(RowShape::Empty, 0), FirstLine::default())),
        });
        for (siblings, &(ref origin, is_localized)) in groups.iter().zip(&origins) {
            let Some(InputFile { name, .. }) = siblings.first() else { continue };
            has_outputs |= !matches!(origin, Origin::Foreign { .. });
            let mut bare_parts = BareParts::default();
            for (file, detected) in siblings.iter().zip(&mut detected) {
                let (mut layout, line) =
                    detected.map_err(|source| unreadable(&file.name, source))?;
                for evidence in &mut layout.evidence {
                    evidence.default_mark.take_if(|_| is_localized);
                }
                bare_parts.add(&layout, line);
                indexes.push(*numbers.entry(layout).or_insert_with_key(|layout: &Layout| {
                    layouts.push(layout.clone());
                    layouts.len() as u32 - 1
                }));
            }
            bare_parts
                .check(&projection)
                .map_err(|message| unreadable(name, io::Error::other(message)))?;
        }
        drop(detected);
        // An empty output is a valid result, but an empty export is probably a mistake.
        if let ([Layout { shape: RowShape::Empty, .. }], Some(file)) = (&layouts[..], files.first())
            && !has_outputs
        {
            return Err(unreadable(&file.name, io::Error::other("the file is empty")));
        }
        withdraw_contradicted_defaults(&mut layouts, projection.columns.len());
        let mut tables =
            Tables { projection, layouts, files: indexes, lines: FirstLines::default() };
        tables.check_keys(&opener, files)?;
        tables.align(tasks).map_err(|source| unreadable(b"the input", source))?;
        Ok(tables)
    }

    /// Checks that each requested JSON key occurs in some file.
    fn check_keys(&self, opener: &InputFiles, files: &[InputFile]) -> Result<(), InputError> {
        if self.layouts.iter().any(|layout| layout.cells().is_some()) {
            return Ok(());
        }
        let mut keys = KeySearch::new(&self.projection);
        for (number, file) in (0..).zip(files) {
            if !keys.is_done()
                && let Some((part, layout)) = whole_part(file).zip(self.layout(number))
            {
                let batches = open_file(opener, &part, self.projection.options.line_bytes_max);
                keys.search(batches.map_err(|source| unreadable(&file.name, source))?, layout);
            }
        }
        let name = if let [only] = files { &only.name[..] } else { b"the input" };
        keys.error().map_or(Ok(()), |message| Err(unreadable(name, io::Error::other(message))))
    }

    fn align(&mut self, tasks: &mut [MapTask]) -> io::Result<()> {
        let quoting = |part: &Part| self.layout(part.file)?.quoting(&self.projection.options);
        self.lines = align(tasks, &quoting)?;
        Ok(())
    }

    /// Returns whether the format of some file leaves open that `1.250` means 1250.
    pub fn may_be_localized(&self) -> bool {
        self.layouts.iter().any(|layout| layout.shape != RowShape::Empty && !implies_point(layout))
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
    pub(super) fn part(&self, batch: &Batch<'_>, row_bytes_max: Option<usize>) -> TablePart {
        let (file, start) = (batch.source.number, batch.offset);
        TablePart {
            file,
            name: String::from_utf8_lossy(batch.source.name).into_owned(),
            start,
            first_line: self.lines.line(file, start),
            row_bytes_max,
        }
    }

    /// Describes the detected layouts of `files`, one line for each. The layouts of archive members
    /// are reported in the job's counters instead.
    pub fn describe(&self, files: &[InputFile]) -> Vec<String> {
        let descriptions: Vec<Option<String>> = self
            .layouts
            .iter()
            .map(|layout| layout.describe(&self.projection.columns, &self.projection.typed))
            .collect();
        let mut by_description: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for (file, layout) in self.files.iter().enumerate() {
            if let Some(Some(description)) = descriptions.get(*layout as usize) {
                by_description.entry(description).or_insert((file, 0)).1 += 1;
            }
        }
        let mut groups: Vec<_> = by_description.into_iter().collect();
        groups.sort_indirect_by_key(|(_, (first, _))| *first);
        let line = |(description, (first, count)): (&str, (usize, usize))| {
            let name = String::from_utf8_lossy(&files.get(first)?.name);
            let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
            Some(format!("{}{others}: {description}", name.escape_debug()))
        };
        groups.into_iter().filter_map(line).collect()
    }
}

/// Returns the origin of a file or of an output's parts, and whether their numbers may be localized.
fn origin_of(siblings: &[InputFile]) -> Result<(Origin, bool), InputError> {
    let (name, opener) =
        (siblings.first().map_or(&[][..], |file| &file.name), InputFiles::default());
    if is_store(name) {
        return Err(unreadable(
            name,
            io::Error::other("a Kontiki store cannot be read as a table"),
        ));
    }
    let origin = Origin::of(&opener, name).map_err(|source| unreadable(name, source))?;
    // A schema is more precise, since it describes each column.
    let is_localized = origin == Origin::Lines && is_localized_part(&opener, name);
    Ok((origin, is_localized))
}

/// Returns a part that covers all of the file of `part`.
pub(super) fn whole_file(part: &Part) -> Part {
    Part { start: 0, end: part.file_bytes, ..part.clone() }
}

/// Opens a file from its start, with each archive member as a separate source.
pub(super) fn open_file<'a>(
    files: &InputFiles,
    whole: &'a Part,
    line_bytes_max: Option<usize>,
) -> io::Result<BatchReader<'a>> {
    let limit = line_bytes_max.map_or(LINE_BYTES_MAX, |limit| limit.min(LINE_BYTES_MAX));
    let reader = BatchReader::open_in(files, whole, 0, limit).map_err(io::Error::other)?;
    Ok(reader.separate_members(true))
}

/// Returns a part that covers all of `file`.
fn whole_part(file: &InputFile) -> Option<Part> {
    plan(std::slice::from_ref(file), u64::MAX / 2).into_iter().flat_map(|task| task.parts).next()
}

/// Detects the layout of the file that the part `whole` covers.
pub(super) fn detect_file(
    files: &InputFiles,
    whole: &Part,
    origin: &Origin,
    projection: &Projection,
) -> io::Result<(Layout, FirstLine)> {
    let mut reader = open_file(files, whole, projection.options.line_bytes_max)?;
    let batch = reader.next_batch().map_err(io::Error::other)?;
    if batch.is_some_and(|batch| batch.source.name != whole.name) {
        return Ok((Layout::new(RowShape::Archive, 0), FirstLine::default()));
    }
    let head = batch.map(|batch| batch.bytes).unwrap_or_default();
    Ok((detect(head, origin, projection).map_err(io::Error::other)?, FirstLine::of(head)))
}
