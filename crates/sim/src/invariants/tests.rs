//! Tests that each checker rejects a synthetic violation and accepts the valid steps before it.

use kontiki_raft::Membership;
use kontiki_types::{Incarnation, Index, LogId, Member, NodeId, ReplicaId, Term};

use super::*;

fn member(node: u64) -> Member {
    Member::new(NodeId(node), Incarnation(node + 100), ReplicaId(1))
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

#[track_caller]
fn assert_violates(property: &str, checked: Checked) {
    match checked {
        Err(violation) => assert_eq!(violation.property, property),
        Ok(()) => panic!("{property} violation was not detected"),
    }
}

#[test]
fn detects_two_leaders_in_a_term() {
    let mut safety = ElectionSafety::default();
    safety.leads(member(1), Term(1)).unwrap();
    safety.leads(member(2), Term(2)).unwrap();
    safety.leads(member(1), Term(1)).unwrap();
    assert_violates("Election Safety", safety.leads(member(2), Term(1)));
}

#[test]
fn detects_truncated_leader_log() {
    let mut append_only = LeaderAppendOnly::default();
    append_only.leads(member(1), Term(2), id(2, 5), |_| None).unwrap();
    append_only.leads(member(1), Term(2), id(2, 6), |_| Some(Term(2))).unwrap();
    assert_violates(
        "Leader Append-Only",
        append_only.leads(member(1), Term(2), id(2, 5), |_| Some(Term(2))),
    );
}

#[test]
fn detects_overwritten_leader_entry() {
    let mut append_only = LeaderAppendOnly::default();
    append_only.leads(member(1), Term(3), id(2, 5), |_| None).unwrap();
    assert_violates(
        "Leader Append-Only",
        append_only.leads(member(1), Term(3), id(3, 6), |_| Some(Term(3))),
    );
}

#[test]
fn allows_truncation_between_terms() {
    let mut append_only = LeaderAppendOnly::default();
    append_only.leads(member(1), Term(2), id(2, 5), |_| None).unwrap();
    append_only.stops(member(1));
    append_only.leads(member(1), Term(4), id(3, 4), |_| Some(Term(3))).unwrap();
}

#[test]
fn detects_conflicting_entry_contents() {
    let mut matching = LogMatching::default();
    matching.has(id(2, 5), Term(1), 7).unwrap();
    matching.has(id(2, 5), Term(1), 7).unwrap();
    matching.has(id(3, 5), Term(1), 8).unwrap();
    assert_violates("Log Matching", matching.has(id(2, 5), Term(1), 8));
    assert_violates("Log Matching", matching.has(id(3, 5), Term(1), 7));
}

#[test]
fn detects_conflicting_predecessors() {
    let mut matching = LogMatching::default();
    matching.has(id(3, 5), Term(1), 7).unwrap();
    matching.has(id(4, 5), Term(3), 9).unwrap();
    assert_violates("Log Matching", matching.has(id(3, 5), Term(2), 7));
    assert_violates("Log Matching", matching.has(id(4, 5), Term(1), 9));
}

#[test]
fn detects_leader_missing_committed_entry() {
    let mut completeness = LeaderCompleteness::default();
    completeness.commits(id(1, 1), Term(1)).unwrap();
    completeness.commits(id(1, 2), Term(1)).unwrap();
    let complete_log = |_| Some(Term(1));
    completeness.leads(member(1), Term(2), || Index(1), complete_log).unwrap();
    // A leader of an earlier term need not have the entry.
    completeness.leads(member(3), Term(1), || Index(1), |_| None).unwrap();
    let short_log = |at: Index| (at.0 < 2).then_some(Term(1));
    assert_violates(
        "Leader Completeness",
        completeness.leads(member(2), Term(3), || Index(1), short_log),
    );
    let other = |_| Some(Term(3));
    assert_violates(
        "Leader Completeness",
        completeness.leads(member(2), Term(4), || Index(1), other),
    );
}

#[test]
fn detects_conflicting_commits() {
    let mut completeness = LeaderCompleteness::default();
    completeness.commits(id(1, 1), Term(1)).unwrap();
    assert_violates("Leader Completeness", completeness.commits(id(2, 1), Term(2)));
}

#[test]
fn detects_conflicting_applies() {
    let mut safety = StateMachineSafety::default();
    safety.applies(Index(4), id(1, 5), 7).unwrap();
    safety.applies(Index(4), id(1, 5), 7).unwrap();
    assert_violates("State Machine Safety", safety.applies(Index(4), id(2, 5), 7));
    assert_violates("State Machine Safety", safety.applies(Index(4), id(1, 5), 8));
}

#[test]
fn detects_duplicate_apply_and_gap() {
    let mut safety = StateMachineSafety::default();
    assert_violates("State Machine Safety", safety.applies(Index(5), id(1, 5), 7));
    assert_violates("State Machine Safety", safety.applies(Index(3), id(1, 5), 7));
}

#[test]
fn detects_diverged_states() {
    let mut safety = StateMachineSafety::default();
    safety.has_state(Index(5), 1).unwrap();
    safety.has_state(Index(6), 2).unwrap();
    assert_violates("State Machine Safety", safety.has_state(Index(5), 2));
}

const RULE: &str = "The commit rule";

/// Checks the commit index of `node`, given each member's last durable index. All durable entries
/// have term 2.
fn check_commit(
    rule: &mut CommitByMajority,
    node: u64,
    commit: u64,
    leader_term: Option<u64>,
    disks: [u64; 3],
) -> Checked {
    let membership = Membership::new([1, 2, 3].map(member), []);
    let leading = leader_term.map(|term| Leading { term: Term(term), membership: &membership });
    let is_durable = |voter: Member, id: LogId| disks[voter.node.0 as usize - 1] >= id.index.0;
    rule.check_commit(member(node), Index(commit), leading, |_| Some(Term(2)), is_durable)
}

#[test]
fn detects_commit_without_majority() {
    let mut rule = CommitByMajority::default();
    check_commit(&mut rule, 1, 3, Some(2), [3, 3, 0]).unwrap();
    check_commit(&mut rule, 2, 3, None, [3, 3, 0]).unwrap();
    assert_violates(RULE, check_commit(&mut rule, 1, 4, Some(2), [4, 3, 3]));
}

#[test]
fn detects_commit_of_older_term() {
    let mut rule = CommitByMajority::default();
    assert_violates(RULE, check_commit(&mut rule, 1, 3, Some(3), [3, 3, 3]));
}

#[test]
fn detects_commit_by_follower() {
    let mut rule = CommitByMajority::default();
    assert_violates(RULE, check_commit(&mut rule, 2, 3, None, [3, 3, 3]));
}

#[test]
fn detects_commit_index_regression() {
    let mut rule = CommitByMajority::default();
    check_commit(&mut rule, 1, 3, Some(2), [3, 3, 3]).unwrap();
    assert_violates(RULE, check_commit(&mut rule, 1, 2, Some(2), [3, 3, 3]));
    // A restarted member may have a lower commit index.
    rule.stops(member(1));
    check_commit(&mut rule, 1, 1, None, [3, 3, 3]).unwrap();
}

#[test]
fn detects_stale_read_index() {
    let mut reads = ReadIndex::default();
    reads.asked(1, Index(4));
    reads.asked(2, Index(4));
    reads.check_ready(1, Index(4)).unwrap();
    assert_violates("Linearizable reads", reads.check_ready(2, Index(3)));
}
