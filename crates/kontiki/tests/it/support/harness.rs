//! The small and full forms of a test.
//!
//! `cargo test` runs the small form. `cargo xtask acceptance` selects the full one with
//! `KONTIKI_ACCEPTANCE=full`, and the release binary with `KONTIKI_BINARY`. Measurements are
//! printed as `figure NAME VALUE` lines.

use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;

/// Returns whether the full form is selected.
pub(crate) fn is_full() -> bool {
    std::env::var_os("KONTIKI_ACCEPTANCE").is_some_and(|form| form == "full")
}

pub(crate) fn amount<T>(full: T, small: T) -> T {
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

/// Reports a test as skipped because a program is missing. Panics in CI, which installs them all.
pub(crate) fn skipped(why: &str) {
    assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{why}");
    report_skip(why);
}

/// Reports a skip. Unlike `eprintln!`, this bypasses the harness, which hides a passing test's output.
pub(crate) fn report_skip(why: &str) {
    let thread = std::thread::current();
    let _ = writeln!(std::io::stderr(), "SKIPPED {}: {why}", thread.name().unwrap_or_default());
}
