//! An idle store: its clock advances without writes, and an isolated node reports that it is not
//! ready.

use std::time::{Duration, Instant};

use crate::support::{Cluster, TIMEOUT, http, temp_dir, until};

/// Returns whether `/readyz` succeeds, and its text.
fn ready(cluster: &Cluster, node: usize) -> (bool, String) {
    let response = http::get(&cluster.nodes[node].http, "/readyz", TIMEOUT).expect("a response");
    (response.status == 200, response.body.lines().last().unwrap_or_default().to_owned())
}

#[test]
#[ignore = "nightly"]
fn nightly_clock_advances_and_isolated_leader_is_unready() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let start = Instant::now();
    cluster.client(0).text(&["SET", "lock", "v", "PX", "100000"]);
    let written = start.elapsed();
    std::thread::sleep(Duration::from_secs(2));
    for node in 0..3 {
        let min_elapsed = start.elapsed().saturating_sub(written).as_millis() as i64;
        let ttl: i64 = cluster.client(node).text(&["PTTL", "lock"]).parse().expect("a number");
        let max_elapsed = start.elapsed().as_millis() as i64;
        // Allow for millisecond rounding, and for timestamps in transit.
        let expected = 100_000 - max_elapsed - 50..=100_000 - min_elapsed + 50;
        assert!(expected.contains(&ttl), "node {node}: {ttl}, not in {expected:?}");
    }

    let leader = cluster.leader(0, 1);
    until("a ready node", || ready(&cluster, leader).0.then_some(()));
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    others.iter().for_each(|&node| cluster.nodes[node].signal("STOP"));
    let reason = until("a node that is not ready", || {
        let (is_ready, reason) = ready(&cluster, leader);
        (!is_ready).then_some(reason)
    });
    assert!(reason.contains("group 1"), "{reason}");
    until("a warning", || {
        let log = std::fs::read_to_string(dir.join("log")).expect("a log");
        let is_warning =
            |line: &str| line.contains(" WARN ") && line.contains("keys are unavailable");
        log.lines().any(is_warning).then_some(())
    });
    others.iter().for_each(|&node| cluster.nodes[node].signal("CONT"));
    until("a ready node", || ready(&cluster, leader).0.then_some(()));
}
