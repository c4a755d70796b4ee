//! A `kontiki chaos` run that retains its history.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements};
use crate::support::libraries::install_dir;
use kontiki_testkit::program::Program;

/// Time allowance for startup, final reads and the linearizability check.
const OVERHEAD: Duration = Duration::from_secs(180);

#[test]
#[ignore = "slow"]
fn history_is_linearizable() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let seconds = context.scaled(600, 25);
    // Keep the history outside the scratch directory, which is deleted on success.
    let history = install_dir("chaos").join("history.jsonl");
    let dir = context.scratch.join("nodes");
    let output = Program::new(&context.binary)
        .args(["chaos", "--seconds", &seconds.to_string()])
        .args([std::ffi::OsStr::new("--history"), history.as_os_str()])
        .args([std::ffi::OsStr::new("--dir"), dir.as_os_str()])
        .current_dir(&context.scratch)
        .output_with_timeout(Duration::from_secs(seconds) + OVERHEAD)?;
    ensure!(output.contains("\nlinearizable: "), "no verdict:\n{output}");
    let operations = std::fs::read_to_string(&history)?.lines().count();
    let line = |prefix: &str| {
        let found = output.lines().find_map(|line| line.strip_prefix(prefix));
        found.unwrap_or_default().to_owned()
    };
    Ok(Measurements::from_iter([
        ("seconds".to_owned(), seconds.into()),
        ("operations_in_history".to_owned(), operations.into()),
        ("faults".to_owned(), line("faults: ").into()),
        ("operations".to_owned(), line("operations: ").into()),
        ("longest_gap".to_owned(), line("longest time without an answer: ").into()),
    ]))
}
