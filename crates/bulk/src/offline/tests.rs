//! Recovery from constructed logs, cut at every point.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::strings::Append;
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::legacy_v2::{Decision, TxnStep};
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Commit, CommitRecord, Part, Payload, Step, Txn};
use kontiki_commands::{Body, Proposal, ScriptEffects, TxnId, WriteRequest};
use kontiki_kv::{KeyView, Machine};
use kontiki_raft::{Base, Entry, EntryData, Membership, Recovered};
use kontiki_replica::placement::first_replica;
use kontiki_types::{
    ClientId, GroupId, Incarnation, Index, LogId, LogTime, Member, NodeId, ReplicaId, Seq, Slot,
    Term,
};
use kontiki_values::MemStore;

use super::replay::{ReplayedGroup, SurvivingReplica, replay};
use super::transactions::resolve;

const COORDINATOR: GroupId = GroupId(1);
const PARTICIPANT: GroupId = GroupId(2);
const DEADLINE: LogTime = LogTime(1000);

fn member(node: u64) -> Member {
    Member::new(NodeId(node), Incarnation(node), ReplicaId(1))
}

fn append(value: &str) -> Write {
    Append { key: "k".into(), value: value.to_owned().into() }.into()
}

fn proposal(seq: u64, write: &Write) -> Bytes {
    let mut command = Vec::new();
    write.encode(&mut command);
    let request = WriteRequest {
        client: ClientId::default(),
        seq: Seq(seq),
        low: Seq(1),
        deadline: DEADLINE,
        precondition: None,
        slot: write.home_slot(),
        command: command.into(),
    };
    Proposal::write(LogTime(0), request).to_bytes()
}

/// Returns the log of a group of three with these terms and payloads.
fn log(entries: impl Iterator<Item = (u64, Bytes)>) -> Recovered<Bytes> {
    let membership = Arc::new(Membership::new([1, 2, 3].map(member), []));
    let entries = (1..).zip(entries).map(|(index, (term, payload))| Entry {
        id: LogId::new(Term(term), Index(index)),
        data: EntryData::Command(payload),
    });
    let base = Some(Base { membership, ..Base::default() });
    Recovered { base, entries: entries.collect(), ..Recovered::default() }
}

/// Returns a log whose entries have the digits as terms, and append them to the key.
fn log_of_terms(terms: &str) -> Recovered<Bytes> {
    let entry = |(seq, term): (u64, &str)| (term.parse().unwrap(), proposal(seq, &append(term)));
    log((1..).zip(terms.matches(char::is_numeric)).map(entry))
}

fn replica(node: u64, state: Option<&str>, log: Recovered<Bytes>) -> SurvivingReplica<MemStore> {
    let state = state.map(|terms| {
        let mut machine = Machine::open(MemStore::new()).unwrap();
        replay(&mut machine, &log_of_terms(terms)).unwrap();
        machine
    });
    SurvivingReplica { path: PathBuf::new(), member: member(node), state, log: Some(log) }
}

fn recover(replicas: Vec<SurvivingReplica<MemStore>>) -> ReplayedGroup<MemStore> {
    ReplayedGroup::from_replicas(replicas, |_, reason| panic!("{reason}")).unwrap()
}

fn value(group: &ReplayedGroup<MemStore>) -> Bytes {
    let view = kontiki_values::Store::view(group.machine.store()).unwrap();
    let view = KeyView::open(view, group.machine.applied()).unwrap();
    let mut page = view.page(b"", 0, u64::MAX, None, 1 << 20).unwrap();
    page.rows.pop().map(|row| row.value).unwrap_or_default()
}

#[test]
fn most_up_to_date_log_is_replayed_on_any_state() {
    let of = |node, state, terms| replica(node, state, log_of_terms(terms));
    let compacted = |count: usize, mut replica: SurvivingReplica<MemStore>| {
        let log = replica.log.as_mut().unwrap();
        log.base.as_mut().unwrap().id = log.entries.drain(..count).next_back().unwrap().id;
        replica
    };
    let mut rejoined = of(2, Some(""), "1");
    rejoined.member.replica = first_replica(7);
    for (case, replicas, expected, has_majority) in [
        ("divergent tail", [of(1, Some("1"), "1111"), of(2, Some(""), "12")], "12", true),
        ("lost state", [of(1, Some("1"), "111"), of(2, None, "122")], "122", true),
        (
            "half-installed snapshot",
            [of(1, Some("122"), "1111"), of(2, Some(""), "1")],
            "122",
            true,
        ),
        ("chained logs", [of(1, Some(""), "11"), compacted(2, of(2, None, "112"))], "112", true),
        ("gap", [of(1, Some(""), "1"), compacted(2, of(2, None, "112"))], "1", false),
        ("former member", [of(1, Some(""), "12"), of(4, Some("1"), "111")], "12", false),
        ("former generation", [of(1, Some("55"), "55"), rejoined], "1", false),
    ] {
        let group = recover(replicas.into());
        assert_eq!((value(&group), group.has_majority), (expected.into(), has_majority), "{case}");
    }
}

/// Returns the entries of a transaction that appends to the participant's key, in causal order.
fn transaction(is_version_2: bool) -> Vec<(GroupId, Bytes)> {
    let (id, coordinator_slot) =
        (TxnId { client: ClientId::default(), seq: Seq(9) }, Slot::of(b"home"));
    let joint = |seq, step| proposal(seq, &Write::TxnV2 { step: Box::new(step) });
    let key = Bytes::from("k");
    if is_version_2 {
        let (keys, unread, watched) = (vec![key.clone()], Vec::new(), Vec::new());
        let (deadline, frees) = (DEADLINE, false);
        let hold = TxnStep::Hold {
            id,
            coordinator_slot,
            deadline,
            keys,
            unread,
            watched,
            frees,
            request_id: None,
        };
        let (held, write) = (vec![(key, None)], Box::new(append("x")));
        let decision =
            Decision { id, coordinator_slot, own: Vec::new(), held, write, request_id: None };
        return vec![
            (PARTICIPANT, joint(1, hold)),
            (COORDINATOR, joint(9, TxnStep::Decide(decision))),
        ];
    }
    let txn = Txn { id, coordinator_slot, deadline: DEADLINE };
    let writes = vec![(ClientId::default(), append("x"))];
    let mut tail = encode_field(&Part { writes, ..Part::default() });
    let stage = Step::Stage { txn, number: 0, chunk: tail.split_to(5), frees: false };
    let (locks, part) = (LockSet::Keys([key].into()), Payload { staged: 1, tail });
    let prepare = Step::Prepare { txn, timestamp: LogTime(0), locks, frees: false, part };
    let (now, directly_after, keys, versions, scripts, runs) = Default::default();
    let effects = ScriptEffects { now, directly_after, keys, versions, scripts, runs };
    let body = Body::Commit(Box::new(Commit {
        record: CommitRecord { txn, participants: vec![PARTICIPANT], epoch: 1 },
        keyspace: None,
        valid_until: None,
        frees: false,
        effects: Payload { staged: 0, tail: encode_field(&effects) },
    }));
    vec![
        (PARTICIPANT, proposal(1, &stage.into())),
        (PARTICIPANT, proposal(2, &prepare.into())),
        (COORDINATOR, Proposal { timestamp: LogTime(0), body }.to_bytes()),
        (PARTICIPANT, proposal(3, &Step::Resolve { id, is_committed: true }.into())),
        (COORDINATOR, joint(4, TxnStep::Forget { id, coordinator_slot })),
    ]
}

/// Recovers from `nodes` replicas, with the coordinator's and the participant's log cut after so
/// many of the transaction's entries. Returns the key's value and the doubts.
fn recover_at(is_version_2: bool, cuts: [usize; 2], nodes: u64) -> (Bytes, String) {
    let entries = transaction(is_version_2);
    let group = |(id, cut): (GroupId, usize)| {
        let own = || entries[..cut].iter().filter(|it| it.0 == id).map(|it| (1, it.1.clone()));
        (id, recover((1..=nodes).map(|node| replica(node, Some(""), log(own()))).collect()))
    };
    let mut groups: BTreeMap<_, _> =
        [COORDINATOR, PARTICIPANT].into_iter().zip(cuts).map(group).collect();
    let owners = [(Slot::of(b"home"), COORDINATOR), (Slot::of(b"k"), PARTICIPANT)].into();
    let in_doubt = resolve(&mut groups, &owners).unwrap().in_doubt;
    (value(&groups[&PARTICIPANT]), in_doubt.join("\n"))
}

#[test]
fn participant_writes_once_if_the_coordinator_has_committed() {
    for (is_version_2, commit) in [(false, 3), (true, 2)] {
        for cut in 0..=transaction(is_version_2).len() {
            let expected = (Bytes::from(if cut >= commit { "x" } else { "" }), String::new());
            assert_eq!(recover_at(is_version_2, [cut, cut], 2), expected, "{is_version_2} {cut}");
        }
    }
}

#[test]
fn minority_reports_transactions_in_doubt() {
    let rollback = "group 2 rolls back a transaction that may have committed, on \"k\"";
    for (is_version_2, cuts, doubt) in [
        (false, [0, 2], rollback),
        (true, [0, 1], rollback),
        (false, [3, 1], "group 2 may lack its part"),
        (true, [2, 0], "may lack its writes to \"k\""),
    ] {
        let (value, in_doubt) = recover_at(is_version_2, cuts, 1);
        assert!(value.is_empty() && in_doubt.contains(doubt), "{cuts:?}: {in_doubt}");
    }
    // In the last case, the commit record is gone, and only the coordinator's log proves the commit.
    for cuts in [[3, 2], [3, 4], [5, 2]] {
        assert_eq!(recover_at(false, cuts, 1), ("x".into(), String::new()), "{cuts:?}");
    }
}
