//! The test environment. The binary under test is the one that Cargo has built for the tests, unless
//! `KONTIKI_BINARY` names another. Measurements are printed as `figure NAME VALUE` lines.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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
