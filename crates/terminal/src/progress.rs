//! A progress line on stderr, shown only on a terminal.

use std::fmt;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(200);
/// Returns to the start of the line, and erases it.
const CLEAR: &str = "\r\x1b[K";

/// A line that overwrites itself, and is erased on drop.
#[derive(Default)]
pub struct ProgressLine {
    updated_at: Option<Instant>,
}

impl ProgressLine {
    /// Shows `text`, unless the last update was too recent.
    pub fn update(&mut self, text: fmt::Arguments<'_>) {
        if self.updated_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            self.updated_at = Some(Instant::now());
            show_progress(text);
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        show_progress(format_args!(""));
    }
}

/// Prints a message on stderr, in place of any progress line.
pub fn notice(text: fmt::Arguments<'_>) {
    show_progress(format_args!(""));
    print_stderr(text);
}

/// Prints a line to stderr. Unlike `eprintln!`, it does not panic if stderr is a file on a full
/// disk.
pub fn print_stderr(line: fmt::Arguments<'_>) {
    let _ = writeln!(stderr(), "{line}");
}

/// Overwrites the progress line, if stderr is a terminal.
pub fn show_progress(text: fmt::Arguments<'_>) {
    if stderr().is_terminal() {
        // Progress is optional, so a closed terminal is no error.
        let _ = write!(stderr(), "{CLEAR}{text}");
    }
}
