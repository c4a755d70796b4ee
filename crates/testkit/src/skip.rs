//! Reporting of skipped tests, which the test harness would otherwise show as passed.

use std::fs::File;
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

/// Reports the current test as skipped, even in CI. The line goes to stderr, and is appended to the
/// file that `KONTIKI_SKIP_LOG` names, if any.
///
/// # Panics
/// Panics if that file cannot be written.
pub fn report_skip(reason: &str) {
    let (thread, reason) = (std::thread::current(), reason.trim().replace('\n', " "));
    let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or_default());
    // Unlike `eprintln!`, this bypasses the harness, which hides a passing test's output.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("KONTIKI_SKIP_LOG").filter(|path| !path.is_empty()) {
        // A single write keeps the lines of concurrent tests whole.
        let log = File::options().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes())).expect("append to KONTIKI_SKIP_LOG");
    }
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
