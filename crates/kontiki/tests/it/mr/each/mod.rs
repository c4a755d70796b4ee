//! `kontiki mr each`: failures, resumption, and crashes of every kind of process.

mod limits;
mod resume;

use std::fs;
use std::time::Duration;

use kontiki_testkit::process::Process;

use super::support::cluster::{MrCluster, TIMEOUT};
use super::support::directory::Directory;
use super::{scaled, until};

#[test]
fn items_are_arguments_and_never_code() {
    let items = "\u{feff}$(touch bad)\r\n\r\n; touch bad\n'a' \"b\" {} \\n\n";
    let dir = Directory::with_files(&[("list", items), ("in/a b.xlsx", "PK\x03\x04")]);
    let (printed, _) =
        dir.succeed("mr each --items list --output out -- printf '%s:%s\\n' {#} {}; mr cat out");
    assert_eq!(printed, "1:$(touch bad)\n2:; touch bad\n3:'a' \"b\" {} \\n\n");
    assert!(!dir.path("bad").exists());
    dir.fail("mr each --items list --output shell -- sh -c 'echo {}'", &["as an argument"]);
    assert_eq!(dir.succeed("mr each --input in --dry-run -- x {/.}").0, "[\"x\",\"a b\"]\n");
    let from_stdin =
        "printf 'a\\nb\\0' | mr each --items - --null --output null -- echo; mr cat null";
    assert_eq!(dir.succeed(from_stdin).0, "a\nb\n");
}

#[test]
#[ignore = "slow"]
fn failed_items_are_set_aside_and_only_they_run_again() {
    let script = "#!/bin/sh\necho \"$1\" >>\"$LOG\"; echo \"partial $1\"\n\
                  case $1 in bad) echo reason >&2; exit 3;; slow) sleep 600;; esac\n";
    let dir = Directory::with_files(&[("list", "good\nbad\nslow\n"), ("code/bin/run", script)]);
    let each = "mr each --items list --output out --code code --cmdenv LOG=$PWD/log --retries 1 \
                --timeout 2 -- bin/run";
    dir.fail(
        each,
        &["2 of 3 items failed", "item 2: bad", "exit status: 3", "reason", "timed out after 2 s"],
    );
    assert_eq!(dir.read("out/_failed/2"), "bad\n`bin/run` ended with exit status: 3\nreason\n");
    let (printed, warning) = dir.succeed("sort log; rm log; mr cat out");
    assert!(
        printed == "bad\nbad\ngood\nslow\nslow\npartial good\n" && warning.contains("failed"),
        "{printed}"
    );
    dir.fail("mr run wc --input list --output out", &["mr each"]);
    dir.fail("mr each --items list --output out -- echo", &["another command"]);

    dir.write("code/bin/run", "#!/bin/sh\necho \"$1\" | tee -a \"$LOG\"\n");
    dir.write("list", "new\nslow\nbad\ngood\n");
    dir.fail(each, &["--keep-results"]);
    let keep = each.replace("--code", "--keep-results --code");
    let (printed, _) = dir.succeed(&format!("{keep}; {each}; sort log; mr cat out"));
    assert_eq!(printed, "bad\nnew\nslow\npartial good\nbad\nslow\nnew\n");
    assert!(!dir.path("out/_failed").exists());
}

#[test]
#[ignore = "slow"]
fn cluster_respects_the_limit_and_runs_no_backups() {
    let cluster = MrCluster::start_with(2, 2, Duration::from_secs(30));
    let dir = Directory::with_files(&[("list", "0\n0\n0\n0\n0\n0\n0\n0\n0\n2\n")]);
    let each = format!("mr each --items list --coordinator {}", cluster.url());
    dir.succeed(&format!(
        "{each} --output limited -j 1 -- sh -c 'mkdir lock && sleep 0.02 && rmdir lock'"
    ));
    dir.succeed(&format!("{each} --output straggler -- sleep"));
    let job = cluster.await_job();
    assert_eq!((&job["maps"]["attempts"], &job["command"]), (&10.into(), &"sleep".into()));
}

#[test]
#[ignore = "slow"]
fn every_item_has_one_output_whatever_is_killed() {
    let count = scaled(2000, 600);
    let mut cluster = MrCluster::start(3, Duration::from_secs(2));
    let expected: String = (1..=count).map(|item| format!("{item}\n")).collect();
    let dir = Directory::with_files(&[("list", &expected)]);
    let each = format!(
        "exec \"$K\" mr each --items list --output out --coordinator {} -- \
         sh -c 'echo \"$1\" | tee -a log; sleep 0.01' sh",
        cluster.url()
    );
    let start = || Process::start(dir.shell(&each), &dir.path("driver-log"));
    let mut driver = start();
    for round in 1..=6 {
        until("more outputs", TIMEOUT, || {
            assert!(!driver.stderr().contains("error"), "{}", driver.stderr());
            (fs::read_dir(dir.path("out")).ok()?.count() > count * round / 9).then_some(())
        });
        match round % 3 {
            0 => cluster.replace_coordinator(Duration::ZERO),
            1 => cluster.replace_worker(round / 3),
            _ => {
                driver.kill();
                driver = start();
            }
        }
    }
    assert!(driver.wait(TIMEOUT).success(), "{}", driver.stderr());
    assert!(dir.succeed("mr cat out").0 == expected);
    // A kill repeats only the items that were running.
    let runs = dir.read("log").lines().count();
    assert!((count..=count + 6 * 3).contains(&runs), "{runs} runs of {count} items");
}
