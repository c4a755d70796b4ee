//! The model's state and transitions.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::{collections::BTreeMap, fmt};

use kontiki_types::{ClientId, GroupId, Index, LogTime, Seq, Slot, Term};

use super::explore::System;
use super::store::ModelStore;
use crate::{
    AfterAbort, CancelReason, Command, Controller, Entry, Gate, GroupCommand, GroupRef,
    ImportStage, ImportStatus, Limits, Move, MoveId, Op, OwnedSlots, Phase, Session, SlotSet,
    Source, Step, Tag, source_step, target_step,
};

/// Bounds on the explored state space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Bounds {
    /// Number of client increments.
    pub(super) increments: u64,
    /// Number of migrations, in alternating directions.
    pub(super) moves: u8,
    /// Number of aborts, by the driver or an operator.
    pub(super) aborts: u8,
    /// Number of leader changes.
    pub(super) leader_changes: u8,
    /// Number of duplicated messages.
    pub(super) duplicates: u8,
    /// Whether deposed leaders keep running for a while.
    pub(super) deposed_leaders: bool,
    /// Whether the slot starts unowned and must first be assigned to group 1.
    pub(super) starts_unowned: bool,
    /// Whether catch-up sends all dirty keys before the freeze.
    pub(super) rounds: bool,
    /// Whether leaders may act on stale responses. Otherwise each step reads fresh state.
    pub(super) stale_answers: bool,
    /// Maximum number of messages in flight. Further senders block.
    pub(super) messages: usize,
}

/// A component shared between states, with its cached hash.
struct Shared<T> {
    value: Rc<T>,
    hash: u64,
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self { value: Rc::clone(&self.value), hash: self.hash }
    }
}

impl<T: Hash> Shared<T> {
    fn new(value: T) -> Self {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Self { value: Rc::new(value), hash: hasher.finish() }
    }
}

impl<T> std::ops::Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// A group's replicated state and its leader's cached responses.
#[derive(Clone, Hash)]
struct Replica {
    owned_slots: OwnedSlots,
    data: ModelStore,
    term: Term,
    migrations: BTreeMap<MoveId, Move>,
    import_statuses: BTreeMap<MoveId, ImportStatus>,
}

#[derive(Clone, Hash)]
enum Message {
    Group(GroupCommand),
    Controller(Op),
}

/// Derives a state by modifying either a group or the deposed leader.
type With<'a> = dyn Fn(&dyn Fn(&mut Replica)) -> World + 'a;

#[derive(Clone)]
pub(super) struct World {
    controller: Shared<Controller>,
    /// The controller's log index. Advances only when a migration or attempt is opened or aborted.
    index: u64,
    groups: [Shared<Replica>; 2],
    /// A deposed leader that still considers itself leader, and its group.
    deposed: Option<(usize, Shared<Replica>)>,
    /// In-flight messages, sorted by hash.
    messages: Vec<Shared<Message>>,
    /// The sequence number of the client's pending increment.
    pending_seq: u64,
    remaining: Bounds,
    bounds: Bounds,
    /// An incorrect reply, as (sequence number, value).
    wrong_reply: Option<(u64, u64)>,
}

/// A transition label, for counterexample traces.
#[derive(Clone, Copy, Debug)]
pub(super) enum Label {
    Planned,
    Cancelling,
    Reads { by: usize, is_deposed: bool, id: MoveId },
    Steps { by: usize, is_deposed: bool, id: MoveId, is_late: bool },
    Delivered { at: usize, is_duplicated: bool },
    Increment { to: usize, seq: u64, is_answered: bool },
    GarbageCollected { by: usize },
    NewLeader { of: usize },
    DeposedStepsDown,
}

const SLOT: Slot = match Slot::new(7) {
    Some(slot) => slot,
    None => unreachable!(),
};

/// The controller's log index at which the groups joined.
const JOINED: u64 = 1;

fn group(number: usize, starts_unowned: bool) -> GroupRef {
    // The first group may predate the controller.
    let joined = if number == 0 && !starts_unowned { 0 } else { JOINED };
    GroupRef { id: GroupId(number as u32 + 1), joined }
}

fn slots() -> SlotSet {
    SlotSet::range(SLOT, SLOT)
}

impl World {
    /// Creates the initial state: two groups, with all slots either owned by group 1 or unowned.
    pub(super) fn new(bounds: Bounds, has_checksums: bool) -> Self {
        let mut controller = match bounds.starts_unowned {
            true => Controller::new(),
            false => Controller::adopting(GroupId(1), Vec::new()),
        };
        let first = if bounds.starts_unowned { 1 } else { 2 };
        let groups = (first..=2).map(|id| (GroupId(id), Vec::new())).collect();
        controller.apply(Index(JOINED), &request(1, Op::Join { groups }));
        let group = |number| group(number, bounds.starts_unowned);
        let first = match bounds.starts_unowned {
            true => OwnedSlots::new(group(0)),
            false => OwnedSlots::with_all_slots(group(0)),
        };
        let replica = |owned_slots| {
            let (known, seen) = (BTreeMap::new(), BTreeMap::new());
            let data = ModelStore::new(has_checksums);
            Shared::new(Replica {
                owned_slots,
                data,
                term: Term(1),
                migrations: known,
                import_statuses: seen,
            })
        };
        Self {
            controller: Shared::new(controller),
            index: JOINED,
            groups: [replica(first), replica(OwnedSlots::new(group(1)))],
            deposed: None,
            messages: Vec::new(),
            pending_seq: 1,
            remaining: bounds,
            bounds,
            wrong_reply: None,
        }
    }

    fn with_group(&self, number: usize, change: impl FnOnce(&mut Replica)) -> Self {
        let mut next = self.clone();
        let mut replica = Replica::clone(&self.groups[number]);
        change(&mut replica);
        next.groups[number] = Shared::new(replica);
        next
    }

    fn with_deposed(&self, change: impl FnOnce(&mut Replica)) -> Self {
        let mut next = self.clone();
        if let Some((_, deposed)) = &mut next.deposed {
            let mut replica = Replica::clone(deposed);
            change(&mut replica);
            *deposed = Shared::new(replica);
        }
        next
    }

    fn has(&self, message: &Shared<Message>) -> bool {
        self.messages.iter().any(|other| other.hash == message.hash)
    }

    fn add(&mut self, message: Shared<Message>) {
        let position = self.messages.partition_point(|other| other.hash < message.hash);
        self.messages.insert(position, message);
    }

    /// Returns the state after sending `message`, or `None` if it is already in flight or the
    /// network is full.
    fn sent(&self, message: Message) -> Option<Self> {
        let message = Shared::new(message);
        if self.has(&message) || self.messages.len() >= self.bounds.messages {
            return None;
        }
        let mut next = self.clone();
        next.add(message);
        Some(next)
    }

    fn operator(&self, out: &mut Vec<(Label, Self)>) {
        let owner = self.controller.configuration().owner(SLOT);
        let to = GroupId(if owner == Some(GroupId(1)) { 2 } else { 1 });
        if self.remaining.moves > 0 {
            let mut next = self.clone();
            next.remaining.moves -= 1;
            next.index += 1;
            let plan = request(next.index, Op::Plan { at: None, parts: vec![(slots(), to)] });
            let mut controller = Controller::clone(&self.controller);
            if let crate::Reply::Planned { .. } = controller.apply(Index(next.index), &plan) {
                next.controller = Shared::new(controller);
                out.push((Label::Planned, next));
            }
        }
        if self.remaining.aborts > 0 {
            for migration in
                self.controller.moves().filter(|migration| migration.phase == Phase::Planned)
            {
                let abort = Op::Abort {
                    tag: migration.tag,
                    then: AfterAbort::Cancel,
                    why: CancelReason::Asked,
                };
                if let Some(mut next) = self.sent(Message::Controller(abort)) {
                    next.remaining.aborts -= 1;
                    out.push((Label::Cancelling, next));
                }
            }
        }
    }

    /// Adds the transitions of a group's current or deposed leader.
    fn leader(&self, number: usize, is_deposed: bool, out: &mut Vec<(Label, Self)>) {
        let replica = self.replica(number, is_deposed);
        let with = |change: &dyn Fn(&mut Replica)| match is_deposed {
            true => self.with_deposed(change),
            false => self.with_group(number, change),
        };
        for migration in self.controller.moves() {
            let id = migration.tag.id;
            if self.bounds.stale_answers {
                let known = replica.migrations.get(&id);
                let may_ask = known.is_none_or(|known| {
                    known != migration
                        && matches!(self.step(replica, known, None, false), Step::Wait)
                });
                if may_ask && self.step(replica, migration, None, false) != Step::Over {
                    let change = |replica: &mut Replica| {
                        replica.migrations.insert(id, migration.clone());
                    };
                    out.push((Label::Reads { by: number, is_deposed, id }, with(&change)));
                }
            } else {
                let status = self.status_at_target(number, migration.tag);
                self.steps(number, is_deposed, migration, Some(&status), &with, out);
            }
        }
        for (id, known) in &replica.migrations {
            self.steps(number, is_deposed, known, replica.import_statuses.get(id), &with, out);
        }
    }

    fn steps(
        &self,
        number: usize,
        is_deposed: bool,
        migration: &Move,
        seen: Option<&ImportStatus>,
        with: &With<'_>,
        out: &mut Vec<(Label, Self)>,
    ) {
        let replica = self.replica(number, is_deposed);
        let id = migration.tag.id;
        let step = self.step(replica, migration, seen, false);
        if let Some(next) = self.execute_step(number, is_deposed, id, &step, with) {
            out.push((Label::Steps { by: number, is_deposed, id, is_late: false }, next));
        }
        if self.remaining.aborts > 0 && !is_deposed {
            let late = self.step(replica, migration, seen, true);
            let next = (late != step).then(|| self.execute_step(number, false, id, &late, with));
            if let Some(mut next) = next.flatten() {
                next.remaining.aborts -= 1;
                out.push((Label::Steps { by: number, is_deposed, id, is_late: true }, next));
            }
        }
    }

    fn step(
        &self,
        replica: &Replica,
        migration: &Move,
        seen: Option<&ImportStatus>,
        is_late: bool,
    ) -> Step {
        if migration.to == replica.owned_slots.group() {
            return target_step(&replica.owned_slots, migration);
        }
        let Ok(step) = source_step(&Source {
            holdings: &replica.owned_slots,
            data: &replica.data,
            term: replica.term,
            clock: LogTime(0),
            found: migration,
            target: seen,
            is_late,
            // The single key fits in 99 bytes, so without `rounds` the freeze is immediate even if
            // the key is dirty.
            limits: Limits {
                chunk_bytes: 1,
                freeze_bytes: if self.bounds.rounds { 0 } else { 99 },
            },
        });
        step
    }

    fn replica(&self, number: usize, is_deposed: bool) -> &Replica {
        match &self.deposed {
            Some((_, deposed)) if is_deposed => deposed,
            _ => &self.groups[number],
        }
    }

    fn status_at_target(&self, number: usize, tag: Tag) -> ImportStatus {
        self.groups[1 - number].owned_slots.status(tag, &slots(), LogTime(0))
    }

    fn execute_step(
        &self,
        number: usize,
        is_deposed: bool,
        id: MoveId,
        step: &Step,
        with: &With<'_>,
    ) -> Option<Self> {
        match step {
            // A deposed leader's proposals never commit, but its messages to other groups can take
            // effect.
            Step::Propose(_) if is_deposed => None,
            Step::Propose(command) => self.sent(Message::Group(command.clone())),
            Step::Send(command) => {
                let forget = with(&|replica| {
                    replica.import_statuses.remove(&id);
                });
                forget.sent(Message::Group(command.clone()))
            }
            Step::Tell(op) => {
                let forget = with(&|replica| {
                    replica.migrations.remove(&id);
                });
                forget.sent(Message::Controller(op.clone()))
            }
            Step::AskTarget(tag) => {
                let status = self.status_at_target(number, *tag);
                Some(with(&|replica| {
                    replica.import_statuses.insert(id, status.clone());
                }))
            }
            Step::AskController(_) => Some(with(&|replica| {
                replica.migrations.remove(&id);
            })),
            Step::Wait | Step::Over => None,
        }
    }

    /// Adds the transitions that deliver a message, with and without duplication.
    fn deliver(&self, position: usize, out: &mut Vec<(Label, Self)>) {
        let message = self.messages[position].clone();
        let mut remaining = self.clone();
        remaining.messages.remove(position);
        let after = match &*message {
            Message::Group(command) => {
                let number = usize::from(command.group.id == GroupId(2));
                remaining.with_group(number, |replica| {
                    let entry = Entry {
                        index: crate::SourceData::applied(&replica.data),
                        time: LogTime(0),
                    };
                    replica.owned_slots.apply(entry, command, &mut replica.data);
                })
            }
            Message::Controller(op) => {
                let opens = matches!(op, Op::Abort { .. });
                let index = Index(self.index + u64::from(opens));
                let command = Command { stamp: LogTime(0), session: None, op: op.clone() };
                let mut controller = Controller::clone(&self.controller);
                controller.apply(index, &command);
                let mut next = remaining;
                if controller != *self.controller {
                    next.index = index.0;
                    next.controller = Shared::new(controller);
                }
                next
            }
        };
        if self.remaining.duplicates > 0 {
            let mut duplicated = after.clone();
            duplicated.remaining.duplicates -= 1;
            if !duplicated.has(&message) {
                duplicated.add(message.clone());
                out.push((Label::Delivered { at: position, is_duplicated: true }, duplicated));
            }
        }
        out.push((Label::Delivered { at: position, is_duplicated: false }, after));
    }

    /// Adds the transitions that deliver an increment to a group: either the pending request or a
    /// delayed duplicate.
    fn increment(&self, to: usize, seq: u64, out: &mut Vec<(Label, Self)>) {
        if self.groups[to].owned_slots.slot_state(SLOT) != Gate::Open {
            return;
        }
        let mut reply = None;
        let applied = self.with_group(to, |replica| reply = replica.data.increment(seq));
        if let Some(value) = reply.filter(|_| seq == self.pending_seq) {
            let mut answered = applied.clone();
            answered.pending_seq += 1;
            answered.wrong_reply = (value != seq).then_some((seq, value));
            out.push((Label::Increment { to, seq, is_answered: true }, answered));
        }
        out.push((Label::Increment { to, seq, is_answered: false }, applied));
    }
}

fn deposed_prefix(is_deposed: bool) -> &'static str {
    if is_deposed { "the deposed leader of " } else { "" }
}

fn request(number: u64, op: Op) -> Command {
    let client = ClientId::default();
    let session = Session { client, seq: Seq(number), deadline: LogTime(0) };
    Command { stamp: LogTime(0), session: Some(session), op }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(command) => {
                write!(f, "{:?} {:?} for {:?}", command.op, command.tag, command.group)
            }
            Self::Controller(op) => write!(f, "{op:?}"),
        }
    }
}

impl System for World {
    type Label = Label;

    fn describe(&self, label: Label) -> String {
        let message = |at: usize| self.messages.get(at).map_or(String::new(), |m| m.to_string());
        match label {
            Label::Planned => "a migration is planned".into(),
            Label::Cancelling => "an operator requests cancellation".into(),
            Label::Reads { by, is_deposed, id } => {
                format!("{}{} reads {id:?} at the controller", deposed_prefix(is_deposed), by + 1)
            }
            Label::Steps { by, is_deposed, id, is_late } => {
                let replica = self.replica(by, is_deposed);
                let fresh = self.controller.moves().find(|migration| migration.tag.id == id);
                let migration = replica.migrations.get(&id).or(fresh);
                let step = migration.map(|migration| {
                    let status = self.status_at_target(by, migration.tag);
                    let fresh = (!self.bounds.stale_answers).then_some(&status);
                    self.step(
                        replica,
                        migration,
                        replica.import_statuses.get(&id).or(fresh),
                        is_late,
                    )
                });
                format!("{}{}: {step:?}", deposed_prefix(is_deposed), by + 1)
            }
            Label::Delivered { at, is_duplicated: false } => format!("delivered: {}", message(at)),
            Label::Delivered { at, is_duplicated: true } => {
                format!("delivered and duplicated: {}", message(at))
            }
            Label::Increment { to, seq, is_answered: true } => {
                format!("increment {seq} arrives at {} and is answered", to + 1)
            }
            Label::Increment { to, seq, is_answered: false } => {
                format!("increment {seq} arrives at {}, the answer is lost", to + 1)
            }
            Label::GarbageCollected { by } => format!("{} collects garbage", by + 1),
            Label::NewLeader { of } => format!("{} elects a new leader", of + 1),
            Label::DeposedStepsDown => "the deposed leader steps down".into(),
        }
    }

    fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.controller.hash.hash(&mut hasher);
        self.index.hash(&mut hasher);
        self.groups.each_ref().map(|group| group.hash).hash(&mut hasher);
        self.deposed.as_ref().map(|(number, deposed)| (*number, deposed.hash)).hash(&mut hasher);
        self.messages.iter().for_each(|message| message.hash.hash(&mut hasher));
        (self.messages.len(), self.pending_seq, self.remaining, self.wrong_reply).hash(&mut hasher);
        hasher.finish()
    }

    fn next(&self) -> Vec<(Label, Self)> {
        let mut out = Vec::new();
        self.operator(&mut out);
        for number in 0..2 {
            self.leader(number, false, &mut out);
            for seq in 1..=self.pending_seq.min(self.bounds.increments) {
                self.increment(number, seq, &mut out);
            }
            if !self.groups[number].data.garbage.is_empty() {
                let next = self.with_group(number, |replica| replica.data.collect_garbage());
                out.push((Label::GarbageCollected { by: number }, next));
            }
            if self.remaining.leader_changes > 0 {
                let mut next = self.with_group(number, Replica::change_leader);
                next.remaining.leader_changes -= 1;
                if self.bounds.deposed_leaders {
                    next.deposed = Some((number, self.groups[number].clone()));
                }
                out.push((Label::NewLeader { of: number }, next));
            }
        }
        if let Some((number, _)) = self.deposed {
            self.leader(number, true, &mut out);
            let next = Self { deposed: None, ..self.clone() };
            out.push((Label::DeposedStepsDown, next));
        }
        for position in 0..self.messages.len() {
            self.deliver(position, &mut out);
        }
        out
    }

    fn violation(&self) -> Option<String> {
        if let Some((seq, value)) = self.wrong_reply {
            return Some(format!("increment {seq} was answered with {value}"));
        }
        let serves = |number: &usize| self.groups[*number].owned_slots.serving().contains(SLOT);
        let owners: Vec<usize> = (0..2).filter(serves).collect();
        if let [_, _] = owners[..] {
            return Some("two groups serve the slot".to_string());
        }
        if let [owner] = owners[..] {
            if self.controller.configuration().owner(SLOT) != Some(GroupId(owner as u32 + 1)) {
                return Some(format!("{} serves the slot of another group", owner + 1));
            }
            let value = self.groups[owner].data.content().value;
            let acknowledged = self.pending_seq - 1;
            let requested = self.pending_seq.min(self.bounds.increments);
            if value < acknowledged {
                return Some(format!("{acknowledged} increments acknowledged, {value} applied"));
            }
            if value > requested {
                return Some(format!("{requested} increments requested, {value} applied"));
            }
        }
        let mut imports = self.groups.iter().flat_map(|group| group.owned_slots.imports());
        let differ = |stage| stage == ImportStage::Failed { why: CancelReason::SumsDiffer };
        imports.any(|import| differ(import.stage)).then(|| "checksum mismatch".to_string())
    }

    fn is_finished(&self) -> bool {
        let is_idle = |group: &Shared<Replica>| {
            let owned_slots = &group.owned_slots;
            owned_slots.exports().len() + owned_slots.imports().len() == 0
                && group.data.garbage.is_empty()
        };
        self.pending_seq > self.bounds.increments
            && self.messages.is_empty()
            && self.controller.moves().len() == 0
            && self.groups.iter().all(is_idle)
            && self.groups.iter().any(|group| group.owned_slots.slot_state(SLOT) == Gate::Open)
    }
}

impl Replica {
    /// Simulates a leader change, which keeps only the replicated state, restored from its
    /// encoding.
    fn change_leader(&mut self) {
        self.term = self.term.next();
        self.migrations.clear();
        self.import_statuses.clear();
        let bytes = self.owned_slots.to_bytes();
        self.owned_slots = OwnedSlots::from_bytes(&bytes).expect("the state round-trips");
    }
}
