//! Detection of a delimited table's separator and header, and lookup of columns.

use memchr::memchr_iter;

use super::cells::number::parse_number;
use super::cells::values::{Field, is_typed};
use super::csv::{RowReader, bytes_after_quote};
use super::layout::{Cells, missing_column_error, names_match};
use super::location::count_lines;
use super::options::{Comments, Escape, ReadOptions};
use super::{to_nfc, trim_cell};

/// The number of rows, besides comments, that are searched for a header.
const SAMPLE_ROWS_MAX: usize = 100;

/// The length at which a sampled cell is cut, since each candidate separator has its own copy.
const CELL_BYTES_MAX: usize = 64 << 10;

const DELIMITER_HINT: &str = "hint: pass --delimiter if the table has more columns";

struct SampleRow {
    cells: Vec<String>,
    /// The row's first line, counting from 1.
    line: u64,
    /// The offset of the next row.
    end: usize,
    /// Whether the line starts with `#`, so that it may be a comment.
    may_be_comment: bool,
    /// Whether the separator cuts a quoted cell, which leaves two cells with an unpaired quote.
    has_cut_cell: bool,
}

impl SampleRow {
    fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    fn number(&self) -> Option<&String> {
        self.cells.iter().find(|cell| parse_number(cell.as_bytes()).is_ok())
    }

    /// Returns a cell that is more likely a value than a column's name.
    fn typed_cell(&self) -> Option<&String> {
        self.cells.iter().find(|cell| is_typed(cell))
    }

    /// Returns the number of cells, ignoring empty ones at the end.
    fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }
}

/// The first rows of a text, parsed with a candidate separator.
pub(super) struct Sample<'a> {
    pub(super) separator: u8,
    escape: Escape,
    options: &'a ReadOptions,
    rows: Vec<SampleRow>,
}

/// A table's cells, and the offset of its first data row in the sampled text.
pub(super) type Header = (Cells, usize);

impl<'a> Sample<'a> {
    /// Parses `text`, which starts in line `line`.
    pub(super) fn parse(
        text: &[u8],
        mut line: u64,
        separator: u8,
        escape: Escape,
        options: &'a ReadOptions,
    ) -> Self {
        let mut reader = RowReader::new(separator, !options.basic.has_no_quotes, escape);
        let (mut rows, mut offset, mut count) = (Vec::new(), 0, 0);
        while count < SAMPLE_ROWS_MAX && offset < text.len() {
            let rest = text.get(offset..).unwrap_or_default();
            let (blank, rest) = rest.split_at(line_breaks_at_start(rest));
            line += count_lines(blank);
            let clean = |cell: &[u8]| {
                let cell = trim_cell(cell.get(..CELL_BYTES_MAX).unwrap_or(cell));
                to_nfc(&String::from_utf8_lossy(cell)).into_owned()
            };
            let (mut read, is_complete) = reader.read(rest);
            // Empty input flushes a last row that has no newline.
            if !is_complete && !reader.read(b"").1 {
                break;
            }
            let cells = reader.row().iter().map(clean).collect();
            read += usize::from(rest.get(read.saturating_sub(1)..=read) == Some(b"\r\n"));
            offset += blank.len() + read;
            let first = rest.first().copied().unwrap_or_default();
            if options.comments != Comments::Prefix(first) {
                let may_be_comment = first == b'#' && options.comments == Comments::Detect;
                count += usize::from(!may_be_comment);
                let halves = reader.row().iter().enumerate().filter(|(index, cell)| {
                    memchr_iter(b'"', cell).count() % 2 == 1
                        && bytes_after_quote(rest, *index, separator, escape).is_none()
                });
                let has_cut_cell = halves.take(2).count() == 2;
                rows.push(SampleRow { cells, line, end: offset, may_be_comment, has_cut_cell });
            }
            line += count_lines(rest.get(..read).unwrap_or_default());
        }
        Self { separator, escape, options, rows }
    }

    fn widths(&self) -> Vec<usize> {
        // If every line starts with `#`, those lines are the table.
        let has_other_rows = self.rows.iter().any(|row| !row.may_be_comment);
        let rows = self.rows.iter().filter(|row| row.may_be_comment != has_other_rows);
        rows.map(|row| row.cells.len()).collect()
    }

    /// Scores the separator. Returns the number of rows with the most common width above 1, and
    /// that width.
    pub(super) fn score(&self) -> (usize, usize) {
        most_common(&self.widths().into_iter().filter(|width| *width > 1).collect::<Vec<_>>())
    }

    /// Returns the most common width in the second half of the rows, below any titles.
    fn table_width(&self) -> usize {
        let widths = self.widths();
        most_common(widths.get(widths.len() / 2..).unwrap_or_default()).1
    }

    /// Returns the number of rows that do not have the table's width.
    pub(super) fn irregular_rows(&self) -> usize {
        let widths = self.widths();
        widths.len() - most_common(&widths).0
    }

    /// Returns whether the separator only occurs at the ends of lines.
    pub(super) fn is_only_trailing(&self) -> bool {
        self.rows.iter().all(|row| row.width() <= 1)
    }

    /// Returns whether a literal quote may have joined rows, which lowers the separator's score.
    pub(super) fn may_join_rows(&self) -> bool {
        let has_rows = |cell: &String| {
            cell.contains(['\n', '\r']) && cell.contains(char::from(self.separator))
        };
        !matches!(self.separator, b',' | b';')
            && self.rows.iter().any(|row| row.cells.len() > 1 && row.cells.iter().any(has_rows))
    }

    /// Returns whether the separator cuts a quoted cell.
    pub(super) fn cuts_quoted_cell(&self) -> bool {
        self.rows.iter().any(|row| row.has_cut_cell)
    }

    /// Returns whether a change of type proves that the first row is a header.
    pub(super) fn starts_with_header(&self) -> bool {
        self.rows.first().is_some_and(|row| row.typed_cell().is_none()) && self.changes_type(0)
    }

    /// Returns whether row `index` has text above a column of numbers, dates or booleans.
    fn changes_type(&self, index: usize) -> bool {
        let Some([first, rows @ ..]) = self.rows.get(index..) else { return false };
        let rows = rows.iter().filter(|row| !row.may_be_comment && row.cells != first.cells);
        let has_value = |cell: &&String| !Field::Cell(cell.as_bytes()).is_missing(self.options);
        let names = first.cells.iter().enumerate();
        names.filter(|(_, cell)| has_value(cell) && !is_typed(cell)).any(|(column, _)| {
            let mut below =
                rows.clone().filter_map(|row| row.cells.get(column)).filter(has_value).peekable();
            below.peek().is_some() && below.all(|cell| is_typed(cell))
        })
    }

    /// Finds the header by the names in `columns`. Returns `None` if there are no names, or no
    /// header has them all.
    ///
    /// # Errors
    /// Fails if a name is ambiguous.
    pub(super) fn find_header(&self, columns: &[String]) -> Result<Option<Header>, String> {
        if self.options.basic.has_no_header {
            return Ok(None);
        }
        let Some(index) = self.row_with_names(columns) else { return Ok(None) };
        let is_header = match self.options.header_line {
            Some(_) => index == 0,
            None => self.has_only_titles_above(index),
        };
        is_header.then(|| self.header_at(index, Some(columns))).transpose()
    }

    fn row_with_names(&self, columns: &[String]) -> Option<usize> {
        // A position cannot identify the header, since it may also occur in a data row.
        let width = self.table_width();
        let is_name = |column: &&String| column_by_number(column, width).is_err();
        let names: Vec<&String> = columns.iter().filter(is_name).collect();
        let has =
            |row: &SampleRow, name: &str| row.cells.iter().any(|cell| names_match(cell, name));
        let index = self.rows.iter().position(|row| names.iter().all(|name| has(row, name)));
        index.filter(|_| !names.is_empty())
    }

    /// Returns whether the rows above row `index` are titles. If they could be a table, then that
    /// row is data which happens to contain a column's name.
    fn has_only_titles_above(&self, index: usize) -> bool {
        let Some((above, [header, below @ ..])) = self.rows.split_at_checked(index) else {
            return false;
        };
        let width = header.cells.len();
        let is_table_row = |row: &&SampleRow| {
            !row.may_be_comment && row.cells.len() == width && 2 * row.filled() > width
        };
        let starts_block = above.last().is_some_and(|row| row.line + 1 < header.line)
            && below.first().is_some_and(|row| row.line == header.line + 1);
        match above.iter().filter(is_table_row).collect::<Vec<_>>()[..] {
            [] => true,
            _ if header.number().is_some() => false,
            // A row that names groups of columns has gaps.
            [groups] if groups.filled() < width => true,
            _ => starts_block,
        }
    }

    /// Takes the first row as the header, if no column's name identifies one. That needs proof: a
    /// change of type, or a request for all columns by their names.
    ///
    /// # Errors
    /// Fails if that row may not be a header, or lacks a column.
    pub(super) fn first_header(&self, columns: Option<&[String]>) -> Result<Header, String> {
        let width = self.table_width();
        if self.options.basic.has_no_header {
            let is_row = |row: &&SampleRow| !row.may_be_comment || row.cells.len() == width;
            let width = self.rows.iter().find(is_row).map_or(1, |row| row.cells.len());
            let places = match columns {
                Some(columns) => {
                    columns.iter().map(|column| column_by_number(column, width)).collect()
                }
                None => Ok((0..width).collect()),
            };
            return Ok((Cells { places: places?, ..self.cells(width, 0) }, 0));
        }
        if self.options.header_line.is_some() {
            let header = self.header_at(0, columns);
            return header.map_err(|message| format!("{message}\n{DELIMITER_HINT}"));
        }
        // Data frames are saved with an unnamed first column.
        let is_header = |row: &SampleRow| {
            (2 * row.filled() > width || row.width() == 2 && width == 2)
                && (!row.may_be_comment || row.cells.len() == width)
        };
        let index = self.rows.iter().position(is_header).unwrap_or(0);
        let header = self.header_at(index, columns).map_err(|message| {
            let named = self.row_with_names(columns.unwrap_or_default());
            match named.filter(|named| *named != index).and_then(|named| self.rows.get(named)) {
                Some(SampleRow { line, .. }) => {
                    format!("{message}\nhint: pass --header-line {line} if that line is the header")
                }
                None if width == 1 => format!("{message}\n{DELIMITER_HINT}"),
                None => {
                    format!("{message}\nhint: --header-line or --no-header selects another header")
                }
            }
        })?;
        let line = header.0.header_line;
        self.doubt_about_header(index, columns.is_none()).map_or(Ok(header), |doubt| {
            Err(format!(
                "line {line} may not be a header: {doubt}\nhint: pass --no-header, or \
                 --header-line {line} if it is one"
            ))
        })
    }

    /// Returns the reason why row `index` is not known to be the header.
    fn doubt_about_header(&self, index: usize, needs_names: bool) -> Option<String> {
        let (above, [row, below @ ..]) = self.rows.split_at_checked(index)? else { return None };
        let is_skipped = |above: &&SampleRow| {
            above.filled() == 0 || above.may_be_comment && above.cells.len() != row.cells.len()
        };
        let widths: Vec<usize> =
            below.iter().filter(|row| !row.may_be_comment).map(SampleRow::width).collect();
        Some(if let Some(title) = above.iter().find(|above| !is_skipped(above)) {
            format!("line {} comes before it", title.line)
        } else if let Some(value) = row.typed_cell().filter(|_| !needs_names).or(row.number()) {
            format!("it contains the value `{value}`")
        } else if row.may_be_comment && row.cells.first()?.starts_with("# ") {
            "it looks like a comment (--comment '#')".to_owned()
        } else if row.width() < most_common(&widths).1 {
            "the rows below it are wider".to_owned()
        } else if !needs_names && !self.changes_type(index) {
            "it has the same types as the rows below it".to_owned()
        } else {
            return None;
        })
    }

    fn header_at(&self, index: usize, columns: Option<&[String]>) -> Result<Header, String> {
        let row = self.rows.get(index).ok_or("the table has no rows")?;
        let header = row.cells.get(..row.width()).unwrap_or_default().to_vec();
        let (places, names) = locate_columns(columns, &header)?;
        let cells = self.cells(header.len(), index);
        Ok((Cells { places, names, header, header_line: row.line, ..cells }, row.end))
    }

    /// Returns the dialect of a table that starts at row `first`.
    fn cells(&self, width: usize, first: usize) -> Cells {
        let is_comment = |(index, row): (usize, &SampleRow)| {
            row.may_be_comment && (index < first || row.cells.len() < width)
        };
        let has_comments = self.rows.iter().enumerate().any(is_comment);
        let Self { separator, escape, .. } = *self;
        Cells { separator, escape, width, has_comments, ..Cells::default() }
    }
}

fn line_breaks_at_start(text: &[u8]) -> usize {
    text.iter().take_while(|byte| matches!(byte, b'\n' | b'\r')).count()
}

/// Returns the count and value of the most common width, or of the largest one on a tie.
fn most_common(widths: &[usize]) -> (usize, usize) {
    let count = |width: &usize| widths.iter().filter(|other| *other == width).count();
    widths.iter().map(|width| (count(width), *width)).max().unwrap_or_default()
}

/// Returns the indexes and names of `columns` in `header`. `None` selects all columns.
///
/// # Errors
/// Fails if a column is missing, or its name is ambiguous.
pub(super) fn locate_columns(
    columns: Option<&[String]>,
    header: &[String],
) -> Result<(Vec<usize>, Vec<String>), String> {
    let Some(columns) = columns else {
        let mut names = header.iter().filter(|name| !name.is_empty());
        names.try_for_each(|name| column_by_name(name, header).map(drop))?;
        return Ok(((0..header.len()).collect(), header.to_vec()));
    };
    let mut places = Vec::new();
    for column in columns {
        let index = column_by_name(column, header)?.or(column_by_number(column, header.len()).ok());
        places.push(index.ok_or_else(|| missing_column_error(column, header))?);
    }
    let names = places.iter().filter_map(|index| header.get(*index).cloned()).collect();
    Ok((places, names))
}

/// Finds a column by name, preferring an exact match to a case-insensitive one.
fn column_by_name(column: &str, header: &[String]) -> Result<Option<usize>, String> {
    let indexes = |predicate: &dyn Fn(&str) -> bool| -> Vec<usize> {
        let cells = header.iter().enumerate().filter(|(_, cell)| predicate(cell));
        cells.map(|(index, _)| index).collect()
    };
    let exact = indexes(&|cell| cell == to_nfc(column.trim()));
    let matching =
        if exact.is_empty() { indexes(&|cell| names_match(cell, column)) } else { exact };
    match matching[..] {
        [first, second, ..] => Err(format!(
            "columns {} and {} are both named `{column}`\nhint: select the column by its number",
            first + 1,
            second + 1
        )),
        _ => Ok(matching.first().copied()),
    }
}

/// Converts a 1-based column number to an index.
fn column_by_number(column: &str, width: usize) -> Result<usize, String> {
    match column.trim().parse::<usize>() {
        Ok(number) if number > 0 && number <= width => Ok(number - 1),
        Ok(number) => {
            Err(format!("the table has no column {number}, only {width}\n{DELIMITER_HINT}"))
        }
        Err(_) => Err(format!(
            "without a header, columns are selected by number, and `{column}` is not a number"
        )),
    }
}
