//! Counters under contention from the coordinators of all nodes.
//!
//! Clients increment shared counters alone, in pipelines, in transactions and in scripts, while
//! bystanders increment counters of their own. The load first runs without faults, and then with them.
//!
//! - Every increment takes effect at most once, and an acknowledged one has a reply of its own.
//! - Without faults, no request starves, not even one that locks whole groups.
//! - Keys that a dead coordinator has left locked delay no bystander.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{GroupId, Instant, NodeId, Slot};
use kontiki_wal::disk::Crash;

use super::RandomFaults;
use crate::invariants::{Checked, Violation};
use crate::labs::Lab;
use crate::store_cluster::{Call, ClientId, CompletedCall, StoreCluster, StoreConfig};

/// The named scenarios.
pub const SCENARIOS: &[Lab] = &[Lab {
    name: "contention",
    about: "pipelines, transactions and write rounds of all nodes share counters",
    run,
}];

const GROUPS: u32 = 3;
const CLIENTS: u64 = 32;
/// One in this many clients is a bystander.
const BYSTANDERS: u64 = 4;
/// The interval at which idle clients send their next calls, which thus arrive together.
const TICK: Duration = Duration::from_millis(2);
const LOAD_TIME: Duration = Duration::from_millis(600);
/// The time limit of a call that no fault affects.
const LATENCY_MAX: Duration = Duration::from_millis(400);
const RECOVERY_TIME: Duration = Duration::from_secs(12);
const FAULTS: RandomFaults = RandomFaults { clocks: false, ..RandomFaults::all() };
const SCRIPT: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";

/// The increments of one counter.
#[derive(Default)]
struct Counter {
    sent: usize,
    replies: BTreeSet<i64>,
}

/// A call in flight.
#[derive(Debug)]
struct SentCall {
    node: NodeId,
    at: Instant,
    /// Its counters, in the order of their replies.
    keys: Vec<String>,
}

struct Workload {
    cluster: StoreCluster,
    /// The number of shared counters.
    shared: u64,
    /// Whether some transactions lock whole groups.
    locks_groups: bool,
    clients: Vec<(ClientId, NodeId)>,
    in_flight: BTreeMap<ClientId, SentCall>,
    counters: BTreeMap<String, Counter>,
}

/// Runs one seed.
///
/// # Errors
/// A property is violated.
pub fn run(seed: u64) -> Checked {
    // With a node for each group, a coordinator can fail while its participants stay available.
    let is_spread = seed.is_multiple_of(2);
    let mut config = StoreConfig { shards: GROUPS, ..StoreConfig::default() };
    if is_spread {
        (config.voters, config.nodes_of_group) = (u64::from(GROUPS) + 1, 1);
    }
    let mut cluster = StoreCluster::new(config, seed);
    cluster.run(Duration::from_secs(3))?;
    let nodes = cluster.node_ids();
    let node = |number: u64| nodes[(number / BYSTANDERS) as usize % nodes.len()];
    let clients = (0..CLIENTS).map(node).map(|node| (cluster.client(node), node)).collect();
    let shared = [12, 100, 1000][cluster.random().below(3) as usize];
    let (in_flight, counters) = Default::default();
    let mut workload =
        Workload { cluster, shared, locks_groups: true, clients, in_flight, counters };

    workload.run(LOAD_TIME, &|_| true)?;
    if is_spread {
        workload.lose_a_coordinator()?;
    }
    for _ in 0..6 {
        FAULTS.inject(&mut workload.cluster)?;
        workload.run(LOAD_TIME / 6, &|_| false)?;
    }
    FAULTS.stop(&mut workload.cluster)?;
    workload.cluster.run(RECOVERY_TIME)?;
    workload.collect(&|_| false)?;
    workload.check_totals()
}

/// Returns whether a call must succeed promptly.
type IsUnaffected<'a> = &'a dyn Fn(&SentCall) -> bool;

impl Workload {
    fn run(&mut self, time: Duration, is_unaffected: IsUnaffected<'_>) -> Checked {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            for (number, (client, node)) in (0..).zip(self.clients.clone()) {
                if !self.in_flight.contains_key(&client) {
                    let (call, keys) = self.next_call(number);
                    self.send(client, &call, SentCall { node, at: self.cluster.now(), keys });
                }
            }
            self.cluster.run(TICK)?;
            self.collect(is_unaffected)?;
        }
        Ok(())
    }

    /// Crashes a group's only node under load, and checks the bystanders of the other groups.
    fn lose_a_coordinator(&mut self) -> Checked {
        // The lease of a group-wide lock does delay bystanders, so none may be held at the crash.
        self.locks_groups = false;
        self.run(LATENCY_MAX, &|_| true)?;
        let group = GroupId(self.cluster.random().between(1, GROUPS.into()) as u32);
        let (Some(node), Some(slots)) =
            (self.cluster.leader_of(group), self.cluster.configuration())
        else {
            return Err(Violation::new("A group has a leader", format!("{group} has none")));
        };
        self.cluster.crash(node, Crash::KeepAll);
        let is_unaffected = |call: &SentCall| {
            let is_served = |key: &String| slots.owner(Slot::of(key.as_bytes())) != Some(group);
            call.node != node
                && matches!(&call.keys[..], [key] if key.starts_with("own:") && is_served(key))
        };
        self.run(LOAD_TIME, &is_unaffected)?;
        FAULTS.stop(&mut self.cluster)?;
        self.run(LOAD_TIME, &is_unaffected)?;
        self.locks_groups = true;
        Ok(())
    }

    fn next_call(&mut self, number: u64) -> (Call, Vec<String>) {
        if number.is_multiple_of(BYSTANDERS) {
            let key = format!("own:{number}");
            return (Call::new(&["INCR", &key]), vec![key]);
        }
        let (random, shared) = (self.cluster.random(), self.shared);
        let (kind, length) = match random.below(200) {
            _ if number % BYSTANDERS == 1 => ("alone", 1),
            0 if self.locks_groups => ("all keys", 1),
            1..20 => ("script", 2),
            20..60 => ("transaction", 3),
            _ => ("pipeline", random.between(3, 10)),
        };
        let keys: Vec<String> = (0..length).map(|_| format!("k{}", random.below(shared))).collect();
        let increments = |call: Call| keys.iter().fold(call, |call, key| call.then(&["INCR", key]));
        let call = match kind {
            "script" => Call::new(&["EVAL", SCRIPT, "2", &keys[0], &keys[1]]),
            "transaction" => increments(Call::new(&["MULTI"])).then(&["EXEC"]),
            "all keys" => increments(Call::new(&["MULTI"])).then(&["KEYS", "none"]).then(&["EXEC"]),
            _ => increments(Call::of(Vec::new())),
        };
        (call, keys)
    }

    fn send(&mut self, client: ClientId, call: &Call, sent: SentCall) {
        if self.cluster.call(client, call) {
            for key in &sent.keys {
                self.counters.entry(key.clone()).or_default().sent += 1;
            }
            self.in_flight.insert(client, sent);
        }
    }

    fn collect(&mut self, is_unaffected: IsUnaffected<'_>) -> Checked {
        const PROPERTY: &str = "A call that no fault affects succeeds promptly";
        // A deadlocked call would never complete, so those in flight are checked.
        let is_late = |sent: &&SentCall| self.cluster.now().since(sent.at) > LATENCY_MAX;
        if let Some(sent) = self.in_flight.values().filter(is_late).find(|it| is_unaffected(it)) {
            return Err(Violation::new(PROPERTY, format!("{sent:?} has no reply")));
        }
        for call in self.cluster.take_completed() {
            let Some(sent) = self.in_flight.remove(&call.client) else { continue };
            if is_unaffected(&sent) && call.error().is_some() {
                return Err(Violation::new(PROPERTY, format!("{sent:?}: {:?}", call.replies)));
            }
            let replies = match call.reply() {
                Some(Reply::Array(replies)) => replies,
                _ => &call.replies,
            };
            for (key, reply) in sent.keys.iter().zip(replies) {
                if let Reply::Integer(value) = reply
                    && !self.counters.entry(key.clone()).or_default().replies.insert(*value)
                {
                    let details = format!("two increments of {key} have replied {value}");
                    return Err(Violation::new("An increment has a reply of its own", details));
                }
            }
        }
        Ok(())
    }

    /// Checks each counter's final value against the increments that were acknowledged and sent.
    fn check_totals(&mut self) -> Checked {
        let names = self.counters.keys().map(String::as_str);
        let call = Call::new(&["MGET"].into_iter().chain(names).collect::<Vec<_>>());
        let client = self.cluster.client(NodeId(1));
        self.cluster.call(client, &call);
        let end = self.cluster.now() + RECOVERY_TIME;
        self.cluster.run_until(end, |cluster| cluster.is_idle(client))?;
        let last = self.cluster.take_completed().into_iter().find(|call| call.client == client);
        let Some(Reply::Array(values)) = last.as_ref().and_then(CompletedCall::reply) else {
            return Err(Violation::new("The store recovers", format!("{last:?}")));
        };
        for ((key, Counter { sent, replies }), value) in self.counters.iter().zip(values) {
            let total = match value {
                Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap_or(i64::MAX),
                _ => 0,
            };
            if total > *sent as i64 || replies.last().is_some_and(|highest| *highest > total) {
                let details =
                    format!("{key} is {total} after {sent} increments, with replies {replies:?}");
                return Err(Violation::new("An increment takes effect exactly once", details));
            }
        }
        Ok(())
    }
}
