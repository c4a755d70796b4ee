//! CLI behaviour when stdout is closed early.

use std::process::{Command, Stdio};

use crate::support::kontiki;

/// Simulates `kontiki … | head` after `head` has exited.
#[test]
fn a_command_whose_output_nobody_reads_ends_without_a_word() {
    let mut command = Command::new(kontiki());
    command.args(["config", "--defaults"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(output.status.success());
}
