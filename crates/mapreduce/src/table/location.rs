//! Row locations. Line numbers are computed lazily, only for messages.

use memchr::memchr_iter;

use super::splits::FirstLines;
use crate::error::UserError;

/// The location of a row.
pub(super) struct RowLocation<'a> {
    pub(super) lines: &'a FirstLines,
    pub(super) file: u32,
    pub(super) name: &'a str,
    /// The part's start offset.
    pub(super) start: u64,
    /// The number of lines in the part before `text`.
    pub(super) line: u64,
    /// The text in which the row starts at `at`, possibly after blank lines.
    pub(super) text: &'a [u8],
    pub(super) offset: usize,
}

/// Counts the newlines in `bytes`.
pub(super) fn count_newlines(bytes: &[u8]) -> u64 {
    memchr_iter(b'\n', bytes).count() as u64
}

impl RowLocation<'_> {
    /// Returns the number of lines in the part before the row.
    pub(super) fn line(&self) -> u64 {
        let (before, rest) = self.text.split_at_checked(self.offset).unwrap_or_default();
        let blank = rest.iter().take_while(|byte| matches!(byte, b'\r' | b'\n'));
        self.line + count_newlines(before) + blank.filter(|byte| **byte == b'\n').count() as u64
    }

    /// Formats the location as `line 7`, or relative to the part if its first line is unknown.
    pub(super) fn describe(&self) -> String {
        match self.lines.line(self.file, self.start) {
            Some(first) => format!("line {}", first + self.line()),
            None => format!("line {} after byte {}", self.line() + 1, self.start),
        }
    }

    /// Returns an error prefixed with the row's location.
    pub(super) fn error(&self, message: &str) -> UserError {
        UserError(format!("{}: {message}", self.describe()))
    }
}
