//! Reporting of skipped tests, which the test harness would otherwise show as passed.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};

use crate::procfs;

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

/// Returns whether the system lacks `/proc`, and if so reports the current test as skipped.
#[must_use]
pub fn lacks_procfs() -> bool {
    if !procfs::IS_AVAILABLE {
        report_skip("needs /proc");
    }
    !procfs::IS_AVAILABLE
}

/// Returns whether the system lacks loopback addresses besides 127.0.0.1, as macOS does by default,
/// and if so reports the current test as skipped.
#[must_use]
pub fn lacks_loopback_aliases() -> bool {
    let is_lacking = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), 0)).is_err();
    if is_lacking {
        report_skip("needs loopback aliases; see CONTRIBUTING.md");
    }
    is_lacking
}
