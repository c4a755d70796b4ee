//! Ordering of messages and durable writes (Figure 2, "persistent state"; thesis §10.2.1).

use kontiki_raft::{Body, Entry, EntryData, Reason, Role, persist};
use kontiki_types::{GroupId, Index};

use crate::cluster::{Cluster, isolate, log_id, ms, n};

fn command(index: u64, term: u64) -> Entry<Vec<u8>> {
    Entry { id: log_id(index, term), data: EntryData::Command(b"x".to_vec()) }
}

fn append(prev: (u64, u64), entries: Vec<Entry<Vec<u8>>>) -> Body<Vec<u8>> {
    let prev = log_id(prev.0, prev.1);
    Body::Append { session: 1, prev, commit: 0.into(), entries: entries.into() }
}

/// Thesis §10.2.1: the leader writes in parallel with its followers, which can form a quorum
/// without it.
#[test]
fn commits_without_leader_sync() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    cluster.deliver_all();
    cluster.persist_all(2);
    cluster.persist_all(3);
    cluster.deliver_all();
    assert_eq!(cluster.status(1).commit, Index(2));
    assert_eq!(cluster.commands()[0], 0, "applied only where durable");
    cluster.persist_all(1);
    assert_eq!(cluster.commands(), [1, 1, 1]);
}

/// The leader counts towards the quorum only once its own write is durable.
#[test]
fn leader_counts_itself_after_sync() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    cluster.deliver_all();
    cluster.persist_all(2);
    cluster.deliver_all();
    assert_eq!(cluster.status(1).commit, Index(1));
    cluster.persist_all(1);
    assert_eq!(cluster.status(1).commit, Index(2));
}

/// A single-node group also commits an entry only once it is durable.
#[test]
fn single_node_commits_after_sync() {
    let mut cluster = Cluster::new(&[1]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    assert_eq!(cluster.status(1).commit, Index(1));
    cluster.persist_all(1);
    assert_eq!(cluster.commands(), [1]);
}

/// Figure 2: an append is acknowledged once its entries and the term are durable.
#[test]
fn append_is_acked_after_sync() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    cluster.deliver_all();
    assert!(cluster.waiting(2, 1).is_empty());
    cluster.persist_all(2);
    assert_eq!(cluster.waiting(2, 1).len(), 1);
    // Acknowledging an empty append in a new term asserts that term.
    cluster.net.clear();
    assert!(cluster.inject(3, 2, 2, append((2, 1), vec![])).is_empty());
    cluster.persist_all(2);
    assert_eq!(cluster.waiting(2, 3).len(), 1);
}

/// Entries that are already durable are acknowledged immediately, without another write.
#[test]
fn duplicate_append_is_acked_immediately() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    assert_eq!(cluster.inject(1, 2, 1, append((1, 1), vec![])).len(), 1);
}

/// Receipts may arrive in any order. Each takes effect once all earlier ones have arrived.
#[test]
fn accepts_receipts_out_of_order() {
    let mut cluster = Cluster::new(&[1]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    cluster.propose(1, "b");
    let node = cluster.node(1);
    let mut batches: Vec<_> = node.unsynced.drain(..).map(|batch| (GroupId(1), batch)).collect();
    let mut receipts = Vec::new();
    persist(&mut node.disk, &mut batches, &mut receipts).unwrap();
    let now = cluster.now;
    let (_, second) = receipts.pop().unwrap();
    cluster.raft(1).persisted(now, second);
    cluster.drain(0);
    assert_eq!(cluster.status(1).durable, Index(1));
    let (_, first) = receipts.pop().unwrap();
    cluster.raft(1).persisted(now, first);
    cluster.drain(0);
    assert_eq!(cluster.commands(), [2]);
}

/// A receipt from another replica, or from before a restart, is ignored.
#[test]
fn ignores_foreign_receipt() {
    let mut cluster = Cluster::new(&[1]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    let node = cluster.node(1);
    let mut batches: Vec<_> = node.unsynced.drain(..).map(|batch| (GroupId(1), batch)).collect();
    let mut receipts = Vec::new();
    persist(&mut node.disk.clone(), &mut batches, &mut receipts).unwrap();
    cluster.crash_node(1);
    cluster.start_node(1);
    let now = cluster.now;
    cluster.raft(1).persisted(now, receipts.pop().unwrap().1);
    assert_eq!(cluster.status(1).dropped_messages, 1);
}

/// A receipt covers only the entries of its batch that are still in the log. Here entry 2 of term 1
/// is being written when entry 2 of term 2 replaces it, and the first receipt must not acknowledge
/// the second entry.
#[test]
fn receipt_excludes_truncated_entries() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.inject(1, 2, 1, append((1, 1), vec![command(2, 1), command(3, 1)]));
    cluster.inject(3, 2, 2, append((1, 1), vec![command(2, 2)]));
    cluster.net.clear();
    let position = cluster.position_of(n(2));
    cluster.persist(position, 1);
    cluster.drain(position);
    assert_eq!(cluster.status(2).durable, Index(1));
    assert!(cluster.waiting(2, 3).is_empty());
    cluster.persist_all(2);
    assert_eq!(cluster.status(2).durable, Index(2));
    assert_eq!(cluster.waiting(2, 3).len(), 1);
}

/// After a failed write, the leader asks a successor to campaign, steps down, and stops.
#[test]
fn write_failure_stops_replica() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.node(1).disk.broken = true;
    let now = cluster.now;
    cluster.raft(1).propose(now, b"x".to_vec()).unwrap();
    cluster.drain(0);
    assert_eq!(cluster.raft(1).role(), Role::Faulted);
    assert!(cluster.trace.iter().any(|line| line == "n1 is faulted"));
    let refused = cluster.raft(1).propose(now, b"x".to_vec()).unwrap_err();
    assert_eq!(refused.reason, Reason::Faulted);
    cluster.deliver_all();
    assert_eq!(cluster.now, now, "no time has passed");
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)), "a successor was elected");
    let vote = Body::Vote { last: log_id(9, 9), transfer: true };
    assert!(cluster.inject(2, 1, 9, vote).is_empty());
}

/// A leader with a stalled disk steps down, and a successor takes over immediately.
#[test]
fn leader_with_stalled_disk_steps_down() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    for _ in 0..60 {
        cluster.run_all(ms(20));
        for node in [2, 3] {
            cluster.persist_all(node);
        }
    }
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)));
    assert_eq!(cluster.commands()[1..], [1, 1]);
    let term = cluster.leader().map(|leader| cluster.status(leader.node.0).term);
    // The old leader does not campaign while its disk is stalled.
    for _ in 0..50 {
        cluster.run_all(ms(20));
        for node in [2, 3] {
            cluster.persist_all(node);
        }
    }
    assert_eq!(cluster.leader().map(|leader| cluster.status(leader.node.0).term), term);
}

/// A single dead or slow follower does not delay commits.
#[test]
fn dead_follower_does_not_delay_commits() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.crash_node(3);
    for _ in 0..100 {
        cluster.propose(1, "a");
        cluster.deliver(isolate(3));
    }
    assert_eq!(cluster.commands()[..2], [100, 100]);
}
