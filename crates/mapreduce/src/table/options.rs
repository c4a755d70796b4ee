//! Options that override format detection and row validation.

use serde::{Deserialize, Serialize};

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

/// A decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DecimalMark {
    /// As in 1,234.5.
    Point,
    /// As in 1.234,5.
    Comma,
}

/// The basic options of [`ReadOptions`].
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

/// The way to write a quote inside a quoted cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Escape {
    /// `""`, as in RFC 4180.
    #[default]
    Doubled,
    /// `\"`, as Spark writes it.
    Backslash,
}

/// The lines that are comments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comments {
    /// Lines that start with `#`, unless they could be rows.
    #[default]
    Detect,
    /// None.
    None,
    /// All lines that start with this byte.
    Prefix(u8),
}

/// The type by which `min` and `max` compare values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ValueType {
    /// Numbers.
    Number,
    /// Dates, with an optional time.
    Date,
    /// Text, in byte order.
    Text,
}

/// The order of day and month in a date such as `01/02/2025`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DateOrder {
    /// The first of February.
    DayFirst,
    /// The second of January.
    MonthFirst,
}

/// Options that override format detection and row validation. The default detects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The basic options.
    #[serde(flatten)]
    pub basic: TableOptions,
    /// The cell delimiter.
    pub delimiter: Option<u8>,
    /// The header's line, counting from 1. The lines above it are skipped.
    pub header_line: Option<u64>,
    /// The escaping of quotes.
    pub escape: Option<Escape>,
    /// The lines that are comments.
    pub comments: Comments,
    /// Whether a row that equals the header is data.
    pub keeps_repeated_headers: Option<bool>,
    /// Whether rows that look like totals are skipped instead of rejected.
    pub skips_totals: bool,
    /// The spellings of null besides the empty cell.
    pub nulls: Option<Vec<String>>,
    /// The type by which `min` and `max` compare.
    pub value_type: Option<ValueType>,
    /// The order of day and month.
    pub date_order: Option<DateOrder>,
    /// The number of bad rows that an aggregation may set aside.
    pub bad_rows_max: u64,
    /// The size limit of a line while the job is planned. Tasks follow their own memory budget.
    #[serde(skip)]
    pub line_bytes_max: Option<usize>,
}

impl From<TableOptions> for ReadOptions {
    fn from(basic: TableOptions) -> Self {
        Self { basic, ..Self::default() }
    }
}
