//! Reporting of skipped tests, which the test harness would otherwise show as passed.

use std::io::Write;

/// Reports the current test as skipped because a program is missing.
///
/// # Panics
/// Panics if `CI` is `true`, since CI installs all programs.
pub fn skipped(reason: &str) {
    assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{reason}");
    report_skip(reason);
}

/// Reports the current test as skipped, even in CI.
pub fn report_skip(reason: &str) {
    // Unlike `eprintln!`, this bypasses the harness, which hides a passing test's output.
    let thread = std::thread::current();
    let _ = writeln!(std::io::stderr(), "SKIPPED {}: {reason}", thread.name().unwrap_or_default());
}
