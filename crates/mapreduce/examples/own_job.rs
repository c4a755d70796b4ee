//! An example custom job: finds the longest line for each first word.
//!
//! ```console
//! $ cargo run --release -p kontiki-mapreduce --example own_job -- OUTPUT-DIR INPUT...
//! ```
//!
//! `--help` shows how to run it on worker processes, or on several machines.

use std::process::ExitCode;

use kontiki_mapreduce::api::{Emit, Output, Values};
use kontiki_mapreduce::error::{TaskError, UserError};

/// Emits each line under its first word. Blank lines are counted and skipped.
fn map(line: &[u8], out: &mut dyn Emit) -> Result<(), UserError> {
    match line.split(u8::is_ascii_whitespace).find(|word| !word.is_empty()) {
        Some(word) => out.emit(word, line),
        None => out.count("lines", "without a word", 1),
    }
    Ok(())
}

/// Writes the word and its longest line. Of equally long ones, the first in byte order wins.
fn reduce(word: &[u8], lines: &mut Values<'_>, out: &mut Output<'_>) -> Result<(), TaskError> {
    let mut best = Vec::new();
    // Values are streamed, so only one is in memory at a time.
    while let Some(line) = lines.next()? {
        if (best.len(), line) < (line.len(), &best[..]) {
            best = line.to_vec();
        }
    }
    out.write(word)?;
    out.write(format!(" {} ", best.len()).as_bytes())?;
    out.line(&best)
}

fn main() -> ExitCode {
    kontiki_mapreduce::driver::cancel_on_signals();
    kontiki_mapreduce::driver::main(map, reduce)
}
