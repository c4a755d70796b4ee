//! Elections and leaders on disks whose syncs outlast the election timeout.

use kontiki_raft::{Body, Role};
use kontiki_types::Member;

use crate::cluster::{Cluster, isolate, ms, n};

/// Runs a cluster whose disks take `sync_ms` per group commit. The leader gets a proposal every 50 ms.
fn run(cluster: &mut Cluster, sync_ms: &[u64], millis: u64) {
    run_with_losses(cluster, sync_ms, millis, |_, _| false);
}

fn run_with_losses(
    cluster: &mut Cluster,
    sync_ms: &[u64],
    millis: u64,
    lost: impl Fn(Member, Member) -> bool,
) {
    cluster.auto.persist = false;
    let mut syncs = vec![None; sync_ms.len()];
    for time in (0..millis).step_by(10) {
        for (position, sync) in syncs.iter_mut().enumerate() {
            if let Some((_, batches)) = sync.take_if(|(end, _)| *end <= time) {
                cluster.persist(position, batches);
                cluster.drain(position);
            }
            let batches = cluster.nodes[position].unsynced.len();
            if batches > 0 {
                sync.get_or_insert((time + sync_ms[position], batches));
            }
        }
        if let Some(leader) = cluster.leader().filter(|_| time % 50 == 0)
            && !cluster.raft(leader.node.0).is_transferring()
        {
            cluster.propose(leader.node.0, "x");
        }
        cluster.run(ms(10), &lost);
    }
}

#[test]
fn survivors_elect_a_leader() {
    for sync_ms in [&[200; 3][..], &[300; 3], &[300; 5], &[0, 0, 300]] {
        for seed in 0..20 {
            let mut cluster = Cluster::new(&[1, 2, 3, 4, 5][..sync_ms.len()]).seed(seed);
            cluster.elect(1);
            cluster.crash_node(1);
            run(&mut cluster, sync_ms, 5_000);
            assert!(cluster.leader().is_some(), "{sync_ms:?}, seed {seed}");
        }
    }
}

#[test]
fn leader_steps_down_only_for_a_faster_quorum() {
    for (sync_ms, stays) in [
        (&[1100][..], true),
        (&[1100, 0], true),
        (&[1100, 1000, 900], true),
        (&[1100, 0, 0], false),
    ] {
        let mut cluster = Cluster::new(&[1, 2, 3][..sync_ms.len()]);
        cluster.elect(1);
        let term = cluster.raft(1).term();
        run(&mut cluster, sync_ms, 10_000);
        assert_eq!(cluster.raft(1).term() == term, stays, "{sync_ms:?}");
        assert_eq!(cluster.leader().expect("a leader") == n(1), stays, "{sync_ms:?}");
    }
}

const HUNG: u64 = 1_000_000;

/// The leader's links to the voters after `reached` are broken, in one direction or both.
#[test]
fn hung_leader_steps_down_despite_broken_links() {
    for (voters, reached) in [(3, 2), (4, 3), (5, 3), (5, 4)] {
        for (drops_requests, drops_replies) in [(true, true), (true, false), (false, true)] {
            let mut cluster = Cluster::new(&[1, 2, 3, 4, 5][..voters]);
            cluster.elect(1);
            let before = cluster.raft(2).commit();
            let is_cut = |one: Member, other: Member| one == n(1) && other.node.0 > reached;
            run_with_losses(&mut cluster, &[HUNG, 0, 0, 0, 0][..voters], 6_000, |from, to| {
                drops_requests && is_cut(from, to) || drops_replies && is_cut(to, from)
            });
            let case = (voters, reached, drops_requests, drops_replies);
            assert!(cluster.leader().is_some_and(|leader| leader != n(1)), "{case:?}");
            assert!(cluster.raft(2).commit() > before, "{case:?}");
        }
    }
}

/// The leader's only quorum includes node 3, which answers heartbeats but never syncs. Nodes 2, 4
/// and 5 could commit.
#[test]
fn leader_steps_down_if_its_quorum_needs_a_hung_follower() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5]);
    cluster.elect(1);
    let before = cluster.raft(2).commit();
    let is_cut = |from: Member, to: Member| from == n(1) && to.node.0 > 3;
    run_with_losses(&mut cluster, &[0, 0, HUNG, 0, 0], 7_000, is_cut);
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)));
    assert!(cluster.raft(2).commit() > before);
}

/// The other voters are no quorum without the hung ones, and the leader can still serve reads.
#[test]
fn leader_stays_if_every_quorum_needs_a_hung_follower() {
    for sync_ms in [&[0, HUNG, 0][..], &[0, 0, HUNG, HUNG, 0]] {
        let mut cluster = Cluster::new(&[1, 2, 3, 4, 5][..sync_ms.len()]);
        cluster.elect(1);
        let term = cluster.raft(1).term();
        run_with_losses(&mut cluster, sync_ms, 7_000, isolate(sync_ms.len() as u64));
        assert_eq!((cluster.leader(), cluster.raft(1).term()), (Some(n(1)), term), "{sync_ms:?}");
    }
}

/// A new leader might have to restart the transfer, so that it never completes.
#[test]
fn leader_stays_while_its_quorum_catches_up() {
    let nodes = [1, 2, 3, 4, 5];
    let mut cluster = Cluster::with(&nodes, &nodes, |config| config.snapshot_chunk_bytes = 1);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(isolate(3));
    cluster.compact(1);
    cluster.crash_node(4);
    cluster.crash_node(5);
    let id = cluster.propose(1, "b");
    // Node 3 writes about one of the 24 chunks in each round, for twelve seconds in all.
    for _ in 0..30 {
        cluster.node(3).is_hung = true;
        cluster.run_all(ms(500));
        cluster.node(3).is_hung = false;
        cluster.complete_due(2);
    }
    assert!(cluster.raft(1).commit() >= id.index);
    assert_eq!((cluster.leader(), cluster.raft(1).term()), (Some(n(1)), id.term));
}

/// It can still serve reads, and no successor could be elected.
#[test]
fn hung_leader_stays_without_another_quorum() {
    for sync_ms in [&[HUNG][..], &[HUNG, 0], &[HUNG, HUNG, 0], &[HUNG; 3]] {
        let mut cluster = Cluster::new(&[1, 2, 3][..sync_ms.len()]);
        cluster.elect(1);
        run(&mut cluster, sync_ms, 7_000);
        assert_eq!(cluster.leader(), Some(n(1)), "{sync_ms:?}");
    }
}

#[test]
fn elections_back_off_until_there_is_a_leader() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let wait = |cluster: &mut Cluster| {
        let now = cluster.now;
        cluster.raft(1).election_timer(now).expect("a timer").0
    };
    for (term, timeout) in (1..).zip([150, 300, 600, 1200, 1200]) {
        cluster.now = cluster.now + wait(&mut cluster);
        cluster.time_out(1);
        assert!(wait(&mut cluster) <= ms(60), "pre-votes are retried as before");
        cluster.inject(2, 1, term, Body::PreVoteReply { granted: true });
        assert_eq!(cluster.raft(1).role(), Role::Candidate);
        assert!((ms(timeout)..=ms(2 * timeout)).contains(&wait(&mut cluster)), "term {term}");
    }
    cluster.inject(2, 1, 6, Body::Commit { commit: Default::default() });
    assert!(wait(&mut cluster) <= ms(300));
}

#[test]
fn fast_leader_hands_over_to_a_slow_disk() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(&[1, 2, 3]).seed(seed);
        cluster.elect(1);
        cluster.auto.persist = false;
        let now = cluster.now;
        cluster.raft(1).transfer(now, n(2).node).expect("a voter");
        cluster.drain(0);
        run(&mut cluster, &[0, 300, 300], 2_000);
        assert_eq!(cluster.leader(), Some(n(2)), "seed {seed}");
    }
}

#[test]
fn busy_leader_hands_over_to_a_slow_disk() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.auto.persist = false;
    cluster.propose(1, "unsynced at the target");
    let now = cluster.now;
    cluster.raft(1).transfer(now, n(2).node).expect("a voter");
    cluster.drain(0);
    run(&mut cluster, &[0, 300, 300], 2_000);
    assert_eq!(cluster.leader(), Some(n(2)));
}

#[test]
fn full_disk_lets_slower_ones_win() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(&[1, 2, 3]).seed(seed);
        cluster.elect(1);
        cluster.raft(3).set_storage_full(true);
        cluster.run_all(ms(50));
        cluster.crash_node(1);
        run(&mut cluster, &[0, 100, 0], 2_000);
        assert_eq!(cluster.leader(), Some(n(2)), "seed {seed}");
    }
}

#[test]
fn stalled_leader_avoids_a_sick_successor() {
    for (avoided, successor) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        cluster.elect(1);
        cluster.raft(1).set_avoided_successors(&[n(avoided).node]);
        run(&mut cluster, &[5_000, 0, 0], 2_000);
        assert_eq!(cluster.leader(), Some(n(successor)));
    }
}
