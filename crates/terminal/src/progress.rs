//! The progress display of all commands, on stderr.

use std::fmt;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(200);
/// The width of a bar, in characters.
const BAR_WIDTH: usize = 30;
/// Returns to the start of the line, and erases it.
const CLEAR: &str = "\r\x1b[K";

/// The progress that is reported if stderr is a file or a pipe.
#[derive(Clone, Copy, Debug)]
pub enum ProgressLog {
    /// None.
    Never,
    /// A line each time that this interval has passed.
    Every(Duration),
    /// A line each time that the text changes.
    Changes,
}

/// A line that overwrites itself on a terminal, and is erased on drop.
pub struct ProgressLine {
    is_terminal: bool,
    log: ProgressLog,
    created_at: Instant,
    updated_at: Option<Instant>,
    last_text: String,
}

impl Default for ProgressLine {
    /// Returns a line that appears only on a terminal.
    fn default() -> Self {
        Self::new(ProgressLog::Never)
    }
}

impl ProgressLine {
    /// Returns a line that falls back to `log` without a terminal.
    pub fn new(log: ProgressLog) -> Self {
        let (is_terminal, created_at) = (stderr().is_terminal(), Instant::now());
        Self { is_terminal, log, created_at, updated_at: None, last_text: String::new() }
    }

    /// Shows `text`, unless the last update was too recent.
    pub fn update(&mut self, text: fmt::Arguments<'_>) {
        let is_due = match self.log {
            _ if self.is_terminal => self.updated_at.is_none_or(|at| at.elapsed() >= INTERVAL),
            ProgressLog::Never => false,
            ProgressLog::Every(interval) => {
                self.updated_at.unwrap_or(self.created_at).elapsed() >= interval
            }
            ProgressLog::Changes => {
                std::mem::replace(&mut self.last_text, text.to_string()) != self.last_text
            }
        };
        if is_due {
            self.updated_at = Some(Instant::now());
            if self.is_terminal { show_progress(text) } else { print_stderr(text) }
        }
    }

    /// Like [`ProgressLine::update`], with a bar before the text on a terminal.
    pub fn update_with_bar(&mut self, percent: u64, text: &str) {
        let done = "#".repeat(percent.min(100) as usize * BAR_WIDTH / 100);
        match self.is_terminal {
            true => self.update(format_args!("[{done:.<BAR_WIDTH$}] {text}")),
            false => self.update(format_args!("{text}")),
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.updated_at.is_some() {
            show_progress(format_args!(""));
        }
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
