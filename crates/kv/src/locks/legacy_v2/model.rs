//! A model checker for the two-phase commit of cluster version 2. It explores every interleaving of a
//! small system.
//!
//! The system has two keys in separate slots, three groups, and two clients that atomically add 1
//! to both keys. At any point, a client may crash, a message may be duplicated, a slot may migrate,
//! or a single-group write may modify one key. Groups use the production [`TxnTable`]. There are no
//! timers: any timeout may fire immediately.
//!
//! A read of both keys must see the same number of increments, and no increment may be applied
//! twice. Removing any one protocol rule must violate this.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use kontiki_commands::{TransferredValue, TxnId};
use kontiki_testkit::form::scaled;
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::Kind;

use super::{Change, Decided, LockRecord, TxnTable};
use crate::state::overlay::Overlay;

const KEYS: [&[u8]; 2] = [b"a", b"b"];
const GROUPS: usize = 3;
const ATTEMPTS: u64 = 2;
/// The increment of the single-group write.
const LOCAL_INCREMENT: u64 = 10;
const STATES_MAX: usize = 3_000_000;

/// A protocol rule, which a test can disable to check that the model fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    PlainWritesWait,
    ReadsWait,
    DecisionsWait,
    CommitsAreRecorded,
    AbortsAreRecorded,
    LockedSlotsDoNotMigrate,
    UnlockRequiresLock,
    CoordinatorIsQueried,
    AbortBeforeRetry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Locked,
    Committed,
    Aborted,
}

/// A key, with all the state that migrates with its slot.
#[derive(Clone, Debug, Default)]
struct KeyState {
    owner: usize,
    value: u64,
    records: BTreeMap<(bool, TxnId), Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Starting(u64),
    /// Has locked the key `first` and read its value, and will send the commit to the group `coordinator_slot`.
    Prepared {
        attempt: u64,
        first: usize,
        value: u64,
        coordinator_slot: usize,
    },
    /// The coordinator no longer owned its key.
    Redirected {
        attempt: u64,
        first: usize,
    },
    Finished,
}

/// A message, which may be duplicated.
#[derive(Clone, Debug)]
enum Message {
    Hold { id: TxnId, key: usize, to: usize },
    Decide { id: TxnId, key: usize, to: usize, value: u64 },
    Release { id: TxnId, key: usize, to: usize, change: Change },
}

#[derive(Clone, Debug)]
struct World {
    keys: [KeyState; 2],
    groups: [TxnTable; GROUPS],
    clients: [Client; 2],
    duplicates: Vec<Message>,
    /// The remaining numbers of duplicates, client crashes, migrations and single-group writes.
    budget: [u8; 4],
    /// The number of single-group writes executed.
    local_writes: u8,
    disabled_rule: Option<Rule>,
}

fn id(client: usize, attempt: u64) -> TxnId {
    let client = ClientId { connection: client as u64, ..ClientId::default() };
    TxnId { client, seq: Seq(attempt) }
}

fn name(key: usize) -> Bytes {
    Bytes::from_static(KEYS[key])
}

fn slot(key: usize) -> Slot {
    Slot::of(KEYS[key])
}

fn transferred_value(value: u64) -> TransferredValue {
    TransferredValue {
        kind: Kind::String,
        encoding: value.to_string().into(),
        expires: None,
        version: 0,
    }
}

fn number(carried: &TransferredValue) -> u64 {
    std::str::from_utf8(&carried.encoding).unwrap().parse().unwrap()
}

impl World {
    fn new(budget: [u8; 4], disabled_rule: Option<Rule>) -> Self {
        let at = |owner| KeyState { owner, ..KeyState::default() };
        Self {
            keys: [at(0), at(1)],
            groups: Default::default(),
            clients: [Client::Starting(1); 2],
            duplicates: Vec::new(),
            budget,
            local_writes: 0,
            disabled_rule,
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.disabled_rule != Some(rule)
    }

    fn is_locked(&self, key: usize, except: Option<TxnId>) -> bool {
        self.groups[self.keys[key].owner].is_locked(KEYS[key], except)
    }

    /// Returns the violated invariant, if any.
    fn violation(&self) -> Option<&'static str> {
        for client in 0..2 {
            let done = |state: &KeyState| {
                let of = |(is_decision, id): &(bool, TxnId)| {
                    *is_decision && id.client.connection == client
                };
                state
                    .records
                    .iter()
                    .filter(|(key, record)| of(key) && **record == Record::Committed)
                    .count()
            };
            if self.keys.iter().map(done).sum::<usize>() > 1 {
                return Some("a request was executed twice");
            }
        }
        if self.has(Rule::ReadsWait) && (self.is_locked(0, None) || self.is_locked(1, None)) {
            return None;
        }
        let [a, b] = [0, 1].map(|key| self.keys[key].value);
        if a / LOCAL_INCREMENT != u64::from(self.local_writes) {
            return Some("a plain write is lost");
        }
        (a % LOCAL_INCREMENT != b).then_some("the keys differ")
    }

    /// Delivers a message. Returns whether the group accepted it, or `None` if it must wait for a
    /// lock.
    fn deliver(&mut self, message: &Message) -> Option<bool> {
        let mut overlay = Overlay::default();
        match message {
            &Message::Hold { id, key, to } => {
                let is_known = self.keys[key].records.contains_key(&(false, id));
                if self.keys[key].owner != to || is_known {
                    return Some(false);
                }
                if self.is_locked(key, Some(id)) {
                    return None;
                }
                let (coordinator_slot, keys) = (slot(1 - key), vec![name(key)]);
                let held =
                    LockRecord { coordinator_slot, deadline: LogTime(0), since: LogTime(0), keys };
                self.groups[to].lock(id, held, &mut overlay);
                self.keys[key].records.insert((false, id), Record::Locked);
            }
            &Message::Decide { id, key, to, value } => {
                let is_known = self.keys[key].records.contains_key(&(true, id));
                if self.keys[key].owner != to || is_known {
                    return Some(false);
                }
                if self.is_locked(key, Some(id)) && self.has(Rule::DecisionsWait) {
                    return None;
                }
                self.keys[key].value += 1;
                self.keys[key].records.insert((true, id), Record::Committed);
                if self.has(Rule::CommitsAreRecorded) {
                    let keys = vec![(name(1 - key), Some(Some(transferred_value(value + 1))))];
                    self.groups[to].commit(
                        id,
                        Decided { coordinator_slot: slot(key), keys, record: None },
                        &mut overlay,
                    );
                }
            }
            Message::Release { id, key, to, change } => {
                let keys = vec![(name(*key), change.clone())];
                let released = self.groups[*to].unlock(*id, &keys, LogTime(0), &mut overlay);
                if (!released.is_empty() || !self.has(Rule::UnlockRequiresLock))
                    && let Some(Some(carried)) = change
                {
                    self.keys[*key].value = number(carried);
                }
            }
        }
        Some(true)
    }

    /// Returns the states after delivering a message, with and without a duplicate left in flight.
    fn send(&self, message: Message, then: impl Fn(&mut Self, bool)) -> Vec<Self> {
        let mut next = self.clone();
        let Some(accepted) = next.deliver(&message) else { return Vec::new() };
        then(&mut next, accepted);
        let mut worlds = vec![next.clone()];
        if next.budget[0] > 0 {
            next.budget[0] -= 1;
            next.duplicates.push(message);
            worlds.push(next);
        }
        worlds
    }

    fn successors(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        for client in 0..2 {
            worlds.extend(self.client_steps(client));
            if self.budget[1] > 0 && self.clients[client] != Client::Finished {
                let mut next = self.clone();
                next.budget[1] -= 1;
                next.clients[client] = Client::Finished;
                worlds.push(next);
            }
        }
        for copy in 0..self.duplicates.len() {
            let mut next = self.clone();
            let message = next.duplicates.remove(copy);
            if next.deliver(&message).is_some() {
                worlds.push(next);
            }
        }
        for group in 0..GROUPS {
            worlds.extend(self.recovery_steps(group));
        }
        for key in 0..2 {
            let owner = self.keys[key].owner;
            let is_pinned = self.groups[owner].pins(|other| other == slot(key));
            if self.budget[2] > 0 && (!is_pinned || !self.has(Rule::LockedSlotsDoNotMigrate)) {
                for to in (0..GROUPS).filter(|to| *to != owner) {
                    let mut next = self.clone();
                    next.budget[2] -= 1;
                    next.keys[key].owner = to;
                    worlds.push(next);
                }
            }
        }
        if self.budget[3] > 0 && (!self.is_locked(0, None) || !self.has(Rule::PlainWritesWait)) {
            let mut next = self.clone();
            next.budget[3] -= 1;
            next.keys[0].value += LOCAL_INCREMENT;
            next.local_writes += 1;
            worlds.push(next);
        }
        worlds
    }

    fn client_steps(&self, client: usize) -> Vec<Self> {
        let retry = |attempt| {
            if attempt < ATTEMPTS { Client::Starting(attempt + 1) } else { Client::Finished }
        };
        match self.clients[client] {
            Client::Starting(attempt) => {
                let [a, b] = [0, 1].map(|key| self.keys[key].owner);
                if a == b {
                    return self.execute_locally(client, attempt);
                }
                let (first, coordinator) = if a < b { (0, b) } else { (1, a) };
                let (id, value) = (id(client, attempt), self.keys[first].value);
                let to = self.keys[first].owner;
                self.send(Message::Hold { id, key: first, to }, |next, accepted| {
                    next.clients[client] = match accepted {
                        true => Client::Prepared {
                            attempt,
                            first,
                            value,
                            coordinator_slot: coordinator,
                        },
                        false => retry(attempt),
                    };
                })
            }
            Client::Prepared { attempt, first, value, coordinator_slot: coordinator } => {
                let (id, key) = (id(client, attempt), 1 - first);
                let decide = Message::Decide { id, key, to: coordinator, value };
                self.send(decide, |next, accepted| {
                    let record = next.keys[key].records.get(&(true, id));
                    next.clients[client] = match (accepted, record) {
                        (false, Some(Record::Aborted)) => retry(attempt),
                        (false, None) if next.has(Rule::AbortBeforeRetry) => {
                            Client::Redirected { attempt, first }
                        }
                        (false, None) => retry(attempt),
                        _ => Client::Finished,
                    };
                })
            }
            Client::Redirected { attempt, first } => {
                let mut next = self.clone();
                let is_committed = next.abort(id(client, attempt), 1 - first);
                next.clients[client] = if is_committed { Client::Finished } else { retry(attempt) };
                vec![next]
            }
            Client::Finished => Vec::new(),
        }
    }

    /// Executes the transaction as a single-group write, because one group owns both keys.
    fn execute_locally(&self, client: usize, attempt: u64) -> Vec<Self> {
        if self.is_locked(0, None) || self.is_locked(1, None) {
            return Vec::new();
        }
        let mut next = self.clone();
        next.keys.iter_mut().for_each(|state| state.value += 1);
        next.keys[0].records.insert((true, id(client, attempt)), Record::Committed);
        next.clients[client] = Client::Finished;
        vec![next]
    }

    /// Aborts the transaction unless it has committed. Returns whether it has.
    fn abort(&mut self, id: TxnId, coordinator: usize) -> bool {
        let is_recorded = self.has(Rule::AbortsAreRecorded);
        let records = &mut self.keys[coordinator].records;
        if records.get(&(true, id)).is_none() && is_recorded {
            records.insert((true, id), Record::Aborted);
        }
        records.get(&(true, id)) == Some(&Record::Committed)
    }

    /// Runs recovery: delivers commit decisions, deletes acknowledged commit records, and resolves
    /// stale locks.
    fn recovery_steps(&self, group: usize) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (&id, decided) in &self.groups[group].commit_records {
            for (key, change) in &decided.keys {
                let key = usize::from(key == KEYS[1]);
                let to = self.keys[key].owner;
                if self.groups[to].locks.contains_key(&id) {
                    let change = change.clone();
                    worlds.extend(self.send(Message::Release { id, key, to, change }, |_, _| {}));
                } else {
                    let mut next = self.clone();
                    next.groups[group].forget(id, &mut Overlay::default());
                    worlds.push(next);
                }
            }
        }
        for (&id, held) in &self.groups[group].locks {
            let key = usize::from(held.keys[0] == KEYS[1]);
            let mut next = self.clone();
            next.abort(id, 1 - key);
            let coordinator = &next.groups[next.keys[1 - key].owner];
            if !self.has(Rule::CoordinatorIsQueried)
                || !coordinator.commit_records.contains_key(&id)
            {
                let release = Message::Release { id, key, to: group, change: None };
                worlds.extend(next.send(release, |_, _| {}));
            }
        }
        worlds
    }
}

/// Explores all reachable states. Returns their number, or the first violation.
fn explore(budget: [u8; 4], disabled_rule: Option<Rule>) -> Result<usize, &'static str> {
    let hash = |world: &World| {
        let mut hasher = DefaultHasher::new();
        let World { keys: places, groups, clients, duplicates: copies, budget, .. } = world;
        format!("{places:?}{clients:?}{copies:?}{budget:?}").hash(&mut hasher);
        groups.iter().for_each(|group| {
            format!("{:?}{:?}", group.locks, group.commit_records).hash(&mut hasher)
        });
        hasher.finish()
    };
    let first = World::new(budget, disabled_rule);
    let mut visited = HashSet::from([hash(&first)]);
    let mut queue = VecDeque::from([first]);
    while let Some(world) = queue.pop_front() {
        if let Some(violation) = world.violation() {
            return Err(violation);
        }
        let successors = world.successors();
        if successors.is_empty() && world.groups.iter().any(|group| !group.locks.is_empty()) {
            return Err("a key stays locked forever");
        }
        for next in successors {
            if visited.insert(hash(&next)) {
                assert!(visited.len() < STATES_MAX, "more than {STATES_MAX} states");
                queue.push_back(next);
            }
        }
    }
    Ok(visited.len())
}

#[test]
#[ignore = "nightly"]
fn transactions_are_atomic_in_every_interleaving() {
    let budgets = [[1, 1, 1, 1], [1, 0, 2, 0], [2, 0, 2, 0], [2, 1, 1, 1]];
    for &budget in &budgets[..scaled(budgets.len(), 2)] {
        let states = explore(budget, None).unwrap_or_else(|violation| panic!("{violation}"));
        println!("{budget:?}: {states} states");
    }
}

#[test]
fn disabling_any_rule_is_detected() {
    use Rule::*;
    for (rule, budget) in [
        (PlainWritesWait, [0, 0, 0, 1]),
        (ReadsWait, [0, 0, 0, 0]),
        (DecisionsWait, [0, 0, 3, 0]),
        (CommitsAreRecorded, [0, 0, 0, 0]),
        (AbortsAreRecorded, [0, 0, 0, 0]),
        (LockedSlotsDoNotMigrate, [0, 0, 1, 0]),
        (UnlockRequiresLock, [1, 0, 0, 0]),
        (CoordinatorIsQueried, [0, 0, 0, 0]),
        (AbortBeforeRetry, [1, 0, 2, 0]),
    ] {
        let result = explore(budget, Some(rule));
        println!("{rule:?}: {result:?}");
        assert!(result.is_err(), "no violation without {rule:?}");
    }
}
