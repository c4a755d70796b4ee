//! Tabular input (CSV, TSV and JSON Lines) and aggregate queries over it.
//!
//! - [`Tables`] detects the layout of each input file, and aligns splits to row boundaries.
//! - [`QueryJob`] is the job that runs a [`Query`], such as a sum grouped by city.
//! - [`Rows`] adapts a row mapper to the mapper API, and [`RowLines`] passes rows to streaming
//!   commands.
//!
//! The result does not depend on how a file was exported. If the input is ambiguous, the job fails
//! and reports the file, line and cell. Facts that one split cannot determine are sent to the
//! reducers as *evidence*: for example, `1.234` in one split means 1234 if another split contains
//! `12,50`.

mod aggregate;
mod csv;
mod decimal;
mod evidence;
mod groups;
mod json;
mod layout;
mod lines;
mod location;
mod mapper;
mod number;
mod parser;
mod quotes;
mod rows;
mod splits;
mod tables;
mod tally;
mod validation;

use std::io;

use serde::{Deserialize, Serialize};

pub use aggregate::QueryJob;
pub use layout::Layout;
pub use lines::{PartLines, RowLines};
pub use mapper::{MapRow, Rows};
pub use rows::TableRow;
pub use splits::{FirstLines, align_to_rows};
pub use tables::Tables;

use crate::input_plan::InputError;
use crate::text::tokenizer::to_nfc;

#[doc(hidden)]
pub use crate::compat::renamed::table::*;

/// The file format of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// Delimited cells, with an auto-detected separator.
    Csv,
    /// Tab-separated cells.
    Tsv,
    /// One JSON object per line.
    Jsonl,
}

/// An aggregate function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Function {
    /// The number of rows, or of non-null values in a column.
    Count,
    /// The sum of a column.
    Sum,
    /// The average of a column.
    Average,
    /// The minimum of a column.
    Minimum,
    /// The maximum of a column.
    Maximum,
}

/// A decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecimalMark {
    /// As in 1,234.5.
    Point,
    /// As in 1.234,5.
    Comma,
}

/// Options that override format detection and row validation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableOptions {
    /// The file format, or `None` to detect it.
    pub format: Option<Format>,
    /// Whether the first row is data rather than a header.
    pub has_no_header: bool,
    /// The decimal separator, or `None` to infer it.
    pub decimal: Option<DecimalMark>,
    /// Whether quotes are literal characters.
    pub has_no_quotes: bool,
    /// Whether short rows are padded with empty cells.
    pub fills_rows: bool,
    /// Whether rows that start with `Total` or a similar word are ordinary data.
    pub keeps_totals: bool,
}

/// An aggregate query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The aggregate function.
    pub function: Function,
    /// The grouping columns, by name or 1-based position. If empty, all rows form one group.
    pub by: Vec<String>,
    /// The column to aggregate.
    pub of: Option<String>,
}

impl Query {
    /// Returns the columns that the query reads.
    fn columns(&self) -> Vec<String> {
        self.by.iter().chain(&self.of).cloned().collect()
    }
}

fn unreadable(name: &[u8], source: io::Error) -> InputError {
    InputError::Unreadable { name: String::from_utf8_lossy(name).into_owned(), source }
}

/// The error message for text in another encoding.
const NOT_UTF8: &str =
    "the text is not UTF-8\nhint: pass `--encoding latin1` for Windows-1252 or Latin-1 input";

/// Trims whitespace from a cell.
fn trim_cell(cell: &[u8]) -> &[u8] {
    let is_plain = |byte: Option<&u8>| byte.is_none_or(|byte| byte.is_ascii_graphic());
    if is_plain(cell.first()) && is_plain(cell.last()) {
        return cell;
    }
    match std::str::from_utf8(cell) {
        // Fixed-width fields may be padded with NUL bytes.
        Ok(text) => text.trim_matches(|c: char| c.is_whitespace() || c == '\0').as_bytes(),
        Err(_) => cell.trim_ascii(),
    }
}
