//! CLI behaviour when stdout is closed early.

use std::process::{Command, Stdio};

use crate::support::kontiki;

/// Simulates `kontiki … | head` after `head` has exited.
#[test]
fn exits_quietly_on_closed_stdout() {
    let mut command = Command::new(kontiki());
    command.args(["config", "--defaults"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("spawn the process");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("wait for the process");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(output.status.success());
}
