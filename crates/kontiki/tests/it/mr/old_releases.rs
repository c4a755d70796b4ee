//! The journals and partial outputs that each release left when it was killed.
//!
//! They are in `tests/golden/mapreduce-N.tar.zst`. [`super::chains`] reads the finished outputs.

use std::process::Command;

use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use kontiki_testkit::skip::lacks_procfs;
use serde_json::Value;

use super::support::cluster::TIMEOUT;
use super::support::directory::Directory;
use super::{kontiki, merged_output, sorted, until};
use crate::support::PREVIOUS_VERSION;

/// The first cluster versions whose releases mark unfinished outputs, have `mr each`, write
/// `.output.json`, and commit a job without its driver.
const MARKS_OUTPUTS: u8 = 2;
const HAS_EACH: u8 = 3;
const HAS_DESCRIPTOR: u8 = 4;
const COMMITS_WITHOUT_DRIVER: u8 = 5;

fn input(dir: &Directory) -> Vec<u8> {
    sorted(dir.succeed("cat in/*").0.as_bytes())
}

fn cat(dir: &Directory, output: &str) -> Vec<u8> {
    sorted(dir.succeed(&format!("mr cat {output}")).0.as_bytes())
}

/// Resumes the job whose output is `name`, and waits for its end. Returns the coordinator's address,
/// and the processes.
fn resume(dir: &Directory, name: &str) -> (String, [Process; 2]) {
    let address = free_address().expect("a port").to_string();
    let processes = [
        ("coordinator", format!("--dir {name}-journal --listen {address} --lease 2 --insecure")),
        ("worker", format!("--dir {name}-worker --coordinator {address}")),
    ]
    .map(|(role, arguments)| {
        let mut command = Command::new(kontiki());
        // The journal's paths start with `/proc/self/cwd`.
        command.args(["mr", role]).args(arguments.split(' ')).current_dir(dir.path(""));
        Process::start(command, &dir.path(role))
    });
    let job = until("the job to end", TIMEOUT, || {
        let status = dir.shell(&format!("mr status --json --coordinator {address}")).output();
        let status: Value = serde_json::from_slice(&status.ok()?.stdout).ok()?;
        Some(status["jobs"][0].clone()).filter(|job| job["state"] != "running")
    });
    assert_eq!(job["state"], "done", "{job}");
    assert!(merged_output(&dir.path(name)) == input(dir), "{job}");
    (address, processes)
}

#[test]
#[ignore = "slow"]
fn coordinator_resumes_the_journal_of_every_release() {
    if lacks_procfs() {
        return;
    }
    for version in 1..=PREVIOUS_VERSION {
        println!("version {version}");
        let dir = Directory::of_release(version);
        // One of three reducers has finished.
        assert!(dir.path("running/mr-out-0").exists() && !dir.path("running/mr-out-2").exists());
        resume(&dir, "running");
        if version >= COMMITS_WITHOUT_DRIVER {
            assert!(cat(&dir, "running") == input(&dir));
        }
        if version >= HAS_EACH {
            let (address, _processes) = resume(&dir, "each-running");
            // The next run contacts the coordinator of the killed one, which has moved.
            dir.succeed(&format!(
                r"find each-running -name _running -o -name 'job-*' |
                  xargs sed -i 's/127\.0\.0\.1:[0-9]*/{address}/'"
            ));
            let (_, log) = dir.succeed(
                r#"mr each --input in --output each-running -- sh -c \
                '[ "$2" != 2 ] || [ -z "$HOLD" ] || { touch "$HOLD"; sleep 600; }; cat "$1"' sh {} {/}"#,
            );
            assert!(log.contains("3 of 3 items are done") && !log.contains("warning"), "{log}");
            assert!(cat(&dir, "each-running") == input(&dir));
        }
    }
}

#[test]
fn partial_outputs_of_every_release_are_rejected_until_finished() {
    for version in MARKS_OUTPUTS..=PREVIOUS_VERSION {
        println!("version {version}");
        let dir = Directory::of_release(version);
        dir.fail("mr cat killed", &["killed is not complete"]);
        let rerun = "mr run --mapper cat --reduces 0 --input in --output killed";
        if version >= HAS_DESCRIPTOR {
            dir.succeed(rerun);
            assert!(cat(&dir, "killed") == input(&dir));
        } else {
            // Nothing shows that a job wrote these files, so they are not deleted.
            dir.fail(rerun, &["killed is not empty"]);
        }
        if version >= HAS_EACH {
            dir.fail("mr run wc --input each-failed --output out", &["--allow-partial"]);
            let (_, log) = dir.succeed(
                r#"touch ok; mr each --input in --output each-failed -- sh -c \
                '[ -e ok -o "$1" != in/1 ] && cat "$1"' sh {}"#,
            );
            assert!(log.contains("3 of 3 items are done, 1 of them in this run"), "{log}");
            assert!(cat(&dir, "each-failed") == input(&dir));
        }
    }
}
