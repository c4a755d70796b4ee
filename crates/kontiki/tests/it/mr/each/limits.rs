//! `kontiki mr each`: timeouts, slots, and the limits on failures and open files.

use std::fs;
use std::time::Duration;

use kontiki_testkit::process::Process;

use crate::mr::support::cluster::{MrCluster, TIMEOUT};
use crate::mr::support::directory::Directory;
use crate::mr::until;

#[test]
#[ignore = "slow"]
fn timeout_runs_cleanup_and_ends_other_process_groups() {
    // With `set -m`, each background command has its own group. Any survivor holds the pipes open.
    let script = "set -m; case $1 in
        child) trap 'echo cleaned; exit' TERM; sleep 900 & wait;;
        stubborn) trap '' TERM; sleep 900 & wait;;
        orphan) [ -d /proc/self ] || set +m; sleep 900 & ;;
        esac";
    let dir = Directory::with_files(&[("list", "child\nstubborn\norphan\n"), ("run.sh", script)]);
    let each =
        "exec \"$K\" mr each --items list --output out --logs logs -j 3 --timeout 2 -- bash run.sh";
    let mut driver = Process::start(dir.shell(each), &dir.path("driver-log"));
    assert!(!driver.wait(TIMEOUT).success());
    assert_eq!(driver.stderr().matches("timed out").count(), 3, "{}", driver.stderr());
    assert_eq!(dir.read("logs/1.out"), "cleaned\n");
}

#[test]
fn terminal_prompt_fails_the_item() {
    // The kernel sends this signal to a background group that reads from the terminal.
    let each = "echo a | mr each --items - --output out --timeout 60 -- \
                perl -e '$SIG{TTIN} = \"DEFAULT\"; kill \"TTIN\", $$'";
    Directory::with_files(&[]).fail(each, &["input from the terminal"]);
}

#[test]
fn slots_are_exclusive_and_fit_the_limit_on_open_files() {
    let dir = Directory::with_files(&[("list", &"a\n".repeat(30))]);
    let each = "mr each --items list --quiet -j 30";
    let command = "sh -c 'mkdir slot{%} && sleep 0.1 && rmdir slot{%} && echo {%}'";
    assert_eq!(dir.succeed(&format!("ulimit -Sn 64; {each} --output soft -- {command}")).1, "");
    let (slots, warning) =
        dir.succeed(&format!("ulimit -n 100; {each} --output hard -- {command}; mr cat hard"));
    assert!(warning.contains("allows 5 items at a time"), "{warning}");
    assert!(slots.lines().all(|slot| matches!(slot.parse(), Ok(1..=5))), "{slots}");
}

#[test]
fn run_stops_at_the_failure_limit_and_logs_stdout() {
    let dir = Directory::with_files(&[("list", "0\n1\n0\n2\n0\n3\n")]);
    dir.fail(
        "mr each --items list --output out -j 1 --max-failures 2 --logs logs -- sh -c 'echo $1; exit $1' sh",
        &["2 of 6 items failed", "left 2 more unfinished"],
    );
    assert_eq!(dir.succeed("cat logs/*.out").0, "1\n2\n");
}

#[test]
#[ignore = "slow"]
fn workers_keep_files_log_versions_and_stop_at_the_failure_limit() {
    let cluster = MrCluster::start_with(2, 2, Duration::from_secs(30));
    let script = "#!/bin/sh\ncat \"$1\"; echo edited >>\"$1\"; touch \"$2\"\n";
    let dir = Directory::with_files(&[("in/a", "1\n"), ("in/b", "2\n"), ("code/run", script)]);
    let each = format!("mr each --coordinator {}", cluster.url());
    let edit = format!("{each} --input in --output out --code code -- run {{}} {{/}} {{%}}");
    let script = format!(
        "{edit}; ls out/_files; echo 3 >in/b; touch -t 200001010000 in/b; {edit}; mr cat out"
    );
    assert_eq!(dir.succeed(&script).0, "a\nb\n1\n3\n");
    dir.write("list", "invalid\n900\n");
    dir.fail(
        &format!("{each} --items list --output limited --max-failures 1 -- sleep"),
        &["left 1 more"],
    );
}

#[test]
#[ignore = "slow"]
fn slow_item_holds_back_no_other() {
    let cluster = MrCluster::start_with(2, 2, Duration::from_secs(30));
    // Long items fill two waves. While item 1 waits, `-j 2` leaves one slot for the others.
    let list = format!("{}\n", "x".repeat(120_000)).repeat(45);
    let script = "if [ $1 = 1 ]; then until [ -e go ]; do sleep 0.1; done
                  else mkdir lock && sleep 0.01 && rmdir lock; fi";
    for runner in [String::new(), format!("--coordinator {}", cluster.url())] {
        let dir = Directory::with_files(&[("list", &list), ("run.sh", script)]);
        let each = format!(
            "exec \"$K\" mr each --items list --output out -j 2 {runner} -- sh run.sh {{#}}"
        );
        let mut driver = Process::start(dir.shell(&each), &dir.path("driver-log"));
        until("the last item", TIMEOUT, || fs::metadata(dir.path("out/mr-out-45")).ok());
        dir.write("go", "");
        assert!(driver.wait(TIMEOUT).success(), "{}", driver.stderr());
    }
}

#[test]
fn status_numbers_items_and_groups_similar_errors() {
    let cluster = MrCluster::start_with(1, 2, Duration::from_secs(30));
    let dir = Directory::with_files(&[("list", "list\nb\nlist\nd\n")]);
    let remote = format!("--coordinator {}", cluster.url());
    // The second run has only the items 2 and 4, as its tasks 0 and 1.
    for options in [String::new(), format!("{remote} --retries 1")] {
        dir.fail(&format!("mr each {options} --items list --output out -- cat"), &["2 of 4"]);
    }
    let (all, _) = dir.succeed(&format!("mr status {remote}"));
    let job = all.split(' ').nth(1).expect("a job id");
    let (one, _) = dir.succeed(&format!("mr status {remote} {job}"));
    for status in [all, one] {
        for text in ["item 2", "item 4", "similar errors", "on worker"] {
            assert!(status.contains(text), "{text}: {status}");
        }
        assert_eq!(status.matches("errors): user code").count(), 1, "{status}");
        assert!(!status.contains("map "), "{status}");
    }
}
