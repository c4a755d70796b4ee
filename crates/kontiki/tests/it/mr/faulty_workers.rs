//! Workers that fail every task, items that kill workers, and jobs without workers.

use std::time::Duration;

use kontiki_testkit::process::Process;

use super::support::cluster::{MrCluster, TIMEOUT};
use super::support::directory::Directory;
use super::until;

const LEASE: Duration = Duration::from_secs(30);

#[test]
fn retries_move_to_another_worker_and_failures_show() {
    let cluster = MrCluster::start(2, LEASE);
    // The worker that runs the first item fails all of its items.
    let script = "ln -s $PPID faulty; [ $(readlink faulty) != $PPID ] && [ $1 != bad ] && echo $1";
    let dir = Directory::with_files(&[("list", "1\n2\n3\n4\n5\n6\nbad\n"), ("run", script)]);
    let url = cluster.url();
    let status = || dir.succeed(&format!("mr status --coordinator {url}")).0;
    until("two workers", TIMEOUT, || (status().lines().count() == 2).then_some(()));
    dir.fail(
        &format!("mr each --items list --output out --coordinator {url} --retries 1 -- sh run"),
        &["1 of 7 items failed", "on worker ", "(127.0.0.1:"],
    );
    assert_eq!(dir.succeed("mr cat out").0, "1\n2\n3\n4\n5\n6\n");
    let status = status();
    for expected in ["each  failed", "6/7 done", "1 of 7 items failed"] {
        assert!(status.contains(expected), "{status}");
    }
}

#[test]
#[ignore = "slow"]
fn wait_is_explained_and_an_item_that_kills_workers_is_set_aside() {
    let mut cluster = MrCluster::start_with(0, 2, LEASE);
    let script = "[ $1 != heavy ] || { echo >>runs; while kill -0 $PPID; do sleep 0.1; done; }";
    let dir = Directory::with_files(&[("list", "1\nheavy\n3\n"), ("run", script), ("runs", "")]);
    let url = cluster.url();
    let each =
        format!("exec \"$K\" mr each --items list --output out --coordinator {url} -- sh run");
    let mut driver = Process::start(dir.shell(&each), &dir.path("driver-log"));
    until("a warning", TIMEOUT, || driver.stderr().contains("has no workers").then_some(()));
    cluster.add_worker();
    for runs in 1..=4 {
        until("the item to run", TIMEOUT, || (dir.read("runs").len() == runs).then_some(()));
        cluster.replace_worker(0);
    }
    assert!(!driver.wait(TIMEOUT).success());
    assert!(driver.stderr().contains("1 of 3 items failed"), "{}", driver.stderr());
    assert!(dir.read("out/_failed/2").contains("its worker died"));
}
