//! Input records and batches.

use std::io;

use encoding_rs::Encoding;
use memchr::memchr;

use crate::error::TaskError;
use crate::storage::store::is_store;

/// The input file that a record came from.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// The path as given on the command line or expanded from the glob.
    pub name: &'a [u8],
    /// The file's zero-based index among all input files.
    pub number: u32,
    /// The number of the map task that reads it.
    pub task: u32,
}

/// One input line.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// The line without its newline.
    pub bytes: &'a [u8],
    /// The input file.
    pub source: Source<'a>,
    /// Offset of the line in the (decompressed) file.
    pub offset: u64,
}

/// One or more whole lines. Each ends with a newline, except possibly the last line of a file.
#[derive(Debug, Clone, Copy)]
pub struct Batch<'a> {
    /// The lines, newlines included.
    pub bytes: &'a [u8],
    /// The input file.
    pub source: Source<'a>,
    /// Offset of the first line in the (decompressed) file.
    pub offset: u64,
}

/// The UTF-8 byte-order mark.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The error message for bytes that [`find_non_text`] finds.
pub(crate) const NOT_UTF8: &str = "the text is not UTF-8, or has NUL bytes\nhint: pass its \
                                   --encoding, such as latin1, windows-1250 or utf-16le";

/// Returns the offset of the first NUL byte or invalid UTF-8 sequence. UTF-16 without a byte-order
/// mark is often valid UTF-8, but has NUL bytes.
pub(crate) fn find_non_text(bytes: &[u8]) -> Option<usize> {
    let valid = Encoding::utf8_valid_up_to(bytes);
    memchr(0, bytes.get(..valid)?).or((valid < bytes.len()).then_some(valid))
}

impl<'a> Batch<'a> {
    /// Fails unless the lines are UTF-8 text.
    pub(crate) fn check_text(&self) -> Result<(), TaskError> {
        let Some(index) = find_non_text(self.bytes) else { return Ok(()) };
        Err(TaskError::Input {
            path: String::from_utf8_lossy(self.source.name).into_owned(),
            source: io::Error::other(format!("offset {}: {NOT_UTF8}", self.offset + index as u64)),
        })
    }

    /// Iterates over the lines as text, stripping the carriage return of CRLF line endings and a
    /// byte-order mark at the start of the file.
    pub fn records(&self) -> Records<'a> {
        // Records from a Kontiki store are binary data, so nothing is stripped.
        Records { is_text: !is_store(self.source.name), ..self.raw_records() }
    }

    /// Iterates over the raw lines.
    pub fn raw_records(&self) -> Records<'a> {
        Records { rest: self.bytes, source: self.source, offset: self.offset, is_text: false }
    }

    /// Returns whether [`Batch::records`] and [`Batch::raw_records`] yield the same lines.
    pub(crate) fn is_plain(&self) -> bool {
        let has_bom = self.offset == 0 && self.bytes.starts_with(BYTE_ORDER_MARK);
        !has_bom && memchr(b'\r', self.bytes).is_none() || is_store(self.source.name)
    }
}

/// Iterator over the lines of a [`Batch`].
#[derive(Debug, Clone)]
pub struct Records<'a> {
    rest: &'a [u8],
    source: Source<'a>,
    offset: u64,
    is_text: bool,
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        let end = memchr(b'\n', self.rest).unwrap_or(self.rest.len());
        let (bytes, rest) = self.rest.split_at_checked(end)?;
        let mut record = Record { bytes, source: self.source, offset: self.offset };
        self.rest = rest.get(1..).unwrap_or_default();
        self.offset += bytes.len() as u64 + 1;
        if self.is_text {
            if record.offset == 0 {
                record.bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
            }
            record.bytes = record.bytes.strip_suffix(b"\r").unwrap_or(record.bytes);
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> Vec<(u64, &[u8])> {
        let source = Source { name: b"f", number: 0, task: 0 };
        let batch = Batch { bytes, source, offset: 10 };
        batch.records().map(|record| (record.offset, record.bytes)).collect()
    }

    #[test]
    fn splits_lines_at_newlines_only() {
        assert_eq!(lines(b""), []);
        assert_eq!(lines(b"\n"), [(10, &b""[..])]);
        assert_eq!(lines(b"a\rb\r\n\nb"), [(10, &b"a\rb"[..]), (15, b""), (16, b"b")]);
    }

    #[test]
    fn text_records_strip_bom_and_cr() {
        let batch = |name: &'static [u8], offset| {
            let source = Source { name, number: 0, task: 0 };
            Batch { bytes: b"\xef\xbb\xbfa\r\nb\r", source, offset }
        };
        let lines_of =
            |records: Records<'static>| records.map(|record| record.bytes).collect::<Vec<_>>();
        assert_eq!(lines_of(batch(b"f", 0).records()), [&b"a"[..], b"b"]);
        assert_eq!(lines_of(batch(b"f", 7).records()), [&b"\xef\xbb\xbfa"[..], b"b"]);
        let raw = [&b"\xef\xbb\xbfa\r"[..], b"b\r"];
        assert_eq!(lines_of(batch(b"f", 0).raw_records()), raw);
        assert_eq!(lines_of(batch(b"kontiki://h:1/a", 0).records()), raw);
    }
}
