//! The test environment: the binary under test, and the small and full forms of a test.
//!
//! `cargo test` runs the small form. `cargo xtask acceptance` selects the full one with
//! `KONTIKI_ACCEPTANCE=full`, and the release binary with `KONTIKI_BINARY`. Measurements are
//! printed as `figure NAME VALUE` lines.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns whether the full form is selected.
pub(crate) fn is_full() -> bool {
    std::env::var_os("KONTIKI_ACCEPTANCE").is_some_and(|form| form == "full")
}

pub(crate) fn scaled<T>(full: T, small: T) -> T {
    if is_full() { full } else { small }
}

/// Returns the path of the binary under test.
pub(crate) fn kontiki() -> PathBuf {
    std::env::var_os("KONTIKI_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_kontiki")), PathBuf::from)
}

pub(crate) fn figure(name: &str, value: impl Display) {
    println!("figure {name} {value}");
}

/// Returns the path of a file in `tests/golden`.
pub(crate) fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

/// Runs a program to completion. Returns whether it succeeded and its combined output, or `None`
/// if it is not installed.
pub(crate) fn run(command: &mut Command) -> Option<(bool, String)> {
    let output = match command.stdin(Stdio::null()).output() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        output => output.expect("run the command"),
    };
    let stdout = [output.stdout, output.stderr].concat();
    Some((output.status.success(), String::from_utf8_lossy(&stdout).into_owned()))
}
