//! A self-checking write workload, which detects lost and duplicated writes.
//!
//! - Shared counters, incremented with `INCR`. No value may be returned twice, or be below one that
//!   was returned before the request. At the end,
//!   `acknowledged <= value <= acknowledged + unknown`.
//! - Shared lists of unique tokens, built with `APPEND`. An acknowledged token appears once, at the
//!   offset in its reply. A token with an unknown outcome appears at most once, and a refused one
//!   never. Each client's tokens are in order.
//! - Pipelined pairs of tokens. The second never appears without the first before it.
//! - A register per client, `SET` to increasing numbers. It holds the last acknowledged number, or
//!   one with an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, ClientId, CompletedCall, StoreCluster};

const COUNTERS: u64 = 3;
const LISTS: u64 = 2;

#[derive(Clone, Debug)]
enum Request {
    Increment {
        counter: u64,
        above: i64,
    },
    Append {
        list: String,
        token: String,
    },
    /// Two pipelined appends.
    Pair {
        list: String,
        first: String,
        second: String,
    },
    /// An increment and an append in one transaction.
    Transaction {
        counter: u64,
        above: i64,
        list: String,
        token: String,
    },
    Set {
        number: u64,
    },
    Get,
}

#[derive(Default)]
struct Counter {
    acknowledged: i64,
    unknown: i64,
    highest: i64,
    returned: BTreeSet<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AppendOutcome {
    /// Acknowledged, with the list's length after the append.
    Acknowledged(i64),
    Unknown,
    Refused,
}

#[derive(Default)]
struct Register {
    acknowledged: u64,
    unknown: BTreeSet<u64>,
}

/// The workload's clients and expected state.
pub struct Load {
    clients: Vec<ClientId>,
    pending: BTreeMap<ClientId, Request>,
    counters: BTreeMap<u64, Counter>,
    lists: BTreeMap<String, BTreeMap<String, AppendOutcome>>,
    /// Maps the second token of each pair to the first.
    pairs: BTreeMap<String, String>,
    registers: BTreeMap<ClientId, Register>,
    chapter: u64,
    next_number: u64,
    /// The number of successful calls.
    pub acknowledged: u64,
    /// The number of calls with an unknown outcome.
    pub unknown: u64,
    /// The number of calls refused without effect.
    pub refused: u64,
    /// The longest interval without a successful call while the workload ran.
    pub longest_gap: Duration,
    last_success: Option<Instant>,
}

/// The name of the property that this workload checks.
pub const LOST: &str = "Acknowledged writes are kept, each applied once";

fn fails(message: String) -> Violation {
    Violation::new(LOST, message)
}

impl Load {
    /// Creates `count` clients, spread over the running nodes.
    pub fn new(cluster: &mut StoreCluster, count: usize) -> Self {
        let nodes = cluster.running();
        let clients = (0..count).map(|index| cluster.client(nodes[index % nodes.len()])).collect();
        Self {
            clients,
            pending: BTreeMap::new(),
            counters: BTreeMap::new(),
            lists: BTreeMap::new(),
            pairs: BTreeMap::new(),
            registers: BTreeMap::new(),
            chapter: 0,
            next_number: 0,
            acknowledged: 0,
            unknown: 0,
            refused: 0,
            longest_gap: Duration::ZERO,
            last_success: None,
        }
    }

    /// Adds a client at `node`.
    pub fn add_client(&mut self, cluster: &mut StoreCluster, node: NodeId) {
        self.clients.push(cluster.client(node));
    }

    /// Switches to a new set of lists (a *chapter*), which bounds the size of the old ones.
    pub fn next_chapter(&mut self) {
        self.chapter += 1;
    }

    /// Runs the workload for `time`. Each client has one call in flight.
    ///
    /// # Errors
    /// A reply is invalid, or the cluster violated a property.
    pub fn run(&mut self, cluster: &mut StoreCluster, time: Duration) -> Checked {
        let end = cluster.now() + time;
        self.last_success = Some(cluster.now());
        while cluster.now() < end {
            self.send(cluster);
            let slice = end.since(cluster.now()).min(SLICE);
            cluster.run(slice)?;
            self.collect_replies(cluster)?;
        }
        Ok(())
    }

    /// Waits up to `time` for the outstanding replies.
    ///
    /// # Errors
    /// As [`Load::run`], or a call is still outstanding.
    pub fn finish(&mut self, cluster: &mut StoreCluster, time: Duration) -> Checked {
        let end = cluster.now() + time;
        while !self.pending.is_empty() && cluster.now() < end {
            cluster.run(SLICE)?;
            self.collect_replies(cluster)?;
        }
        match self.pending.len() {
            0 => Ok(()),
            pending => Err(Violation::new(
                "Every call is answered",
                format!("{pending} are not, {time:?} after the last was sent"),
            )),
        }
    }

    fn send(&mut self, cluster: &mut StoreCluster) {
        for index in 0..self.clients.len() {
            let client = self.clients[index];
            if self.pending.contains_key(&client) {
                continue;
            }
            let request = self.next_request(cluster);
            let call = self.call(client, &request);
            if cluster.call(client, &call) {
                self.pending.insert(client, request);
            } else {
                let running = cluster.running();
                if let Some(&node) = cluster.random().pick(&running) {
                    cluster.reconnect(client, node);
                }
            }
        }
    }

    fn next_request(&mut self, cluster: &mut StoreCluster) -> Request {
        self.next_number += 1;
        let number = self.next_number;
        let random = cluster.random();
        let counter = random.below(COUNTERS);
        let above = self.counters.get(&counter).map_or(0, |counter| counter.highest);
        let list = format!("list:{}:{}", self.chapter, random.below(LISTS));
        match random.below(10) {
            0..3 => Request::Increment { counter, above },
            3..5 => Request::Append { list, token: format!("{number};") },
            5 => {
                Request::Pair { list, first: format!("{number}a;"), second: format!("{number}b;") }
            }
            6..8 => Request::Set { number },
            8 => Request::Transaction { counter, above, list, token: format!("{number};") },
            _ => Request::Get,
        }
    }

    fn call(&self, client: ClientId, request: &Request) -> Call {
        match request {
            Request::Increment { counter, .. } => Call::new(&["INCR", &counter_key(*counter)]),
            Request::Append { list, token } => Call::new(&["APPEND", list, token]),
            Request::Pair { list, first, second } => {
                Call::new(&["APPEND", list, first]).then(&["APPEND", list, second])
            }
            Request::Transaction { counter, list, token, .. } => Call::new(&["MULTI"])
                .then(&["INCR", &counter_key(*counter)])
                .then(&["APPEND", list, token])
                .then(&["EXEC"]),
            Request::Set { number } => {
                Call::new(&["SET", &register_key(client), &number.to_string()])
            }
            Request::Get => Call::new(&["GET", &register_key(client)]),
        }
    }

    fn collect_replies(&mut self, cluster: &mut StoreCluster) -> Checked {
        for completed in cluster.take_completed() {
            self.record(&completed)?;
        }
        Ok(())
    }

    /// Records the outcome of a call.
    ///
    /// # Errors
    /// The reply is invalid.
    pub fn record(&mut self, completed: &CompletedCall) -> Checked {
        let Some(request) = self.pending.remove(&completed.client) else { return Ok(()) };
        if completed.is_unknown() {
            self.unknown += 1;
        } else if completed.error().is_some() {
            self.refused += 1;
        } else {
            self.acknowledged += 1;
            if let Some(last) = self.last_success.replace(completed.at) {
                self.longest_gap = self.longest_gap.max(completed.at.since(last));
            }
        }
        match request {
            Request::Increment { counter, above } => {
                self.record_increment(completed, counter, above, completed.reply())
            }
            Request::Append { list, token } => {
                let outcome = append_outcome(completed.reply(), completed.is_unknown())?;
                self.record_append(list, token, outcome);
                Ok(())
            }
            Request::Pair { list, first, second } => {
                self.pairs.insert(second.clone(), first.clone());
                for (index, token) in [first, second].into_iter().enumerate() {
                    let reply = completed.replies.get(index);
                    let unknown =
                        matches!(reply, Some(Reply::Error(line)) if line.starts_with(b"UNKNOWN"));
                    let outcome = append_outcome(reply, unknown)?;
                    self.record_append(list.clone(), token, outcome);
                }
                Ok(())
            }
            Request::Transaction { counter, above, list, token } => {
                let (first, second) = match completed.reply() {
                    Some(Reply::Array(replies)) => (replies.first(), replies.get(1)),
                    _ => (completed.reply(), completed.reply()),
                };
                self.record_increment(completed, counter, above, first)?;
                let outcome = append_outcome(second, completed.is_unknown())?;
                self.record_append(list, token, outcome);
                Ok(())
            }
            Request::Set { number } => {
                let register = self.registers.entry(completed.client).or_default();
                if completed.is_unknown() {
                    register.unknown.insert(number);
                } else if completed.error().is_none() {
                    register.acknowledged = number;
                }
                Ok(())
            }
            Request::Get => match completed.reply() {
                Some(Reply::Error(_)) | None => Ok(()),
                Some(reply) => self.check_register(completed.client, reply),
            },
        }
    }

    fn record_increment(
        &mut self,
        completed: &CompletedCall,
        index: u64,
        above: i64,
        reply: Option<&Reply>,
    ) -> Checked {
        let counter = self.counters.entry(index).or_default();
        if completed.is_unknown() {
            counter.unknown += 1;
            return Ok(());
        }
        match reply {
            Some(&Reply::Integer(value)) => {
                counter.acknowledged += 1;
                counter.highest = counter.highest.max(value);
                if !counter.returned.insert(value) {
                    return Err(fails(format!("counter {index} was incremented to {value} twice")));
                }
                if value <= above {
                    return Err(fails(format!(
                        "counter {index} was incremented to {value} after {above} was answered"
                    )));
                }
                Ok(())
            }
            Some(Reply::Error(_)) => Ok(()),
            other => Err(fails(format!("INCR returns {other:?}"))),
        }
    }

    fn record_append(&mut self, list: String, token: String, outcome: AppendOutcome) {
        self.lists.entry(list).or_default().insert(token, outcome);
    }

    /// Reads all keys through `node` and compares them with the expected state. Only the lists of
    /// the last `chapters` chapters are read.
    ///
    /// # Errors
    /// A write was lost or duplicated, or a key cannot be read within 30 s.
    pub fn verify(&mut self, cluster: &mut StoreCluster, node: NodeId, chapters: u64) -> Checked {
        let reader = cluster.client(node);
        for index in 0..COUNTERS {
            let value = self.read(cluster, reader, &counter_key(index))?;
            self.check_counter(index, &value)?;
        }
        for client in self.clients.clone() {
            let value = self.read(cluster, reader, &register_key(client))?;
            self.check_register(client, &value)?;
        }
        let first = self.chapter.saturating_sub(chapters.saturating_sub(1));
        for chapter in first..=self.chapter {
            for list in (0..LISTS).map(|list| format!("list:{chapter}:{list}")) {
                let value = self.read(cluster, reader, &list)?;
                self.check_list(&list, &value)?;
            }
        }
        Ok(())
    }

    fn read(
        &mut self,
        cluster: &mut StoreCluster,
        reader: ClientId,
        key: &str,
    ) -> Result<Reply, Violation> {
        let end = cluster.now() + READ_TIMEOUT;
        let call = Call::new(&["GET", key]);
        loop {
            cluster.call(reader, &call);
            while !cluster.is_idle(reader) && cluster.now() < end {
                cluster.run(SLICE)?;
            }
            let mut answer = None;
            for completed in cluster.take_completed() {
                if completed.client == reader {
                    answer = completed.reply().cloned();
                } else {
                    self.record(&completed)?;
                }
            }
            match answer {
                Some(Reply::Error(_)) | None if cluster.now() < end => {}
                Some(reply) if !matches!(reply, Reply::Error(_)) => return Ok(reply),
                _ => {
                    let message = format!("{key} cannot be read within {READ_TIMEOUT:?}");
                    return Err(Violation::new("A majority serves", message));
                }
            }
        }
    }

    fn check_counter(&self, index: u64, value: &Reply) -> Checked {
        let Some(counter) = self.counters.get(&index) else { return Ok(()) };
        let value = number(value).unwrap_or(0);
        let (low, high) = (counter.acknowledged, counter.acknowledged + counter.unknown);
        if (low..=high).contains(&value) {
            return Ok(());
        }
        Err(fails(format!("counter {index} is {value}, and should be from {low} to {high}")))
    }

    fn check_register(&self, client: ClientId, value: &Reply) -> Checked {
        let Some(register) = self.registers.get(&client) else { return Ok(()) };
        let value = number(value).unwrap_or(0).unsigned_abs();
        if value == register.acknowledged || register.unknown.contains(&value) {
            return Ok(());
        }
        Err(fails(format!(
            "{client:?} has an acknowledged register value of {}, but reads {value}",
            register.acknowledged
        )))
    }

    fn check_list(&self, list: &str, value: &Reply) -> Checked {
        let Some(outcomes) = self.lists.get(list) else { return Ok(()) };
        let bytes: &[u8] = match value {
            Reply::Bulk(bytes) => bytes,
            _ => &[],
        };
        let text = String::from_utf8_lossy(bytes);
        let mut offsets = BTreeMap::new();
        let mut end = 0;
        for token in text.split_inclusive(';') {
            end += token.len() as i64;
            match outcomes.get(token) {
                None => {
                    return Err(fails(format!("{list} has {token:?}, which was never appended")));
                }
                Some(AppendOutcome::Refused) => {
                    return Err(fails(format!("{list} has {token:?}, which was refused")));
                }
                Some(&AppendOutcome::Acknowledged(length)) if length != end => {
                    return Err(fails(format!(
                        "{list} has {token:?} up to {end}, and the answer was {length}"
                    )));
                }
                Some(AppendOutcome::Acknowledged(_) | AppendOutcome::Unknown) => {}
            }
            if offsets.insert(token, end).is_some() {
                return Err(fails(format!("{list} has {token:?} twice")));
            }
            if let Some(first) = self.pairs.get(token)
                && !offsets.contains_key(first.as_str())
            {
                return Err(fails(format!("{list} has {token:?} and not {first:?} before it")));
            }
        }
        for (token, outcome) in outcomes {
            if matches!(outcome, AppendOutcome::Acknowledged(_))
                && !offsets.contains_key(token.as_str())
            {
                return Err(fails(format!("{list} lacks {token:?}, which was acknowledged")));
            }
        }
        Ok(())
    }
}

/// Classifies the reply to an `APPEND`.
fn append_outcome(reply: Option<&Reply>, is_unknown: bool) -> Result<AppendOutcome, Violation> {
    match reply {
        None => Ok(AppendOutcome::Unknown),
        _ if is_unknown => Ok(AppendOutcome::Unknown),
        Some(&Reply::Integer(length)) => Ok(AppendOutcome::Acknowledged(length)),
        Some(Reply::Error(_)) => Ok(AppendOutcome::Refused),
        other => Err(fails(format!("APPEND returns {other:?}"))),
    }
}

fn counter_key(index: u64) -> String {
    format!("counter:{index}")
}

fn register_key(client: ClientId) -> String {
    format!("register:{}", client.0)
}

fn number(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Integer(number) => Some(*number),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).parse().ok(),
        _ => None,
    }
}

/// The clients' polling interval.
const SLICE: Duration = Duration::from_millis(1);
/// The timeout for a verification read.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
