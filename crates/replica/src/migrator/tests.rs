//! Tests of several nodes' migrators against single-replica state machines. A seed determines the
//! order, loss and duplication of requests.

use std::collections::BTreeSet;

use kontiki_commands::command::Write;
use kontiki_commands::command::strings::{Append, Get};
use kontiki_commands::{Body, Proposal, WriteRequest};
use kontiki_kv::{Outcome, QueryAnswer, Verdict as WriteVerdict};
use kontiki_routing::Failure;
use kontiki_shard::{
    CancelReason, ChunkPosition, GroupOp, Op, Phase, Reply as Decision, SlotSet, Tag,
};
use kontiki_types::{Incarnation, Index, LogId, NodeId};
use kontiki_values::{MemStore, Reply};

use super::*;
use crate::ownership::{BEGINS_AFTER, InitialOwnership, OwnershipBuilder};

const SOURCE: GroupId = GroupId(1);
const TARGET: GroupId = GroupId(2);

struct World {
    machines: BTreeMap<GroupId, Machine<MemStore>>,
    migrators: Vec<Migrator>,
    /// Outstanding requests and inspections, each with the index of its migrator.
    outstanding: Vec<(usize, MigratorOutput)>,
    reports: Vec<Report>,
    stalled: Vec<StalledMigration>,
    /// Whether requests are delivered in the order sent.
    in_order: bool,
    /// Number of inspections of the source between the freeze and the commit.
    frozen_inspections: usize,
    /// The time that each inspection takes.
    inspection_millis: u64,
    terms: BTreeMap<GroupId, u64>,
    now: u64,
    random: u64,
    /// One in this many answers is lost; 0 for none.
    loss_interval: u64,
    /// Delayed writes that their senders consider lost.
    late: Vec<(GroupId, bytes::Bytes)>,
    /// The position of every chunk sent.
    chunk_positions: BTreeSet<(Tag, ChunkPosition)>,
    seq: u64,
}

fn migrator(number: u64) -> Migrator {
    migrator_with_part_bytes(number, MigratorLimits::default().part_bytes)
}

fn migrator_with_part_bytes(number: u64, part_bytes: u64) -> Migrator {
    let client = ClientId { incarnation: Incarnation(number), boot: 1, connection: u64::MAX };
    let step = Limits { chunk_bytes: 256, freeze_bytes: 512 };
    Migrator::new(client, MigratorLimits { step, part_bytes, ..MigratorLimits::default() })
}

impl World {
    fn new(seed: u64, loss_interval: u64) -> Self {
        let initial_groups: Vec<_> = [SOURCE, TARGET].map(|id| (id, vec![NodeId(1)])).into();
        let initial_states = [
            (CONTROLLER, InitialOwnership::FoundingController(initial_groups)),
            (SOURCE, InitialOwnership::FoundingGroup { group: SOURCE, at: 0, of: 2 }),
            (TARGET, InitialOwnership::FoundingGroup { group: TARGET, at: 1, of: 2 }),
        ];
        let machines = initial_states.map(|(group, initial)| {
            let ownership = initial.build();
            let store =
                Machine::bootstrap(MemStore::new(), BEGINS_AFTER, &*ownership).expect("empty");
            let machine = Machine::open(store).expect("valid state");
            (
                group,
                machine.with_ownership_factory(Box::new(OwnershipBuilder)).expect("valid state"),
            )
        });
        let mut world = Self {
            machines: machines.into(),
            migrators: (0..2).map(migrator).collect(),
            outstanding: Vec::new(),
            reports: Vec::new(),
            stalled: Vec::new(),
            in_order: false,
            frozen_inspections: 0,
            inspection_millis: 0,
            terms: [CONTROLLER, SOURCE, TARGET].map(|group| (group, 0)).into(),
            now: 1_000_000,
            random: seed,
            loss_interval,
            late: Vec::new(),
            chunk_positions: BTreeSet::new(),
            seq: 0,
        };
        world.lead(SOURCE, 0);
        world.lead(TARGET, 1);
        world
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    /// Makes `node` the group's leader in a new term.
    fn lead(&mut self, group: GroupId, node: usize) {
        let term = self.terms.entry(group).or_default();
        *term += 1;
        let term = Term(*term);
        self.append(group, None);
        for (index, migrator) in self.migrators.iter_mut().enumerate() {
            migrator.role(group, (index == node).then_some(term));
        }
    }

    fn append(&mut self, group: GroupId, payload: Option<bytes::Bytes>) -> Vec<Outcome> {
        let term = Term(self.terms[&group]);
        let machine = self.machines.get_mut(&group).expect("a group");
        let id = LogId::new(term, machine.applied().index.next());
        machine.apply(&[(id, payload)]).expect("apply succeeds").outcomes
    }

    fn write(&mut self, group: GroupId, proposal: &bytes::Bytes) -> WriteVerdict {
        let mut entry = proposal.to_vec();
        Proposal::set_timestamp(&mut entry, LogTime(self.now)).expect("a proposal");
        self.append(group, Some(entry.into())).remove(0).verdict
    }

    /// Executes a client write. Returns `None` if the slot is not served.
    fn set(&mut self, group: GroupId, key: &str, value: &str) -> Option<Reply> {
        self.seq += 1;
        let write = Write::from(Append {
            key: bytes::Bytes::copy_from_slice(key.as_bytes()),
            value: bytes::Bytes::copy_from_slice(value.as_bytes()),
        });
        let mut command = Vec::new();
        write.encode(&mut command);
        let client = ClientId { incarnation: Incarnation(99), boot: 1, connection: 1 };
        let deadline = LogTime(self.now + 1000);
        let (seq, low) = (Seq(self.seq), Seq(self.seq));
        let (slot, command) = (write.home_slot(), command.into());
        let request =
            WriteRequest { client, seq, low, deadline, precondition: None, slot, command };
        match self.write(group, &Proposal::write(LogTime(0), request).to_bytes()) {
            WriteVerdict::Done(reply) => Some(reply),
            WriteVerdict::Closed { .. } => None,
            other => panic!("{other:?}"),
        }
    }

    fn get(&self, group: GroupId, key: &str) -> Option<Reply> {
        let read = Get { key: bytes::Bytes::copy_from_slice(key.as_bytes()) }.into();
        match self.machines[&group].query(&read, LogTime(0)).expect("valid state") {
            QueryAnswer::Reply(reply) => Some(reply),
            QueryAnswer::Closed { .. } => None,
            QueryAnswer::Due => panic!("nothing expires"),
        }
    }

    /// Sends an operator's request to the controller.
    fn decide(&mut self, op: Op) -> Decision {
        self.seq += 1;
        let (write, seq, now) =
            (encode_command(&Call::Decide { op }), Seq(self.seq), LogTime(self.now));
        let write = SessionWrite::new(&write, migrator(7).client, seq, seq, Slot::default(), now);
        let WriteVerdict::Done(reply) = self.write(CONTROLLER, &write.proposal) else {
            panic!("refused")
        };
        self.migrators.iter_mut().for_each(Migrator::controller_changed);
        match decode_command_reply(&reply) {
            Ok(CallReply::Decided { reply, .. }) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn moves(&self) -> usize {
        let read = encode_query(&Query::Moves);
        let Ok(QueryAnswer::Reply(reply)) = self.machines[&CONTROLLER].query(&read, LogTime(0))
        else {
            panic!("no answer")
        };
        match decode_query_reply(&reply) {
            Ok(ShardAnswer::Moves { moves }) => moves.len(),
            other => panic!("{other:?}"),
        }
    }

    /// Runs one step: delivers an answer or advances time.
    fn step(&mut self) {
        for (index, migrator) in self.migrators.iter_mut().enumerate() {
            migrator.set_time(Instant(self.now * 1000), LogTime(self.now));
            for output in migrator.poll() {
                match output {
                    MigratorOutput::Report(report) => self.reports.push(report),
                    other => self.outstanding.push((index, other)),
                }
            }
        }
        if self.outstanding.is_empty() {
            self.now += 10;
            return;
        }
        let position = if self.in_order {
            0
        } else {
            self.random_below(self.outstanding.len() as u64) as usize
        };
        let (index, output) = self.outstanding.remove(position);
        let is_lost = self.loss_interval > 0 && self.random_below(self.loss_interval) == 0;
        match output {
            MigratorOutput::Report(_)
            | MigratorOutput::Throttle { .. }
            | MigratorOutput::PauseIo => {}
            MigratorOutput::Stalled(stalled) => self.stalled = stalled,
            MigratorOutput::Inspect { ticket, group, look: mut inspection } => {
                let has = |wanted: fn(&Report) -> bool| self.reports.iter().any(wanted);
                let is_frozen = has(|report| matches!(report, Report::Freezing { .. }))
                    && !has(|report| matches!(report, Report::Committed { .. }));
                self.frozen_inspections += usize::from(group == SOURCE && is_frozen);
                inspection.set_clock(LogTime(self.now));
                let machine = self.machines.get_mut(&group).expect("a group");
                let step = inspection.run(machine).expect("valid state");
                self.now += self.inspection_millis;
                self.migrators[index].set_time(Instant(self.now * 1000), LogTime(self.now));
                self.migrators[index].inspected(ticket, step);
            }
            MigratorOutput::Request { ticket, to, body } => {
                if let RequestBody::Write(write) = &body
                    && let Some(position) = chunk_position(&write.proposal)
                {
                    // Positions must be unique, since an earlier chunk may still arrive.
                    assert!(self.chunk_positions.insert(position), "{position:?} is reused");
                }
                // Some lost messages have already taken effect, and some will later.
                let fate = if is_lost { self.random_below(3) } else { 0 };
                let has_effect = fate == 0;
                if has_effect && !self.late.is_empty() && self.random_below(2) == 0 {
                    let (to, proposal) = self.late.remove(0);
                    self.write(to, &proposal);
                }
                let answer = match body {
                    RequestBody::Write(write) if has_effect => {
                        match self.write(to, &write.proposal) {
                            WriteVerdict::Done(reply) => Response::Reply(reply),
                            _ => Response::Failed(Failure::Unknown),
                        }
                    }
                    RequestBody::Read(read) => {
                        match self.machines[&to].query(&read, LogTime(0)).expect("valid state") {
                            QueryAnswer::Reply(reply) => Response::Reply(reply),
                            other => panic!("{other:?}"),
                        }
                    }
                    RequestBody::Write(write) => {
                        if fate == 1 {
                            self.late.push((to, write.proposal));
                        }
                        Response::Failed(Failure::Unknown)
                    }
                };
                let lost = Response::Failed(Failure::Unknown);
                self.migrators[index].answer(ticket, if is_lost { lost } else { answer });
            }
        }
    }
}

fn chunk_position(proposal: &bytes::Bytes) -> Option<(Tag, ChunkPosition)> {
    let Ok(Proposal { body: Body::Write(request), .. }) = Proposal::decode(proposal) else {
        return None;
    };
    let Ok(Write::Ownership { call }) = Write::decode(&request.command) else { return None };
    match Call::from_bytes(&call) {
        Ok(Call::Carry { command }) => match command.op {
            GroupOp::Chunk { place, .. } => Some((command.tag, place)),
            _ => None,
        },
        _ => None,
    }
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// Migrates the source's slots to the target under constant writes, optionally with message loss
/// and leader changes.
fn run(seed: u64, loss_interval: u64, leaders_change: bool) -> World {
    run_in(World::new(seed, loss_interval), leaders_change)
}

fn run_in(mut world: World, leaders_change: bool) -> World {
    let mut owners: BTreeMap<usize, GroupId> = BTreeMap::new();
    let slots: Vec<usize> = (0..400)
        .filter(|number| Slot::of(key(*number).as_bytes()).get() < 8192)
        .take(100)
        .collect();
    let mut expected: BTreeMap<usize, String> = BTreeMap::new();
    for &number in &slots {
        world.set(SOURCE, &key(number), "first ");
        expected.insert(number, "first ".into());
    }
    let moved = SlotSet::range(Slot::default(), Slot::new(8191).expect("in range"));
    let plan = Op::Plan { at: None, parts: vec![(moved, TARGET)] };
    assert!(matches!(world.decide(plan), Decision::Planned { .. }));
    let mut turns = 0;
    while world.moves() > 0 {
        turns += 1;
        assert!(turns < 100_000, "the migration does not finish: {:?}", world.migrators);
        world.step();
        if leaders_change && world.random_below(60) == 0 {
            let (group, node) =
                ([SOURCE, TARGET][world.random_below(2) as usize], world.random_below(2) as usize);
            world.lead(group, node);
        }
        let number = slots[world.random_below(slots.len() as u64) as usize];
        let value = format!("{turns} ");
        let served: Vec<GroupId> = [SOURCE, TARGET]
            .into_iter()
            .filter(|group| world.get(*group, &key(number)).is_some())
            .collect();
        assert!(served.len() <= 1, "two owners");
        if let Some(&group) = served.first() {
            let before = owners.insert(number, group);
            assert!(before != Some(TARGET) || group == TARGET, "the source serves the slot again");
            if world.set(group, &key(number), &value).is_some() {
                expected.entry(number).or_default().push_str(&value);
            }
        }
    }
    for (number, value) in expected {
        let value_read = world.get(TARGET, &key(number));
        assert_eq!(value_read, Some(Reply::Bulk(value.into())), "{}", key(number));
        assert_eq!(world.get(SOURCE, &key(number)), None);
    }
    let why = |report: &Report| match report {
        Report::GivenUp { why, .. } => Some(*why),
        _ => None,
    };
    let is_benign = |why| !matches!(why, CancelReason::SumsDiffer | CancelReason::Unreadable);
    assert!(world.reports.iter().filter_map(why).all(is_benign), "{:?}", world.reports);
    world
}

#[test]
fn migrates_under_concurrent_writes() {
    for seed in 0..4 {
        let world = run(seed, 0, false);
        let done = world.reports.iter().filter(|report| matches!(report, Report::Done { .. }));
        assert_eq!(done.count(), 1, "{:?}", world.reports);
        let is_abort = |report: &Report| matches!(report, Report::GivenUp { .. });
        assert!(!world.reports.iter().any(is_abort), "{:?}", world.reports);
    }
}

/// Clients wait during cutover, and each inspection is a round trip through the apply stage.
#[test]
fn cutover_needs_one_inspection() {
    for seed in 0..8 {
        let world = run_in(World { in_order: true, ..World::new(seed, 0) }, false);
        assert_eq!(world.frozen_inspections, 1, "seed {seed}");
    }
}

/// Chunks of other migrations would queue ahead of the entries that clients wait for.
#[test]
fn cutover_pauses_other_copies() {
    for seed in 0..4 {
        let mut world = World::new(seed, 0);
        world.migrators = (0..2).map(|number| migrator_with_part_bytes(number, 1500)).collect();
        world.lead(SOURCE, 0);
        world.lead(TARGET, 1);
        let world = run_in(world, false);
        let (mut cutover, mut freezes) = (None, 0);
        for report in &world.reports {
            match report {
                Report::Freezing { id } => {
                    assert_eq!(cutover.replace(*id), None, "seed {seed}: two concurrent cutovers");
                    freezes += 1;
                }
                Report::Sent { id, .. } => assert!(cutover.is_none_or(|cutover| cutover == *id)),
                Report::Done { id, .. } | Report::GivenUp { id, .. } if cutover == Some(*id) => {
                    cutover = None;
                }
                _ => {}
            }
        }
        assert!(freezes > 2, "seed {seed}: {freezes}");
    }
}

#[test]
fn survives_lost_answers() {
    for seed in 0..4 {
        run(seed, 5, false);
    }
}

#[test]
fn new_leader_resumes_migration() {
    for seed in 0..4 {
        run(seed, 10, true);
    }
}

#[test]
fn large_migration_is_split() {
    for seed in 0..4 {
        let mut world = World::new(seed, 10);
        world.migrators = (0..2).map(|number| migrator_with_part_bytes(number, 1500)).collect();
        world.lead(SOURCE, 0);
        world.lead(TARGET, 1);
        let world = run_in(world, seed % 2 == 0);
        let parts: BTreeSet<MoveId> = world
            .reports
            .iter()
            .filter_map(|report| match report {
                Report::Stage { id, stage: Stage::Committed, .. } => Some(*id),
                _ => None,
            })
            .collect();
        // The slots hold a hundred keys, and a part is a few hundred bytes.
        assert!(parts.len() > 2, "{parts:?}");
    }
}

/// Plans the migration of one key's slot.
fn plan_slot_of(world: &mut World, key: &str) {
    let slot = Slot::of(key.as_bytes());
    let parts = vec![(SlotSet::range(slot, slot), TARGET)];
    assert!(matches!(world.decide(Op::Plan { at: None, parts }), Decision::Planned { .. }));
}

#[test]
fn busy_large_values_are_copied_a_few_times() {
    const BYTES: usize = 1200 << 10;
    for keys in [&["bar"][..], &["{bar}1", "{bar}2", "{bar}3"]] {
        let mut world = World { in_order: true, inspection_millis: 200, ..World::new(1, 0) };
        keys.iter().for_each(|key| drop(world.set(SOURCE, key, &"x".repeat(BYTES))));
        plan_slot_of(&mut world, "bar");
        let (mut turns, mut appended) = (0, 0);
        while world.moves() > 0 {
            turns += 1;
            assert!(turns < 1000, "the migration does not finish");
            world.step();
            appended += keys.iter().filter_map(|key| world.set(SOURCE, key, "y")).count();
        }
        let sent = world.reports.iter().map(|report| match report {
            Report::Sent { bytes, .. } => *bytes as usize,
            Report::GivenUp { why, .. } => panic!("{why:?}"),
            _ => 0,
        });
        let copies = sent.sum::<usize>() / (keys.len() * BYTES);
        assert!(copies <= 4, "{copies} copies of {keys:?}");
        let expected = ["x".repeat(BYTES), "y".repeat(appended / keys.len())].concat();
        assert!(
            keys.iter()
                .all(|key| world.get(TARGET, key) == Some(Reply::Bulk(expected.clone().into())))
        );
    }
}

#[test]
fn migration_without_progress_is_reported_until_it_ends() {
    let mut world = World { in_order: true, ..World::new(1, 0) };
    world.set(SOURCE, "bar", "1");
    plan_slot_of(&mut world, "bar");
    while !world.reports.iter().any(|report| matches!(report, Report::Began { .. })) {
        world.step();
    }
    // Every answer is lost.
    world.loss_interval = 1;
    let start = world.now;
    while world.stalled.is_empty() {
        assert!(world.now < start + 40_000, "the stall is not reported");
        world.now += 10;
        world.step();
    }
    assert!(world.now >= start + 29_000);
    let expected = StalledMigration { from: SOURCE, to: TARGET, cause: StallCause::Waiting };
    assert_eq!(world.stalled, [expected]);
    (world.loss_interval, world.late) = (0, Vec::new());
    (0..1000).for_each(|_| world.step());
    assert_eq!((world.moves(), world.stalled), (0, Vec::new()));
}

#[test]
fn cancelled_migration_rolls_back() {
    let mut world = World::new(3, 0);
    let low = "bar";
    let slot = Slot::of(low.as_bytes());
    assert!(slot.get() < 8192);
    world.set(SOURCE, low, "1");
    let parts = vec![(SlotSet::range(slot, slot), TARGET)];
    let Decision::Planned { first, .. } = world.decide(Op::Plan { at: None, parts }) else {
        panic!("not planned")
    };
    for _ in 0..4 {
        world.step();
    }
    let read = encode_query(&Query::Move { id: first });
    let Ok(QueryAnswer::Reply(reply)) = world.machines[&CONTROLLER].query(&read, LogTime(0)) else {
        panic!("no answer")
    };
    let Ok(ShardAnswer::Move { found: kontiki_shard::MoveAnswer::UnderWay(migration) }) =
        decode_query_reply(&reply)
    else {
        panic!("the migration is not active")
    };
    assert_eq!(migration.phase, Phase::Planned);
    let (then, why) = (kontiki_shard::AfterAbort::Cancel, kontiki_shard::CancelReason::Asked);
    world.decide(Op::Abort { tag: migration.tag, then, why });
    let mut turns = 0;
    while world.moves() > 0 {
        turns += 1;
        assert!(turns < 1000, "the migration is not removed");
        world.step();
    }
    assert_eq!(world.get(SOURCE, low), Some(Reply::Bulk(bytes::Bytes::from_static(b"1"))));
    assert_eq!(world.get(TARGET, low), None);
}

#[test]
fn idle_node_does_not_poll() {
    let mut idle = migrator(1);
    idle.set_time(Instant(1), LogTime(1));
    idle.controller_changed();
    assert!(idle.poll().is_empty());
    assert_eq!(idle.next_deadline(), Instant::MAX);
    // A node with a controller replica polls only when it must.
    idle.set_has_controller_replica(true);
    idle.role(SOURCE, Some(Term(1)));
    assert_eq!(idle.poll().len(), 1);
    assert_eq!(idle.next_deadline(), Instant::MAX);
    let duties = ShardAnswer::Duties { epoch: kontiki_types::Epoch(1), moves: Vec::new() };
    idle.answer(1, Response::Reply(Reply::Bulk(duties.to_bytes().into())));
    assert_eq!(idle.next_deadline(), Instant::MAX);
    assert_eq!(BEGINS_AFTER.index, Index(1));
}
