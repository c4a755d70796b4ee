//! Log compaction and snapshot transfer (paper §7).

use kontiki_raft::{Body, Entry, EntryData, Message, PeerState};
use kontiki_types::Index;

use crate::cluster::{Cluster, isolate, log_id, ms, n};

/// Returns a group in which node 3 lacks entries that the others have compacted.
fn with_lagging_follower() -> Cluster {
    let mut cluster =
        Cluster::with(&[1, 2, 3], &[1, 2, 3], |config| config.snapshot_chunk_bytes = 10);
    cluster.elect(1);
    for command in 0..10 {
        cluster.propose(1, &command.to_string());
        cluster.deliver(isolate(3));
    }
    cluster.compact(1);
    cluster.compact(2);
    cluster
}

fn chunks(cluster: &Cluster) -> Vec<&str> {
    cluster
        .trace
        .iter()
        .filter_map(|line| line.split_once(" Snapshot ").map(|(_, chunk)| chunk))
        .collect()
}

/// §7: a follower that needs compacted entries receives a snapshot, then the rest of the log.
#[test]
fn lagging_follower_gets_snapshot() {
    let mut cluster = with_lagging_follower();
    cluster.run_all(ms(200));
    cluster.propose(1, "after");
    cluster.deliver_all();
    assert_eq!(cluster.commands(), [11, 11, 11]);
    let sent = chunks(&cluster);
    assert_eq!(sent[0], "11@1 bytes 0..10 of 24");
    assert_eq!(sent[1], "11@1 bytes 10..20 of 24");
    assert_eq!(sent[2], "11@1 bytes 20..24 of 24");
}

/// A snapshot includes the configuration.
#[test]
fn snapshot_includes_configuration() {
    let mut cluster = Cluster::with(&[1, 2, 3, 4], &[1, 2, 3], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.deliver(isolate(4));
    cluster.compact(1);
    cluster.run_all(ms(200));
    assert_eq!(cluster.status(4).first, Index(3));
    assert_eq!(cluster.status(4).membership, cluster.status(1).membership);
    assert_eq!(cluster.status(4).membership_id, log_id(2, 1));
}

/// After a lost chunk, the transfer resumes at that chunk. A small one costs one election timeout.
#[test]
fn transfer_resumes_after_loss() {
    let mut cluster = with_lagging_follower();
    cluster.run_until("bytes 10..20 of 24");
    cluster.net.clear();
    cluster.trace.clear();
    cluster.run_all(ms(250));
    assert_eq!(cluster.commands(), [10, 10, 10]);
    assert!(
        !chunks(&cluster).iter().any(|chunk| chunk.contains("0..10")),
        "{:?}",
        chunks(&cluster)
    );
}

/// A lost chunk is also resent while reads keep triggering heartbeat rounds.
#[test]
fn transfer_resumes_during_reads() {
    let mut cluster = with_lagging_follower();
    cluster.run_until("bytes 10..20 of 24");
    cluster.net.clear();
    for token in 0..400 {
        cluster.read(1, token);
        cluster.run_all(ms(5));
    }
    assert_eq!(cluster.commands(), [10, 10, 10]);
}

/// The leader retains the log after the snapshot during a follower's short outage, but not during a
/// long one.
#[test]
fn log_is_pinned_during_short_outage() {
    for (outage, is_kept) in [(ms(5_000), true), (ms(15_000), false)] {
        let mut cluster = with_lagging_follower();
        cluster.run_until("bytes 10..20 of 24");
        cluster.net.clear();
        cluster.run(outage, isolate(3));
        for command in 0..10 {
            cluster.propose(1, &command.to_string());
            cluster.deliver(isolate(3));
        }
        cluster.compact(1);
        assert_eq!(cluster.status(1).first == Index(12), is_kept, "{:?}", cluster.status(1).first);
        cluster.trace.clear();
        cluster.run_all(ms(2000));
        assert_eq!(cluster.commands(), [20, 20, 20]);
        let sent = chunks(&cluster);
        assert_eq!(sent.iter().all(|chunk| chunk.starts_with("11@1")), is_kept, "{sent:?}");
    }
}

/// A member that is removed during a transfer does not pin the log.
#[test]
fn removed_member_does_not_pin_log() {
    let mut cluster = with_lagging_follower();
    cluster.run_until("bytes 10..20 of 24");
    cluster.net.clear();
    cluster.change(1, &[1, 2], &[]);
    cluster.run(ms(500), isolate(3));
    for command in 0..10 {
        cluster.propose(1, &command.to_string());
        cluster.deliver(isolate(3));
    }
    cluster.compact(1);
    assert!(cluster.status(1).first > Index(20), "{:?}", cluster.status(1).first);
}

/// A transfer resumes under a new leader if that leader has an identical snapshot.
#[test]
fn transfer_resumes_under_new_leader() {
    for same in [true, false] {
        let mut cluster = with_lagging_follower();
        let second = cluster.position_of(n(2));
        cluster.run_until("SnapshotReply 11@1 next=20");
        if !same {
            // One more entry makes the snapshots differ.
            cluster.propose(1, "more");
            cluster.deliver(isolate(3));
            cluster.compact(2);
        }
        cluster.crash_node(1);
        cluster.net.clear();
        cluster.trace.clear();
        cluster.build_snapshot(second);
        cluster.run_all(ms(2000));
        assert_eq!(cluster.leader(), Some(n(2)));
        let sent: Vec<_> = chunks(&cluster).iter().map(|chunk| chunk.to_string()).collect();
        if same {
            // The reply to the first chunk skips ahead to the missing bytes.
            assert_eq!(sent, ["11@1 bytes 0..10 of 24", "11@1 bytes 20..24 of 24"]);
        } else {
            assert_eq!(sent.len(), 3, "{sent:?}");
        }
        assert_eq!(cluster.commands()[1], cluster.commands()[2]);
    }
}

/// A snapshot is acknowledged once it is installed and the new log base is durable.
#[test]
fn snapshot_is_acked_after_sync() {
    let mut cluster = with_lagging_follower();
    cluster.auto.persist = false;
    cluster.run_all(ms(40));
    assert_eq!(cluster.node(3).machine.state.index, 11);
    let matched = |cluster: &mut Cluster| cluster.status(1).peers[1].matched;
    assert_eq!(matched(&mut cluster), Index(1));
    cluster.persist_all(3);
    assert_eq!(cluster.node(3).disk.base_id(), log_id(11, 1));
    cluster.deliver_all();
    assert_eq!(matched(&mut cluster), Index(11));
}

/// A crash between the installation and the new log base restores the old state, and the transfer
/// restarts.
#[test]
fn crash_before_new_base_discards_snapshot() {
    let mut cluster = with_lagging_follower();
    cluster.auto.persist = false;
    cluster.run_all(ms(40));
    cluster.crash_node(3);
    cluster.auto.persist = true;
    cluster.start_node(3);
    assert_eq!(cluster.node(3).machine.state.index, 0);
    cluster.run_all(ms(2000));
    assert_eq!(cluster.commands(), [10, 10, 10]);
}

/// Writes continue during a transfer, and the leader retains the entries after the snapshot.
#[test]
fn writes_continue_during_transfer() {
    let mut cluster = with_lagging_follower();
    cluster.run(ms(31), |_, to| to == n(1));
    for command in 0..10 {
        cluster.propose(1, &command.to_string());
        for _ in 0..2 {
            cluster.deliver_at(0);
        }
        cluster.compact(1);
    }
    cluster.run_all(ms(1000));
    assert_eq!(cluster.commands(), [20, 20, 20]);
}

/// An unreadable snapshot is rebuilt.
#[test]
fn unreadable_snapshot_is_rebuilt() {
    let mut cluster = with_lagging_follower();
    cluster.auto.snapshots = false;
    cluster.run_all(ms(200));
    assert!(matches!(cluster.status(1).peers[1].state, PeerState::Snapshot { bytes: 0, .. }));
    let now = cluster.now;
    cluster.raft(1).snapshot_built(now, None);
    cluster.run_all(ms(200));
    let requests = cluster.trace.iter().filter(|line| *line == "n1 builds a snapshot").count();
    assert_eq!(requests, 2, "the build is retried");
    cluster.build_snapshot(0);
    cluster.drain(0);
    cluster.run_all(ms(200));
    assert_eq!(cluster.commands(), [10, 10, 10]);
}

/// An old snapshot never replaces a newer state.
#[test]
fn obsolete_snapshot_is_not_installed() {
    let mut cluster = with_lagging_follower();
    cluster.run_all(ms(200));
    cluster.propose(1, "newer");
    cluster.deliver_all();
    let status = cluster.status(3);
    let meta = kontiki_raft::SnapshotMeta {
        id: log_id(5, 1),
        membership: status.membership,
        membership_id: status.membership_id,
        bytes: 3,
        hash: 1,
    };
    let body = Body::Snapshot { session: 2, meta: Box::new(meta), offset: 0, data: vec![1, 2, 3] };
    let replies = cluster.inject(1, 3, 1, body);
    assert!(matches!(&replies[..], [reply] if matches!(reply.body, Body::AppendReply { .. })));
    assert_eq!(cluster.status(3).applied, status.applied);
}

/// Compaction stops at the applied index, and the group continues from the remaining log.
#[test]
fn compaction_stops_at_applied_index() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver_all();
    cluster.propose(1, "b");
    cluster.raft(1).compact(Index(99));
    assert_eq!(cluster.status(1).first, Index(3));
    cluster.node(1).machine.flushed = cluster.node(1).machine.state;
    cluster.drain(0);
    assert_eq!(cluster.node(1).disk.base_id(), log_id(2, 1));
    cluster.deliver_all();
    assert_eq!(cluster.commands(), [2, 2, 2]);
    assert_eq!(cluster.status(1).log_bytes, 48 + 1);
}

/// An append that starts before the follower's base is accepted from the base on.
#[test]
fn append_before_base_is_trimmed() {
    let mut cluster = with_lagging_follower();
    cluster.run_all(ms(200));
    let entries: Vec<_> = (1..=12)
        .map(|index| Entry { id: log_id(index, 1), data: EntryData::Command(vec![]) })
        .collect();
    let body =
        Body::Append { session: 2, prev: log_id(0, 0), commit: 11.into(), entries: entries.into() };
    cluster.inject(1, 3, 1, body);
    assert_eq!(cluster.status(3).last, log_id(12, 1));
    assert_eq!(cluster.status(3).first, Index(12));
}

/// A live follower that stops writing chunks pins the leader's log only for a limited time.
#[test]
fn stalled_transfer_does_not_pin_log() {
    let mut cluster = with_lagging_follower();
    cluster.run_until("bytes 10..20 of 24");
    let chunks = |message: &Message<Vec<u8>>| matches!(message.body, Body::Snapshot { .. });
    let mut first = Vec::new();
    for step in 0..30 {
        cluster.propose(1, "more");
        for _ in 0..200 {
            cluster.net.retain(|message| !chunks(message));
            cluster.run_all(ms(10));
        }
        cluster.compact(1);
        first.push(cluster.status(1).first);
        if step > 0 && first[step] > first[step - 1] {
            return;
        }
    }
    panic!("the log stays pinned: {first:?}");
}

/// Compaction returns the last compacted index.
#[test]
fn compaction_returns_last_index() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver_all();
    let applied = cluster.status(1).applied;
    assert_eq!(cluster.raft(1).compact_up_to(Index(1)), Index(1));
    assert_eq!(cluster.raft(1).compact_up_to(Index(100)), applied);
}

/// Returns a group whose learner, node 4, is installing a snapshot from before its addition. The
/// next leader, node 2, has caught it up from the log meanwhile.
fn with_overtaken_installation() -> Cluster {
    let mut cluster = Cluster::with(&[1, 2, 3, 4], &[1, 2, 3], |_| {});
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver_all();
    cluster.compact(1);
    cluster.build_snapshot(0);
    cluster.auto.install = false;
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run_all(ms(200));
    assert!(cluster.node(4).installing.as_ref().is_some_and(|it| !it.membership.contains(n(4))));
    cluster.crash_node(1);
    cluster.elect(2);
    cluster.run_all(ms(200));
    assert_eq!(cluster.raft(4).commit(), cluster.raft(2).commit());
    cluster
}

#[test]
fn snapshot_from_before_the_addition_is_no_removal() {
    let mut cluster = with_overtaken_installation();
    cluster.change(2, &[1, 2, 3, 4], &[]);
    cluster.run_all(ms(200));
    cluster.finish_install(3);
    cluster.drain(3);
    assert!(!cluster.node(4).tombstone);
    cluster.propose(2, "b");
    cluster.run_all(ms(200));
    assert_eq!(cluster.commands()[1..], [2, 2, 2]);
}

/// The new log base would recreate the log that the driver is deleting.
#[test]
fn replica_removed_during_an_installation_writes_nothing() {
    let mut cluster = with_overtaken_installation();
    cluster.change(2, &[1, 2, 3], &[]);
    cluster.run_all(ms(200));
    assert!(cluster.node(4).tombstone);
    cluster.trace.clear();
    cluster.finish_install(3);
    cluster.drain(3);
    assert!(!cluster.trace.iter().any(|line| line.contains("writes")), "{:?}", cluster.trace);
}
