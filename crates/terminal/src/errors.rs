//! Errors as the command line reports them.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kontiki_client::Error;

/// The error for a write with an unknown outcome (exit code 3).
#[derive(Debug)]
pub struct UnknownOutcome(String);

impl std::fmt::Display for UnknownOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UnknownOutcome {}

/// Formats an error and its causes, skipping causes that an earlier message already includes.
/// Hints follow the last cause, the innermost first.
pub fn error_chain(error: &anyhow::Error) -> String {
    let (mut text, mut hints) = (String::new(), String::new());
    for cause in error.chain() {
        let cause = cause.to_string();
        let (cause, hint) = cause.split_at(cause.find("\nhint: ").unwrap_or(cause.len()));
        if text.is_empty() {
            text.push_str(cause);
        } else if !text.contains(cause) {
            text = format!("{text}: {cause}");
        }
        if !hints.contains(hint) {
            hints.insert_str(0, hint);
        }
    }
    text + &hints
}

/// Converts a client error, so that an unknown outcome gets its own exit code.
pub fn client_error(error: Error) -> anyhow::Error {
    match &error {
        Error::Unknown { .. } => UnknownOutcome(error.to_string()).into(),
        _ => error.into(),
    }
}

/// Fails if an output file lies in no directory, before a run whose result that would cost.
pub fn check_outputs(files: &[&Option<PathBuf>]) -> Result<()> {
    for file in files.iter().filter_map(|file| file.as_deref()) {
        let has_parent = file.parent().is_some_and(|dir| Path::new(".").join(dir).is_dir());
        ensure!(has_parent, "cannot write {}: its directory does not exist", file.display());
        ensure!(!file.is_dir(), "cannot write {}: it is a directory", file.display());
    }
    Ok(())
}
