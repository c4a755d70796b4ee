//! Table layout detection: the separator, the header, and the positions of the requested columns.

use std::io;

use serde::{Deserialize, Serialize};

use super::csv::RowReader;
use super::number::{Cell, parse_cell};
use super::splits::Quoting;
use super::{Format, NOT_UTF8, TableOptions, to_nfc, trim_cell, unreadable};
use crate::input::{BatchReader, plan};
use crate::input_plan::{InputError, InputFile};
use crate::storage::store::is_store;

/// The layout of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub(super) shape: Shape,
    /// The offset of the first data row in the decoded text.
    pub(super) begin: u64,
}

/// The row format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Shape {
    /// One JSON object per line.
    Json,
    /// Delimited cells.
    Cells(Cells),
}

/// The layout of delimited rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cells {
    pub(super) separator: u8,
    /// The number of cells per row.
    pub(super) width: usize,
    /// The indexes of the requested columns.
    pub(super) places: Vec<usize>,
    /// The header names of the requested columns, used to detect a repeated header.
    pub(super) names: Vec<String>,
}

const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// The number of rows that are searched for a header.
const HEADER_ROWS_MAX: usize = 100;

/// The line length limit during detection.
const LINE_BYTES_MAX: usize = 16 << 20;

impl Layout {
    /// Returns the quoting rules that constrain splits, or `None` if any line boundary will do.
    pub(super) fn quoting(&self, hints: &TableOptions) -> Option<Quoting> {
        match &self.shape {
            Shape::Cells(cells) if !hints.has_no_quotes => {
                Some(Quoting { separator: Some(cells.separator), data_start: self.begin })
            }
            _ => None,
        }
    }
}

/// Detects the layout of `file` and locates `columns` in it. `None` selects all columns.
///
/// # Errors
/// Fails if the file cannot be read or lacks a column.
pub(super) fn detect_file(
    file: &InputFile,
    columns: Option<&[String]>,
    hints: &TableOptions,
) -> Result<Layout, InputError> {
    let failed = |message: String| unreadable(&file.name, io::Error::other(message));
    if is_store(&file.name) {
        return Err(failed("a Kontiki store cannot be read as a table".into()));
    }
    let head = read_head(file).map_err(|source| unreadable(&file.name, source))?;
    detect(&head, columns, hints).map_err(failed)
}

/// Reads the first batch of a file's decoded lines.
fn read_head(file: &InputFile) -> io::Result<Vec<u8>> {
    for task in plan(std::slice::from_ref(file), u64::MAX / 2) {
        for part in &task.parts {
            let mut reader =
                BatchReader::open(part, 0, LINE_BYTES_MAX).map_err(io::Error::other)?;
            if let Some(batch) = reader.next_batch().map_err(io::Error::other)? {
                return Ok(batch.bytes.to_vec());
            }
        }
    }
    Ok(Vec::new())
}

/// Detects the layout of a file that starts with `head`.
///
/// # Errors
/// Returns a human-readable message if detection fails.
pub(super) fn detect(
    head: &[u8],
    columns: Option<&[String]>,
    hints: &TableOptions,
) -> Result<Layout, String> {
    let bom_bytes = if head.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 };
    let text = head.get(bom_bytes..).unwrap_or_default();
    let blank = text.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
    let first = text.get(blank..).unwrap_or_default();
    if first.is_empty() {
        return Err("the file is empty".into());
    }
    if hints.format == Some(Format::Jsonl) || hints.format.is_none() && is_json(first) {
        return json_layout(first, columns.unwrap_or_default(), bom_bytes as u64);
    }
    let (separators, skipped) = match parse_sep_directive(first) {
        Some((separator, length)) => (vec![separator], blank + length),
        None if hints.format == Some(Format::Tsv) => (vec![b'\t'], 0),
        None => (SEPARATORS.to_vec(), 0),
    };
    let text = text.get(skipped..).unwrap_or_default();
    let data_start = (bom_bytes + skipped) as u64;
    let candidates =
        separators.iter().map(|separator| SampleRows::detect_file(text, *separator, hints));
    let candidates: Vec<SampleRows> = candidates.collect();
    let layouts = candidates
        .iter()
        .filter_map(|rows| rows.find_header(columns, hints, data_start).ok().flatten());
    // Prefer the separator that yields the most cells, and the first one on a tie.
    let best = layouts.rev().max_by_key(|layout| match &layout.shape {
        Shape::Cells(cells) => cells.width,
        Shape::Json => 0,
    });
    if let Some(layout) = best {
        return Ok(layout);
    }
    if std::str::from_utf8(head).is_err() {
        return Err(NOT_UTF8.into());
    }
    let likely = candidates.iter().rev().max_by_key(|rows| rows.score());
    likely
        .map_or(Err("the table has no rows".into()), |rows| rows.layout(columns, hints, data_start))
}

/// Parses Excel's `sep=;` line, and returns the separator and the line's length.
fn parse_sep_directive(text: &[u8]) -> Option<(u8, usize)> {
    let line = text.split(|byte| matches!(byte, b'\n' | b'\r')).next()?;
    let line_ends = text.get(line.len()..)?.iter().take_while(|byte| matches!(byte, b'\n' | b'\r'));
    let directive = line.strip_prefix(b"\"").unwrap_or(line);
    match directive.to_ascii_lowercase().strip_prefix(b"sep=")? {
        [separator, ..] => Some((*separator, line.len() + line_ends.count())),
        [] => None,
    }
}

/// Returns whether one of the first lines looks like JSON. A few unrelated lines may precede it.
fn is_json(first: &[u8]) -> bool {
    let starts_like_json = |line: &[u8]| {
        let mut visible = line.iter().filter(|byte| !byte.is_ascii_whitespace());
        match visible.next() {
            Some(b'{') => matches!(visible.next(), Some(b'"' | b'}') | None),
            Some(b'[') => matches!(visible.next(), Some(b'{') | None),
            _ => false,
        }
    };
    first.split(|byte| matches!(byte, b'\n' | b'\r')).take(3).any(starts_like_json)
}

/// Checks that each column occurs in at least one of the first objects.
fn json_layout(text: &[u8], columns: &[String], data_start: u64) -> Result<Layout, String> {
    if text.starts_with(b"[") {
        return Err("expected one JSON object per line, found a JSON array\nhint: \
                    `jq -c '.[]'` converts it"
            .into());
    }
    let objects = text.split(|byte| *byte == b'\n').take(1000).filter_map(|line| {
        // An invalid line fails the job later, with its line number.
        serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(line).ok()
    });
    let mut keys: Vec<String> = Vec::new();
    for key in objects.flat_map(|object| object.into_iter().map(|(key, _)| key)) {
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    // If there are no objects, the error for the first line is more useful.
    for column in columns.iter().filter(|_| !keys.is_empty()) {
        if !keys.iter().any(|key| names_match(key, column)) {
            return Err(missing_column_error(column, keys.iter().map(String::as_str)));
        }
    }
    Ok(Layout { shape: Shape::Json, begin: data_start })
}

/// Compares column names, ignoring case, surrounding whitespace and Unicode normalization.
pub(super) fn names_match(a: &str, b: &str) -> bool {
    let (a, b) = (a.trim(), b.trim());
    a.eq_ignore_ascii_case(b) || to_nfc(a).to_lowercase() == to_nfc(b).to_lowercase()
}

fn missing_column_error<'a>(column: &str, names: impl Iterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 30;
    let names: Vec<&str> = names.take(NAMES_MAX + 1).collect();
    let more = if names.len() > NAMES_MAX { ", ..." } else { "" };
    let names: Vec<String> = names.iter().take(NAMES_MAX).map(|name| format!("`{name}`")).collect();
    format!("the table has no column `{column}`\nhint: its columns are {}{more}", names.join(", "))
}

/// The first rows of a text, parsed with a candidate separator.
struct SampleRows {
    separator: u8,
    /// Each row's cells, and the offset of the next row.
    rows: Vec<(Vec<String>, u64)>,
}

impl SampleRows {
    fn detect_file(text: &[u8], separator: u8, hints: &TableOptions) -> SampleRows {
        let mut reader = RowReader::new(separator, !hints.has_no_quotes);
        let mut rows = Vec::new();
        let mut offset = 0;
        while rows.len() < HEADER_ROWS_MAX {
            // Empty input flushes a last row that has no newline.
            let rest = text.get(offset..).unwrap_or_default();
            let (read, row) = reader.read(rest);
            offset += read;
            let Some(row) = row else {
                if rest.is_empty() {
                    break;
                }
                continue;
            };
            let newline = text.get(..offset).is_some_and(|text| text.ends_with(b"\r"))
                && text.get(offset) == Some(&b'\n');
            offset += usize::from(newline);
            let cells = row
                .iter()
                .map(|cell| to_nfc(&String::from_utf8_lossy(trim_cell(cell))).into_owned());
            rows.push((cells.collect(), offset as u64));
        }
        SampleRows { separator, rows }
    }

    /// Returns the width of the widest row.
    fn width(&self) -> usize {
        self.rows.iter().map(|(row, _)| row.len()).max().unwrap_or(0)
    }

    /// Scores the separator. Returns the number of rows with the most common width above 1, and
    /// that width.
    fn score(&self) -> (usize, usize) {
        let rows_with_width =
            |width: usize| self.rows.iter().filter(|(row, _)| row.len() == width).count();
        let widths = self.rows.iter().map(|(row, _)| row.len()).filter(|width| *width > 1);
        widths.map(|width| (rows_with_width(width), width)).max().unwrap_or_default()
    }

    /// Finds the header row that contains all named columns. Titles and column groups may precede
    /// it.
    ///
    /// # Errors
    /// Fails if a name is ambiguous.
    fn find_header(
        &self,
        columns: Option<&[String]>,
        hints: &TableOptions,
        data_start: u64,
    ) -> Result<Option<Layout>, String> {
        let columns = columns.unwrap_or_default();
        // Numbers cannot identify the header: they may be column positions, and also occur in data
        // rows.
        let has_name = columns.iter().any(|column| column.trim().parse::<u64>().is_err());
        let mut ambiguity = None;
        for header in self.rows.iter().filter(|_| has_name && !hints.has_no_header) {
            match columns.iter().map(|column| column_by_name(column, &header.0)).collect() {
                Ok(indexes) => {
                    return Ok(Some(self.layout_from_header(header, indexes, data_start)));
                }
                Err(NameError::Ambiguous(message)) => ambiguity = ambiguity.or(Some(message)),
                Err(NameError::Absent) => {}
            }
        }
        ambiguity.map_or(Ok(None), Err)
    }

    fn layout(
        &self,
        columns: Option<&[String]>,
        hints: &TableOptions,
        data_start: u64,
    ) -> Result<Layout, String> {
        let named_columns = columns.unwrap_or_default();
        let first = self.rows.first().ok_or("the table has no rows")?;
        if hints.has_no_header {
            let width = first.0.len();
            let indexes = match columns {
                Some(columns) => columns
                    .iter()
                    .map(|column| column_by_number(column, width))
                    .collect::<Result<_, _>>()?,
                None => (0..width).collect(),
            };
            let cells =
                Cells { separator: self.separator, width, places: indexes, names: Vec::new() };
            return Ok(Layout { shape: Shape::Cells(cells), begin: data_start });
        }
        if let Some(layout) = self.find_header(columns, hints, data_start)? {
            return Ok(layout);
        }
        // Some columns are given by position, so take the first mostly filled row as the header.
        let filled = |row: &[String]| row.iter().filter(|cell| !cell.is_empty()).count();
        let is_header = |row: &[String]| 2 * filled(row) > self.width();
        let header = self.rows.iter().find(|(row, _)| is_header(row)).unwrap_or(first);
        let row = header.0.as_slice();
        let mut indexes = Vec::new();
        for column in named_columns {
            indexes.push(match column_by_name(column, row) {
                Ok(index) => index,
                Err(NameError::Ambiguous(message)) => return Err(message),
                Err(NameError::Absent) => column_by_number(column, row.len())
                    .map_err(|_| missing_column_error(column, row.iter().map(String::as_str)))?,
            });
        }
        if let Some(number) =
            row.iter().find(|cell| matches!(parse_cell(cell.as_bytes()), Cell::Number(_)))
        {
            return Err(format!(
                "the first row contains the number `{number}` and may not be a header\nhint: pass \
                 --no-header, or select columns by their header names"
            ));
        }
        if columns.is_none() {
            indexes = (0..width(row)).collect();
            for name in row.iter().filter(|name| !name.is_empty()) {
                if let Err(NameError::Ambiguous(message)) = column_by_name(name, row) {
                    return Err(message);
                }
            }
        }
        Ok(self.layout_from_header(header, indexes, data_start))
    }

    /// Returns the layout of a table with the given header row.
    fn layout_from_header(
        &self,
        (row, after): &(Vec<String>, u64),
        indexes: Vec<usize>,
        data_start: u64,
    ) -> Layout {
        let names = indexes.iter().filter_map(|index| row.get(*index).cloned()).collect();
        let cells = Cells { separator: self.separator, width: width(row), places: indexes, names };
        Layout { shape: Shape::Cells(cells), begin: data_start + after }
    }
}

/// Returns the header's width, ignoring trailing empty cells.
fn width(header: &[String]) -> usize {
    header.iter().rposition(|cell| !cell.is_empty()).map_or(0, |offset| offset + 1)
}

enum NameError {
    Absent,
    Ambiguous(String),
}

/// Finds a column by name, preferring an exact match to a case-insensitive one.
fn column_by_name(column: &str, header: &[String]) -> Result<usize, NameError> {
    let indexes = |predicate: &dyn Fn(&str) -> bool| -> Vec<usize> {
        let cells = header.iter().enumerate().filter(|(_, cell)| predicate(cell));
        cells.map(|(index, _)| index).collect()
    };
    let exact = indexes(&|cell| cell == to_nfc(column.trim()));
    let matching =
        if exact.is_empty() { indexes(&|cell| names_match(cell, column)) } else { exact };
    match matching.as_slice() {
        [] => Err(NameError::Absent),
        [index] => Ok(*index),
        [first, second, ..] => Err(NameError::Ambiguous(format!(
            "columns {} and {} are both named `{column}`\nhint: select the column by its number",
            first + 1,
            second + 1
        ))),
    }
}

/// Converts a 1-based column number to an index.
fn column_by_number(column: &str, width: usize) -> Result<usize, String> {
    match column.trim().parse::<usize>() {
        Ok(number) if number > 0 && number <= width => Ok(number - 1),
        Ok(number) => Err(format!("the table has no column {number}, only {width}")),
        Err(_) => Err(format!(
            "without a header, columns are selected by number, and `{column}` is not a number"
        )),
    }
}
