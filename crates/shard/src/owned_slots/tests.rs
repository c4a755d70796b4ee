use kontiki_types::{Epoch, GroupId, Term};
use proptest::prelude::*;

use super::*;
use crate::controller::{AfterAbort, CancelReason, Controller, Move, MoveAnswer, Op, Side};
use crate::{Attempt, Command, Session};

/// A mock `SlotData` that records calls.
#[derive(Default)]
struct MockData {
    staged: usize,
    sums: Checksums,
    dead: Vec<Garbage>,
    activated: Option<LogTime>,
}

impl SlotData for MockData {
    fn track(&mut self, _: &SlotSet) {}
    fn untrack(&mut self, _: &SlotSet) {}
    fn freeze(&mut self, _: &SlotSet) {}
    fn thaw(&mut self, _: &SlotSet) {}
    fn open(&mut self, _: &SlotSet, _: SlotIncarnation) {
        self.staged = 0;
    }

    fn stage(&mut self, _: &SlotSet, _: SlotIncarnation, payload: &[u8]) -> Result<(), BadPayload> {
        self.staged += 1;
        if payload == b"not readable" { Err(BadPayload) } else { Ok(()) }
    }

    fn sums(&self, _: &SlotSet, _: SlotIncarnation) -> Checksums {
        self.sums
    }

    fn activate(&mut self, _: &SlotSet, _: SlotIncarnation, time: LogTime) {
        self.activated = Some(time);
    }

    fn retire(&mut self, dead: &Garbage) {
        self.dead.push(dead.clone());
    }
}

/// A controller and two groups, migrating slots 5 to 9 from group 1 to group 2.
struct Fixture {
    controller: Controller,
    index: u64,
    source: OwnedSlots,
    target: OwnedSlots,
    source_data: MockData,
    target_data: MockData,
}

impl Fixture {
    fn new() -> Self {
        let mut controller = Controller::adopting(GroupId(1), Vec::new());
        let join = Op::Join { groups: vec![(GroupId(2), Vec::new())] };
        controller.apply(Index(3), &request(1, join));
        let slots = "5-9".parse().unwrap();
        let plan = Op::Plan { at: None, parts: vec![(slots, GroupId(2))] };
        controller.apply(Index(4), &request(2, plan));
        Self {
            controller,
            index: 4,
            source: OwnedSlots::with_all_slots(GroupRef { id: GroupId(1), joined: 0 }),
            target: OwnedSlots::new(GroupRef { id: GroupId(2), joined: 3 }),
            source_data: MockData::default(),
            target_data: MockData::default(),
        }
    }

    fn migration(&self) -> Move {
        match self.controller.move_status(MoveId(1)) {
            MoveAnswer::UnderWay(migration) => migration,
            other => panic!("{other:?}"),
        }
    }

    fn decide(&mut self, op: Op) {
        self.index += 1;
        let command = Command { stamp: LogTime(0), session: None, op };
        self.controller.apply(Index(self.index), &command);
    }

    fn at_source(&mut self, op: GroupOp) -> Verdict {
        let command = GroupCommand { group: self.source.group(), tag: self.migration().tag, op };
        let entry = Entry { index: Index(10), time: LogTime(500) };
        self.source.apply(entry, &command, &mut self.source_data)
    }

    fn at_target(&mut self, op: GroupOp) -> Verdict {
        let command = GroupCommand { group: self.target.group(), tag: self.migration().tag, op };
        self.target.apply(entry(500), &command, &mut self.target_data)
    }

    fn open(&mut self) {
        let Move { slots, incarnation, .. } = self.migration();
        let export = GroupOp::ExportOpen { slots: slots.clone() };
        assert_eq!(self.at_source(export), Verdict::Done);
        assert_eq!(self.at_target(GroupOp::ImportOpen { slots, incarnation }), Verdict::Done);
    }
}

fn request(number: u64, op: Op) -> Command {
    let session = Session { client: Default::default(), seq: number.into(), deadline: LogTime(0) };
    Command { stamp: LogTime(0), session: Some(session), op }
}

fn entry(time: u64) -> Entry {
    Entry { index: Index(20), time: LogTime(time) }
}

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

fn chunk(term: u64, number: u64) -> GroupOp {
    let reached = Reached { rows: Cursor::Done, changes: Index(number), closing: Cursor::START };
    let payload = bytes::Bytes::from_static(b"rows");
    let checksum = crc32c::crc32c(&payload);
    GroupOp::Chunk { place: ChunkPosition { term: Term(term), number }, reached, payload, checksum }
}

fn complete(term: u64, number: u64, sent_at: u64) -> GroupOp {
    let place = ChunkPosition { term: Term(term), number };
    let frozen_at = LogTime(400);
    GroupOp::ImportComplete {
        place,
        sums: Checksums::default(),
        frozen_at,
        sent_at: LogTime(sent_at),
    }
}

const VOID: fn(Void) -> Verdict = Verdict::Void;

#[test]
fn slot_is_served_frozen_then_dropped() {
    let mut fixture = Fixture::new();
    fixture.open();
    assert_eq!(fixture.source.slot_state(slot(7)), Gate::Open);
    assert_eq!(fixture.at_source(GroupOp::Freeze), Verdict::Done);
    assert_eq!(fixture.at_source(GroupOp::Freeze), VOID(Void::Already));
    assert_eq!(fixture.source.slot_state(slot(7)), Gate::Wait);
    assert_eq!(fixture.source.slot_state(slot(4)), Gate::Open);
    assert_eq!(fixture.at_target(chunk(1, 0)), Verdict::Done);
    assert_eq!(fixture.at_target(complete(1, 1, 450)), Verdict::Done);
    assert_eq!(fixture.target.slot_state(slot(7)), Gate::Away);
    let tag = fixture.migration().tag;
    fixture.decide(Op::Commit { tag });
    let migration = fixture.migration();
    let proof = migration.committed().unwrap();
    let Move { slots, incarnation, .. } = migration;
    let activate = GroupOp::Activate { cites: proof, slots, incarnation, is_founding: false };
    assert_eq!(fixture.at_target(activate.clone()), Verdict::Done);
    assert_eq!(fixture.target.slot_state(slot(7)), Gate::Open);
    assert_eq!(fixture.target.incarnation(slot(7)), Some(SlotIncarnation(4)));
    // The target's log time advances to at least that of the freeze.
    assert_eq!(fixture.target_data.activated, Some(LogTime(400)));
    assert_eq!(fixture.at_target(activate), VOID(Void::Old));
    assert_eq!(fixture.at_source(GroupOp::Drop { cites: proof }), Verdict::Done);
    assert_eq!(fixture.source.slot_state(slot(7)), Gate::Away);
    let [dead] = &fixture.source_data.dead[..] else { panic!() };
    assert!(dead.covers(SlotIncarnation(0)) && !dead.covers(incarnation));
    assert!(fixture.source.is_closed(tag, dead.slots()));
}

#[test]
fn ignores_other_group_generation() {
    let mut fixture = Fixture::new();
    let other = GroupRef { joined: 1, ..fixture.source.group() };
    let migration = fixture.migration();
    let op = GroupOp::ExportOpen { slots: migration.slots };
    let command = GroupCommand { group: other, tag: migration.tag, op };
    let verdict = fixture.source.apply(entry(0), &command, &mut fixture.source_data);
    assert_eq!(verdict, VOID(Void::OtherGroup));
}

#[test]
fn later_attempt_fences_earlier() {
    let mut fixture = Fixture::new();
    let first = fixture.migration();
    fixture.open();
    fixture.decide(Op::Abort { tag: first.tag, then: AfterAbort::Retry, why: CancelReason::Late });
    let second = fixture.migration();
    let proof = second.aborted().unwrap();
    // The second attempt waits until the first is closed.
    let open = GroupOp::ExportOpen { slots: first.slots.clone() };
    assert_eq!(fixture.at_source(open.clone()), VOID(Void::NotReady));
    let group = fixture.source.group();
    let unfreeze = GroupOp::Unfreeze { cites: proof, slots: first.slots.clone() };
    let close = GroupCommand { group, tag: first.tag, op: unfreeze.clone() };
    let verdict = fixture.source.apply(entry(0), &close, &mut fixture.source_data);
    assert_eq!(verdict, Verdict::Done);
    // The abort proof does not cover the second attempt.
    assert_eq!(fixture.at_source(unfreeze), VOID(Void::NotCited));
    assert_eq!(fixture.at_source(open.clone()), Verdict::Done);
    let late = GroupCommand { group, tag: first.tag, op: open };
    assert_eq!(fixture.source.apply(entry(0), &late, &mut fixture.source_data), VOID(Void::Old));
    // At the target, the later attempt supersedes the earlier one and retires its rows.
    let Move { slots, incarnation, .. } = second;
    assert_eq!(fixture.at_target(GroupOp::ImportOpen { slots, incarnation }), Verdict::Done);
    assert!(fixture.target_data.dead[0].covers(first.incarnation));
    let late = GroupCommand { group: fixture.target.group(), tag: first.tag, op: chunk(1, 0) };
    assert_eq!(fixture.target.apply(entry(0), &late, &mut fixture.target_data), VOID(Void::Old));
}

#[test]
fn chunks_apply_in_sequence() {
    let mut fixture = Fixture::new();
    fixture.open();
    assert_eq!(fixture.at_target(chunk(3, 1)), VOID(Void::OutOfSequence));
    assert_eq!(fixture.at_target(chunk(3, 0)), Verdict::Done);
    assert_eq!(fixture.at_target(chunk(3, 0)), VOID(Void::OutOfSequence));
    assert_eq!(fixture.at_target(chunk(3, 1)), Verdict::Done);
    assert_eq!(fixture.at_target(chunk(5, 2)), VOID(Void::OutOfSequence));
    assert_eq!(fixture.at_target(chunk(5, 0)), Verdict::Done);
    assert_eq!(fixture.at_target(chunk(3, 2)), VOID(Void::OutOfSequence));
    assert_eq!(fixture.target_data.staged, 3);
    let tag = fixture.migration().tag;
    let status = fixture.target.status(tag, &fixture.migration().slots, LogTime(9));
    assert_eq!(status.import.unwrap().next, ChunkPosition { term: Term(5), number: 1 });
}

/// After a timeout, the leader queries the target's progress and resends from there. If the earlier
/// chunk then arrives, chunks of the new sequence must not be accepted as its successors.
#[test]
fn new_sequence_fences_old_chunks() {
    let next_sequence = 1 << 32;
    for is_late in [false, true] {
        let mut fixture = Fixture::new();
        fixture.open();
        assert_eq!(fixture.at_target(chunk(3, 0)), Verdict::Done);
        if is_late {
            assert_eq!(fixture.at_target(chunk(3, 1)), Verdict::Done);
        }
        assert_eq!(fixture.at_target(chunk(3, next_sequence + 1)), VOID(Void::OutOfSequence));
        assert_eq!(fixture.at_target(chunk(3, next_sequence)), Verdict::Done);
        for late in [0, 1, 2] {
            assert_eq!(fixture.at_target(chunk(3, late)), VOID(Void::OutOfSequence));
        }
        assert_eq!(fixture.at_target(chunk(3, next_sequence + 1)), Verdict::Done);
    }
}

#[test]
fn corrupt_chunk_is_ignored_and_undecodable_fails() {
    let mut fixture = Fixture::new();
    fixture.open();
    let GroupOp::Chunk { place, reached, payload, checksum } = chunk(1, 0) else { panic!() };
    let damaged =
        GroupOp::Chunk { place, reached: reached.clone(), payload, checksum: checksum ^ 1 };
    assert_eq!(fixture.at_target(damaged), VOID(Void::Damaged));
    let payload = bytes::Bytes::from_static(b"not readable");
    let checksum = crc32c::crc32c(&payload);
    let undecodable = GroupOp::Chunk { place, reached, payload, checksum };
    assert_eq!(fixture.at_target(undecodable), Verdict::Done);
    let why = CancelReason::Unreadable;
    assert_eq!(fixture.target.import(MoveId(1)).unwrap().stage, ImportStage::Failed { why });
    assert_eq!(fixture.at_target(chunk(1, 1)), VOID(Void::Already));
}

#[test]
fn checksum_mismatch_or_skew_fails_import() {
    for (sums, sent_at, why) in [
        (Checksums { keys: 1, ..Checksums::default() }, 500, CancelReason::SumsDiffer),
        (Checksums { rows: 1, ..Checksums::default() }, 500, CancelReason::SumsDiffer),
        (Checksums { records: 1, ..Checksums::default() }, 500, CancelReason::SumsDiffer),
        (Checksums::default(), 0, CancelReason::Skew { millis: 1500 }),
    ] {
        let mut fixture = Fixture::new();
        fixture.open();
        fixture.target_data.sums = sums;
        let time = if sent_at == 0 { 1500 } else { 500 };
        let op = complete(1, 0, sent_at);
        let command =
            GroupCommand { group: fixture.target.group(), tag: fixture.migration().tag, op };
        let verdict = fixture.target.apply(entry(time), &command, &mut fixture.target_data);
        assert_eq!(verdict, Verdict::Done);
        assert_eq!(fixture.target.import(MoveId(1)).unwrap().stage, ImportStage::Failed { why });
    }
}

#[test]
fn cancel_closes_unopened_attempt() {
    let mut fixture = Fixture::new();
    let tag = fixture.migration().tag;
    fixture.decide(Op::Abort { tag, then: AfterAbort::Cancel, why: CancelReason::Asked });
    let Move { slots, incarnation, .. } = fixture.migration();
    let proof = fixture.migration().aborted().unwrap();
    let unfreeze = GroupOp::Unfreeze { cites: proof, slots: slots.clone() };
    assert_eq!(fixture.at_source(unfreeze.clone()), Verdict::Done);
    assert_eq!(fixture.at_source(unfreeze), VOID(Void::Already));
    assert_eq!(
        fixture.at_target(GroupOp::Discard { cites: proof, slots: slots.clone() }),
        Verdict::Done
    );
    // Delayed commands are fenced.
    let export = GroupOp::ExportOpen { slots: slots.clone() };
    assert_eq!(fixture.at_source(export), VOID(Void::Old));
    assert_eq!(fixture.at_target(GroupOp::ImportOpen { slots, incarnation }), VOID(Void::Old));
    fixture.decide(Op::Closed { tag, side: Side::Source });
    fixture.decide(Op::Closed { tag, side: Side::Target });
    assert!(
        matches!(fixture.controller.move_status(MoveId(1)), MoveAnswer::Finished(end) if !end.is_done)
    );
}

fn any_state() -> impl Strategy<Value = OwnedSlots> {
    let steps = prop::collection::vec((0..8u8, 0..4u64), 0..12);
    steps.prop_map(|steps| {
        let mut fixture = Fixture::new();
        for (action, number) in steps {
            let Move { slots, incarnation, .. } = fixture.migration();
            match action {
                0 => drop(fixture.at_source(GroupOp::ExportOpen { slots })),
                1 => drop(fixture.at_source(GroupOp::Freeze)),
                2 => drop(fixture.at_target(GroupOp::ImportOpen { slots, incarnation })),
                3 => drop(fixture.at_target(complete(1, number, 450))),
                _ => drop(fixture.at_target(chunk(1, number))),
            }
        }
        if fixture.source.exports().len() > 0 { fixture.source } else { fixture.target }
    })
}

fn any_tag() -> impl Strategy<Value = Tag> {
    (any::<u64>(), any::<u64>(), any::<u32>()).prop_map(|(epoch, id, attempt)| Tag {
        epoch: Epoch(epoch),
        id: MoveId(id),
        attempt: Attempt(attempt),
    })
}

fn any_op() -> impl Strategy<Value = GroupOp> {
    let committed = || any_tag().prop_map(crate::Committed::forged);
    let aborted = || any_tag().prop_map(crate::Aborted::forged);
    let slots = || {
        let slots = prop::collection::vec(0..16384u16, 0..6);
        slots.prop_map(|slots| slots.into_iter().filter_map(Slot::new).collect::<SlotSet>())
    };
    let payload = prop::collection::vec(any::<u8>(), 0..40).prop_map(bytes::Bytes::from);
    prop_oneof![
        slots().prop_map(|slots| GroupOp::ExportOpen { slots }),
        Just(GroupOp::Freeze),
        (aborted(), slots()).prop_map(|(cites, slots)| GroupOp::Unfreeze { cites, slots }),
        committed().prop_map(|cites| GroupOp::Drop { cites }),
        (slots(), any::<u64>()).prop_map(|(slots, index)| GroupOp::ImportOpen {
            slots,
            incarnation: SlotIncarnation(index)
        }),
        (any::<u64>(), payload, any::<u32>()).prop_map(|(number, payload, checksum)| {
            let place = ChunkPosition { term: Term(number), number };
            let rows = Cursor::At { place: payload.clone() };
            let reached = Reached { rows, changes: Index(number), closing: Cursor::Done };
            GroupOp::Chunk { place, reached, payload, checksum }
        }),
        (0..9u64).prop_map(|number| complete(number, number, number)),
        (committed(), slots(), any::<bool>()).prop_map(|(cites, slots, is_founding)| {
            let incarnation = SlotIncarnation(7);
            GroupOp::Activate { cites, slots, incarnation, is_founding }
        }),
        (aborted(), slots()).prop_map(|(cites, slots)| GroupOp::Discard { cites, slots }),
    ]
}

proptest! {
    #[test]
    fn state_round_trips_and_detects_corruption(
        state in any_state(),
        at in any::<prop::sample::Index>(),
        flip in 1..=255u8,
        cut in any::<prop::sample::Index>(),
    ) {
        let mut bytes = state.to_bytes();
        prop_assert_eq!(OwnedSlots::from_bytes(&bytes), Ok(state));
        prop_assert!(OwnedSlots::from_bytes(&bytes[..cut.index(bytes.len())]).is_err());
        let position = at.index(bytes.len());
        bytes[position] ^= flip;
        prop_assert!(OwnedSlots::from_bytes(&bytes).is_err());
    }

    #[test]
    fn command_round_trips_and_never_panics(
        op in any_op(),
        tag in any_tag(),
        at in any::<prop::sample::Index>(),
        flip in 1..=255u8,
        cut in any::<prop::sample::Index>(),
    ) {
        let mut fixture = Fixture::new();
        let command = GroupCommand { group: fixture.source.group(), tag, op };
        let mut bytes = command.to_bytes();
        prop_assert_eq!(GroupCommand::from_bytes(&bytes), Ok(command.clone()));
        prop_assert!(GroupCommand::from_bytes(&bytes[..cut.index(bytes.len())]).is_err());
        fixture.source.apply(entry(0), &command, &mut fixture.source_data);
        let position = at.index(bytes.len());
        bytes[position] ^= flip;
        if let Ok(command) = GroupCommand::from_bytes(&bytes) {
            fixture.source.apply(entry(0), &command, &mut fixture.source_data);
        }
    }

    #[test]
    fn random_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = GroupCommand::from_bytes(&bytes);
        let _ = Command::from_bytes(&bytes);
        let _ = OwnedSlots::from_bytes(&bytes);
        let _ = Controller::from_bytes(&bytes);
    }
}
