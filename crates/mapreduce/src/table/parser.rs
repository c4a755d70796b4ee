//! Incremental parsing of a part into validated data rows.

use memchr::{memchr, memchr2, memmem};
use serde::{Deserialize, Serialize};

use super::bad_rows::BadRow;
use super::cell_scanner::{CellScanner, FoundRows};
use super::columns::{Column, ColumnBatch, ROWS_MAX, Span, each_row, filter_rows, first_rows};
use super::csv::{Row, RowReader};
use super::json::{self, JsonField};
use super::json_scanner::JsonScanner;
use super::layout::{Cells, Layout, RowShape};
use super::location::{RowLocation, TablePart, after_line_ending, count_lines, line_end};
use super::options::{Comments, ReadOptions};
use super::quotes::QuoteTracker;
use super::rows::{OnRow, TableRow, Values};
use super::structure::Dialect;
use super::validation::{DataFilter, RowKind, classify, joins_rows};
use super::{COUNTER_GROUP, NOT_UTF8, find_non_text};
use crate::api::counters::Counters;
use crate::error::UserError;

/// The byte-order mark. Concatenated files have one at the start of each.
const BOM: &[u8] = b"\xef\xbb\xbf";

const UNTERMINATED: &str = "unterminated quoted cell\nhint: pass --no-quotes if quotes are \
                            literal, or --escape backslash if they are escaped as \\\"";

const TEXT_AFTER_QUOTE: &str = "text after a closing quote\nhint: double a quote inside a quoted \
                                cell, or pass --escape backslash or --no-quotes";

const JOINED_ROWS: &str = "a quoted cell joins lines that look like rows\nhint: pass --no-quotes \
                           if quotes are literal, or --escape doubled if they enclose cells";

const TOTALS: &str = "this looks like a totals row, which would be counted twice\nhint: pass \
                      --skip-totals to leave it out, or --keep-totals if it is ordinary data";

const SET_ASIDE_HINT: &str =
    "\nhint: --bad-rows N sets up to N such rows aside in the --output directory";

/// The columns that a job reads, and its options.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Projection {
    /// The columns, by name or 1-based position.
    pub(super) columns: Vec<String>,
    /// Whether all columns are read instead.
    #[serde(default)]
    pub(super) is_all: bool,
    /// The indexes of the columns whose values are parsed, each with whether they are compared
    /// rather than added.
    #[serde(default)]
    pub(super) typed: Vec<(usize, bool)>,
    /// Whether the job is an aggregation, which can set bad rows aside.
    #[serde(default)]
    pub(super) is_aggregated: bool,
    #[serde(rename = "hints")]
    pub(super) options: ReadOptions,
}

impl Projection {
    pub(super) fn new(columns: Option<&[String]>, options: ReadOptions) -> Self {
        let is_all = columns.is_none();
        Self { columns: columns.unwrap_or_default().to_vec(), is_all, options, ..Self::default() }
    }

    /// Returns whether the job reads any cell, and does not just count rows.
    pub(super) fn reads_cells(&self) -> bool {
        self.is_all || !self.columns.is_empty()
    }

    /// Returns the columns, or `None` for all.
    pub(super) fn selected(&self) -> Option<&[String]> {
        (!self.is_all).then_some(&self.columns)
    }
}

/// The row parser for one part of a table.
pub(super) struct PartParser {
    /// The offset of the next expected bytes.
    next: u64,
    dialect: Dialect,
    scanner: CellScanner,
    copier: RowCopier,
    json: JsonScanner,
    /// The columns of the current batch.
    columns: Vec<Column>,
    rows: RowFilter,
}

/// The parser of the rows that cannot be used in place, because of their quoting or because they
/// span batches.
struct RowCopier {
    reader: RowReader,
    /// The text of the current row.
    text: Vec<u8>,
    /// The number of lines before it.
    line: u64,
}

/// The stage that passes data rows on, and accounts for all others.
struct RowFilter {
    part: TablePart,
    layout: Layout,
    projection: Projection,
    data: DataFilter,
    /// The number of lines that have been consumed.
    lines: u64,
    /// Whether some batch was not UTF-8 text, so that each row must be checked.
    checks_text: bool,
    /// Whether bad rows are collected instead of being errors.
    collects_bad_rows: bool,
    bad_rows: Vec<BadRow>,
    counters: Counters,
}

impl PartParser {
    pub(super) fn new(part: TablePart, layout: Layout, projection: &Projection) -> PartParser {
        let (has_quotes, no_cells) = (layout.has_quotes(&projection.options), Cells::default());
        let cells @ &Cells { separator, escape, .. } = layout.cells().unwrap_or(&no_cells);
        let rows = RowFilter {
            part,
            data: DataFilter::new(cells, projection.options.comments),
            layout,
            projection: projection.clone(),
            lines: 0,
            checks_text: false,
            collects_bad_rows: projection.options.bad_rows_max > 0,
            bad_rows: Vec::new(),
            counters: Counters::default(),
        };
        let reader = RowReader::new(separator, has_quotes, escape);
        PartParser {
            next: rows.part.start,
            dialect: Dialect { separator, has_quotes, escape },
            scanner: CellScanner::default(),
            copier: RowCopier { reader, text: Vec::new(), line: 0 },
            json: JsonScanner::default(),
            columns: Vec::new(),
            rows,
        }
    }

    /// Creates a parser that goes on after bad rows.
    pub(super) fn lenient(part: TablePart, layout: Layout, projection: &Projection) -> PartParser {
        let mut parser = Self::new(part, layout, projection);
        parser.rows.collects_bad_rows = true;
        parser
    }

    /// Takes the bad rows that were collected since the last call.
    pub(super) fn take_bad_rows(&mut self) -> Vec<BadRow> {
        std::mem::take(&mut self.rows.bad_rows)
    }

    /// Returns the counts of the lines that were not passed on.
    pub(super) fn counters(&self) -> &Counters {
        &self.rows.counters
    }

    /// Parses whole lines, and passes each completed row to `on_row`.
    pub(super) fn feed(&mut self, bytes: &[u8], on_row: &mut dyn OnRow) -> Result<(), UserError> {
        let preamble = self.rows.layout.begin.saturating_sub(self.next);
        let preamble = usize::try_from(preamble).unwrap_or(usize::MAX).min(bytes.len());
        self.next += bytes.len() as u64;
        let (preamble, mut rest) = bytes.split_at(preamble);
        self.rows.lines += count_lines(preamble);
        // A built-in job's output may hold a NUL byte from a JSON escape, or a file name.
        self.rows.checks_text |= !self.rows.layout.is_job_output() && find_non_text(rest).is_some();
        let is_json = match &self.rows.layout.shape {
            RowShape::Cells(_) => false,
            RowShape::Json => true,
            RowShape::Empty | RowShape::Archive => return Ok(()),
        };
        let has_marks = !self.rows.layout.is_job_output() && memmem::find(rest, BOM).is_some();
        while let Some(&first) = rest.first() {
            let mut read = 0;
            if is_json {
                read = self.feed_json(rest, on_row)?;
            } else if self.copier.text.is_empty() && has_marks && rest.starts_with(BOM) {
                read = BOM.len();
            } else if self.copier.text.is_empty() && self.rows.comment_prefix() == Some(first) {
                self.rows.count("comment lines skipped");
                self.rows.lines += 1;
                read = line_end(rest).1;
            } else if self.copier.text.is_empty() {
                read = self.feed_scanned(rest, has_marks, on_row)?;
            }
            if read == 0 {
                read = self.copier.feed(rest, &mut self.rows, on_row)?;
            }
            rest = rest.get(read..).unwrap_or_default();
        }
        Ok(())
    }

    /// Parses the rows that one search finds, and returns the number of bytes consumed. It stops
    /// before a row that starts with a byte-order mark, if the text `has_marks`.
    fn feed_scanned(
        &mut self,
        bytes: &[u8],
        has_marks: bool,
        on_row: &mut dyn OnRow,
    ) -> Result<usize, UserError> {
        let Self { scanner, dialect, copier, columns, rows, .. } = self;
        let (mut found, prefix) = (scanner.find_rows(bytes, *dialect), rows.comment_prefix());
        let is_comment = |found: &FoundRows<'_>, row| {
            prefix.is_some_and(|it| found.source(row).starts_with(&[it]))
        };
        // The quotes of a comment enclose nothing, so it may be shorter than it seems.
        if let Some(row) = each_row(found.escaped).find(|row| is_comment(&found, *row)) {
            found.truncate(row);
        }
        let has_mark = |row: &usize| found.source(*row).starts_with(BOM);
        if has_marks && let Some(row) = each_row(found.all()).find(has_mark) {
            found.truncate(row);
        }
        let mut left = found.all();
        if let Some(cells) =
            rows.layout.cells().filter(|_| on_row.takes_columns() && !rows.checks_text)
        {
            let escaped = filter_rows(found.escaped, |row| rows.is_valid_in_place(&found, row));
            let offered = found.gather(left & !found.escaped | escaped, cells, &rows.data, columns);
            left ^= on_row.columns(&ColumnBatch {
                text: bytes,
                columns,
                rows: offered,
                layout: &rows.layout,
            });
        }
        let words = rows.layout.cells().filter(|cells| cells.is_words());
        let (width_max, mut joined_ends) = (words.map_or(usize::MAX, |it| it.width), Vec::new());
        let mut first_line = rows.lines;
        for index in each_row(left | found.escaped) {
            let (source, mut row, line) =
                (found.source(index), found.row(index), first_line + index as u64);
            if found.escaped >> index & 1 == 1 {
                first_line += memchr2(b'\n', b'\r', source).map_or(0, |_| count_lines(source));
                if left >> index & 1 == 1 {
                    rows.lines = line;
                    copier.feed(
                        &bytes[found.start(index)..found.start(index + 1)],
                        rows,
                        on_row,
                    )?;
                }
            } else if is_comment(&found, index) {
                rows.count("comment lines skipped");
            } else {
                if row.len() > width_max {
                    joined_ends.clear();
                    joined_ends.extend(row.ends.iter().take(width_max.saturating_sub(1)));
                    joined_ends.extend(row.ends.last());
                    row.ends = &joined_ends;
                }
                rows.add(row, source, line, on_row)?;
            }
        }
        rows.lines = first_line + found.len() as u64;
        Ok(found.start(found.len()))
    }

    /// Parses a batch of JSON lines, and returns the number of bytes consumed.
    fn feed_json(&mut self, bytes: &[u8], on_row: &mut dyn OnRow) -> Result<usize, UserError> {
        let Self { json, columns, rows, .. } = self;
        let (mut lines, mut count, mut read) = ([Span::default(); ROWS_MAX], 0, 0);
        while count < ROWS_MAX && read < bytes.len() {
            let rest = &bytes[read..];
            let line = &rest[..memchr(b'\n', rest).map_or(rest.len(), |at| at + 1)];
            let object = line.strip_prefix(BOM).unwrap_or(line).trim_ascii_start();
            let start = read + line.len() - object.len();
            lines[count] = Span { start, length: object.trim_ascii_end().len() };
            (count, read) = (count + 1, read + line.len());
        }
        let mut left = first_rows(count);
        if on_row.takes_columns() && !rows.checks_text {
            let offered = json.gather(bytes, (&lines, left), &rows.projection.columns, columns);
            left ^= on_row.columns(&ColumnBatch {
                text: bytes,
                columns,
                rows: offered,
                layout: &rows.layout,
            });
        }
        for index in each_row(left) {
            let (Span { start, length }, number) = (lines[index], rows.lines + index as u64);
            let (line, window) = (&bytes[start..start + length], &bytes[start..]);
            if line.is_empty() {
                rows.count("blank lines skipped");
            } else if let Err(error) = rows.add_object((line, window), number, json, on_row) {
                rows.reject(error, line, number)?;
            }
        }
        rows.lines += count as u64;
        Ok(read)
    }

    /// Passes a last row without a line ending to `on_row`.
    pub(super) fn finish(&mut self, on_row: &mut dyn OnRow) -> Result<(), UserError> {
        if !self.copier.text.is_empty() {
            self.copier.feed(b"", &mut self.rows, on_row)?;
        }
        Ok(())
    }
}

impl RowCopier {
    /// Parses up to the end of a row, and returns the number of bytes consumed.
    fn feed(
        &mut self,
        bytes: &[u8],
        rows: &mut RowFilter,
        on_row: &mut dyn OnRow,
    ) -> Result<usize, UserError> {
        let Self { reader, text, line } = self;
        let (mut read, is_complete) = reader.read(bytes);
        if is_complete && read > 0 {
            read = after_line_ending(bytes, read - 1);
        }
        let consumed = bytes.get(..read).unwrap_or_default();
        if text.is_empty() {
            *line = rows.lines;
        }
        text.extend_from_slice(consumed);
        rows.lines += count_lines(consumed);
        let location = rows.location(*line);
        if let Some(limit) = rows.part.row_bytes_max
            && text.len() > limit + "\r\n".len()
        {
            return Err(location.error(&format!(
                "the row is longer than {limit} bytes, a quarter of --memory\nhint: if its quote is \
                 unterminated, pass --no-quotes or --escape backslash"
            )));
        }
        if !is_complete && !bytes.is_empty() {
            return Ok(read);
        }
        let cells = rows.layout.cells();
        let escape = cells.map(|cells| cells.escape).unwrap_or_default();
        let mut quotes = QuoteTracker::new(cells.map(|cells| cells.separator), escape);
        quotes.scan(text);
        let source = text.strip_suffix(b"\n").unwrap_or(text);
        let source = source.strip_suffix(b"\r").unwrap_or(source);
        match quotes.error_offset() {
            _ if quotes.is_inside() => return Err(location.error(UNTERMINATED)),
            // A stray quote may have joined several rows, which must not count as one bad row.
            Some(_) if count_lines(source) > 0 => return Err(location.error(TEXT_AFTER_QUOTE)),
            Some(_) => rows.reject(location.error(TEXT_AFTER_QUOTE), source, *line)?,
            None if rows.joins_rows(source) => return Err(location.error(JOINED_ROWS)),
            None => rows.add(reader.row(), source, *line, on_row)?,
        }
        text.clear();
        Ok(read)
    }
}

impl RowFilter {
    fn comment_prefix(&self) -> Option<u8> {
        match self.projection.options.comments {
            Comments::Prefix(prefix) if !self.layout.is_job_output() => Some(prefix),
            _ => None,
        }
    }

    fn joins_rows(&self, source: &[u8]) -> bool {
        self.layout.cells().is_some_and(|cells| joins_rows(source, cells, &self.projection.options))
    }

    /// Returns whether a row with escapes is valid, and has no doubled quotes in the requested cells.
    fn is_valid_in_place(&self, found: &FoundRows<'_>, index: usize) -> bool {
        let (row, source) = (found.row(index), found.source(index));
        let places = self.layout.cells().map_or(&[][..], |cells| &cells.places);
        places.iter().all(|index| !row.cell(*index).contains(&b'"'))
            && self.part.row_bytes_max.is_none_or(|limit| source.len() <= limit)
            && !self.joins_rows(source)
    }

    /// Handles a delimited row, whose text is `source`.
    fn add(
        &mut self,
        row: Row<'_>,
        source: &[u8],
        line: u64,
        on_row: &mut dyn OnRow,
    ) -> Result<(), UserError> {
        let Some(cells) = self.layout.cells() else { return Ok(()) };
        if self.checks_text && find_non_text(source).is_some() {
            return self.reject(self.location(line).error(NOT_UTF8), source, line);
        }
        match classify(row, source.starts_with(b"#"), cells, &self.projection.options) {
            Ok(RowKind::Data) => {}
            kind => return self.add_irregular(kind, source, line),
        }
        let values = Values::Cells { row, source, indexes: &cells.places };
        let row = TableRow { values, location: self.location(line), layout: &self.layout };
        on_row.row(&row).or_else(|error| self.reject(error, source, line))
    }

    #[cold]
    fn add_irregular(
        &mut self,
        kind: Result<RowKind, String>,
        source: &[u8],
        line: u64,
    ) -> Result<(), UserError> {
        match kind {
            Err(message) => return self.reject(self.location(line).error(&message), source, line),
            Ok(RowKind::Data) => {}
            Ok(RowKind::Blank) => self.count("blank lines skipped"),
            Ok(RowKind::Comment) => self.count("comment lines skipped"),
            Ok(RowKind::RepeatedHeader) => self.count("repeated headers skipped"),
            Ok(RowKind::Totals) if self.projection.options.skips_totals => {
                self.count("totals rows skipped");
            }
            Ok(RowKind::Totals) => {
                return self.reject(self.location(line).error(TOTALS), source, line);
            }
        }
        Ok(())
    }

    /// Handles the line `text`, with which `window` starts.
    fn add_object(
        &self,
        (text, window): (&[u8], &[u8]),
        line: u64,
        scanner: &mut JsonScanner,
        on_row: &mut dyn OnRow,
    ) -> Result<(), UserError> {
        let (location, columns) = (self.location(line), &self.projection.columns);
        if self.checks_text && find_non_text(text).is_some() {
            return Err(location.error(NOT_UTF8));
        }
        let repaired;
        let fields = &mut vec![JsonField::default(); columns.len()];
        if scanner.extract_fields((window, text.len()), columns, fields).is_none()
            && json::extract_fields(text, columns, fields).is_err()
        {
            repaired = json::repair(text);
            json::extract_fields(&repaired, columns, fields)
                .map_err(|error| location.error(&format!("invalid JSON object: {error}")))?;
        }
        let unescaped = fields.iter().enumerate().filter_map(|(at, it)| Some((at, it.unescape()?)));
        let unescaped: Vec<_> = unescaped.collect();
        let values = Values::Object { line: text, fields, unescaped: &unescaped };
        on_row.row(&TableRow { values, location, layout: &self.layout })
    }

    /// Collects a bad row, or returns its error.
    #[cold]
    fn reject(&mut self, error: UserError, source: &[u8], line: u64) -> Result<(), UserError> {
        if !self.collects_bad_rows {
            let UserError(message) = error;
            let hint = if self.projection.is_aggregated { SET_ASIDE_HINT } else { "" };
            return Err(UserError(message + hint));
        }
        self.bad_rows.push(BadRow::new(self.location(line), error, source));
        Ok(())
    }

    fn location(&self, line: u64) -> RowLocation<'_> {
        RowLocation { part: &self.part, line }
    }

    fn count(&mut self, name: &str) {
        self.counters.add(COUNTER_GROUP, name, 1);
    }
}
