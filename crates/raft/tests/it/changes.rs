//! Membership changes and member identity (paper §6, thesis §4).

use kontiki_raft::{AppendResult, Body, ChangeError, Membership, Message, Output, Reason, Role};
use kontiki_types::{Incarnation, Index, Member, ReplicaId, Term};

use crate::cluster::{Cluster, isolate, log_id, membership, ms, n};

fn five_nodes(voters: &[u64]) -> Cluster {
    let mut cluster = Cluster::with(&[1, 2, 3, 4, 5], voters, |_| {});
    cluster.elect(1);
    cluster
}

/// A group's first entry is its configuration, so that joining replicas find it in the log.
#[test]
fn first_entry_is_initial_configuration() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    assert_eq!(cluster.status(1).membership_id, log_id(1, 1));
    assert_eq!(*cluster.status(1).membership, membership(&[1, 2, 3], &[]));
}

/// §6: a change of voters goes through a joint configuration, which is left automatically.
#[test]
fn voter_change_uses_joint_consensus() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    let id = cluster.change(1, &[1, 4, 5], &[]);
    let joint = cluster.status(1).membership;
    assert_eq!(joint.voters, [n(1), n(4), n(5)]);
    assert_eq!(joint.outgoing, [n(1), n(2), n(3)]);
    assert_eq!(cluster.status(1).membership_id, id, "effective on append");
    cluster.run_all(ms(300));
    assert_eq!(*cluster.status(1).membership, membership(&[1, 4, 5], &[]));
    cluster.propose(1, "a");
    cluster.run_all(ms(100));
    assert_eq!(cluster.commands(), [1, 0, 0, 1, 1]);
}

/// §6: commits in a joint configuration need both majorities.
#[test]
fn joint_commit_needs_both_majorities() {
    for unreachable_nodes in [[2, 3], [4, 5]] {
        let mut cluster = five_nodes(&[1, 2, 3]);
        cluster.change(1, &[1, 4, 5], &[]);
        let lost = |from: Member, to: Member| {
            unreachable_nodes.contains(&from.node.0) || unreachable_nodes.contains(&to.node.0)
        };
        cluster.run(ms(130), lost);
        assert_eq!(cluster.status(1).commit, Index(1), "without {unreachable_nodes:?}");
        cluster.run_all(ms(600));
        let leader = cluster.leader().unwrap().node.0;
        assert!(!cluster.status(leader).membership.is_joint());
    }
}

/// Pre-votes and votes in a joint configuration need both majorities.
#[test]
fn joint_election_needs_both_majorities() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 4, 5], &[]);
    cluster.deliver(|from, _| from.node.0 != 1);
    cluster.crash_node(1);
    let lost = |_: Member, to: Member| to.node.0 >= 4;
    cluster.run(ms(1500), lost);
    assert_eq!(cluster.leader(), None, "2 and 3 are a majority of the old voters only");
    cluster.run_all(ms(1500));
    assert!(cluster.leader().is_some());
}

/// Check-quorum in a joint configuration needs both majorities.
#[test]
fn joint_check_quorum_needs_both_majorities() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 4, 5], &[]);
    cluster.run(ms(400), |from, to| from.node.0 >= 4 || to.node.0 >= 4);
    assert_ne!(cluster.raft(1).role(), Role::Leader);
}

/// Truncating a configuration entry restores the previous configuration.
#[test]
fn truncated_configuration_is_rolled_back() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.run_all(ms(100));
    cluster.change(1, &[1, 4, 5], &[]);
    assert!(cluster.status(1).membership.is_joint());
    cluster.net.clear();
    cluster.run(ms(900), isolate(1));
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)));
    cluster.run_all(ms(100));
    assert_eq!(*cluster.status(1).membership, membership(&[1, 2, 3], &[]));
    assert_eq!(cluster.status(1).membership_id, log_id(1, 1));
}

#[test]
fn leader_proposes_nothing_after_its_own_removal() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[2, 3, 4], &[]);
    cluster.propose(1, "in the joint configuration");
    while cluster.status(1).membership.is_joint() {
        cluster.deliver_at(0);
    }
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    let now = cluster.now;
    let refused = cluster.raft(1).propose(now, b"too late".to_vec()).unwrap_err();
    assert_eq!(refused.reason, Reason::Transferring);
    cluster.run_all(ms(300));
    assert_eq!(cluster.raft(1).role(), Role::Removed);
    assert_eq!(cluster.commands(), [1, 1, 1, 1, 0]);
}

/// A new leader completes its predecessor's membership change.
#[test]
fn new_leader_leaves_joint_configuration() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[2, 3, 4], &[]);
    cluster.deliver(|from, to| from.node.0 != 1 && to.node.0 == 1);
    cluster.crash_node(1);
    cluster.run_all(ms(1500));
    let leader = cluster.leader().unwrap().node.0;
    assert_eq!(*cluster.status(leader).membership, membership(&[2, 3, 4], &[]));
}

/// Thesis errata: a change is refused while another is in progress, if it names the wrong
/// predecessor, or before the leader has committed an entry in its term.
#[test]
fn rejects_change_with_unmet_preconditions() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    let now = cluster.now;
    let current = cluster.status(1).membership_id;
    let change = |cluster: &mut Cluster, node, voters: &[u64], replaces| {
        let voters = voters.iter().map(|&node| n(node)).collect();
        cluster.raft(node).change_membership(now, voters, vec![], replaces).map(drop)
    };
    let refused = change(&mut cluster, 2, &[1, 2], current);
    assert!(matches!(refused, Err(ChangeError::Refused(_))));
    let refused = change(&mut cluster, 1, &[1, 2], log_id(0, 0));
    assert_eq!(refused, Err(ChangeError::Replaced { current }));
    assert_eq!(change(&mut cluster, 1, &[], current), Err(ChangeError::Malformed));
    assert_eq!(change(&mut cluster, 1, &[1, 2, 4], current), Ok(()));
    let joint = cluster.status(1).membership_id;
    assert_eq!(change(&mut cluster, 1, &[1, 2], joint), Err(ChangeError::InProgress));
    cluster.drain(0);
    cluster.crash_node(1);
    cluster.win(2);
    let current = cluster.status(2).membership_id;
    assert_eq!(change(&mut cluster, 2, &[1, 2], current), Err(ChangeError::NotReady));
}

/// A node hosts at most one replica of a group.
#[test]
fn rejects_duplicate_node() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    let duplicate = Member { replica: ReplicaId(2), ..n(2) };
    let (now, current) = (cluster.now, cluster.status(1).membership_id);
    let voters = vec![n(1), n(2), duplicate];
    let refused = cluster.raft(1).change_membership(now, voters, vec![], current);
    assert_eq!(refused, Err(ChangeError::Malformed));
    let refused =
        cluster.raft(1).change_membership(now, vec![n(1), n(2)], vec![duplicate], current);
    assert_eq!(refused, Err(ChangeError::Malformed));
}

/// Thesis §4.2.1: a learner receives the log, counts towards no quorum, and never campaigns.
#[test]
fn learner_replicates_without_voting() {
    let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 2], &[3]);
    cluster.propose(1, "a");
    cluster.run_all(ms(100));
    assert_eq!(cluster.commands(), [1, 1, 1]);
    cluster.propose(1, "b");
    cluster.deliver(isolate(2));
    assert_eq!(cluster.commands(), [1, 1, 1], "a leader and a learner are no majority");
    cluster.crash_node(1);
    cluster.crash_node(2);
    cluster.run_all(ms(3000));
    assert_eq!(cluster.raft(3).role(), Role::Follower);
}

/// A change that only affects learners takes one entry and no joint configuration.
#[test]
fn learner_change_skips_joint_consensus() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 2, 3], &[4, 5]);
    assert!(!cluster.status(1).membership.is_joint());
    cluster.run_all(ms(100));
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run_all(ms(100));
    assert_eq!(*cluster.status(1).membership, membership(&[1, 2, 3], &[4]));
    assert!(cluster.node(5).tombstone);
}

/// Voters can be demoted, and learners promoted.
#[test]
fn promotes_and_demotes_members() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.run_all(ms(100));
    cluster.change(1, &[1, 2, 4], &[3]);
    cluster.propose(1, "a");
    cluster.run_all(ms(200));
    assert_eq!(*cluster.status(1).membership, membership(&[1, 2, 4], &[3]));
    assert_eq!(cluster.commands(), [1, 1, 1, 1, 0]);
}

#[test]
fn removed_follower_first_applies_what_it_was_syncing() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.auto.persist = false;
    cluster.propose(1, "a");
    cluster.change(1, &[1, 2], &[]);
    for _ in 0..10 {
        cluster.run_all(ms(10));
        [1, 2].into_iter().for_each(|node| cluster.persist_all(node));
    }
    assert_eq!(cluster.status(3).commit, cluster.status(1).commit);
    assert!(!cluster.node(3).tombstone);
    cluster.persist_all(3);
    assert!(cluster.node(3).tombstone);
    assert_eq!(cluster.commands()[..3], [1, 1, 1]);
}

/// A removed follower learns of its removal and stops sending messages.
#[test]
fn removed_follower_stops() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 2], &[]);
    cluster.run_all(ms(100));
    assert!(cluster.node(3).tombstone);
    assert_eq!(cluster.raft(3).role(), Role::Removed);
    cluster.run_all(ms(3000));
    assert!(cluster.waiting(3, 1).is_empty());
    assert!(cluster.status(1).peers.iter().all(|peer| peer.member != n(3)));
    assert_eq!(cluster.leader(), Some(n(1)));
}

/// §6: a removed leader steps down exactly when the new configuration commits, and a successor
/// takes over immediately.
#[test]
fn removed_leader_steps_down_on_commit() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.run_all(ms(50));
    let start = cluster.now;
    cluster.change(1, &[2, 3], &[]);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.deliver_all();
    assert!(cluster.node(1).tombstone);
    assert_eq!(cluster.raft(1).role(), Role::Removed);
    assert_eq!(cluster.now, start);
    assert!(cluster.leader().is_some_and(|leader| leader != n(1)));
    let leader = cluster.leader().unwrap().node.0;
    cluster.propose(leader, "a");
    cluster.deliver_all();
    assert_eq!(cluster.commands()[1..3], [1, 1]);
}

/// Thesis §4.2.2: a removed replica campaigns until it knows that its removal is committed, since
/// it may have the only sufficiently up-to-date log.
#[test]
fn removed_replica_may_campaign_until_commit() {
    let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 3], &[]);
    // The joint configuration commits, but the final one reaches only node 2.
    for _ in 0..100 {
        let Some(message) = cluster.net.front() else {
            let now = cluster.next_deadline().unwrap();
            cluster.now = cluster.now.max(now);
            cluster.tick_at(0);
            continue;
        };
        let leaves = matches!(&message.body, Body::Append { entries, .. }
            if entries.iter().any(|entry| entry.id.index == Index(3)));
        if leaves && message.to == n(3) {
            cluster.net.pop_front();
        } else {
            cluster.deliver_at(0);
        }
        if cluster.status(2).last.index == Index(3) {
            break;
        }
    }
    assert_eq!(cluster.status(2).last.index, Index(3));
    cluster.crash_node(1);
    cluster.net.clear();
    cluster.node(1).disk.entries.truncate(2);
    cluster.start_node(1);
    cluster.run_all(ms(2000));
    let leader = cluster.leader().expect("node 2 is elected again");
    assert_eq!(*cluster.status(leader.node.0).membership, membership(&[1, 3], &[]));
}

/// An acknowledgement from before a member was removed and added again is ignored.
#[test]
fn ignores_ack_from_old_session() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.deliver_all();
    let session = session_of(&mut cluster, 4);
    cluster.change(1, &[1, 2, 3], &[]);
    cluster.run_all(ms(100));
    let index = cluster.position_of(n(4));
    cluster.crash(index);
    // Simulate a driver that wrongly reuses the replica id.
    cluster.nodes[index].disk = Default::default();
    cluster.nodes[index].machine = Default::default();
    cluster.nodes[index].tombstone = false;
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.net.clear();
    let last = cluster.status(1).last.index;
    let late = Body::AppendReply { session, result: AppendResult::Matched(last) };
    cluster.inject(4, 1, 1, late);
    let peer = cluster.status(1).peers.into_iter().find(|peer| peer.member == n(4)).unwrap();
    assert_eq!(peer.matched, Index(0));
    assert_ne!(session_of(&mut cluster, 4), session);
}

/// Returns the session of the next heartbeat to a member.
fn session_of(cluster: &mut Cluster, node: u64) -> u64 {
    cluster.now = cluster.now + ms(30);
    cluster.tick_at(0);
    let session = cluster.waiting(1, node).iter().find_map(|message| match message.body {
        Body::Heartbeat { session, .. } => Some(session),
        _ => None,
    });
    cluster.net.clear();
    session.expect("a heartbeat")
}

/// A node with a wiped data directory is a different member. Its votes do not count, and it ignores
/// messages addressed to the old member.
#[test]
fn wiped_node_does_not_vote() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    for _ in 0..3 {
        cluster.propose(1, "acknowledged");
        cluster.deliver(isolate(3));
    }
    cluster.crash_node(1);
    cluster.crash_node(2);
    cluster.net.clear();
    // Node 2 restarts with the same flags and initial configuration, but a new incarnation.
    let fresh = Member { incarnation: Incarnation(999), ..n(2) };
    let initial = Membership::new([n(1), fresh, n(3)], []);
    cluster.add(fresh, Some(initial), &mut |_| {});
    cluster.run_all(ms(5000));
    assert_eq!(cluster.raft(3).role(), Role::PreCandidate, "3 lacks committed entries");
    assert!(cluster.trace.iter().any(|line| line == "n2 drops a message from n3 to n2"));
}

/// A lagging replica accepts a leader that is not in its configuration, since it may have joined
/// later.
#[test]
fn accepts_leader_outside_configuration() {
    let mut cluster = five_nodes(&[1, 2, 3]);
    cluster.crash_node(3);
    cluster.change(1, &[3, 4, 5], &[]);
    cluster.run_all(ms(1000));
    let leader = cluster.leader().unwrap();
    assert!(leader == n(4) || leader == n(5));
    cluster.start_node(3);
    assert!(!cluster.status(3).membership.contains(leader));
    cluster.run_all(ms(200));
    assert_eq!(cluster.status(3).leader, Some(leader));
    assert_eq!(*cluster.status(3).membership, membership(&[3, 4, 5], &[]));
}

/// A message for a later replica in the same directory proves a removal, unless its sender is deposed.
#[test]
fn only_a_current_leader_supersedes_a_replica() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.crash_node(1);
    cluster.elect(2);
    cluster.start_node(1);
    cluster.run_all(ms(100));
    // Node 3 misses its removal.
    cluster.change(2, &[1, 2], &[]);
    cluster.deliver(isolate(3));
    let to = Member { replica: ReplicaId(9), ..n(3) };
    for (from, term, is_removed) in [(n(1), 1, false), (n(2), 2, true)] {
        let body = Body::Commit { commit: Index(0) };
        cluster.net.push_back(Message { from, to, term: Term(term), body });
        cluster.deliver_all();
        assert_eq!(cluster.node(3).tombstone, is_removed);
    }
}

/// A removed replica may have a higher term than its group. It must still give way to its successor.
#[test]
fn leader_learns_the_higher_term_of_a_superseded_replica() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.crash_node(1);
    cluster.elect(2);
    let (to, body) = (Member { replica: ReplicaId(9), ..n(3) }, Body::Commit { commit: Index(0) });
    let (now, raft) = (cluster.now, cluster.raft(3));
    raft.receive(now, Message { from: n(1), to, term: Term(1), body });
    let replies = std::iter::from_fn(|| raft.poll(now)).filter_map(|it| match it {
        Output::Send(Message { from, to, term, body: Body::Stale }) => Some((from, to, term)),
        _ => None,
    });
    assert_eq!(replies.collect::<Vec<_>>(), [(to, n(1), Term(2))]);
}
