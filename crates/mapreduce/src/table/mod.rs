//! Tabular input (CSV, TSV and JSON Lines) and aggregate queries over it.
//!
//! - [`Tables`] detects the layout of each input file, and aligns splits to row boundaries.
//! - [`QueryJob`] is the job that runs a [`Query`], such as a sum grouped by city.
//! - [`Rows`] adapts a row mapper to the mapper API, and [`RowLines`] passes rows to streaming
//!   commands.
//!
//! The layout is decided per file and per archive member, from the text at its start. Every guess
//! is reported and has an override in [`ReadOptions`]. A line that is not passed on as a row is
//! counted. If the input is ambiguous, the job fails and reports the file, line and cell.

mod aggregation;
mod bad_rows;
mod bare_parts;
mod cell_scanner;
mod cells;
mod columns;
mod conventions;
mod csv;
mod detection;
mod header;
mod json;
mod json_keys;
mod json_scanner;
mod layout;
mod lines;
mod location;
mod mapper;
mod options;
mod origin;
mod parser;
mod quotes;
mod reader;
mod rows;
mod schema;
mod splits;
mod structure;
mod tables;
mod validation;

use std::io;

pub use aggregation::{Aggregate, Aggregation, Function, Query, QueryJob, export_csv};
pub(crate) use bad_rows::join_bad_rows;
pub use bad_rows::{BAD_ROWS_FILE, collect_bad_rows};
pub use layout::Layout;
pub use lines::{PartLines, RowFormat, RowLines};
pub use mapper::{MapRow, Rows};
pub use options::{
    Comments, DateOrder, DecimalMark, Escape, Format, ReadOptions, TableOptions, ValueType,
};
pub use rows::TableRow;
pub use schema::{SCHEMA_FILE, Schema};
pub use splits::{FirstLines, align_to_rows};
pub use tables::Tables;

use crate::api::{NOT_UTF8, find_non_text};
use crate::input_plan::InputError;
use crate::text::tokenizer::to_nfc;

/// The counter group for the lines that are not rows, and for other facts about the input.
pub const COUNTER_GROUP: &str = "table";

/// The counter group for the layouts of archive members, which are detected while the job runs.
pub const LAYOUT_COUNTER_GROUP: &str = "layout";

/// The counter of rows that were set aside.
pub const BAD_ROWS_COUNTER: &str = "bad rows set aside";

fn unreadable(name: &[u8], source: io::Error) -> InputError {
    InputError::Unreadable { name: String::from_utf8_lossy(name).into_owned(), source }
}

/// Returns whether a cell may start or end with whitespace.
#[inline(always)]
fn may_have_padding(cell: &[u8]) -> bool {
    let is_plain = |byte: Option<&u8>| byte.is_none_or(|byte| byte.is_ascii_graphic());
    !is_plain(cell.first()) || !is_plain(cell.last())
}

/// Trims whitespace from a cell.
#[inline]
fn trim_cell(cell: &[u8]) -> &[u8] {
    if may_have_padding(cell) { trim_text(cell) } else { cell }
}

fn trim_text(cell: &[u8]) -> &[u8] {
    match std::str::from_utf8(cell) {
        Ok(text) => text.trim().as_bytes(),
        Err(_) => cell.trim_ascii(),
    }
}
