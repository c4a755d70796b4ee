//! An idle store: its clock advances without writes, and an isolated node reports that it is not
//! ready.

use std::time::{Duration, Instant};

use kontiki_testkit::http;

use crate::support::{Cluster, LIMIT, folder, until};

/// Returns whether `/readyz` succeeds, and its text.
fn ready(cluster: &Cluster, node: usize) -> (bool, String) {
    let response = http::get(&cluster.nodes[node].http, "/readyz", LIMIT).expect("a response");
    (response.status == 200, response.body.lines().last().unwrap_or_default().to_owned())
}

#[test]
fn time_goes_on_and_a_cut_off_leader_says_so() {
    let (_root, dir) = folder();
    let cluster = Cluster::up(&dir, 1);
    let begun = Instant::now();
    cluster.client(0).text(&["SET", "lock", "v", "PX", "100000"]);
    let written = begun.elapsed();
    std::thread::sleep(Duration::from_secs(2));
    for node in 0..3 {
        let least = begun.elapsed().saturating_sub(written).as_millis() as i64;
        let left: i64 = cluster.client(node).text(&["PTTL", "lock"]).parse().expect("a number");
        let most = begun.elapsed().as_millis() as i64;
        // Allow for millisecond rounding, and for timestamps in transit.
        let expected = 100_000 - most - 50..=100_000 - least + 50;
        assert!(expected.contains(&left), "node {node}: {left}, not in {expected:?}");
    }

    let leader = cluster.leader(0, 1);
    until("a ready node", || ready(&cluster, leader).0.then_some(()));
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    others.iter().for_each(|&node| cluster.nodes[node].signal("STOP"));
    let why = until("a node that is not ready", || {
        let (is_ready, why) = ready(&cluster, leader);
        (!is_ready).then_some(why)
    });
    assert!(why.contains("group 1"), "{why}");
    until("a warning", || {
        let log = std::fs::read_to_string(dir.join("log")).expect("a log");
        let told = |line: &str| line.contains(" WARN ") && line.contains("keys are unavailable");
        log.lines().any(told).then_some(())
    });
    others.iter().for_each(|&node| cluster.nodes[node].signal("CONT"));
    until("a ready node", || ready(&cluster, leader).0.then_some(()));
}
