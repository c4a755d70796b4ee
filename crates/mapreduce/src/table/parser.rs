//! Incremental parsing of a part into validated data rows.

use serde::{Deserialize, Serialize};

use super::bad_rows::BadRow;
use super::csv::{Row, RowReader, split_unquoted};
use super::json::{self, JsonField};
use super::layout::{Layout, RowShape};
use super::location::{RowLocation, TablePart, after_line_ending, count_lines, line_end};
use super::options::{Comments, ReadOptions};
use super::quotes::QuoteTracker;
use super::rows::{TableRow, Values};
use super::validation::{RowKind, classify, joins_rows};
use super::{COUNTER_GROUP, NOT_UTF8, find_non_text};
use crate::api::counters::Counters;
use crate::error::UserError;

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

/// A consumer of rows.
pub(super) trait OnRow: FnMut(&TableRow<'_>) -> Result<(), UserError> {}

impl<F: FnMut(&TableRow<'_>) -> Result<(), UserError>> OnRow for F {}

/// The row parser for one part of a table.
pub(super) struct PartParser {
    /// The offset of the next expected bytes.
    next: u64,
    /// The number of lines before `next`.
    lines: u64,
    /// The cell ends of the current unquoted row.
    ends: Vec<usize>,
    reader: RowReader,
    /// The text of the current quoted row, and the number of lines before it.
    quoted: (Vec<u8>, u64),
    rows: RowFilter,
}

/// The stage that passes data rows on, and accounts for all others.
struct RowFilter {
    part: TablePart,
    layout: Layout,
    projection: Projection,
    has_quotes: bool,
    /// Whether some batch was not UTF-8 text, so that each row must be checked.
    checks_text: bool,
    /// Whether bad rows are collected instead of being errors.
    collects_bad_rows: bool,
    bad_rows: Vec<BadRow>,
    counters: Counters,
}

impl PartParser {
    pub(super) fn new(part: TablePart, layout: Layout, projection: &Projection) -> PartParser {
        let has_quotes = layout.has_quotes(&projection.options);
        let (separator, escape) =
            layout.cells().map(|cells| (cells.separator, cells.escape)).unwrap_or_default();
        let rows = RowFilter {
            part,
            layout,
            projection: projection.clone(),
            has_quotes,
            checks_text: false,
            collects_bad_rows: projection.options.bad_rows_max > 0,
            bad_rows: Vec::new(),
            counters: Counters::default(),
        };
        let reader = RowReader::new(separator, has_quotes, escape);
        PartParser {
            next: rows.part.start,
            lines: 0,
            ends: Vec::new(),
            reader,
            quoted: (Vec::new(), 0),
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
    pub(super) fn feed(
        &mut self,
        bytes: &[u8],
        mut on_row: impl FnMut(&TableRow<'_>) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        let preamble = self.rows.layout.begin.saturating_sub(self.next);
        let preamble = usize::try_from(preamble).unwrap_or(usize::MAX).min(bytes.len());
        self.next += bytes.len() as u64;
        let (preamble, mut rest) = bytes.split_at(preamble);
        self.lines += count_lines(preamble);
        // A built-in job's output may hold a NUL byte from a JSON escape, or a file name.
        self.rows.checks_text |= !self.rows.layout.is_job_output() && find_non_text(rest).is_some();
        let (separator, width_max) = match &self.rows.layout.shape {
            RowShape::Cells(cells) if cells.is_words() => (cells.separator, cells.width),
            RowShape::Cells(cells) => (cells.separator, usize::MAX),
            RowShape::Json => return self.feed_json(rest, &mut on_row),
            RowShape::Empty | RowShape::Archive => return Ok(()),
        };
        let quote = if self.rows.has_quotes { b'"' } else { b'\n' };
        let comments = self.rows.projection.options.comments;
        let has_prefix = |first: u8| comments == Comments::Prefix(first);
        while let Some(&first) = rest.first() {
            let read = if !self.quoted.0.is_empty() {
                self.feed_quoted(rest, &mut on_row)?
            } else if has_prefix(first) && !self.rows.layout.is_job_output() {
                self.rows.count("comment lines skipped");
                self.lines += 1;
                line_end(rest).1
            } else if let Some(end) = split_unquoted(rest, separator, quote, &mut self.ends) {
                let text = rest.get(..end).unwrap_or_default();
                if self.ends.len() > width_max {
                    self.ends.truncate(width_max.saturating_sub(1));
                    self.ends.push(end);
                }
                self.rows.add(
                    Row { text, ends: &self.ends, gap: 1 },
                    text,
                    self.lines,
                    &mut on_row,
                )?;
                self.lines += 1;
                after_line_ending(rest, end)
            } else {
                self.quoted.1 = self.lines;
                self.feed_quoted(rest, &mut on_row)?
            };
            rest = rest.get(read..).unwrap_or_default();
        }
        Ok(())
    }

    /// Parses up to the end of a row with quotes, and returns the number of bytes consumed.
    fn feed_quoted(&mut self, bytes: &[u8], on_row: &mut impl OnRow) -> Result<usize, UserError> {
        let (mut read, is_complete) = self.reader.read(bytes);
        if is_complete && read > 0 {
            read = after_line_ending(bytes, read - 1);
        }
        let consumed = bytes.get(..read).unwrap_or_default();
        let (text, line) = &mut self.quoted;
        text.extend_from_slice(consumed);
        self.lines += count_lines(consumed);
        let location = RowLocation { part: &self.rows.part, line: *line };
        if let Some(limit) = self.rows.part.row_bytes_max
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
        let cells = self.rows.layout.cells();
        let escape = cells.map(|cells| cells.escape).unwrap_or_default();
        let mut quotes = QuoteTracker::new(cells.map(|cells| cells.separator), escape);
        quotes.scan(text);
        let source = text.strip_suffix(b"\n").unwrap_or(text);
        let source = source.strip_suffix(b"\r").unwrap_or(source);
        match quotes.error_offset() {
            _ if quotes.is_inside() => return Err(location.error(UNTERMINATED)),
            // A stray quote may have joined several rows, which must not count as one bad row.
            Some(_) if count_lines(source) > 0 => return Err(location.error(TEXT_AFTER_QUOTE)),
            Some(_) => self.rows.reject(location.error(TEXT_AFTER_QUOTE), source, *line)?,
            None if cells
                .is_some_and(|cells| joins_rows(source, cells, &self.rows.projection.options)) =>
            {
                return Err(location.error(JOINED_ROWS));
            }
            None => self.rows.add(self.reader.row(), source, *line, on_row)?,
        }
        text.clear();
        Ok(read)
    }

    fn feed_json(&mut self, bytes: &[u8], on_row: &mut impl OnRow) -> Result<(), UserError> {
        for line in bytes.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
            if line.is_empty() {
                self.rows.count("blank lines skipped");
            } else if let Err(error) = self.rows.add_object(line, self.lines, on_row) {
                self.rows.reject(error, line, self.lines)?;
            }
            self.lines += 1;
        }
        Ok(())
    }

    /// Passes a last row without a line ending to `on_row`.
    pub(super) fn finish(
        &mut self,
        mut on_row: impl FnMut(&TableRow<'_>) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        if !self.quoted.0.is_empty() {
            self.feed_quoted(b"", &mut on_row)?;
        }
        Ok(())
    }
}

impl RowFilter {
    /// Handles a delimited row, whose text is `source`.
    #[inline]
    fn add(
        &mut self,
        row: Row<'_>,
        source: &[u8],
        line: u64,
        on_row: &mut impl OnRow,
    ) -> Result<(), UserError> {
        let Some(cells) = self.layout.cells() else { return Ok(()) };
        if self.checks_text && find_non_text(source).is_some() {
            return self.reject(self.location(line).error(NOT_UTF8), source, line);
        }
        match classify(row, source.starts_with(b"#"), cells, &self.projection.options) {
            Ok(RowKind::Data) => self.pass(row, source, line, on_row),
            kind => self.add_irregular(kind, source, line),
        }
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

    #[inline]
    fn pass(
        &mut self,
        row: Row<'_>,
        source: &[u8],
        line: u64,
        on_row: &mut impl OnRow,
    ) -> Result<(), UserError> {
        let indexes = self.layout.cells().map_or(&[][..], |cells| &cells.places);
        let values = Values::Cells { row, source, indexes, has_quotes: self.has_quotes };
        match on_row(&TableRow { values, location: self.location(line), layout: &self.layout }) {
            Ok(()) => Ok(()),
            Err(error) => self.reject(error, source, line),
        }
    }

    fn add_object(&self, text: &[u8], line: u64, on_row: &mut impl OnRow) -> Result<(), UserError> {
        if self.checks_text && find_non_text(text).is_some() {
            return Err(self.location(line).error(NOT_UTF8));
        }
        let columns = &self.projection.columns;
        let repaired;
        let mut fields = vec![JsonField::default(); columns.len()];
        let mut extracted = json::extract_fields(text, columns, &mut fields);
        if extracted.is_err() {
            repaired = json::repair(text);
            fields.fill(JsonField::default());
            extracted = json::extract_fields(&repaired, columns, &mut fields);
        }
        if let Err(error) = extracted {
            return Err(self.location(line).error(&format!("invalid JSON object: {error}")));
        }
        let texts: Vec<_> = fields.iter().map(JsonField::text).collect();
        let values = Values::Object { line: text, fields: &fields, texts: &texts };
        on_row(&TableRow { values, location: self.location(line), layout: &self.layout })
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
