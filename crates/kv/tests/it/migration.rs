//! End-to-end slot migration between the machines of two groups, using `OwnedSlots`, a controller
//! and the migration drivers of `kontiki-shard`.

mod flush;
mod import;
mod keyspace;
mod large;
mod watch;

use bytes::Bytes;
use kontiki_commands::{Body, Proposal};
use kontiki_kv::{
    Import, KeyCounts, Machine, MachineError, Outcome, QueryAnswer, SlotOwnership, SlotRows,
    SlotState, Verdict,
};
use kontiki_shard::{
    AfterAbort, BadPayload, CancelReason, Changes, Checksums, Command, Controller, Cursor, Entry,
    Garbage, GroupCommand, GroupRef, ImportStatus, Limits, Move, MoveAnswer, MoveId, Op,
    OwnedSlots, Phase, Piece, Session, SlotData, SlotIncarnation, SlotSet, Source, SourceData,
    Step, source_step, target_step,
};
use kontiki_types::{GroupId, Index, LogId, LogTime, Seq, Slot, Term};
use kontiki_values::{BadBytes, MemStore, Reply};

use crate::support::group::{Write, read};

/// Adapts a group's `OwnedSlots` to the machine's ownership interface.
#[derive(Debug)]
struct OwnershipAdapter(OwnedSlots);

impl OwnershipAdapter {
    fn read(
        initial: OwnedSlots,
    ) -> impl FnOnce(Option<Bytes>) -> Result<Box<dyn SlotOwnership>, BadBytes> {
        |state| match state {
            None => Ok(Box::new(Self(initial))),
            Some(state) => match OwnedSlots::from_bytes(&state) {
                Ok(owned_slots) => Ok(Box::new(Self(owned_slots))),
                Err(error) => Err(BadBytes::new(error.to_string())),
            },
        }
    }
}

impl SlotOwnership for OwnershipAdapter {
    fn apply(
        &mut self,
        index: Index,
        time: LogTime,
        payload: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<(), BadBytes> {
        let command = GroupCommand::from_bytes(payload);
        let command = command.map_err(|error| BadBytes::new(error.to_string()))?;
        self.0.apply(Entry { index, time }, &command, &mut Rows(rows));
        Ok(())
    }

    fn call(
        &mut self,
        _: Index,
        _: LogTime,
        _: &Bytes,
        _: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes> {
        Err(BadBytes::new("unexpected call"))
    }

    fn query(&self, _: &Bytes, _: LogTime) -> Bytes {
        Bytes::new()
    }

    fn slot_state(&self, slot: Slot) -> SlotState {
        match self.0.slot_state(slot) {
            kontiki_shard::Gate::Open => SlotState::Open,
            kontiki_shard::Gate::Wait => SlotState::Frozen,
            kontiki_shard::Gate::Away => SlotState::Away,
        }
    }

    fn frozen(&self) -> Option<Slot> {
        let mut frozen = self.0.exports().filter(|export| export.frozen.is_some());
        frozen.find_map(|export| export.slots.first())
    }

    fn is_tracked(&self, slot: Slot) -> bool {
        self.0.exports().any(|export| export.slots.contains(slot))
    }

    fn to_bytes(&self) -> Bytes {
        self.0.to_bytes().into()
    }
}

struct Rows<'a>(&'a mut dyn SlotRows);

fn list(slots: &SlotSet) -> Vec<Slot> {
    slots.iter().collect()
}

fn incarnation_number(incarnation: SlotIncarnation) -> u32 {
    incarnation.0.try_into().unwrap()
}

impl SlotData for Rows<'_> {
    fn track(&mut self, _: &SlotSet) {}

    fn untrack(&mut self, slots: &SlotSet) {
        self.0.untrack(&list(slots));
    }

    fn freeze(&mut self, slots: &SlotSet) {
        self.0.pin(&list(slots));
    }

    fn thaw(&mut self, slots: &SlotSet) {
        self.0.unpin(&list(slots));
    }

    fn open(&mut self, slots: &SlotSet, incarnation: SlotIncarnation) {
        self.0.open(&list(slots), incarnation_number(incarnation));
    }

    fn stage(
        &mut self,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        payload: &[u8],
    ) -> Result<(), BadPayload> {
        self.0.stage(&list(slots), incarnation_number(incarnation), payload).map_err(|_| BadPayload)
    }

    fn sums(&self, slots: &SlotSet, incarnation: SlotIncarnation) -> Checksums {
        let checksums = self.0.staged_sums(&list(slots), incarnation_number(incarnation));
        Checksums { keys: checksums.keys, rows: checksums.rows, records: checksums.records }
    }

    fn activate(&mut self, slots: &SlotSet, incarnation: SlotIncarnation, time: LogTime) {
        self.0.activate(&list(slots), incarnation_number(incarnation), time);
    }

    fn retire(&mut self, dead: &Garbage) {
        self.0.retire(&list(dead.slots()), incarnation_number(dead.incarnation()));
    }
}

/// A single-replica group.
struct Group {
    machine: Machine<MemStore>,
    initial: OwnedSlots,
    term: u64,
    /// How often the checksums of migrating slots were verified.
    checksum_checks: usize,
}

impl Group {
    fn new(first: OwnedSlots) -> Self {
        Self { machine: open(MemStore::new(), &first), initial: first, term: 1, checksum_checks: 0 }
    }

    fn owned_slots(&self) -> OwnedSlots {
        OwnedSlots::from_bytes(&self.machine.ownership().unwrap().to_bytes()).unwrap()
    }

    fn apply(&mut self, proposal: &Proposal) -> Vec<Outcome> {
        let id = LogId::new(Term(self.term), self.machine.applied().index.next());
        self.machine.apply(&[(id, Some(proposal.to_bytes()))]).unwrap().outcomes
    }

    fn command(&mut self, command: &GroupCommand) {
        let body = Body::Slots(command.to_bytes().into());
        assert!(self.apply(&Proposal { timestamp: LogTime(0), body }).is_empty());
    }

    fn write(&mut self, write: &Write) -> Verdict {
        self.apply(&write.clone().proposal()).remove(0).verdict
    }

    fn run(&mut self, connection: u64, request: &str) -> Reply {
        let now = self.machine.log_time().0;
        match self.write(&Write::new(connection, 1, request).at(now)) {
            Verdict::Done(reply) => reply,
            other => panic!("{request}: {other:?}"),
        }
    }

    fn query(&self, request: &str) -> QueryAnswer {
        self.machine.query(&read(request), self.machine.log_time()).unwrap()
    }

    fn tick(&mut self, timestamp: u64) {
        self.apply(&Proposal::tick(LogTime(timestamp)));
    }

    /// Simulates a leader change to a machine that has restarted or installed a snapshot.
    fn change_leader(&mut self, by_snapshot: bool) {
        let hash = self.machine.state_hash().unwrap();
        let store = if by_snapshot {
            let mut import = Import::new(MemStore::new()).unwrap();
            for chunk in self.machine.export().unwrap() {
                import.feed(&chunk.unwrap()).unwrap();
            }
            import.finish().unwrap().0
        } else {
            self.machine.store().clone()
        };
        self.machine = open(store, &self.initial);
        assert_eq!(self.machine.state_hash().unwrap(), hash);
        self.term += 1;
    }

    /// Checks the running count of expiring keys against a full scan.
    fn compare_key_counts(&mut self) {
        while self.machine.count_expiring().unwrap() {}
        let mut reopened = open(self.machine.store().clone(), &self.initial);
        while reopened.count_expiring().unwrap() {}
        let counts = KeyCounts { size: 0, ..self.machine.key_counts().unwrap() };
        assert_eq!(counts, reopened.key_counts().unwrap());
    }

    /// Advances the cached checksums of migrating slots, and checks them against a full scan.
    fn verify_checksums(&mut self, slots: &SlotSet) {
        let slots = list(slots);
        let is_counted = self.machine.advance_checksums(&slots, 100).unwrap();
        let reopened = open(self.machine.store().clone(), &self.initial);
        if is_counted {
            self.checksum_checks += 1;
            assert_eq!(
                self.machine.live_checksums(&slots).unwrap(),
                reopened.live_checksums(&slots).unwrap()
            );
        }
        let after = Index(self.machine.applied().index.0.saturating_sub(3));
        let cached = self.machine.export_changes(&slots, after, 1 << 20).unwrap();
        assert_eq!(cached, reopened.export_changes(&slots, after, 1 << 20).unwrap());
    }

    /// Runs garbage collection to completion, and returns the number of remaining data and
    /// migration rows.
    fn rows_left(&mut self) -> usize {
        while self.machine.run_gc_step().unwrap() {}
        let rows = self.machine.store().rows();
        rows.filter(|(key, _)| key[0] == 0x30 || key[0] >= 0x40).count()
    }
}

fn open(store: MemStore, initial: &OwnedSlots) -> Machine<MemStore> {
    Machine::open(store).unwrap().with_ownership(OwnershipAdapter::read(initial.clone())).unwrap()
}

/// Exposes a source's rows to its migration driver.
struct SourceRows<'a>(&'a Machine<MemStore>);

fn piece(piece: kontiki_kv::SlotPiece) -> Piece {
    let next = piece.next.map_or(Cursor::Done, |position| Cursor::At { place: position });
    Piece { payload: piece.payload, next }
}

impl SourceData for SourceRows<'_> {
    type Error = MachineError;

    fn applied(&self) -> Index {
        self.0.applied().index
    }

    fn log_time(&self) -> LogTime {
        self.0.log_time()
    }

    fn rows(&self, slots: &SlotSet, from: &Bytes, bytes_max: usize) -> Result<Piece, MachineError> {
        self.0.export_rows(&list(slots), from, bytes_max).map(piece)
    }

    fn changes(
        &self,
        slots: &SlotSet,
        after: Index,
        bytes_max: usize,
    ) -> Result<Changes, MachineError> {
        let changes = self.0.export_changes(&list(slots), after, bytes_max)?;
        let left_bytes = changes.left_keys.saturating_mul(changes.bytes_per_key);
        let (payload, upto) = (changes.payload, changes.upto);
        Ok(Changes { payload, upto, left_bytes, has_overflown: changes.left_keys == u64::MAX })
    }

    fn closing(
        &self,
        slots: &SlotSet,
        from: &Bytes,
        bytes_max: usize,
    ) -> Result<Piece, MachineError> {
        self.0.export_closing(&list(slots), from, bytes_max).map(piece)
    }

    fn live_sums(&self, slots: &SlotSet) -> Result<Checksums, MachineError> {
        let checksums = self.0.live_checksums(&list(slots))?;
        Ok(Checksums { keys: checksums.keys, rows: checksums.rows, records: checksums.records })
    }
}

/// A controller and two groups. The first group initially owns every slot.
struct Cluster {
    controller: Controller,
    index: u64,
    groups: [Group; 2],
    limits: Limits,
    /// The leaders' clock, used if it is ahead of log time.
    clock: LogTime,
}

impl Cluster {
    fn new() -> Self {
        let mut controller = Controller::adopting(GroupId(1), Vec::new());
        let join = Op::Join { groups: vec![(GroupId(2), Vec::new())] };
        controller.apply(Index(1), &request(1, join));
        let first = OwnedSlots::with_all_slots(GroupRef { id: GroupId(1), joined: 0 });
        let second = OwnedSlots::new(GroupRef { id: GroupId(2), joined: 1 });
        let groups = [Group::new(first), Group::new(second)];
        let limits = Limits { chunk_bytes: 64, freeze_bytes: 0 };
        Self { controller, index: 1, groups, limits, clock: LogTime(0) }
    }

    fn plan(&mut self, slots: SlotSet, to: usize) -> MoveId {
        self.index += 1;
        let parts = vec![(slots, GroupId(to as u32 + 1))];
        let plan = request(self.index, Op::Plan { at: None, parts });
        match self.controller.apply(Index(self.index), &plan) {
            kontiki_shard::Reply::Planned { first, .. } => first,
            other => panic!("{other:?}"),
        }
    }

    fn decide(&mut self, op: Op) {
        self.index += 1;
        let command = Command { stamp: LogTime(0), session: None, op };
        self.controller.apply(Index(self.index), &command);
    }

    fn migration(&self, id: MoveId) -> Option<Move> {
        match self.controller.move_status(id) {
            MoveAnswer::UnderWay(migration) => Some(migration),
            _ => None,
        }
    }

    /// Runs the next step of the source or the target. Returns false if there is none.
    fn step(&mut self, id: MoveId, is_source: bool) -> bool {
        let Some(migration) = self.migration(id) else { return false };
        let number = |group: Option<GroupRef>| usize::from(group.unwrap().id == GroupId(2));
        let (source, target) = (number(migration.from), number(Some(migration.to)));
        let next = if is_source {
            self.groups[source].verify_checksums(&migration.slots);
            let status = self.status(&migration, target);
            source_step(&Source {
                holdings: &self.groups[source].owned_slots(),
                data: &SourceRows(&self.groups[source].machine),
                term: Term(self.groups[source].term),
                clock: self.clock,
                found: &migration,
                target: Some(&status),
                is_late: false,
                limits: self.limits,
            })
            .unwrap()
        } else {
            target_step(&self.groups[target].owned_slots(), &migration)
        };
        match next {
            Step::Propose(command) | Step::Send(command) => {
                let to = usize::from(command.group.id == GroupId(2));
                self.groups[to].command(&command);
            }
            Step::Tell(op) => self.decide(op),
            Step::Wait | Step::Over => return false,
            other => panic!("{other:?}"),
        }
        true
    }

    fn status(&self, migration: &Move, target: usize) -> ImportStatus {
        let group = &self.groups[target];
        group.owned_slots().status(migration.tag, &migration.slots, group.machine.log_time())
    }

    /// Runs a migration to completion, calling `between_steps` between steps.
    fn run_migration(&mut self, id: MoveId, mut between_steps: impl FnMut(&mut Self, usize)) {
        for number in 0.. {
            assert!(number < 10_000, "the migration does not finish: {:?}", self.migration(id));
            let progressed = self.step(id, true) | self.step(id, false);
            if !progressed {
                break;
            }
            if number % 16 == 0 {
                self.groups.iter_mut().for_each(Group::compare_key_counts);
            }
            between_steps(self, number);
        }
        assert_eq!(self.migration(id), None);
    }
}

fn request(number: u64, op: Op) -> Command {
    let session = Session { client: Default::default(), seq: Seq(number), deadline: LogTime(0) };
    Command { stamp: LogTime(0), session: Some(session), op }
}

fn slots_of(key: &str) -> SlotSet {
    SlotSet::from_iter([Slot::of(key.as_bytes())])
}

fn bulk(text: &str) -> QueryAnswer {
    QueryAnswer::Reply(Reply::Bulk(Bytes::copy_from_slice(text.as_bytes())))
}

fn integer(number: i64) -> Verdict {
    Verdict::Done(Reply::Integer(number))
}

#[test]
fn migrates_all_slot_state() {
    let mut cluster = Cluster::new();
    let [first, _] = &mut cluster.groups;
    first.tick(1_000);
    for number in 0..100 {
        first.run(number + 10, &format!("SET {{k}}{number} value-{number}"));
    }
    first.run(200, "SET {k}ttl v PX 5000");
    first.run(201, "SET other stays");
    first.run(202, &format!("SET {{k}}long {}", "x".repeat(2_000)));
    // An unacknowledged increment, a reply with its own row, and a write far below the mark.
    let incr = Write::new(7, 1, "INCR {k}n").at(1_000);
    assert_eq!(first.write(&incr), integer(1));
    let long = Write::new(8, 1, "GETSET {k}long short").at(1_000);
    let reply = first.write(&long);
    let mut acknowledged = Write::new(9, 5, "INCR other2").at(1_000);
    acknowledged.request.low = Seq(5);
    assert_eq!(first.write(&acknowledged), integer(1));

    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |_, _| {});
    let [first, second] = &mut cluster.groups;
    assert!(first.checksum_checks > 0, "the cached checksums were never complete");
    assert_eq!(second.query("GET {k}42"), bulk("value-42"));
    assert_eq!(second.query("PTTL {k}ttl"), QueryAnswer::Reply(Reply::Integer(5_000)));
    assert_eq!(second.query("DBSIZE"), QueryAnswer::Reply(Reply::Integer(103)));
    assert_eq!(first.query("DBSIZE"), QueryAnswer::Reply(Reply::Integer(2)));
    assert!(matches!(
        first.query("GET {k}42"),
        QueryAnswer::Closed { slot_state: SlotState::Away, .. }
    ));
    assert_eq!(first.query("GET other"), bulk("stays"));
    // Retries find their records, and abandoned writes are rejected.
    assert_eq!(second.write(&incr), integer(1));
    assert_eq!(second.write(&long), reply);
    let old = Write::new(9, 3, "INCR {k}n").at(1_000);
    assert_eq!(second.write(&old), Verdict::Unknown);
    assert_eq!(second.run(300, "INCR {k}n"), Reply::Integer(2));
    // Expiry continues by the target's log time.
    second.tick(6_000);
    assert_eq!(second.query("EXISTS {k}ttl"), QueryAnswer::Reply(Reply::Integer(0)));
    assert_eq!(second.query("DBSIZE"), QueryAnswer::Reply(Reply::Integer(102)));
    assert_eq!(first.rows_left(), 2);
    assert_eq!(second.rows_left(), 102);
}

#[test]
fn writes_are_exactly_once_across_leader_changes() {
    // Try a leader change at each step, by restart or by snapshot, and a run without one.
    let steps = (0..40).step_by(kontiki_testkit::form::scaled(1, 3));
    for (changes_at, by_snapshot) in steps.flat_map(|at| [(at, false), (at, true)]) {
        let mut cluster = Cluster::new();
        // Allow a backlog at the freeze, or the writers would outrun the catch-up phase.
        cluster.limits.freeze_bytes = 200;
        let mut owner = 0;
        for number in 0..12 {
            cluster.groups[0].run(number + 10, &format!("SET {{k}}{number} before"));
        }
        let mut counted = 0;
        let mut pending: Option<Write> = None;
        let mut seq = 0;
        for round in 0..2 {
            let id = cluster.plan(slots_of("{k}"), 1 - owner);
            cluster.run_migration(id, |cluster, number| {
                if number == changes_at {
                    cluster.groups.iter_mut().for_each(|group| group.change_leader(by_snapshot));
                }
                // Send the client's write to both groups until one applies it. Every other reply is
                // lost, and the write is retried later.
                let write = pending.take().unwrap_or_else(|| {
                    seq += 1;
                    Write::new(7, seq, "INCR {k}n")
                });
                for group in &mut cluster.groups {
                    match group.write(&write) {
                        Verdict::Done(Reply::Integer(value)) => {
                            assert_eq!(value, seq as i64, "round {round}, step {number}");
                            counted = value;
                            if number % 2 == 0 {
                                pending = Some(write.clone());
                            }
                        }
                        Verdict::Closed { .. } => pending = pending.take().or(Some(write.clone())),
                        other => panic!("{other:?}"),
                    }
                }
                if counted == seq as i64 && number % 2 == 1 {
                    pending = None;
                }
                // Another client adds a key and deletes a key, in the group that serves the slot.
                let connection = 1_000 + 100 * round + number as u64;
                for command in [format!("SET {{k}}new{number} v"), format!("DEL {{k}}{number}")] {
                    let write = Write::new(connection * 2, 1, &command);
                    cluster.groups.iter_mut().for_each(|group| drop(group.write(&write)));
                }
            });
            owner = 1 - owner;
        }
        let QueryAnswer::Reply(Reply::Bulk(value)) = cluster.groups[owner].query("GET {k}n") else {
            panic!("at {changes_at}: the counter is gone");
        };
        assert_eq!(value, counted.to_string(), "at {changes_at}");
        assert_eq!(cluster.groups[1 - owner].rows_left(), 0);
    }
}

#[test]
fn aborted_attempt_leaves_one_owner() {
    for aborted_at in 0..12 {
        let mut cluster = Cluster::new();
        for number in 0..5 {
            cluster.groups[0].run(number + 10, &format!("SET {{k}}{number} v PX 60000"));
        }
        let id = cluster.plan(slots_of("{k}"), 1);
        cluster.run_migration(id, |cluster, number| {
            if let Some(migration) = cluster.migration(id).filter(|_| number == aborted_at) {
                let then = if number % 2 == 0 { AfterAbort::Cancel } else { AfterAbort::Retry };
                cluster.decide(Op::Abort { tag: migration.tag, then, why: CancelReason::Asked });
            }
        });
        let owner = cluster.controller.configuration().owner(Slot::of(b"{k}")).unwrap();
        let owner = owner.0 as usize - 1;
        let answer = cluster.groups[owner].query("MGET {k}0 {k}1 {k}2 {k}3 {k}4");
        let v = Reply::Bulk(Bytes::from_static(b"v"));
        assert_eq!(answer, QueryAnswer::Reply(Reply::Array(vec![v; 5])), "at {aborted_at}");
        assert_eq!(cluster.groups[1 - owner].rows_left(), 0, "at {aborted_at}");
        assert_eq!(cluster.groups[owner].rows_left(), 5, "at {aborted_at}");
        cluster.groups[owner].tick(60_000);
        cluster.groups[owner].tick(60_001);
        assert_eq!(cluster.groups[owner].rows_left(), 0, "at {aborted_at}");
    }
}

#[test]
fn flush_on_source_or_target() {
    for flushed_at in 0..14 {
        for side in 0..2 {
            let mut cluster = Cluster::new();
            for number in 0..5 {
                cluster.groups[0].run(number + 10, &format!("SET {{k}}{number} v PX 60000"));
            }
            // Give the target a slot too, so that it accepts a flush.
            let id = cluster.plan(slots_of("{o}"), 1);
            cluster.run_migration(id, |_, _| {});
            cluster.groups[1].run(10, "SET {o} v");
            let id = cluster.plan(slots_of("{k}"), 1);
            let mut was_served = false;
            cluster.run_migration(id, |cluster, number| {
                if number == flushed_at {
                    let group = &mut cluster.groups[side];
                    was_served = group.machine.ownership().unwrap().slot_state(Slot::of(b"{k}"))
                        == SlotState::Open;
                    let mut flush = Write::new(7, 1, "FLUSHALL");
                    flush.request.slot = Slot::of(if side == 0 { b"" } else { b"{o}" });
                    let verdict = group.write(&flush);
                    assert!(side == 0 || verdict == Verdict::Done(Reply::Ok));
                    was_served &= verdict == Verdict::Done(Reply::Ok);
                }
            });
            let keys = if was_served { 0 } else { 5 };
            let target = &mut cluster.groups[1];
            target.run(20, "DEL {o}");
            assert_eq!(target.query("DBSIZE"), QueryAnswer::Reply(Reply::Integer(keys)));
            target.tick(60_000);
            target.tick(60_001);
            assert_eq!(target.rows_left(), 0, "flushed at {flushed_at}, side {side}");
        }
    }
}

#[test]
fn staged_key_expires_at_target() {
    let mut cluster = Cluster::new();
    cluster.groups[0].run(10, "SET {k} v PX 1000");
    cluster.groups[0].tick(900);
    cluster.groups[1].tick(1_400);
    let id = cluster.plan(slots_of("{k}"), 1);
    // The target's clock is past the expiry of the staged key.
    cluster.run_migration(id, |cluster, number| cluster.groups[1].tick(1_400 + number as u64));
    let target = &mut cluster.groups[1];
    assert_eq!(target.query("GET {k}"), QueryAnswer::Reply(Reply::Nil));
    target.tick(1_500);
    assert_eq!(target.rows_left(), 0);
}

#[test]
fn key_versions_survive_migration() {
    let mut cluster = Cluster::new();
    cluster.groups[0].run(10, "SET {k} 1");
    let version = |cluster: &Cluster, group: usize| {
        let read =
            kontiki_commands::command::Read::Versions { keys: vec![Bytes::from_static(b"{k}")] };
        let machine = &cluster.groups[group].machine;
        machine.query(&read, machine.log_time()).unwrap()
    };
    let before = version(&cluster, 0);
    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |_, _| {});
    assert_eq!(version(&cluster, 1), before);
    cluster.groups[1].run(11, "SET {k} 1");
    assert_ne!(version(&cluster, 1), before);
    let migrated = version(&cluster, 1);
    let id = cluster.plan(slots_of("{k}"), 0);
    cluster.run_migration(id, |_, _| {});
    assert_eq!(version(&cluster, 0), migrated);
}

#[test]
fn rejects_target_with_clock_skew() {
    let mut cluster = Cluster::new();
    cluster.groups[1].tick(5_000);
    let id = cluster.plan(slots_of("{k}"), 1);
    while cluster.step(id, true) {
        if let Some(Move { phase: Phase::Cancelled { why }, .. }) = cluster.migration(id) {
            assert_eq!(why, CancelReason::Skew { millis: 5_000 });
            return;
        }
    }
    panic!("the migration is not cancelled");
}

#[test]
fn idle_source_is_not_clock_skew() {
    let mut cluster = Cluster::new();
    cluster.groups[0].run(10, "SET {k} v PX 9000");
    cluster.groups[1].tick(5_000);
    cluster.clock = LogTime(4_500);
    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |_, _| {});
    assert_eq!(cluster.groups[1].query("GET {k}"), bulk("v"));
}

/// Golden version 1 snapshots of the source and the target between freeze and commit, when they
/// contain every kind of item. Set `KONTIKI_REWRITE=1` to regenerate them.
#[test]
fn reads_version_1_snapshots() {
    let mut cluster = Cluster::new();
    cluster.groups[0].tick(1_000);
    cluster.groups[0].run(10, &format!("SET {{k}}long {}", "x".repeat(400)));
    cluster.groups[0].run(11, "SET other stays");
    cluster.groups[0].write(&Write::new(12, 1, "GETSET {k}long short").at(1_000));
    let id = cluster.plan(slots_of("{k}"), 1);
    let has = |group: &Group, table| group.machine.store().rows().any(|(key, _)| key[0] == table);
    // Run until completion records are pinned on the source and staged on the target.
    for number in 20.. {
        if cluster.groups.iter().all(|group| has(group, 0x42)) {
            break;
        }
        if number < 30 {
            let key = format!("SET {{k}}{number} v PX 60000");
            cluster.groups[0].write(&Write::new(number, 1, &key).at(1_000));
        }
        assert!(
            cluster.step(id, true) | cluster.step(id, false),
            "the migration finished too early"
        );
    }
    assert!(has(&cluster.groups[0], 0x43) && has(&cluster.groups[1], 0x40));
    for (group, side) in cluster.groups.iter().zip(["source", "target"]) {
        let name = format!("tests/golden/version-1-{side}.snapshot");
        let golden = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
        if std::env::var_os("KONTIKI_REWRITE").is_some() {
            let chunks: Vec<_> = group.machine.export().unwrap().map(Result::unwrap).collect();
            std::fs::write(&golden, chunks.concat()).unwrap();
        }
        let mut import = Import::new(MemStore::new()).unwrap();
        import.feed(&std::fs::read(&golden).unwrap()).unwrap();
        let read = open(import.finish().unwrap().0, &group.initial);
        assert_eq!(read.state_hash().unwrap(), group.machine.state_hash().unwrap(), "{side}");
    }
}
