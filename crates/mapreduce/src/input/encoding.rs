//! Conversion of text to UTF-8, and of classic Mac OS line endings to LF.

use std::io::{self, Read};

use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::Stream;

/// Converts `text` to UTF-8 from the encoding that its byte-order mark names, or else from
/// `encoding`. With neither, the bytes pass through.
pub(super) fn to_utf8<R: Read>(text: R, encoding: Option<&'static Encoding>) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .encoding(encoding)
        .bom_override(true)
        .utf8_passthru(encoding.is_none())
        .build(text)
}

/// The number of leading bytes that are inspected to detect the line ending.
pub(super) const LINE_ENDING_SAMPLE_BYTES: u64 = 64 << 10;

/// Returns whether the start of a text uses bare CR line endings.
pub(super) fn has_cr_line_endings(head: &[u8]) -> bool {
    memchr::memchr(b'\r', head).is_some() && memchr::memchr2(b'\n', 0, head).is_none()
}

/// A reader that converts CR line endings to LF.
pub(super) struct CrToLf<'a>(pub(super) Stream<'a>);

impl Read for CrToLf<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buf)?;
        let text = buf.get_mut(..read).unwrap_or_default();
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(read)
    }
}
