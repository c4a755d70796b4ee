//! Unmodified Redis applications: queues, locks, caches, rate limiters and sockets.
//!
//! `tests/clients/apps/run.py` installs the libraries and runs one program for each. Its constant
//! `KONTIKI_HAS` lists the supported command families, and programs that need others are skipped.
//! A round-robin proxy spreads each program's connections over all nodes, each of which lacks
//! some groups.

use std::process::{Command, Stdio};

use kontiki_testkit::shape::Shape;
use kontiki_testkit::skip::skipped;

use crate::support::libraries::{Store, install_dir, scripts_dir};

/// The exit code of `run.py` if it cannot install the libraries.
const CANNOT_INSTALL: i32 = 3;

#[test]
#[ignore = "slow"]
fn stock_applications_run_unchanged() {
    let store = Store::with_shape(Shape::WIDE.or_selected(), "64MiB");
    let mut command = Command::new("python3");
    command.arg(scripts_dir().join("apps/run.py")).arg("--home").arg(install_dir("client-apps"));
    command.args(["--kontiki", "--jobs", "50"]);
    command.args(store.ports.iter().map(|port| format!("redis://127.0.0.1:{port}")));
    let output = match command.stdin(Stdio::null()).output() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return skipped("python3 is not installed");
        }
        output => output.expect("run the command"),
    };
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => print!("{stdout}"),
        Some(CANNOT_INSTALL) => skipped(&format!("{stdout}{stderr}")),
        _ => panic!("{stdout}{stderr}"),
    }
}
