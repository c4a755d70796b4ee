//! A model checker for two-phase commit, which explores every interleaving of a small system.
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
use kontiki_commands::command::txn::steps::{Change, Decided, Held, TransferredValue, TxnId};
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::Kind;

use super::TxnTable;
use crate::state::overlay::Overlay;

const KEYS: [&[u8]; 2] = [b"a", b"b"];
const GROUPS: usize = 3;
const ATTEMPTS: u64 = 2;
/// The increment of the single-group write.
const ALONE: u64 = 10;
const STATES_MAX: usize = 3_000_000;

/// A protocol rule, which a test can disable to check that the model fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    PlainWritesWait,
    ReadsWait,
    DecisionsWait,
    DecisionsAreKept,
    WithdrawalsAreRecorded,
    SlotsWithHeldKeysStay,
    OnlyHeldKeysAreReleased,
    TheHomeIsAsked,
    NumbersAreWithdrawnFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Held,
    Done,
    Withdrawn,
}

/// A key, with all the state that migrates with its slot.
#[derive(Clone, Debug, Default)]
struct Place {
    owner: usize,
    value: u64,
    records: BTreeMap<(bool, TxnId), Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Begins(u64),
    /// Has locked the key `first` and read its value, and will send the commit to the group `home`.
    Holds {
        attempt: u64,
        first: usize,
        value: u64,
        home: usize,
    },
    /// The coordinator no longer owned its key.
    IsLost {
        attempt: u64,
        first: usize,
    },
    Ended,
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
    places: [Place; 2],
    groups: [TxnTable; GROUPS],
    clients: [Client; 2],
    copies: Vec<Message>,
    /// The remaining numbers of duplicates, client crashes, migrations and single-group writes.
    left: [u8; 4],
    /// The number of single-group writes executed.
    alone: u8,
    without: Option<Rule>,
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

fn carried(value: u64) -> TransferredValue {
    TransferredValue {
        kind: Kind::String,
        form: value.to_string().into(),
        expires: None,
        version: 0,
    }
}

fn number(carried: &TransferredValue) -> u64 {
    std::str::from_utf8(&carried.form).unwrap().parse().unwrap()
}

impl World {
    fn new(budget: [u8; 4], disabled_rule: Option<Rule>) -> Self {
        let at = |owner| Place { owner, ..Place::default() };
        Self {
            places: [at(0), at(1)],
            groups: Default::default(),
            clients: [Client::Begins(1); 2],
            copies: Vec::new(),
            left: budget,
            alone: 0,
            without: disabled_rule,
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn is_held(&self, key: usize, except: Option<TxnId>) -> bool {
        self.groups[self.places[key].owner].holds(KEYS[key], except)
    }

    /// Returns the violated invariant, if any.
    fn violation(&self) -> Option<&'static str> {
        for client in 0..2 {
            let done = |state: &Place| {
                let of = |(is_decision, id): &(bool, TxnId)| {
                    *is_decision && id.client.connection == client
                };
                state
                    .records
                    .iter()
                    .filter(|(key, record)| of(key) && **record == Record::Done)
                    .count()
            };
            if self.places.iter().map(done).sum::<usize>() > 1 {
                return Some("a request was executed twice");
            }
        }
        if self.has(Rule::ReadsWait) && (self.is_held(0, None) || self.is_held(1, None)) {
            return None;
        }
        let [a, b] = [0, 1].map(|key| self.places[key].value);
        if a / ALONE != u64::from(self.alone) {
            return Some("a plain write is lost");
        }
        (a % ALONE != b).then_some("the keys differ")
    }

    /// Delivers a message. Returns whether the group accepted it, or `None` if it must wait for a
    /// lock.
    fn deliver(&mut self, message: &Message) -> Option<bool> {
        let mut overlay = Overlay::default();
        match message {
            &Message::Hold { id, key, to } => {
                let is_known = self.places[key].records.contains_key(&(false, id));
                if self.places[key].owner != to || is_known {
                    return Some(false);
                }
                if self.is_held(key, Some(id)) {
                    return None;
                }
                let (home, keys) = (slot(1 - key), vec![name(key)]);
                let held = Held { home, deadline: LogTime(0), since: LogTime(0), keys };
                self.groups[to].hold(id, held, &mut overlay);
                self.places[key].records.insert((false, id), Record::Held);
            }
            &Message::Decide { id, key, to, value } => {
                let is_known = self.places[key].records.contains_key(&(true, id));
                if self.places[key].owner != to || is_known {
                    return Some(false);
                }
                if self.is_held(key, Some(id)) && self.has(Rule::DecisionsWait) {
                    return None;
                }
                self.places[key].value += 1;
                self.places[key].records.insert((true, id), Record::Done);
                if self.has(Rule::DecisionsAreKept) {
                    let keys = vec![(name(1 - key), Some(Some(carried(value + 1))))];
                    self.groups[to].decide(
                        id,
                        Decided { home: slot(key), keys, record: None },
                        &mut overlay,
                    );
                }
            }
            Message::Release { id, key, to, change } => {
                let keys = vec![(name(*key), change.clone())];
                let released = self.groups[*to].release(*id, &keys, LogTime(0), &mut overlay);
                if (!released.is_empty() || !self.has(Rule::OnlyHeldKeysAreReleased))
                    && let Some(Some(carried)) = change
                {
                    self.places[*key].value = number(carried);
                }
            }
        }
        Some(true)
    }

    /// Returns the states after delivering a message, with and without a duplicate left in flight.
    fn sent(&self, message: Message, then: impl Fn(&mut Self, bool)) -> Vec<Self> {
        let mut next = self.clone();
        let Some(accepted) = next.deliver(&message) else { return Vec::new() };
        then(&mut next, accepted);
        let mut worlds = vec![next.clone()];
        if next.left[0] > 0 {
            next.left[0] -= 1;
            next.copies.push(message);
            worlds.push(next);
        }
        worlds
    }

    fn next(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        for client in 0..2 {
            worlds.extend(self.client_acts(client));
            if self.left[1] > 0 && self.clients[client] != Client::Ended {
                let mut next = self.clone();
                next.left[1] -= 1;
                next.clients[client] = Client::Ended;
                worlds.push(next);
            }
        }
        for copy in 0..self.copies.len() {
            let mut next = self.clone();
            let message = next.copies.remove(copy);
            if next.deliver(&message).is_some() {
                worlds.push(next);
            }
        }
        for group in 0..GROUPS {
            worlds.extend(self.leader_acts(group));
        }
        for key in 0..2 {
            let owner = self.places[key].owner;
            let is_pinned = self.groups[owner].pinned(|other| other == slot(key)).is_some();
            if self.left[2] > 0 && (!is_pinned || !self.has(Rule::SlotsWithHeldKeysStay)) {
                for to in (0..GROUPS).filter(|to| *to != owner) {
                    let mut next = self.clone();
                    next.left[2] -= 1;
                    next.places[key].owner = to;
                    worlds.push(next);
                }
            }
        }
        if self.left[3] > 0 && (!self.is_held(0, None) || !self.has(Rule::PlainWritesWait)) {
            let mut next = self.clone();
            next.left[3] -= 1;
            next.places[0].value += ALONE;
            next.alone += 1;
            worlds.push(next);
        }
        worlds
    }

    fn client_acts(&self, client: usize) -> Vec<Self> {
        let retry =
            |attempt| if attempt < ATTEMPTS { Client::Begins(attempt + 1) } else { Client::Ended };
        match self.clients[client] {
            Client::Begins(attempt) => {
                let [a, b] = [0, 1].map(|key| self.places[key].owner);
                if a == b {
                    return self.execute_locally(client, attempt);
                }
                let (first, coordinator) = if a < b { (0, b) } else { (1, a) };
                let (id, value) = (id(client, attempt), self.places[first].value);
                let to = self.places[first].owner;
                self.sent(Message::Hold { id, key: first, to }, |next, accepted| {
                    next.clients[client] = match accepted {
                        true => Client::Holds { attempt, first, value, home: coordinator },
                        false => retry(attempt),
                    };
                })
            }
            Client::Holds { attempt, first, value, home: coordinator } => {
                let (id, key) = (id(client, attempt), 1 - first);
                let decide = Message::Decide { id, key, to: coordinator, value };
                self.sent(decide, |next, accepted| {
                    let record = next.places[key].records.get(&(true, id));
                    next.clients[client] = match (accepted, record) {
                        (false, Some(Record::Withdrawn)) => retry(attempt),
                        (false, None) if next.has(Rule::NumbersAreWithdrawnFirst) => {
                            Client::IsLost { attempt, first }
                        }
                        (false, None) => retry(attempt),
                        _ => Client::Ended,
                    };
                })
            }
            Client::IsLost { attempt, first } => {
                let mut next = self.clone();
                let is_committed = next.withdraw(id(client, attempt), 1 - first);
                next.clients[client] = if is_committed { Client::Ended } else { retry(attempt) };
                vec![next]
            }
            Client::Ended => Vec::new(),
        }
    }

    /// Executes the transaction as a single-group write, because one group owns both keys.
    fn execute_locally(&self, client: usize, attempt: u64) -> Vec<Self> {
        if self.is_held(0, None) || self.is_held(1, None) {
            return Vec::new();
        }
        let mut next = self.clone();
        next.places.iter_mut().for_each(|state| state.value += 1);
        next.places[0].records.insert((true, id(client, attempt)), Record::Done);
        next.clients[client] = Client::Ended;
        vec![next]
    }

    /// Aborts the transaction unless it has committed. Returns whether it has.
    fn withdraw(&mut self, id: TxnId, coordinator: usize) -> bool {
        let is_recorded = self.has(Rule::WithdrawalsAreRecorded);
        let records = &mut self.places[coordinator].records;
        if records.get(&(true, id)).is_none() && is_recorded {
            records.insert((true, id), Record::Withdrawn);
        }
        records.get(&(true, id)) == Some(&Record::Done)
    }

    /// Runs recovery: delivers commit decisions, deletes acknowledged commit records, and resolves
    /// stale locks.
    fn leader_acts(&self, group: usize) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (&id, decided) in &self.groups[group].decided {
            for (key, change) in &decided.keys {
                let key = usize::from(key == KEYS[1]);
                let to = self.places[key].owner;
                if self.groups[to].held.contains_key(&id) {
                    let change = change.clone();
                    worlds.extend(self.sent(Message::Release { id, key, to, change }, |_, _| {}));
                } else {
                    let mut next = self.clone();
                    next.groups[group].forget(id, &mut Overlay::default());
                    worlds.push(next);
                }
            }
        }
        for (&id, held) in &self.groups[group].held {
            let key = usize::from(held.keys[0] == KEYS[1]);
            let mut next = self.clone();
            next.withdraw(id, 1 - key);
            let coordinator = &next.groups[next.places[1 - key].owner];
            if !self.has(Rule::TheHomeIsAsked) || !coordinator.decided.contains_key(&id) {
                let release = Message::Release { id, key, to: group, change: None };
                worlds.extend(next.sent(release, |_, _| {}));
            }
        }
        worlds
    }
}

/// Explores all reachable states. Returns their number, or the first violation.
fn explore(budget: [u8; 4], disabled_rule: Option<Rule>) -> Result<usize, &'static str> {
    let hash = |world: &World| {
        let mut hasher = DefaultHasher::new();
        let World { places, groups, clients, copies, left: budget, .. } = world;
        format!("{places:?}{clients:?}{copies:?}{budget:?}").hash(&mut hasher);
        groups
            .iter()
            .for_each(|group| format!("{:?}{:?}", group.held, group.decided).hash(&mut hasher));
        hasher.finish()
    };
    let first = World::new(budget, disabled_rule);
    let mut visited = HashSet::from([hash(&first)]);
    let mut queue = VecDeque::from([first]);
    while let Some(world) = queue.pop_front() {
        if let Some(violation) = world.violation() {
            return Err(violation);
        }
        let successors = world.next();
        if successors.is_empty() && world.groups.iter().any(|group| !group.held.is_empty()) {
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
fn transactions_are_atomic_in_every_interleaving() {
    // Debug builds run only the small bounds, which take a few seconds.
    let wide: &[_] = if cfg!(debug_assertions) { &[] } else { &[[2, 0, 2, 0], [2, 1, 1, 1]] };
    for &budget in [[1, 1, 1, 1], [1, 0, 2, 0]].iter().chain(wide) {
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
        (DecisionsAreKept, [0, 0, 0, 0]),
        (WithdrawalsAreRecorded, [0, 0, 0, 0]),
        (SlotsWithHeldKeysStay, [0, 0, 1, 0]),
        (OnlyHeldKeysAreReleased, [1, 0, 0, 0]),
        (TheHomeIsAsked, [0, 0, 0, 0]),
        (NumbersAreWithdrawnFirst, [1, 0, 2, 0]),
    ] {
        let result = explore(budget, Some(rule));
        println!("{rule:?}: {result:?}");
        assert!(result.is_err(), "no violation without {rule:?}");
    }
}
