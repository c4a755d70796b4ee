//! Parsing of a command's stderr into counters, status updates and a tail for error messages.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};

use crate::task::Counters;

/// The size of the retained tail, which excludes reporter lines.
const TAIL_BYTES: usize = 4096;

/// The length above which a line is processed in pieces.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The counters and the tail of a command's stderr.
#[derive(Debug, Default)]
pub(super) struct StderrSummary {
    pub(super) counters: Counters,
    tail: VecDeque<u8>,
}

impl StderrSummary {
    /// Reads `stderr` to EOF. Copies all lines to `log`, and passes status updates to `status`.
    pub(super) fn read(
        stderr: impl Read,
        mut log: Option<File>,
        status: impl Fn(&str),
    ) -> StderrSummary {
        let mut summary = StderrSummary::default();
        let mut reader = BufReader::new(stderr);
        let mut line = Vec::new();
        loop {
            line.clear();
            match (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                // Treat a read error as EOF. The exit code still decides the outcome.
                Ok(0) | Err(_) => return summary,
                Ok(_) => {
                    // A log write error, such as a full disk, does not fail the attempt.
                    let _ = log.as_mut().map(|log| log.write_all(&line));
                    summary.process_line(&line, &status);
                }
            }
        }
    }

    fn process_line(&mut self, line: &[u8], status: impl Fn(&str)) {
        if let Some(counter) = line.strip_prefix(b"reporter:counter:")
            && let Some((group, name, amount)) = parse_counter(counter)
        {
            self.counters.add(&group, &name, amount);
        } else if let Some(text) = line.strip_prefix(b"reporter:status:") {
            status(String::from_utf8_lossy(text).trim());
        } else {
            self.tail.extend(line);
            let excess = self.tail.len().saturating_sub(TAIL_BYTES);
            self.tail.drain(..excess);
        }
    }

    /// Returns the tail as text.
    pub(super) fn text(&self) -> String {
        let bytes: Vec<u8> = self.tail.iter().copied().collect();
        String::from_utf8_lossy(&bytes).trim_end().to_owned()
    }
}

/// Parses `GROUP,NAME,AMOUNT`. The name may contain commas.
fn parse_counter(counter: &[u8]) -> Option<(String, String, i64)> {
    let text = String::from_utf8_lossy(counter);
    let (names, amount) = text.trim_end().rsplit_once(',')?;
    let (group, name) = names.split_once(',')?;
    Some((group.to_owned(), name.to_owned(), amount.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_counters_and_status() {
        let statuses = std::cell::RefCell::new(Vec::new());
        let summary = StderrSummary::read(
            &b"reporter:counter:g,n,2\nhello\nreporter:status:half\n\
               reporter:counter:g,n,-5\nreporter:counter:g,a, b,1\nreporter:counter:broken\n"[..],
            None,
            |status| statuses.borrow_mut().push(status.to_owned()),
        );
        assert_eq!(statuses.into_inner(), ["half"]);
        assert_eq!(summary.counters.get("g", "n"), -3);
        assert_eq!(summary.counters.get("g", "a, b"), 1);
        assert_eq!(summary.text(), "hello\nreporter:counter:broken");
    }

    #[test]
    fn keeps_only_tail() {
        let text = format!("{}end", "x".repeat(100_000));
        let summary = StderrSummary::read(text.as_bytes(), None, |_| {});
        assert_eq!(summary.text().len(), TAIL_BYTES);
        assert!(summary.text().ends_with("xend"));
    }
}
