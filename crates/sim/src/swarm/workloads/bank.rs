//! Bank workload for cross-group transactions.
//!
//! Each account has a list of transfer ids (its *ledger*) and a balance. Accounts are in different
//! slots, and thus usually in several groups. Clients write up to three accounts in one
//! transaction, and read either all accounts atomically or a single ledger with a plain read.
//!
//! These properties hold under all faults:
//! - The balances in a snapshot sum to zero.
//! - A transfer appears exactly once in each of its ledgers, or in none.
//! - Reads are totally ordered: of any two, one is a prefix of the other in every ledger.
//! - A read includes all transfers that were acknowledged, or seen by another read, before it
//!   started.

mod native;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::{Call, ClientId, CompletedCall};
use crate::swarm::{Alarm, Swarm};
use native::NativeBankClient;

/// The number of accounts. Each shares its slot with other workloads' keys.
const LEDGERS: usize = 4;
/// The client's reply timeout.
const TIMEOUT: Duration = Duration::from_millis(3500);
/// The range of think times between calls.
const THINK: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(250));

/// The bank workload's clients, transfers and reads.
#[derive(Debug, Default)]
pub(crate) struct Bank {
    clients: Vec<BankClient>,
    native_clients: Vec<NativeBankClient>,
    transfers: BTreeMap<u64, Transfer>,
    reads: Vec<BankRead>,
}

#[derive(Debug)]
struct BankClient {
    client: ClientId,
    random: Random,
    generation: u64,
    in_flight: Option<BankCall>,
}

#[derive(Clone, Copy, Debug)]
enum BankCall {
    Write(u64),
    Read,
    ReadOne(usize),
}

/// A transfer, which is appended to its ledgers atomically.
#[derive(Debug)]
struct Transfer {
    ledgers: Vec<usize>,
    /// The time of the acknowledgement.
    acknowledged_at: Option<Instant>,
    /// Whether the transfer was refused without effect.
    is_refused: bool,
}

#[derive(Debug)]
struct BankRead {
    sent_at: Instant,
    at: Instant,
    /// Each ledger's contents, or `None` if it was not read.
    ledgers: Vec<Option<Vec<u64>>>,
}

fn violation(message: String) -> Checked {
    Err(Violation::new("Transactions are atomic and ordered", message))
}

/// Builds an atomic read of all accounts. With `takes_locks`, it includes a no-op write, so that it
/// takes locks.
fn read_all(takes_locks: bool) -> Call {
    let mut call = Call::new(&["MULTI"]);
    for ledger in 0..LEDGERS {
        call = call.then(&["LRANGE", &format!("{{r{ledger}}}ledger"), "0", "-1"]);
        call = call.then(&["GET", &format!("{{r{ledger}}}amount")]);
    }
    if takes_locks {
        call = call.then(&["DEL", "{r0}nothing"]);
    }
    call.then(&["EXEC"])
}

/// Builds a transfer as a script. With `hides_keys`, the script does not declare its keys.
fn transfer_script(ledgers: &[usize], name: &str, hides_keys: bool) -> Call {
    const SCRIPT: &str = "local keys = #KEYS > 0 and KEYS or {unpack(ARGV, 2)} \
        for at = 1, #keys, 2 do \
            redis.call('RPUSH', keys[at], ARGV[1]) \
            redis.call('INCRBY', keys[at + 1], at == 1 and 7 * (#keys / 2 - 1) or -7) \
        end \
        return 1";
    let keys: Vec<String> = ledgers
        .iter()
        .flat_map(|ledger| [format!("{{r{ledger}}}ledger"), format!("{{r{ledger}}}amount")])
        .collect();
    let count = if hides_keys { 0 } else { keys.len() }.to_string();
    let keys = keys.iter().map(String::as_str);
    let mut words = vec!["EVAL", SCRIPT, &count];
    match hides_keys {
        true => words.extend([name].into_iter().chain(keys)),
        false => words.extend(keys.chain([name])),
    }
    Call::new(&words)
}

impl Swarm {
    pub(crate) fn make_bank_clients(&mut self) {
        let nodes = self.cluster.node_ids();
        let mut random = Random::new(self.plan.seed ^ 0x1ed6e5);
        for index in 0..self.plan.bank_clients {
            let random = random.fork();
            let client = self.cluster.client(nodes[index % nodes.len()]);
            self.bank.clients.push(BankClient { client, random, generation: 0, in_flight: None });
            self.schedule_bank_call(index);
        }
        self.make_native_bank_clients(self.plan.bank_clients / 2, &mut random);
    }

    pub(crate) fn bank_clients_idle(&self) -> bool {
        let Bank { clients, native_clients, .. } = &self.bank;
        clients.iter().all(|bank_client| bank_client.in_flight.is_none())
            && native_clients.iter().all(NativeBankClient::is_idle)
    }

    fn schedule_bank_call(&mut self, index: usize) {
        let bank_client = &mut self.bank.clients[index];
        let wait = bank_client.random.time(THINK.0, THINK.1);
        bank_client.generation += 1;
        let generation = bank_client.generation;
        self.set_alarm(self.cluster.now() + wait, Alarm::BankClient(index, generation));
    }

    /// Handles a client's timer: sends its next call, or times out the current one.
    pub(crate) fn bank_alarm(&mut self, index: usize, generation: u64) {
        let bank_client = &mut self.bank.clients[index];
        if bank_client.generation != generation {
            return;
        }
        let client = bank_client.client;
        if bank_client.in_flight.is_some() {
            return self.reconnect_bank_client(index);
        }
        if !self.is_serving {
            return;
        }
        let (call, pending) = match bank_client.random.below(8) {
            index @ 0..=1 => (read_all(index == 0), BankCall::Read),
            2 | 3 => {
                let ledger = bank_client.random.below(LEDGERS as u64) as usize;
                let name = format!("{{r{ledger}}}ledger");
                (Call::new(&["LRANGE", &name, "0", "-1"]), BankCall::ReadOne(ledger))
            }
            _ => self.next_transfer(index),
        };
        if !self.cluster.call(client, &call) {
            self.reconnect_bank_client(index);
            return self.schedule_bank_call(index);
        }
        let bank_client = &mut self.bank.clients[index];
        bank_client.in_flight = Some(pending);
        bank_client.generation += 1;
        let generation = bank_client.generation;
        self.set_alarm(self.cluster.now() + TIMEOUT, Alarm::BankClient(index, generation));
    }

    fn reconnect_bank_client(&mut self, index: usize) {
        let nodes = self.cluster.node_ids();
        let bank_client = &mut self.bank.clients[index];
        let node = bank_client.random.pick(&nodes).copied().unwrap_or(nodes[0]);
        let client = bank_client.client;
        self.cluster.reconnect(client, node);
    }

    /// Builds a write to one, two or three accounts. The first account receives what the others
    /// pay.
    fn next_transfer(&mut self, index: usize) -> (Call, BankCall) {
        let Bank { clients, transfers: entries, .. } = &mut self.bank;
        let random = &mut clients[index].random;
        let number = entries.len() as u64;
        let first = random.below(LEDGERS as u64) as usize;
        let count = random.between(1, 3) as usize;
        let ledgers: Vec<usize> = (0..count).map(|next| (first + next) % LEDGERS).collect();
        let name = number.to_string();
        entries.insert(
            number,
            Transfer { ledgers: ledgers.clone(), acknowledged_at: None, is_refused: false },
        );
        if count > 1 && random.chance(400) {
            return (transfer_script(&ledgers, &name, random.chance(300)), BankCall::Write(number));
        }
        let mut call = match count {
            1 => Call::new(&["RPUSH", &format!("{{r{first}}}ledger"), &name]),
            _ => Call::new(&["MULTI"]),
        };
        for (position, ledger) in ledgers.iter().enumerate().filter(|_| count > 1) {
            let amount = if position == 0 { count as i64 - 1 } else { -1 };
            let amount = (amount * 7).to_string();
            call = call.then(&["RPUSH", &format!("{{r{ledger}}}ledger"), &name]);
            call = call.then(&["INCRBY", &format!("{{r{ledger}}}amount"), &amount]);
        }
        if count > 1 {
            call = call.then(&["EXEC"]);
        }
        (call, BankCall::Write(number))
    }

    /// Handles a completed call. Returns the call if it belongs to another workload.
    pub(crate) fn on_bank_reply(
        &mut self,
        completed: CompletedCall,
    ) -> Result<Option<CompletedCall>, Violation> {
        let matches = |bank_client: &BankClient| bank_client.client == completed.client;
        let Some(index) = self.bank.clients.iter().position(matches) else {
            return Ok(Some(completed));
        };
        match self.bank.clients[index].in_flight.take() {
            Some(BankCall::Write(number)) => {
                let is_refused =
                    completed.whole && !completed.is_unknown() && completed.error().is_some();
                if let Some(entry) = self.bank.transfers.get_mut(&number) {
                    entry.is_refused = is_refused;
                    entry.acknowledged_at =
                        matches!(completed.reply(), Some(Reply::Integer(_) | Reply::Array(_)))
                            .then_some(completed.at);
                }
            }
            Some(BankCall::Read) => {
                if let Some(Reply::Array(parts)) = completed.reply() {
                    self.bank.record_full_read(parts, completed.asked, completed.at)?;
                }
            }
            Some(BankCall::ReadOne(ledger)) => {
                if let Some(reply @ Reply::Array(_)) = completed.reply() {
                    let mut ledgers = vec![None; LEDGERS];
                    ledgers[ledger] = Some(transfer_ids(reply));
                    self.bank.record_read(ledgers, completed.asked, completed.at)?;
                }
            }
            None => {}
        }
        if !completed.whole {
            self.reconnect_bank_client(index);
        }
        self.schedule_bank_call(index);
        Ok(None)
    }

    /// Reads and checks all accounts after the writes have stopped.
    pub(crate) fn verify_bank(&mut self, nodes: &[NodeId]) -> Checked {
        if self.bank.clients.is_empty() {
            return Ok(());
        }
        let sent_at = self.cluster.now();
        let reply = self.final_call(nodes[0], &read_all(false))?;
        let Reply::Array(parts) = reply else {
            return violation(format!("the final read is {reply:?}"));
        };
        let at = self.cluster.now();
        self.bank.record_full_read(&parts, sent_at, at)
    }
}

impl Bank {
    /// Returns the number of acknowledged multi-account transfers and completed reads.
    pub(crate) fn completed_count(&self) -> usize {
        let is_done =
            |entry: &&Transfer| entry.ledgers.len() > 1 && entry.acknowledged_at.is_some();
        self.transfers.values().filter(is_done).count() + self.reads.len()
    }

    fn record_full_read(&mut self, parts: &[Reply], sent_at: Instant, at: Instant) -> Checked {
        let (mut ledgers, mut sum) = (Vec::new(), 0);
        for pair in parts.as_chunks::<2>().0 {
            ledgers.push(Some(transfer_ids(&pair[0])));
            sum += pair.get(1).map(numbers_in).unwrap_or_default().iter().sum::<i64>();
        }
        if sum != 0 {
            return violation(format!("at {at:?} the balances sum to {sum}: {parts:?}"));
        }
        self.record_read(ledgers, sent_at, at)
    }

    fn record_read(
        &mut self,
        ledgers: Vec<Option<Vec<u64>>>,
        sent_at: Instant,
        at: Instant,
    ) -> Checked {
        let read = BankRead { sent_at, at, ledgers };
        self.verify(&read)?;
        self.reads.push(read);
        Ok(())
    }

    fn verify(&self, read: &BankRead) -> Checked {
        let &BankRead { sent_at, at, ref ledgers } = read;
        let mut ledgers_by_transfer: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (ledger, entries) in ledgers.iter().enumerate() {
            let entries = entries.iter().flatten();
            entries.for_each(|entry| ledgers_by_transfer.entry(*entry).or_default().push(ledger));
        }
        // Each transfer must be atomic, and consistent with its reply.
        for (number, entry) in &self.transfers {
            let is_read = |ledger: &usize| ledgers[*ledger].is_some();
            let mut expected: Vec<usize> = entry.ledgers.iter().copied().filter(is_read).collect();
            expected.sort_unstable();
            if expected.is_empty() {
                continue;
            }
            let found = ledgers_by_transfer.remove(number);
            if found.as_ref().is_some_and(|found| *found != expected) {
                return violation(format!(
                    "at {at:?} transfer {number} is in {found:?}, not in {expected:?}"
                ));
            }
            if found.is_some() && entry.is_refused {
                return violation(format!(
                    "at {at:?} transfer {number} is present, but was refused"
                ));
            }
            if found.is_none() && entry.acknowledged_at.is_some_and(|answered| answered < sent_at) {
                return violation(format!(
                    "at {at:?} transfer {number} is missing, but was acknowledged"
                ));
            }
        }
        if let Some(number) = ledgers_by_transfer.keys().next() {
            return violation(format!(
                "at {at:?} there is transfer {number}, which was never written"
            ));
        }
        // Reads must be totally ordered, consistently with real time.
        for other in &self.reads {
            let both = || ledgers.iter().zip(&other.ledgers);
            let pairs =
                || both().filter_map(|(own, others)| Some((own.as_ref()?, others.as_ref()?)));
            let is_extension = pairs().all(|(own, others)| own.starts_with(others));
            let is_prefix = pairs().all(|(own, others)| others.starts_with(own));
            let follows = if other.at < sent_at {
                is_extension
            } else if at < other.sent_at {
                is_prefix
            } else {
                is_extension || is_prefix
            };
            if !follows {
                return violation(format!(
                    "the reads at {:?} and {at:?} are not ordered: {:?} and {ledgers:?}",
                    other.at, other.ledgers
                ));
            }
        }
        Ok(())
    }
}

fn transfer_ids(reply: &Reply) -> Vec<u64> {
    numbers_in(reply).into_iter().map(i64::cast_unsigned).collect()
}

/// Parses the numbers in a bulk string or an array reply.
fn numbers_in(reply: &Reply) -> Vec<i64> {
    let number = |name: &Bytes| std::str::from_utf8(name).ok()?.parse().ok();
    match reply {
        Reply::Bulk(name) => number(name).into_iter().collect(),
        Reply::Array(names) => names.iter().flat_map(numbers_in).collect(),
        _ => Vec::new(),
    }
}
