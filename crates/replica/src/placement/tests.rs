use std::sync::Arc;

use kontiki_raft::{Membership, PeerStatus, Role};
use kontiki_shard::Controller;
use kontiki_types::{GroupId, Incarnation, Index, LogId, Member, Term};

use super::*;

fn member(node: u64) -> Member {
    Member::new(NodeId(node), Incarnation(node), ReplicaId(1))
}

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

/// Returns the status of node 1 as the leader of `voters`, all of them caught up.
fn status(voters: &[u64]) -> Status {
    let voters: Vec<_> = voters.iter().map(|id| member(*id)).collect();
    let peer = |member: &Member| PeerStatus {
        member: *member,
        matched: Index(9),
        next: Index(10),
        state: PeerState::Replicate,
        active: true,
        inflight_bytes: 0,
    };
    Status {
        me: member(1),
        role: Role::Leader,
        term: Term(1),
        leader: Some(member(1)),
        commit: Index(9),
        applied: Index(9),
        durable: Index(9),
        last: LogId::new(Term(1), Index(9)),
        first: Index(1),
        peers: voters.iter().filter(|voter| voter.node != NodeId(1)).map(peer).collect(),
        membership: Arc::new(Membership::new(voters, Vec::new())),
        membership_id: LogId::ZERO,
        uncommitted_bytes: 0,
        unapplied_bytes: 0,
        log_bytes: 0,
        cached_bytes: 0,
        quiet: false,
        waiting_reads: 0,
        dropped_messages: 0,
    }
}

/// Returns nodes 1 to 4, all alive except for `dead`.
fn known(dead: &[u64]) -> Vec<(NodeInfo, bool)> {
    let info =
        |id| NodeInfo { id: NodeId(id), incarnation: Incarnation(id), ..NodeInfo::default() };
    (1..=4).map(|id| (info(id), !dead.contains(&id))).collect()
}

#[test]
fn adds_before_removing() {
    let desired = nodes(&[1, 2, 4]);
    let add = Placing::Change(ChangeKind::Add(NodeId(4), Incarnation(4)));
    assert_eq!(place(&status(&[1, 2, 3]), &desired, None, &known(&[])), add);
    assert_eq!(place(&status(&[1, 2, 3]), &desired, None, &known(&[4])), Placing::Wait);
    let remove = Placing::Change(ChangeKind::Remove(NodeId(3)));
    assert_eq!(place(&status(&[1, 2, 3, 4]), &desired, None, &known(&[])), remove);
    assert_eq!(place(&status(&[1, 2, 4]), &desired, None, &known(&[])), Placing::Settled);
}

#[test]
fn unwanted_leader_transfers() {
    let desired = nodes(&[2, 3, 4]);
    let transfer_to = |to| Placing::Change(ChangeKind::Transfer(NodeId(to)));
    assert_eq!(place(&status(&[1, 2, 3, 4]), &desired, None, &known(&[])), transfer_to(2));
    assert_eq!(place(&status(&[1, 2, 3, 4]), &desired, None, &known(&[2])), transfer_to(3));
}

#[test]
fn preferred_leader_takes_over_once_caught_up() {
    let desired = nodes(&[2, 1, 3]);
    let three = || status(&[1, 2, 3]);
    let to = |leader| Some(NodeId(leader));
    let transfer = Placing::Change(ChangeKind::Transfer(NodeId(2)));
    assert_eq!(place(&three(), &desired, to(2), &known(&[])), transfer);
    assert_eq!(place(&three(), &desired, to(1), &known(&[])), Placing::Settled);
    assert_eq!(place(&three(), &desired, None, &known(&[])), Placing::Settled);
    let mut behind = three();
    behind.commit = Index(1000);
    assert_eq!(place(&behind, &desired, to(2), &known(&[])), Placing::Wait);
    assert_eq!(place(&three(), &[], to(2), &known(&[])), Placing::Settled);
}

#[test]
fn stopping_node_leads_nothing() {
    let groups: Vec<_> = [(1, [1, 2, 3]), (2, [2, 3, 1]), (3, [3, 1, 2])]
        .map(|(id, ids)| (GroupId(id), nodes(&ids)))
        .into();
    let configuration = Controller::bootstrap(&groups).configuration().clone();
    let lead = |known: &[(NodeInfo, bool)]| -> Vec<u64> {
        leaders(&configuration, &nodes(&[1, 2, 3]), known).values().map(|node| node.0).collect()
    };
    // The controller's leader comes first.
    assert_eq!(lead(&known(&[])), [1, 1, 2, 3]);
    assert_eq!(lead(&known(&[1])), [2, 2, 2, 3]);
    let mut stopping = known(&[]);
    stopping[0].0.readiness = Readiness::Stopping;
    assert_eq!(lead(&stopping), lead(&known(&[1])));
    let mut drained = status(&[1, 2, 3, 4]);
    drained.me = member(4);
    drained.peers = status(&[1, 2, 3]).peers;
    let successor = Placing::Change(ChangeKind::Transfer(NodeId(2)));
    assert_eq!(place(&drained, &nodes(&[1, 2, 3]), None, &stopping), successor);
}

#[test]
fn one_change_at_a_time() {
    let mut changing = status(&[1, 2, 3]);
    changing.membership_id = LogId::new(Term(1), Index(10));
    assert_eq!(place(&changing, &nodes(&[1]), None, &known(&[])), Placing::Wait);
}

#[test]
fn controller_is_placed_on_data_nodes() {
    let groups = |ids: &[&[u64]]| {
        let groups: Vec<_> = (1..).map(GroupId).zip(ids.iter().map(|ids| nodes(ids))).collect();
        Controller::bootstrap(&groups).configuration().clone()
    };
    let large = groups(&[&[1, 2, 3], &[4, 5, 6]]);
    assert_eq!(controller_nodes(&large, &nodes(&[2, 3, 9])), nodes(&[2, 3, 1, 4, 5]));
    let small = groups(&[&[1, 2, 3, 4]]);
    assert_eq!(controller_nodes(&small, &nodes(&[4, 3])), nodes(&[4, 3, 1]));
    assert_eq!(controller_nodes(&groups(&[&[7, 8]]), &nodes(&[8, 7])), nodes(&[8]));
}

#[test]
fn replica_ids_encode_generation() {
    let first = first_replica(300);
    assert_eq!(generation_of(first), 300);
    let later = later_replica(first, 12).expect("a joined group");
    assert_eq!(generation_of(later), 300);
    assert!(later > first && later != later_replica(first, 13).expect("a joined group"));
    assert_ne!(later_replica(first_replica(301), 12), Some(later));
    assert_eq!((generation_of(ReplicaId(1)), later_replica(ReplicaId(1 << 40 | 5), 12)), (0, None));
}
