//! Quiescence: its preconditions, wake-ups, and interaction with the rest of the protocol.

use kontiki_raft::{AppendResult, Body, Config, Lease, Role};
use kontiki_types::{Index, Instant, NodeId};

use crate::cluster::{Cluster, isolate, log_id, ms, n};

fn quiescent(nodes: &[u64], voters: &[u64]) -> Cluster {
    let mut cluster = idle(nodes, voters, |_| {});
    assert_quiescent(&mut cluster, voters);
    cluster
}

/// Returns a group led by node 1 that has been idle for a second.
fn idle(nodes: &[u64], voters: &[u64], configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::with(nodes, voters, |config| {
        config.quiesce_after = Some(ms(200));
        configure(config);
    });
    elect_and_idle(&mut cluster);
    cluster
}

fn elect_and_idle(cluster: &mut Cluster) {
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.run_all(ms(1_000));
}

fn assert_quiescent(cluster: &mut Cluster, nodes: &[u64]) {
    for &node in nodes {
        assert!(cluster.raft(node).is_quiescent(), "n{node} is awake");
        assert!(cluster.status(node).quiet);
    }
    assert_eq!(cluster.next_deadline(), Some(Instant::MAX), "a timer is set");
    assert!(cluster.net.is_empty(), "a message is in flight");
}

#[test]
fn disabled_by_default() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run_all(ms(60_000));
    assert!(!cluster.raft(1).is_quiescent());
    assert!(cluster.next_deadline() < Some(Instant::MAX));
}

#[test]
fn idle_group_sends_nothing() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let before = cluster.trace.len();
    cluster.run_all(ms(3_600_000));
    assert_eq!(cluster.trace.len(), before);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
}

#[test]
fn waits_for_idle_timeout() {
    let mut cluster = idle(&[1, 2, 3], &[1, 2, 3], |config| config.quiesce_after = Some(ms(1_500)));
    assert!(!cluster.raft(1).is_quiescent() && !cluster.raft(2).is_quiescent());
    cluster.run_all(ms(600));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn single_node_quiesces() {
    quiescent(&[1], &[1]);
}

#[test]
fn unreachable_learner_prevents_quiescence() {
    let mut cluster = quiescent(&[1, 2, 3, 4], &[1, 2, 3]);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run(ms(2_000), isolate(4));
    assert!(!cluster.raft(1).is_quiescent());
    cluster.run_all(ms(1_000));
    assert_quiescent(&mut cluster, &[1, 2, 3, 4]);
}

#[test]
fn unreachable_voter_prevents_quiescence() {
    let mut cluster = idle(&[1, 2, 3], &[1, 2, 3], |config| config.quiesce_after = Some(ms(1_500)));
    cluster.run(ms(60_000), isolate(3));
    assert!(!cluster.raft(1).is_quiescent() && !cluster.raft(2).is_quiescent());
}

#[test]
fn proposal_wakes_group() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let id = cluster.propose(1, "b");
    cluster.deliver_all();
    for node in 1..=3 {
        assert!(!cluster.raft(node).is_quiescent());
        assert_eq!(cluster.status(node).commit, id.index);
    }
    cluster.run_all(ms(1_000));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn lost_waking_append_is_resent() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let id = cluster.propose(1, "b");
    cluster.net.clear();
    cluster.run_all(ms(100));
    assert_eq!(cluster.status(3).commit, id.index);
}

#[test]
fn read_after_quiescence_needs_quorum() {
    for lease in [None, Some(Lease { drift_ppm: 0 })] {
        let mut cluster = idle(&[1, 2, 3], &[1, 2, 3], |config| config.lease = lease);
        assert_quiescent(&mut cluster, &[1, 2, 3]);
        cluster.read(1, 7);
        assert!(cluster.node(1).reads.is_empty(), "served without a round");
        cluster.deliver(isolate(1));
        assert!(cluster.node(1).reads.is_empty(), "served without a quorum");
        cluster.run_all(ms(100));
        assert_eq!(cluster.node(1).reads, [(7, Some(Index(2)))], "confirmed by the next round");
    }
}

/// A lease needs a quorum-acknowledged heartbeat, so a quiescent leader has none.
#[test]
fn quiescent_leader_holds_no_lease() {
    let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| {
        config.quiesce_after = Some(ms(200));
        config.lease = Some(Lease { drift_ppm: 0 });
    });
    cluster.elect(1);
    while !cluster.raft(1).is_quiescent() {
        cluster.run_all(ms(1));
    }
    let now = cluster.now;
    assert!(!cluster.raft(1).holds_lease(now));
    cluster.raft(1).wake(now);
    assert!(!cluster.raft(1).holds_lease(now));
    cluster.run_all(ms(100));
    let now = cluster.now;
    assert!(cluster.raft(1).holds_lease(now));
}

#[test]
fn follower_read_wakes_leader() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.read(3, 7);
    assert!(!cluster.raft(3).is_quiescent());
    cluster.deliver_all();
    assert_eq!(cluster.node(3).reads, [(7, Some(Index(2)))]);
    assert!(!cluster.raft(1).is_quiescent());
}

#[test]
fn read_detects_dead_leader() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.crash_node(1);
    // This loop runs without the failure detector.
    cluster.read(3, 7);
    for _ in 0..20 {
        cluster.deliver_all();
        let next = cluster.next_deadline().unwrap();
        cluster.now = cluster.now.max(next);
        (0..3).for_each(|position| cluster.tick_at(position));
    }
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)));
}

#[test]
fn mismatched_follower_stays_awake() {
    let wrong = [
        (log_id(3, 1), 2), // A longer log.
        (log_id(2, 2), 2), // A conflicting log.
        (log_id(1, 1), 1), // A shorter log.
        (log_id(2, 1), 1), // Not fully committed.
        (log_id(2, 1), 3),
    ];
    for (last, commit) in wrong {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        cluster.elect(1);
        cluster.propose(1, "a");
        cluster.deliver_all();
        let body = Body::Quiesce { session: 1, last, commit: Index(commit), round: 9 };
        let replies = cluster.inject(1, 2, 1, body);
        assert!(
            matches!(replies[..], [ref reply] if matches!(reply.body, Body::HeartbeatReply { .. }))
        );
        assert!(!cluster.raft(2).is_quiescent(), "{last} {commit}");
        assert!(cluster.raft(2).next_deadline() < Instant::MAX);
    }
}

#[test]
fn mismatched_quiesce_wakes_follower() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let body = Body::Quiesce { session: 1, last: log_id(3, 1), commit: Index(3), round: 99 };
    cluster.inject(1, 2, 1, body);
    assert!(!cluster.raft(2).is_quiescent());
}

#[test]
fn unsynced_follower_stays_awake() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    let last = cluster.propose(1, "a");
    cluster.deliver_all();
    cluster.persist_all(1);
    cluster.persist_all(3);
    cluster.deliver_all();
    let body = Body::Quiesce { session: 1, last, commit: last.index, round: 9 };
    let replies = cluster.inject(1, 2, 1, body);
    assert!(
        matches!(replies[..], [ref reply] if matches!(reply.body, Body::HeartbeatReply { .. }))
    );
    assert!(!cluster.raft(2).is_quiescent());
}

#[test]
fn awake_follower_keeps_group_awake() {
    let mut cluster = idle(&[1, 2, 3], &[1, 2, 3], |config| config.quiesce_after = Some(ms(1_500)));
    let now = cluster.now;
    cluster.raft(3).keep_awake(now, true);
    cluster.run_all(ms(60_000));
    assert!((1..=3).all(|node| !cluster.raft(node).is_quiescent()));
    assert_eq!(cluster.status(1).term.0, 1);
    let now = cluster.now;
    cluster.raft(3).keep_awake(now, false);
    cluster.run_all(ms(3_000));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn keep_awake_wakes_group() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let now = cluster.now;
    cluster.raft(2).keep_awake(now, true);
    let position = cluster.position_of(n(2));
    cluster.drain(position);
    cluster.run_all(ms(10_000));
    assert!(!cluster.raft(1).is_quiescent());
    assert_eq!((cluster.leader(), cluster.status(1).term.0), (Some(n(1)), 1));
}

#[test]
fn leader_down_triggers_election() {
    for seed in 1..40 {
        let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| {
            config.quiesce_after = Some(ms(200));
        })
        .seed(seed);
        elect_and_idle(&mut cluster);
        assert_quiescent(&mut cluster, &[1, 2, 3]);
        cluster.crash_node(1);
        let start = cluster.now;
        // `run` reports the silent node.
        while cluster.leader().is_none_or(|leader| leader == n(1)) {
            cluster.run_all(ms(1));
            assert!(cluster.now.since(start) < ms(400), "no leader");
        }
    }
}

#[test]
fn crash_is_unnoticed_without_failure_detector() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.crash_node(1);
    assert_eq!(cluster.next_deadline(), Some(Instant::MAX));
}

#[test]
fn false_alarm_keeps_leader() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    for node in [2, 3] {
        let now = cluster.now;
        cluster.raft(node).peer_down(now, n(1));
        let position = cluster.position_of(n(node));
        cluster.drain(position);
    }
    assert!(cluster.next_deadline() < Some(Instant::MAX));
    cluster.run_all(ms(3_000));
    assert_eq!((cluster.leader(), cluster.status(1).term.0), (Some(n(1)), 1));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn follower_down_does_not_wake() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let now = cluster.now;
    cluster.raft(2).peer_down(now, n(3));
    cluster.raft(1).peer_down(now, n(3));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn follower_restart_keeps_leader() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.crash_node(3);
    cluster.start_node(3);
    cluster.run_all(ms(3_000));
    assert_eq!((cluster.leader(), cluster.status(1).term.0), (Some(n(1)), 1));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

/// The followers have not noticed the restart. The old leader's own timer triggers the election.
#[test]
fn restarted_leader_is_reelected() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.crash_node(1);
    cluster.start_node(1);
    let start = cluster.now;
    // This loop runs without the failure detector.
    while cluster.leader().is_none() {
        cluster.deliver_all();
        let next = cluster.next_deadline().unwrap();
        cluster.now = cluster.now.max(next);
        (0..3).for_each(|position| cluster.tick_at(position));
    }
    assert_eq!(cluster.leader(), Some(n(1)));
    assert!(cluster.now.since(start) < ms(1_000));
}

/// The link between the leader and one follower is down, but the other follower still reaches the
/// leader.
#[test]
fn partial_partition_keeps_leader() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let lost = |from: kontiki_types::Member, to: kontiki_types::Member| {
        let ends = (from.node, to.node);
        ends == (NodeId(1), NodeId(3)) || ends == (NodeId(3), NodeId(1))
    };
    cluster.run(ms(20_000), lost);
    assert_eq!((cluster.leader(), cluster.status(1).term.0), (Some(n(1)), 1));
}

#[test]
fn non_member_does_not_wake() {
    let mut cluster = quiescent(&[1, 2, 3, 4], &[1, 2, 3]);
    let last = log_id(9, 9);
    for (term, body) in [
        (2, Body::PreVote { last }),
        (2, Body::Vote { last, transfer: false }),
        (1, Body::Wake),
        (1, Body::AppendReply { session: 1, result: AppendResult::Full }),
    ] {
        for node in 1..=3 {
            cluster.inject(4, node, term, body.clone());
            assert!(cluster.raft(node).is_quiescent(), "{body:?} woke n{node}");
        }
    }
    assert_eq!(cluster.status(2).term.0, 1);
}

#[test]
fn stale_term_does_not_wake() {
    let mut cluster = idle(&[1, 2, 3], &[1, 2, 3], |_| {});
    let now = cluster.now;
    cluster.raft(1).transfer(now, NodeId(2)).unwrap();
    cluster.drain(0);
    cluster.run_all(ms(2_000));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
    let body = Body::Heartbeat { session: 1, commit: Index(2), round: 5 };
    cluster.inject(1, 3, 1, body);
    assert!(cluster.raft(3).is_quiescent());
}

#[test]
fn quiescent_leader_can_transfer() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    let now = cluster.now;
    cluster.raft(1).transfer(now, NodeId(3)).unwrap();
    cluster.drain(0);
    cluster.deliver_all();
    assert_eq!(cluster.leader(), Some(n(3)));
    cluster.run_all(ms(2_000));
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn removal_is_delivered_before_quiescing() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.change(1, &[1, 2], &[]);
    cluster.run_all(ms(3_000));
    assert_eq!(cluster.raft(3).role(), Role::Removed);
    assert!(cluster.raft(1).is_quiescent() && cluster.raft(2).is_quiescent());
}

#[test]
fn woken_leader_without_quorum_steps_down() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.run(ms(10_000), isolate(1));
    assert_eq!(cluster.raft(1).role(), Role::Leader, "still quiescent");
    assert!(cluster.status(2).term.0 > 1, "the followers held an election");
    let now = cluster.now;
    cluster.raft(1).read(now, 7).unwrap();
    cluster.drain(0);
    cluster.run(ms(1_000), isolate(1));
    assert_ne!(cluster.raft(1).role(), Role::Leader);
    assert_eq!(cluster.node(1).reads, [(7, None)]);
}

/// Spurious ticks do not wake a group, since a driver may tick all its replicas.
#[test]
fn ticks_do_not_wake() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.now = cluster.now + ms(10_000);
    for node in 1..=3 {
        let now = cluster.now;
        cluster.raft(node).tick(now);
        let position = cluster.position_of(n(node));
        cluster.drain(position);
    }
    assert_quiescent(&mut cluster, &[1, 2, 3]);
}

#[test]
fn compaction_does_not_wake() {
    let mut cluster = quiescent(&[1, 2, 3], &[1, 2, 3]);
    cluster.compact(2);
    cluster.compact(1);
    assert_quiescent(&mut cluster, &[1, 2, 3]);
    assert_eq!(cluster.status(1).first, Index(3));
}

#[test]
fn aligned_heartbeats_coincide() {
    let mut deadlines = Vec::new();
    for offset in [0, 7, 23] {
        let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| {
            config.align_heartbeats = true;
        });
        cluster.now = cluster.now + ms(offset);
        cluster.elect(1);
        cluster.run_all(ms(100));
        let deadline = cluster.raft(1).next_deadline();
        assert_eq!(deadline.0 % 30_000, 0);
        deadlines.push(deadline.0);
    }
    assert!(deadlines.iter().all(|deadline| deadline % 30_000 == 0));
}

#[test]
fn restarted_learner_finds_its_leader() {
    let mut cluster = quiescent(&[1, 2, 3, 4], &[1, 2, 3]);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run_all(ms(1_000));
    assert_quiescent(&mut cluster, &[1, 2, 3, 4]);
    cluster.crash_node(4);
    cluster.start_node(4);
    // Its first requests are lost.
    cluster.run(ms(1_000), isolate(4));
    cluster.run_all(ms(400));
    cluster.read(4, 7);
    cluster.run_all(ms(1_000));
    let commit = cluster.raft(1).commit();
    assert_eq!(cluster.node(4).reads, [(7, Some(commit))]);
    assert_eq!(cluster.commands(), [1, 1, 1, 1]);
    assert_eq!(cluster.leader(), Some(n(1)));
    assert_quiescent(&mut cluster, &[1, 2, 3, 4]);
}
