//! Legacy text encodings: Windows-1252 (a superset of Latin-1) and classic Mac OS line endings.

use std::io::{self, Read};

use super::Stream;

/// The Windows-1252 characters for bytes 0x80 to 0x9f. Unassigned bytes map to control characters.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// A Windows-1252 to UTF-8 transcoder. Valid UTF-8 passes through, so a job can mix both encodings.
pub(super) struct Latin1Reader<'a> {
    inner: Stream<'a>,
    /// Undecoded bytes that may be the start of a UTF-8 sequence.
    pending: Vec<u8>,
    text: String,
    consumed: usize,
}

impl<'a> Latin1Reader<'a> {
    pub(super) fn new(inner: Stream<'a>) -> Self {
        Self { inner, pending: Vec::new(), text: String::new(), consumed: 0 }
    }

    /// Reads and decodes more input. Returns false at the end of the text.
    fn fill(&mut self) -> io::Result<bool> {
        const BYTES: u64 = 64 << 10;
        let is_end = (&mut self.inner).take(BYTES).read_to_end(&mut self.pending)? == 0;
        self.text.clear();
        self.consumed = 0;
        let mut pending_bytes = 0;
        let mut chunks = self.pending.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            self.text.push_str(chunk.valid());
            if !is_end && chunks.peek().is_none() {
                // The next read may complete the sequence.
                pending_bytes = chunk.invalid().len();
                break;
            }
            let character = |byte: &u8| match byte.checked_sub(0x80) {
                Some(index) => {
                    WINDOWS_1252.get(usize::from(index)).copied().unwrap_or(char::from(*byte))
                }
                None => char::from(*byte),
            };
            self.text.extend(chunk.invalid().iter().map(character));
        }
        self.pending.drain(..self.pending.len() - pending_bytes);
        Ok(!is_end || !self.text.is_empty())
    }
}

impl Read for Latin1Reader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() {
            if !self.fill()? {
                return Ok(0);
            }
        }
        let read = self.text.as_bytes().get(self.consumed..).unwrap_or_default().read(buf)?;
        self.consumed += read;
        Ok(read)
    }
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

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn decodes_mixed_windows_1252_and_utf8() {
        let long = "x".repeat((64 << 10) - 1);
        for before in ["", "a", &long] {
            let mut bytes = before.as_bytes().to_vec();
            bytes.extend_from_slice(b"K\xf6ln \x80 5 \x81");
            bytes.extend_from_slice("Köln €".as_bytes());
            bytes.push(0xe4);
            let mut text = String::new();
            Latin1Reader::new(Box::new(Cursor::new(bytes)))
                .read_to_string(&mut text)
                .expect("text");
            assert_eq!(text, format!("{before}Köln € 5 \u{81}Köln €ä"));
        }
    }
}
