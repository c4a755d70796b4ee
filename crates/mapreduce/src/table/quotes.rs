//! Quote tracking, which distinguishes a line break inside a cell from the end of a row.
//!
//! A quote only opens a quoted cell at the cell's start, so `5" pipe` is unquoted. Inside a quoted
//! cell, two quotes stand for one, and in some dialects a backslash escapes the next byte. This
//! matches the `csv-core` crate.

use memchr::{memchr_iter, memchr2};

use super::options::Escape;
use super::structure::Dialect;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuoteState {
    Outside,
    Inside,
    /// After a quote that either closes the cell or starts an escaped quote.
    Closing,
    /// After a backslash inside a quoted cell.
    Escaping,
}

/// An incremental quote state machine.
#[derive(Debug, Clone)]
pub(super) struct QuoteTracker {
    /// The cell separator. With `None`, any common separator counts.
    separator: Option<u8>,
    /// The byte that escapes the next one. Without backslash escapes, it is the quote itself.
    escape: u8,
    state: QuoteState,
    last_byte: u8,
    /// The number of bytes processed.
    position: u64,
    error_offset: Option<u64>,
}

impl QuoteTracker {
    /// Creates a tracker at the start of a row.
    pub(super) fn new(separator: Option<u8>, escape: Escape) -> QuoteTracker {
        QuoteTracker {
            separator,
            escape: if escape == Escape::Backslash { b'\\' } else { b'"' },
            state: QuoteState::Outside,
            last_byte: b'\n',
            position: 0,
            error_offset: None,
        }
    }

    /// Returns whether the tracker is inside a quoted cell.
    pub(super) fn is_inside(&self) -> bool {
        matches!(self.state, QuoteState::Inside | QuoteState::Escaping)
    }

    /// Returns the offset of the first text that follows a closing quote within a cell, which
    /// indicates a missing or extra quote.
    pub(super) fn error_offset(&self) -> Option<u64> {
        self.error_offset
    }

    fn is_separator(&self, byte: u8) -> bool {
        match self.separator {
            Some(separator) => byte == separator || matches!(byte, b'\n' | b'\r'),
            None => matches!(byte, b'\n' | b'\r' | b',' | b';' | b'\t' | b'|'),
        }
    }

    /// Handles `next`, the byte after a quote inside a quoted cell.
    fn close(&mut self, next: u8, offset: usize) {
        if next == b'"' {
            self.state = QuoteState::Inside;
            return;
        }
        self.state = QuoteState::Outside;
        if !self.is_separator(next) && next != b' ' {
            self.error_offset.get_or_insert(self.position + offset as u64);
        }
    }

    /// Processes all of `bytes`.
    pub(super) fn scan(&mut self, bytes: &[u8]) {
        let mut from = 0;
        if self.state == QuoteState::Closing
            && let Some(next) = bytes.first()
        {
            self.close(*next, 0);
            from = usize::from(self.state == QuoteState::Inside);
        }
        if self.state == QuoteState::Escaping && !bytes.is_empty() {
            (self.state, from) = (QuoteState::Inside, 1);
        }
        while let Some(distance) =
            bytes.get(from..).and_then(|rest| memchr2(b'"', self.escape, rest))
        {
            let offset = from + distance;
            from = offset + 1;
            if bytes.get(offset) != Some(&b'"') {
                if self.state == QuoteState::Inside && from == bytes.len() {
                    self.state = QuoteState::Escaping;
                }
                from += usize::from(self.state == QuoteState::Inside);
                continue;
            }
            if self.state == QuoteState::Outside {
                let before =
                    if offset == 0 { Some(&self.last_byte) } else { bytes.get(offset - 1) };
                if before.is_some_and(|before| self.is_separator(*before)) {
                    self.state = QuoteState::Inside;
                }
                continue;
            }
            match bytes.get(from) {
                None => self.state = QuoteState::Closing,
                Some(next) => {
                    self.close(*next, from);
                    from += usize::from(self.state == QuoteState::Inside);
                }
            }
        }
        self.last_byte = bytes.last().copied().unwrap_or(self.last_byte);
        self.position += bytes.len() as u64;
    }

    /// Like [`QuoteTracker::scan`], but faster for a long text with many quotes.
    pub(super) fn scan_long(&mut self, mut bytes: &[u8]) {
        const SAMPLE_BYTES: usize = 4096;
        const SAMPLE_QUOTES_MIN: usize = 128;
        let sample = bytes.get(..SAMPLE_BYTES).unwrap_or_default();
        let has_many = memchr_iter(b'"', sample).count() >= SAMPLE_QUOTES_MIN;
        let Some(separator) = self.separator.filter(|_| has_many) else { return self.scan(bytes) };
        let escape = if self.escape == b'\\' { Escape::Backslash } else { Escape::Doubled };
        while let Some(row) = self.scan_row(bytes) {
            let skipped = Dialect { separator, has_quotes: true, escape }.skip_cells(&bytes[row..]);
            self.position += skipped as u64;
            self.last_byte = bytes[row + skipped - 1];
            bytes = &bytes[row + skipped..];
        }
    }

    /// Processes `bytes` up to the end of a row. Returns the offset after it, or `None` if no row
    /// ends in `bytes`.
    pub(super) fn scan_row(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut from = 0;
        for newline in memchr_iter(b'\n', bytes) {
            self.scan(bytes.get(from..newline).unwrap_or_default());
            let is_end = !self.is_inside();
            self.scan(b"\n");
            from = newline + 1;
            if is_end {
                return Some(from);
            }
        }
        self.scan(bytes.get(from..).unwrap_or_default());
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the rows, checking that they are the same wherever the text is split in two.
    fn rows(text: &str) -> Vec<String> {
        let expected = rows_split_at(text, 0);
        for split in 1..text.len() {
            assert_eq!(rows_split_at(text, split), expected, "cut at {split}");
        }
        expected
    }

    fn rows_split_at(text: &str, split: usize) -> Vec<String> {
        let mut quotes = QuoteTracker::new(Some(b','), Escape::Backslash);
        let mut rows = vec![String::new()];
        for piece in [&text[..split], &text[split..]] {
            let mut rest = piece;
            while let Some(end) = quotes.scan_row(rest.as_bytes()) {
                rows.last_mut().unwrap().push_str(&rest[..end]);
                rows.push(String::new());
                rest = &rest[end..];
            }
            rows.last_mut().unwrap().push_str(rest);
        }
        rows
    }

    #[test]
    fn quoted_newline_does_not_end_row() {
        assert_eq!(rows("a,\"b\nc\"\"\n\",d\ne"), ["a,\"b\nc\"\"\n\",d\n", "e"]);
        assert_eq!(rows("\"a\\\"\n\\\\\"\nb\\\n"), ["\"a\\\"\n\\\\\"\n", "b\\\n", ""]);
        assert_eq!(
            rows("5\" pipe,x\n\"\"\n\"\"\"\n\"\n"),
            ["5\" pipe,x\n", "\"\"\n", "\"\"\"\n\"\n", ""]
        );
    }

    proptest! {
        #[test]
        fn long_scan_ends_in_the_same_state(
            pieces in prop::collection::vec(
                prop::sample::select(&["\"a\",", "\"b\"\"\n\",", "c,", "\"\"\r\n", "\"d\"\n"][..]),
                1000..1500,
            ),
            strays in prop::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 0..4),
            (escape, cut) in (prop::sample::select(&[Escape::Doubled, Escape::Backslash][..]), 0..8_usize),
        ) {
            let mut text = pieces.concat().into_bytes();
            for (at, is_quote) in strays {
                text.insert(at.index(text.len()), if is_quote { b'"' } else { b'\\' });
            }
            let [mut fast, mut slow] = [(); 2].map(|()| QuoteTracker::new(Some(b','), escape));
            fast.scan_long(&text[..text.len() - cut]);
            slow.scan(&text[..text.len() - cut]);
            prop_assert_eq!(format!("{fast:?}"), format!("{slow:?}"));
        }
    }

    #[test]
    fn text_after_closing_quote_is_error() {
        let fault = |text: &[u8]| {
            let mut quotes = QuoteTracker::new(Some(b','), Escape::Backslash);
            quotes.scan(text);
            quotes.error_offset()
        };
        assert_eq!(fault(b"\"a\"b\n"), Some(3));
        assert_eq!(fault(b"\"a\" ,\"b\"\r\n\"c\"\n"), None);
        assert_eq!(fault(b"1,\"K,2\n2,\"B\",3\n"), Some(10));
    }
}
