//! Lines and row locations.

use memchr::{memchr_iter, memchr2};

use crate::error::UserError;

/// A range of a table: a split of a file, or an archive member.
#[derive(Debug, Clone, Default)]
pub(super) struct TablePart {
    /// The number of the input file.
    pub(super) file: u32,
    /// The name of the file or member.
    pub(super) name: String,
    /// The offset of the part's first line.
    pub(super) start: u64,
    /// The number of that line, counting from 1, if known.
    pub(super) first_line: Option<u64>,
    /// The size limit of a row, if a memory budget applies.
    pub(super) row_bytes_max: Option<usize>,
}

/// The location of a row.
#[derive(Clone, Copy)]
pub(super) struct RowLocation<'a> {
    pub(super) part: &'a TablePart,
    /// The number of lines in the part before the row.
    pub(super) line: u64,
}

/// Counts the line endings in `bytes`: LF, CRLF and CR.
pub(super) fn count_lines(bytes: &[u8]) -> u64 {
    let bare_returns = memchr_iter(b'\r', bytes).filter(|at| bytes.get(at + 1) != Some(&b'\n'));
    (memchr_iter(b'\n', bytes).count() + bare_returns.count()) as u64
}

/// Returns the length of the first line, without and with its line ending.
pub(super) fn line_end(text: &[u8]) -> (usize, usize) {
    let end = memchr2(b'\n', b'\r', text).unwrap_or(text.len());
    (end, after_line_ending(text, end))
}

/// Returns the offset after the line ending at `end`.
#[inline]
pub(super) fn after_line_ending(text: &[u8], end: usize) -> usize {
    match text.get(end..) {
        Some([b'\r', b'\n', ..]) => end + 2,
        Some([_, ..]) => end + 1,
        _ => end,
    }
}

impl RowLocation<'_> {
    /// Formats the line number, relative to the part if its first line is unknown.
    pub(super) fn describe(&self) -> String {
        match self.part.first_line {
            Some(first) => (first + self.line).to_string(),
            None => format!("{} after byte {}", self.line + 1, self.part.start),
        }
    }

    /// Returns an error prefixed with the row's location.
    #[cold]
    pub(super) fn error(&self, message: &str) -> UserError {
        UserError(format!("line {}: {message}", self.describe()))
    }
}
