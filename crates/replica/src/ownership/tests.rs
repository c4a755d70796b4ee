use kontiki_commands::command::strings::SetNx;
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Machine, QueryAnswer, Verdict};
use kontiki_shard::{MoveAnswer, Phase, Reply as Decision, SlotSet};
use kontiki_types::{ClientId, Epoch, Incarnation, Seq};
use kontiki_values::MemStore;

use super::*;

/// A single-replica group.
struct Group {
    machine: Machine<MemStore>,
    seq: u64,
}

fn open(store: MemStore) -> Machine<MemStore> {
    let machine = Machine::open(store).expect("a valid store");
    machine.with_ownership_factory(Box::new(OwnershipBuilder)).expect("valid ownership state")
}

impl Group {
    fn bootstrap(initial: &InitialOwnership) -> Self {
        let store = Machine::bootstrap(MemStore::new(), BEGINS_AFTER, &*initial.build());
        Self { machine: open(store.expect("an empty store")), seq: 0 }
    }

    fn unsharded() -> Self {
        Self { machine: open(MemStore::new()), seq: 0 }
    }

    fn write(&mut self, write: &Write) -> Verdict {
        self.seq += 1;
        let mut command = Vec::new();
        write.encode(&mut command);
        let client = ClientId { incarnation: Incarnation(1), boot: 1, connection: 1 };
        let request = WriteRequest {
            client,
            seq: Seq(self.seq),
            low: Seq(self.seq),
            deadline: LogTime(1000),
            precondition: None,
            slot: write.home_slot(),
            command: command.into(),
        };
        let payload = Proposal::write(LogTime(5), request).to_bytes();
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let mut outcomes =
            self.machine.apply(&[(id, Some(payload))]).expect("apply succeeds").outcomes;
        outcomes.remove(0).verdict
    }

    fn command(&mut self, call: &Call) -> Result<CallReply, OwnershipError> {
        match self.write(&encode_command(call)) {
            Verdict::Done(reply) => decode_command_reply(&reply),
            other => panic!("{other:?}"),
        }
    }

    fn query(&self, query: &Query) -> Result<Answer, OwnershipError> {
        match self.machine.query(&encode_query(query), LogTime(0)) {
            Ok(QueryAnswer::Reply(reply)) => decode_query_reply(&reply),
            other => panic!("{other:?}"),
        }
    }
}

fn set(key: &'static [u8]) -> Write {
    SetNx { key: Bytes::from_static(key), value: Bytes::from_static(b"1") }.into()
}

fn initial_groups() -> Vec<(GroupId, Vec<NodeId>)> {
    vec![(GroupId(1), vec![NodeId(1)]), (GroupId(2), vec![NodeId(2)])]
}

#[test]
fn controller_serves_commands_and_queries() {
    let mut controller = Group::bootstrap(&InitialOwnership::FoundingController(initial_groups()));
    let slots = SlotSet::range(Slot::default(), Slot::default());
    let plan = Op::Plan { at: Some(Epoch(1)), parts: vec![(slots, GroupId(2))] };
    let response = controller.command(&Call::Decide { op: plan });
    let Ok(CallReply::Decided { reply: Decision::Planned { first, .. }, .. }) = response else {
        panic!("{response:?}")
    };
    for store in [controller.machine.store().clone(), controller.machine.into_store()] {
        let reopened = Group { machine: open(store), seq: 0 };
        let Ok(Answer::Move { found: MoveAnswer::UnderWay(migration) }) =
            reopened.query(&Query::Move { id: first })
        else {
            panic!("the migration is unknown")
        };
        assert_eq!(migration.phase, Phase::Planned);
        let groups = vec![GroupId(1)];
        let duties = reopened.query(&Query::Duties { groups });
        assert_eq!(duties, Ok(Answer::Duties { epoch: Epoch(1), moves: vec![migration] }));
        let groups = vec![GroupId(3)];
        let nothing = Answer::Duties { epoch: Epoch(1), moves: Vec::new() };
        assert_eq!(reopened.query(&Query::Duties { groups }), Ok(nothing));
        assert_eq!(reopened.query(&Query::Holdings), Ok(Answer::Elsewhere));
    }
}

#[test]
fn controller_rejects_keys() {
    let mut controller = Group::bootstrap(&InitialOwnership::FoundingController(initial_groups()));
    let slot = Slot::of(b"k");
    assert_eq!(controller.write(&set(b"k")), Verdict::Closed { slot, slot_state: SlotState::Away });
}

#[test]
fn initial_groups_serve_only_their_slots() {
    let group = |index| {
        let id = GroupId(index as u32 + 1);
        Group::bootstrap(&InitialOwnership::FoundingGroup { group: id, at: index, of: 2 })
    };
    let (mut first, mut second) = (group(0), group(1));
    for key in [&b"foo"[..], b"bar"] {
        let slot = Slot::of(key);
        let (away, done) = (
            Verdict::Closed { slot, slot_state: SlotState::Away },
            Verdict::Done(Reply::Integer(1)),
        );
        let is_low = slot.get() < 8192;
        let expected = if is_low { (done, away) } else { (away, done) };
        assert_eq!((first.write(&set(key)), second.write(&set(key))), expected);
    }
    let response = first.command(&Call::Decide { op: Op::Leave { groups: vec![GroupId(2)] } });
    assert_eq!(response, Ok(CallReply::Elsewhere));
}

#[test]
fn first_share_call_enables_sharding() {
    let mut group = Group::unsharded();
    assert_eq!(group.write(&set(b"k")), Verdict::Done(Reply::Integer(1)));
    assert!(matches!(group.query(&Query::Holdings), Err(OwnershipError::Refused(_))));
    let group_ref = GroupRef { id: GroupId(1), joined: 0 };
    let share = Call::Share { group: group_ref, controller: NodeId(3) };
    let shares = CallReply::Shares { group: group_ref, controller: Some(NodeId(3)) };
    assert_eq!(group.command(&share), Ok(shares.clone()));
    let other = GroupRef { id: GroupId(9), joined: 4 };
    let late = Call::Share { group: other, controller: NodeId(4) };
    assert_eq!(group.command(&late), Ok(shares));
    assert_eq!(group.write(&set(b"k")), Verdict::Done(Reply::Integer(0)));
    let Ok(Answer::Holdings { serving, .. }) = group.query(&Query::Holdings) else {
        panic!("no owned slots")
    };
    assert_eq!(serving, SlotSet::all());
}

#[test]
fn joined_group_serves_no_slots() {
    let group_ref = GroupRef { id: GroupId(7), joined: 12 };
    let mut group = Group::bootstrap(&InitialOwnership::Joined(group_ref));
    let slot = Slot::of(b"k");
    assert_eq!(group.write(&set(b"k")), Verdict::Closed { slot, slot_state: SlotState::Away });
    let owned_slots = owned_slots_of(group.machine.ownership().expect("the group is sharded"));
    assert_eq!(owned_slots.map(|owned_slots| owned_slots.group()).ok(), Some(group_ref));
}
