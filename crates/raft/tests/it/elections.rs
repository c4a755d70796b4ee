//! Terms, votes, pre-vote and check-quorum (paper §5.1, §5.2, §5.4.1, §6; thesis §6.2, §9.6).

use std::collections::BTreeSet;

use kontiki_raft::{Body, ElectionStep, Objection, Role};
use kontiki_types::Term;

use crate::cluster::{Cluster, isolate, log_id, ms, n};

fn granted(replies: &[kontiki_raft::Message<Vec<u8>>]) -> Vec<bool> {
    replies
        .iter()
        .filter_map(|reply| match reply.body {
            Body::VoteReply { granted } | Body::PreVoteReply { granted } => Some(granted),
            _ => None,
        })
        .collect()
}

fn vote(index: u64, term: u64) -> Body<Vec<u8>> {
    Body::Vote { last: log_id(index, term), transfer: false }
}

/// §5.2: servers start as followers, and elect a leader if there is none.
#[test]
fn elects_leader() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert!((1..=3).all(|node| cluster.raft(node).role() == Role::Follower));
    cluster.run_all(ms(500));
    assert!(cluster.leader().is_some());
}

/// §5.2: a single-node group elects itself once its own vote is durable.
#[test]
fn single_node_elects_itself_after_sync() {
    let mut cluster = Cluster::new(&[1]);
    cluster.auto.persist = false;
    cluster.time_out(1);
    assert_eq!(cluster.raft(1).role(), Role::Candidate);
    cluster.persist_all(1);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
}

/// §5.1: a replica in any role adopts a higher term and becomes a follower.
#[test]
fn higher_term_forces_follower() {
    for role in [Role::Follower, Role::Candidate, Role::Leader] {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        match role {
            Role::Leader => cluster.elect(1),
            Role::Candidate => {
                cluster.now = cluster.now + ms(300);
                cluster.auto.persist = false;
                cluster.time_out(1);
                let term = cluster.raft(1).term().0 + 1;
                cluster.inject(2, 1, term, Body::PreVoteReply { granted: true });
            }
            _ => {}
        }
        assert_eq!(cluster.raft(1).role(), role);
        cluster.inject(
            2,
            1,
            9,
            Body::Append {
                session: 1,
                prev: log_id(0, 0),
                commit: 0.into(),
                entries: vec![].into(),
            },
        );
        assert_eq!(cluster.raft(1).role(), Role::Follower);
        assert_eq!(cluster.raft(1).term(), Term(9));
        assert_eq!(cluster.raft(1).leader(), Some(n(2)));
    }
}

/// §5.1: a request with a stale term is rejected, and its sender learns the newer term.
#[test]
fn stale_leader_learns_new_term() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    let entries = vec![].into();
    let old = Body::Append { session: 1, prev: log_id(0, 0), commit: 0.into(), entries };
    let replies = cluster.inject(3, 2, 0, old);
    assert!(matches!(replies[..], [ref reply] if reply.body == Body::Stale && reply.term.0 == 1));
}

/// §5.2: a replica votes once per term, first come, first served, even across a crash.
#[test]
fn votes_once_per_term() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.now = cluster.now + ms(200);
    assert_eq!(granted(&cluster.inject(2, 1, 5, vote(0, 0))), [true]);
    assert_eq!(granted(&cluster.inject(3, 1, 5, vote(9, 4))), [false]);
    assert_eq!(
        granted(&cluster.inject(2, 1, 5, vote(0, 0))),
        [true],
        "a repeated request is granted"
    );
    cluster.crash_node(1);
    cluster.start_node(1);
    cluster.now = cluster.now + ms(200);
    assert_eq!(granted(&cluster.inject(3, 1, 5, vote(9, 4))), [false]);
    assert_eq!(granted(&cluster.inject(3, 1, 6, vote(9, 4))), [true]);
}

/// Figure 2, "updated on stable storage before responding": a vote is sent only once it is durable.
#[test]
fn vote_is_sent_after_sync() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.now = cluster.now + ms(200);
    cluster.auto.persist = false;
    assert!(cluster.inject(2, 1, 5, vote(0, 0)).is_empty());
    cluster.persist_all(1);
    assert_eq!(cluster.waiting(1, 2).len(), 1);
}

/// Vote requests assert the candidate's term and its own vote, so they also wait for the write.
#[test]
fn vote_requests_are_sent_after_sync() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.now = cluster.now + ms(200);
    cluster.auto.persist = false;
    cluster.time_out(1);
    cluster.deliver(|from, _| from.node.0 == 3);
    assert_eq!(cluster.raft(1).role(), Role::Candidate);
    assert!(cluster.net.is_empty());
    cluster.persist_all(1);
    assert_eq!(cluster.net.len(), 2);
    assert_eq!(cluster.raft(1).role(), Role::Candidate, "one vote of three is no majority");
}

/// §5.2: a candidate that crashes before its vote is durable has sent no requests.
#[test]
fn crash_before_sync_sends_no_vote_requests() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.now = cluster.now + ms(200);
    cluster.auto.persist = false;
    cluster.time_out(1);
    cluster.deliver_all();
    cluster.crash_node(1);
    cluster.start_node(1);
    assert_eq!(cluster.raft(1).term(), Term(0));
    assert!(cluster.net.is_empty());
}

/// §5.2: an election needs a majority of all voters.
#[test]
fn election_needs_majority() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5]);
    cluster.now = cluster.now + ms(200);
    cluster.time_out(1);
    cluster.deliver(|from, to| [from, to].iter().any(|member| [3, 4, 5].contains(&member.node.0)));
    assert_eq!(cluster.raft(1).role(), Role::PreCandidate);
    assert_eq!(cluster.raft(1).term(), Term(0), "a pre-vote changes no term");
    cluster.elect(1);
}

/// §5.4.1: logs are compared by last term, then by length.
#[test]
fn vote_requires_up_to_date_log() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver_all();
    assert_eq!(cluster.status(2).last, log_id(2, 1));
    cluster.now = cluster.now + ms(400);
    for (term, index, last_term, expected) in
        [(5, 1, 1, false), (6, 9, 0, false), (7, 2, 1, true), (8, 3, 1, true), (9, 1, 2, true)]
    {
        let replies = cluster.inject(3, 2, term, vote(index, last_term));
        assert_eq!(granted(&replies), [expected], "last {index}@{last_term}");
        cluster.now = cluster.now + ms(400);
    }
}

/// §5.2: a candidate becomes a follower on a message from its term's leader.
#[test]
fn candidate_follows_elected_leader() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.now = cluster.now + ms(200);
    cluster.time_out(1);
    cluster.deliver(|_, to| to.node.0 == 1);
    cluster.inject(2, 1, 1, Body::PreVoteReply { granted: true });
    assert_eq!(cluster.raft(1).role(), Role::Candidate);
    cluster.inject(3, 1, 1, Body::Heartbeat { session: 1, commit: 0.into(), round: 1 });
    assert_eq!(cluster.raft(1).role(), Role::Follower);
    assert_eq!(cluster.raft(1).leader(), Some(n(3)));
}

/// §5.2: election timeouts are randomized between one and two times the configured timeout.
#[test]
fn election_timeouts_are_randomized() {
    let mut seen = BTreeSet::new();
    for seed in 0..50 {
        let mut cluster = Cluster::new(&[1, 2, 3]).seed(seed);
        let start = cluster.now;
        for node in 1..=3 {
            let timeout = cluster.raft(node).next_deadline().since(start);
            assert!(timeout >= ms(150) && timeout < ms(300));
            seen.insert(timeout);
        }
    }
    assert!(seen.len() > 140);
}

/// §5.2: split votes are resolved by another election.
#[test]
fn split_vote_is_retried() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.now = cluster.now + ms(300);
    for node in [1, 2] {
        cluster.time_out(node);
    }
    cluster.run_all(ms(1000));
    assert!(cluster.leader().is_some());
}

/// Thesis §9.6: a partitioned replica rejoins with its term unchanged, and does not disrupt the
/// leader.
#[test]
fn rejoining_replica_does_not_disrupt() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run(ms(3000), isolate(3));
    assert_eq!(cluster.raft(3).role(), Role::PreCandidate);
    assert_eq!(cluster.raft(3).term(), Term(1));
    cluster.run_all(ms(1000));
    assert_eq!(cluster.leader(), Some(n(1)));
    assert_eq!(cluster.raft(1).term(), Term(1));
    assert_eq!(cluster.raft(3).role(), Role::Follower);
}

/// §6: within an election timeout of a leader's message, a follower ignores vote requests and their
/// term.
#[test]
fn sticky_follower_ignores_candidates() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run_all(ms(100));
    assert!(cluster.inject(3, 2, 7, vote(99, 6)).is_empty());
    assert_eq!(cluster.raft(2).term(), Term(1));
    assert_eq!(granted(&cluster.inject(3, 2, 7, Body::PreVote { last: log_id(99, 6) })), [false]);
    // So does the leader, as long as it has a quorum.
    assert!(cluster.inject(3, 1, 7, vote(99, 6)).is_empty());
    assert_eq!(cluster.raft(1).role(), Role::Leader);
}

/// A restarted replica may have promised not to vote, so it withholds its vote.
#[test]
fn restarted_replica_withholds_vote() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert!(cluster.inject(3, 2, 7, vote(99, 6)).is_empty());
    assert_eq!(granted(&cluster.inject(3, 2, 7, Body::PreVote { last: log_id(99, 6) })), [false]);
    cluster.now = cluster.now + ms(150);
    assert_eq!(granted(&cluster.inject(3, 2, 7, vote(99, 6))), [true]);
}

/// A member answers vote requests even if its own configuration does not list it as a voter.
#[test]
fn replica_without_configuration_votes() {
    let mut cluster = Cluster::with(&[1, 2, 3], &[1, 2], |_| {});
    cluster.now = cluster.now + ms(150);
    assert!(!cluster.status(3).membership.is_voter(n(3)));
    assert_eq!(granted(&cluster.inject(1, 3, 7, vote(5, 6))), [true]);
}

/// Thesis §6.2: a leader without a quorum steps down within the maximum election timeout plus a
/// heartbeat interval.
#[test]
fn leader_without_quorum_steps_down() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run(ms(100), isolate(1));
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.run(ms(260), isolate(1));
    assert_ne!(cluster.raft(1).role(), Role::Leader);
    assert_ne!(cluster.leader(), Some(n(1)));
}

/// §5.2: without a connected majority, no leader is elected and terms do not increase.
#[test]
fn minority_cannot_elect() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.crash_node(1);
    cluster.crash_node(2);
    cluster.run_all(ms(3000));
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.raft(3).term(), Term(1));
}

/// Failover after a leader crash takes well under half a second, for all seeds.
#[test]
fn failover_is_fast() {
    let mut times = Vec::new();
    for seed in 0..100 {
        let mut cluster = Cluster::new(&[1, 2, 3]).seed(seed);
        cluster.elect(1);
        cluster.run_all(ms(500));
        cluster.crash_node(1);
        let start = cluster.now;
        while cluster.leader().is_none_or(|leader| cluster.status(leader.node.0).commit.0 < 2) {
            cluster.run_all(ms(1));
        }
        times.push(cluster.now.since(start));
    }
    times.sort_unstable();
    assert!(times[50] < ms(260), "median {:?}", times[50]);
    assert!(times[98] < ms(400), "98 of 100 take up to {:?}", times[98]);
}

/// Without failures, the term and the leader do not change.
#[test]
fn healthy_group_is_stable() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(2);
    cluster.run_all(ms(10_000));
    assert_eq!(cluster.leader(), Some(n(2)));
    assert_eq!(cluster.raft(1).term(), Term(1));
}

/// Election events report every step, and the reason for each refusal.
#[test]
fn events_explain_an_election() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    let steps = |cluster: &mut Cluster, node| -> Vec<ElectionStep> {
        std::iter::from_fn(|| cluster.raft(node).take_election_event()).map(|it| it.step).collect()
    };
    let voted = |node, is_pre_vote, objection| ElectionStep::Voted {
        candidate: n(node),
        is_pre_vote,
        objection,
    };
    let campaigned = ElectionStep::Campaigned { is_transfer: false };
    assert_eq!(steps(&mut cluster, 1), [ElectionStep::TimedOut, campaigned, ElectionStep::Won]);
    let followed = ElectionStep::Followed(n(1));
    assert_eq!(steps(&mut cluster, 2), [voted(1, true, None), voted(1, false, None), followed]);

    let last = cluster.raft(2).last();
    let (index, term) = (last.index.0, last.term.0);
    for (wait, from, next, request, objection) in [
        (0, 3, term + 1, vote(index, term), Some(Objection::LeaderAlive)),
        (1000, 3, term + 1, vote(index + 5, term - 1), Some(Objection::NewerLog)),
        (0, 3, term + 1, vote(index - 1, term), Some(Objection::LongerLog)),
        (0, 3, term + 1, vote(index, term), None),
        (0, 1, term + 1, vote(index, term), Some(Objection::AlreadyVoted(n(3)))),
        (0, 1, term, vote(index, term), Some(Objection::LaterTerm)),
    ] {
        cluster.now = cluster.now + ms(wait);
        cluster.inject(from, 2, next, request);
        assert_eq!(steps(&mut cluster, 2), [voted(from, false, objection)]);
    }
}

/// §5.1: a candidate retransmits unanswered vote requests, but none before its own vote is durable.
#[test]
fn lost_vote_messages_cost_no_term() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5]);
    cluster.now = cluster.now + ms(300);
    cluster.auto.persist = false;
    cluster.time_out(1);
    for voter in [2, 3] {
        cluster.inject(voter, 1, 1, Body::PreVoteReply { granted: true });
    }
    cluster.net.clear();
    cluster.now = cluster.now + ms(40);
    cluster.tick_at(0);
    assert!(cluster.net.is_empty());

    cluster.auto.persist = true;
    cluster.persist_all(1);
    // Node 2 answers, node 3's reply is lost, and the others get no request.
    cluster.deliver(|from, to| from == n(3) || to == n(4) || to == n(5));
    let now = cluster.now;
    let timer = cluster.raft(3).election_timer(now);
    cluster.time_out(1);
    assert_eq!(cluster.net.iter().map(|request| request.to).collect::<Vec<_>>(), [3, 4, 5].map(n));
    cluster.deliver_at(0);
    assert_eq!(cluster.raft(3).election_timer(now), timer);
    cluster.deliver(|_, to| to == n(4) || to == n(5));
    assert_eq!((cluster.leader(), cluster.raft(1).term()), (Some(n(1)), Term(1)));
}
