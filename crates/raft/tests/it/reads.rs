//! Linearizable reads (thesis §6.4).

use kontiki_raft::{Body, Lease, Reason};
use kontiki_types::Index;

use crate::cluster::{Cluster, isolate, ms, n};

fn leased(drift_ppm: u32) -> Cluster {
    Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| config.lease = Some(Lease { drift_ppm }))
}

/// One heartbeat round confirms all pending reads.
#[test]
fn one_round_confirms_all_reads() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    let now = cluster.now;
    for token in 0..100 {
        cluster.raft(1).read(now, token).unwrap();
    }
    cluster.drain(0);
    assert_eq!(cluster.net.len(), 2);
    cluster.deliver_all();
    assert_eq!(cluster.node(1).reads.len(), 100);
    assert!(cluster.node(1).reads.iter().all(|(_, index)| *index == Some(Index(1))));
}

/// Under constant load, appends replace heartbeats. A lost read round must still be retried.
#[test]
fn lost_round_is_retried_under_load() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.read(1, 7);
    cluster.net.clear();
    for _ in 0..40 {
        cluster.propose(1, "a");
        cluster.run_all(ms(5));
    }
    assert!(matches!(cluster.node(1).reads[..], [(7, Some(_))]));
}

/// §8: no read index before an entry of the leader's own term is committed.
#[test]
fn read_waits_for_own_term_commit() {
    for lease in [false, true] {
        let mut cluster = if lease { leased(0) } else { Cluster::new(&[1, 2, 3]) };
        cluster.elect(1);
        cluster.crash_node(1);
        cluster.win(2);
        cluster.net.retain(|message| !matches!(message.body, Body::Append { .. }));
        cluster.read(2, 7);
        let heartbeats = |cluster: &Cluster| {
            cluster.net.iter().any(|message| matches!(message.body, Body::Heartbeat { .. }))
        };
        assert!(!heartbeats(&cluster));
        cluster.deliver_all();
        assert!(cluster.node(2).reads.is_empty());
        cluster.run_all(ms(100));
        assert_eq!(cluster.node(2).reads, [(7, Some(Index(2)))]);
    }
}

/// A deposed leader serves no reads, even before it learns of the new term.
#[test]
fn deposed_leader_serves_no_reads() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run(ms(200), isolate(1));
    cluster.read(1, 1);
    cluster.run(ms(400), isolate(1));
    assert_ne!(cluster.leader(), Some(n(1)));
    assert_eq!(cluster.node(1).reads, [(1, None)]);
}

/// A round confirms only the reads that arrived before it was sent.
#[test]
fn earlier_round_confirms_nothing() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run_all(ms(31));
    cluster.now = cluster.now + ms(30);
    cluster.tick_at(0);
    cluster.deliver(|_, to| to == n(1));
    let old = cluster.status(1);
    cluster.read(1, 1);
    cluster.net.clear();
    let reply =
        Body::HeartbeatReply { session: 1, round: 1, received: old.commit, matched: old.commit };
    cluster.inject(2, 1, 1, reply);
    assert!(cluster.node(1).reads.is_empty());
}

/// A follower's request confirms the leader only if the two form a quorum.
#[test]
fn follower_read_needs_round_only_in_larger_groups() {
    for (voters, is_served) in [(&[1, 2, 3][..], true), (&[1, 2, 3, 4], false)] {
        let mut cluster = Cluster::new(voters);
        cluster.elect(1);
        cluster.read(3, 7);
        cluster.deliver_at(0);
        let has = |wanted: fn(&Body<_>) -> bool| cluster.net.iter().any(|sent| wanted(&sent.body));
        assert_eq!(has(|body| matches!(body, Body::ReadIndexReply { .. })), is_served);
        assert_eq!(has(|body| matches!(body, Body::Heartbeat { .. })), !is_served);
    }
}

/// A follower that has moved on to a later term does not confirm the old leader.
#[test]
fn request_of_later_term_confirms_nothing() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.inject(3, 1, 2, Body::ReadIndex { id: 7 });
    let is_served = |body: &Body<_>| matches!(body, Body::ReadIndexReply { index: Some(_), .. });
    assert!(!cluster.net.iter().any(|message| is_served(&message.body)));
    assert_ne!(cluster.leader(), Some(n(1)));
}

/// A follower requests one read index from the leader for all its pending reads.
#[test]
fn follower_reads_share_one_request() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver_all();
    let now = cluster.now;
    for token in 0..10 {
        cluster.raft(3).read(now, token).unwrap();
    }
    cluster.drain(2);
    assert_eq!(cluster.waiting(3, 1).len(), 1);
    cluster.deliver_all();
    assert_eq!(cluster.node(3).reads.len(), 10);
    assert!(cluster.node(3).reads.iter().all(|(_, index)| *index == Some(Index(2))));
}

/// Learners can serve reads too.
#[test]
fn learner_serves_reads() {
    let mut cluster = Cluster::with(&[1, 2, 3, 4], &[1, 2, 3], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run_all(ms(100));
    cluster.read(4, 1);
    cluster.deliver_all();
    assert!(matches!(cluster.node(4).reads[..], [(1, Some(_))]));
}

/// A lost `ReadIndex` request or reply is retried, and the read eventually times out.
#[test]
fn forwarded_read_retries_then_times_out() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.read(3, 1);
    cluster.net.clear();
    cluster.run_all(ms(40));
    assert!(matches!(cluster.node(3).reads[..], [(1, Some(_))]));
    cluster.read(3, 2);
    cluster.run(ms(400), isolate(3));
    assert!(matches!(cluster.node(3).reads[..], [_, (2, None)]));
    let now = cluster.now;
    let refused = cluster.raft(3).read(now, 3).unwrap_err();
    assert_eq!(refused.reason, Reason::NotLeader { leader: None });
}

/// A reply to a request from before a restart would carry a stale read index.
#[test]
fn ignores_reply_from_before_restart() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.read(3, 1);
    cluster.deliver(|from, to| from == n(1) && to == n(3));
    let late: Vec<_> =
        cluster.trace.iter().filter(|line| line.contains("ReadIndexReply")).collect();
    assert_eq!(late.len(), 1);
    cluster.crash_node(3);
    cluster.start_node(3);
    cluster.run_all(ms(100));
    cluster.read(3, 2);
    cluster.net.clear();
    for id in 0..10 {
        let reply = Body::ReadIndexReply { id, index: Some(Index(1)) };
        cluster.inject(1, 3, 1, reply);
    }
    assert!(cluster.node(3).reads.is_empty());
}

/// The number of pending reads is bounded.
#[test]
fn waiting_reads_are_bounded() {
    let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| config.max_waiting_reads = 3);
    cluster.elect(1);
    let now = cluster.now;
    for node in [1, 2] {
        for token in 0..3 {
            cluster.raft(node).read(now, token).unwrap();
        }
        assert_eq!(cluster.raft(node).read(now, 9).unwrap_err().reason, Reason::Full);
    }
}

/// Reads need no messages until the lease expires.
#[test]
fn lease_serves_reads_without_messages() {
    let mut cluster = leased(10_000);
    cluster.elect(1);
    cluster.run_all(ms(40));
    cluster.net.clear();
    cluster.read(1, 1);
    assert!(cluster.net.is_empty());
    assert_eq!(cluster.node(1).reads, [(1, Some(Index(1)))]);
    // The last round was confirmed at most 40 ms ago, and the lease lasts 150 ms / 1.01.
    cluster.now = cluster.now + ms(149);
    cluster.read(1, 2);
    assert_eq!(cluster.node(1).reads.len(), 1);
    assert_eq!(cluster.net.len(), 2, "a round starts instead");
}

/// A lease counts from when the heartbeat was sent, not from when it was acknowledged.
#[test]
fn lease_starts_at_heartbeat_send() {
    let mut cluster = leased(0);
    cluster.elect(1);
    cluster.run_all(ms(31));
    cluster.net.clear();
    cluster.now = cluster.now + ms(30);
    cluster.tick_at(0);
    // The replies take 149 ms.
    cluster.now = cluster.now + ms(149);
    cluster.deliver_all();
    cluster.read(1, 1);
    assert_eq!(cluster.node(1).reads.len(), 1);
    cluster.now = cluster.now + ms(1);
    cluster.read(1, 2);
    assert_eq!(cluster.node(1).reads.len(), 1);
}

/// A leader gives up its lease for the rest of the term before sending `TimeoutNow`.
#[test]
fn transfer_revokes_lease() {
    let mut cluster = leased(0);
    cluster.elect(1);
    cluster.run_all(ms(31));
    let now = cluster.now;
    cluster.raft(1).transfer(now, 2.into()).unwrap();
    cluster.drain(0);
    assert!(cluster.net.iter().any(|message| message.body == Body::TimeoutNow));
    cluster.net.clear();
    cluster.read(1, 1);
    assert!(cluster.node(1).reads.is_empty());
    // The lease stays revoked even if the transfer fails.
    cluster.run_all(ms(400));
    assert_eq!(cluster.leader(), Some(n(1)));
    cluster.net.clear();
    cluster.read(1, 2);
    assert_eq!(cluster.net.len(), 2);
}

/// Reads need both majorities of a joint configuration.
#[test]
fn joint_read_needs_both_majorities() {
    let mut cluster = Cluster::with(&[1, 2, 3, 4, 5], &[1, 2, 3], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 4, 5], &[]);
    cluster.deliver(|_, to| to.node.0 >= 4);
    assert!(cluster.status(1).membership.is_joint());
    cluster.read(1, 1);
    cluster.deliver(|_, to| to.node.0 >= 4);
    assert!(cluster.node(1).reads.is_empty(), "2 and 3 are a majority of the old voters only");
    cluster.run_all(ms(100));
    assert!(matches!(cluster.node(1).reads[..], [(1, Some(_))]));
}

/// Regression test: reads hung forever if all other members were removed while a round was in
/// flight. No reply could arrive any more, although none was needed.
#[test]
fn configuration_change_confirms_round() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.elect(1);
    cluster.change(1, &[1], &[]);
    cluster.read(1, 1);
    // n2 acknowledges the change, but its heartbeat replies are lost.
    while let Some(message) = cluster.net.front() {
        match message.body {
            Body::HeartbeatReply { .. } => drop(cluster.net.pop_front()),
            _ => cluster.deliver_at(0),
        }
    }
    assert_eq!(cluster.status(1).membership.voters, [n(1)]);
    assert!(matches!(cluster.node(1).reads[..], [(1, Some(_))]));
}

fn hedged(voters: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(voters);
    cluster.elect(1);
    // Let the first regular heartbeat pass.
    cluster.run_all(ms(5));
    cluster.raft(1).set_read_hedge_delay(Some(ms(2)));
    cluster
}

#[test]
fn hedged_round_asks_a_quorum_and_replaces_a_silent_voter() {
    for voters in [&[1, 2, 3][..], &[1, 2, 3, 4, 5]] {
        let mut cluster = hedged(voters);
        cluster.read(1, 7);
        assert_eq!(cluster.net.len(), voters.len() / 2);
        let silent = cluster.net[0].to.node.0;
        cluster.run(ms(1), isolate(silent));
        assert!(cluster.node(1).reads.is_empty());
        cluster.run(ms(2), isolate(silent));
        assert_eq!(cluster.node(1).reads.len(), 1);

        cluster.read(1, 8);
        cluster.deliver(isolate(silent));
        assert_eq!(cluster.node(1).reads.len(), 2, "the next read does not wait");
    }
}

#[test]
fn follower_outside_the_read_quorum_keeps_its_leader() {
    let mut cluster = hedged(&[1, 2, 3]);
    for token in 0..200 {
        cluster.read(1, token);
        cluster.run_all(ms(5));
        assert_eq!([2, 3].map(|node| cluster.status(node).leader), [Some(n(1)); 2]);
    }
}
