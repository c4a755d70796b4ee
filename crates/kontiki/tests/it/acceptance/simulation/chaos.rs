//! `kontiki chaos` runs that retain their histories.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements};
use crate::support::libraries::install_dir;
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;
use kontiki_testkit::shape::Shape;

/// Time allowance for startup, final reads and the checks.
const OVERHEAD: Duration = Duration::from_secs(180);

#[test]
#[ignore = "slow"]
fn five_nodes_with_five_groups_pass() {
    crate::acceptance::check(|context| run(context, Shape::WIDE, parameter("SECONDS", 25)));
}

#[test]
#[ignore = "nightly"]
fn nightly_operator_actions_and_recovery_pass() {
    crate::acceptance::check(|context| {
        let seconds = parameter("SECONDS", 20_u64);
        let output = Program::new(&context.binary)
            .args(["chaos", "--operations", "--seconds", &seconds.to_string(), "--dir", "nodes"])
            .current_dir(&context.scratch)
            .output_with_timeout(Duration::from_secs(seconds) + OVERHEAD)?;
        ensure!(output.contains("\nrecovered from") && output.contains("\npassed: "), "{output}");
        Ok(Measurements::from_iter([("seconds".to_owned(), seconds.into())]))
    });
}

fn run(context: &Context, shape: Shape, seconds: u64) -> Result<Measurements> {
    // Keep the history outside the scratch directory, which is deleted on success.
    let history = install_dir("chaos").join(format!("history-{}.jsonl", shape.groups));
    let dir = context.scratch.join("nodes");
    let output = Program::new(&context.binary)
        .args(["chaos", "--seconds", &seconds.to_string()])
        .args(shape.flags())
        .args([std::ffi::OsStr::new("--history"), history.as_os_str()])
        .args([std::ffi::OsStr::new("--dir"), dir.as_os_str()])
        .current_dir(&context.scratch)
        .output_with_timeout(Duration::from_secs(seconds) + OVERHEAD)?;
    ensure!(output.contains("\npassed: "), "no verdict:\n{output}");
    let operations = std::fs::read_to_string(&history)?.lines().count();
    let line = |prefix: &str| {
        let found = output.lines().find_map(|line| line.strip_prefix(prefix));
        found.unwrap_or_default().to_owned()
    };
    Ok(Measurements::from_iter([
        ("seconds".to_owned(), seconds.into()),
        ("operations_in_history".to_owned(), operations.into()),
        ("transactions".to_owned(), line("strictly serializable: ").into()),
        ("faults".to_owned(), line("faults: ").into()),
        ("operations".to_owned(), line("operations: ").into()),
        ("longest_gap".to_owned(), line("longest time without an answer: ").into()),
    ]))
}
