use kontiki_routing::{FIRST_GROUP, GroupPlacement, NodeInfo};

use super::*;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

fn at(seconds: u64) -> Instant {
    Instant((seconds + 1) * 1_000_000)
}

/// Builds a routing table with the given leaders for groups 1, 2, ...; 0 means no leader.
fn routing_table(leaders: &[u64]) -> RoutingTable {
    let nodes = [ONE, TWO, THREE];
    let groups = leaders.iter().enumerate().map(|(at, &leader)| {
        let leader = Some(NodeId(leader)).filter(|leader| leader.0 > 0);
        (GroupId(FIRST_GROUP.0 + at as u32), GroupPlacement { leader, nodes: nodes.to_vec() })
    });
    let info = |id| (id, (NodeInfo { id, ..NodeInfo::default() }, true));
    RoutingTable {
        groups: groups.collect(),
        nodes: nodes.map(info).into(),
        ..RoutingTable::default()
    }
}

/// Polls once per second, like the event loop, and returns the logged lines with their times.
fn poll_seconds(
    log: &mut EventLog,
    seconds: std::ops::Range<u64>,
    routing: &RoutingTable,
    ahead: Option<i64>,
) -> Vec<(u64, String)> {
    let lines = |second| {
        let logged = log.poll(routing, ahead, at(second));
        logged.into_iter().map(move |line| (second, line)).collect::<Vec<_>>()
    };
    seconds.flat_map(lines).collect()
}

#[test]
fn normal_operation_logs_nothing() {
    let mut log = EventLog::default();
    // The other nodes start a little later, and leaders are then rebalanced.
    log.record_peer_event(PeerEvent::Disconnected(TWO, "refused".to_owned()), at(0));
    assert_eq!(poll_seconds(&mut log, 0..4, &routing_table(&[0]), None), []);
    log.record_peer_event(PeerEvent::Connected(TWO), at(4));
    assert_eq!(poll_seconds(&mut log, 4..8, &routing_table(&[2]), Some(-3)), []);
    assert_eq!(poll_seconds(&mut log, 8..86_400, &routing_table(&[1]), Some(40)), []);
}

#[test]
fn logs_cluster_that_does_not_form() {
    let mut log = EventLog::default();
    let lines = poll_seconds(&mut log, 0..100, &routing_table(&[0]), None);
    let line = "some keys are unavailable through this node: no leader is known for group 1";
    assert_eq!(lines, [(15, line.to_owned())]);
}

#[test]
fn logs_outage_hourly_and_on_recovery() {
    let mut log = EventLog::default();
    poll_seconds(&mut log, 0..20, &routing_table(&[1]), None);
    let lines = poll_seconds(&mut log, 20..4_000, &routing_table(&[0]), None);
    assert_eq!(lines.iter().map(|(second, _)| *second).collect::<Vec<_>>(), [23, 3_623]);
    assert!(lines[1].1.ends_with(", for 3603 s"), "{lines:?}");
    let lines = poll_seconds(&mut log, 4_000..5_000, &routing_table(&[1]), None);
    let line = "all keys are available through this node again, after 3980 s";
    assert_eq!(lines, [(4_002, line.to_owned())]);
    // A slow election is not an outage.
    assert_eq!(poll_seconds(&mut log, 5_000..5_003, &routing_table(&[0]), None), []);
    assert_eq!(poll_seconds(&mut log, 5_003..6_000, &routing_table(&[1]), None), []);
}

#[test]
fn flapping_condition_is_damped() {
    let mut log = EventLog::default();
    poll_seconds(&mut log, 0..20, &routing_table(&[1]), None);
    let mut lines = Vec::new();
    for cycle in 0..4_320 {
        let start = 20 + cycle * 20;
        lines.extend(poll_seconds(&mut log, start..start + 10, &routing_table(&[0]), None));
        lines.extend(poll_seconds(
            &mut log,
            start + 10..start + 20,
            &routing_table(&[2 + cycle % 2]),
            None,
        ));
    }
    let keys = lines.iter().filter(|(_, line)| line.contains("keys")).count();
    assert!((3..40).contains(&keys), "{keys} lines in a day: {lines:#?}");
    let elections = lines.len() - keys;
    assert!((3..200).contains(&elections), "{elections} lines in a day");
}

#[test]
fn leader_changes_share_one_line() {
    let mut log = EventLog::default();
    poll_seconds(&mut log, 0..20, &routing_table(&[1, 1, 2]), None);
    let lines = poll_seconds(&mut log, 20..40, &routing_table(&[3, 1, 2]), None);
    assert_eq!(lines, [(20, "leader changed: node 3 leads group 1, previously node 1".to_owned())]);
    let lines = poll_seconds(&mut log, 40..60, &routing_table(&[2, 2, 3]), None);
    let line = "leader changed in 3 groups: node 2 leads 2 of them, node 3 leads 1 of them";
    assert_eq!(lines, [(40, line.to_owned())]);
}

#[test]
fn logs_rejected_and_unreachable_peers() {
    let mut log = EventLog::default();
    let healthy = routing_table(&[1]);
    let refused = |why: &str| PeerEvent::Refused(THREE, why.to_owned());
    let mut lines = Vec::new();
    for second in 0..100 {
        if second % 10 == 0 {
            log.record_peer_event(refused("another cluster"), at(second));
        }
        lines.extend(poll_seconds(&mut log, second..second + 1, &healthy, None));
    }
    let line = "rejecting a peer that claims to be node 3: another cluster";
    assert_eq!(lines, [(0, line.to_owned())]);
    let lines = poll_seconds(&mut log, 100..200, &healthy, None);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].1.starts_with("no longer rejecting a peer that claims to be node 3"));

    log.record_peer_event(PeerEvent::RefusedBy(TWO, "wrong credentials".to_owned()), at(200));
    let line = "node 2 rejects this node: wrong credentials".to_owned();
    assert_eq!(poll_seconds(&mut log, 200..300, &healthy, None), [(200, line)]);
    log.record_peer_event(PeerEvent::Connected(TWO), at(300));
    assert_eq!(poll_seconds(&mut log, 300..400, &healthy, None).len(), 1);

    log.record_peer_event(PeerEvent::Disconnected(TWO, "invalid certificate".to_owned()), at(400));
    let line = "node 2 is unreachable: invalid certificate".to_owned();
    assert_eq!(poll_seconds(&mut log, 400..500, &healthy, None), [(405, line)]);
    // The node is removed from the cluster.
    log.forget(TWO);
    assert_eq!(poll_seconds(&mut log, 500..5_000, &healthy, None), []);
}

#[test]
fn logs_clock_skew() {
    let mut log = EventLog::default();
    let healthy = routing_table(&[1]);
    assert_eq!(poll_seconds(&mut log, 0..100, &healthy, Some(4_999)), []);
    let day = 86_400_000;
    let lines = poll_seconds(&mut log, 100..200, &healthy, Some(-day));
    let line = "this node's clock is 86400 s behind the clocks of most nodes".to_owned();
    assert_eq!(lines, [(110, line)]);
    assert_eq!(poll_seconds(&mut log, 200..300, &healthy, None).len(), 1);
    // Stale clock samples after this node was paused.
    assert_eq!(poll_seconds(&mut log, 300..305, &healthy, Some(day)), []);
}

#[test]
fn rejected_peers_are_bounded() {
    let mut log = EventLog::default();
    for node in 0..1_000 {
        log.record_peer_event(PeerEvent::Refused(NodeId(node), "unknown".to_owned()), at(0));
    }
    assert_eq!(log.poll(&routing_table(&[1]), None, at(0)).len(), REJECTED_PEERS_MAX);
}
