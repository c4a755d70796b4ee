//! A progress line on stderr, shown only on a terminal.

use std::fmt;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(200);
/// Returns to the start of the line, and erases it.
const CLEAR: &str = "\r\x1b[K";

/// A line that overwrites itself, and is erased on drop.
#[derive(Default)]
pub(crate) struct ProgressLine {
    updated_at: Option<Instant>,
}

impl ProgressLine {
    pub(crate) fn update(&mut self, text: fmt::Arguments<'_>) {
        if self.updated_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            self.updated_at = Some(Instant::now());
            show(text);
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        show(format_args!(""));
    }
}

/// Prints a message on stderr, in place of any progress line.
pub(crate) fn notice(text: fmt::Arguments<'_>) {
    show(format_args!(""));
    let _ = writeln!(stderr(), "{text}");
}

fn show(text: fmt::Arguments<'_>) {
    if stderr().is_terminal() {
        // Progress is optional, so a closed terminal is no error.
        let _ = write!(stderr(), "{CLEAR}{text}");
    }
}
