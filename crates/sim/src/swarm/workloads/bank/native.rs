//! Native clients for the bank workload. Each retries its transaction at random nodes, with the
//! same request id, until it gets a reply. The transaction must execute exactly once.

use std::time::Duration;

use kontiki_commands::command::{Parsed, Write, parse};
use kontiki_routing::{Failure, RequestBody, Response, SessionWrite};
use kontiki_types::{ClientId, Incarnation, Instant, LogTime, Seq};

use super::{LEDGERS, THINK, Transfer, violation};
use crate::invariants::Violation;
use crate::random::Random;
use crate::store_cluster::CompletedRequest;
use crate::swarm::session_writes::session_write;
use crate::swarm::{Alarm, Swarm};

/// The timeout for one attempt at one node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
/// The total time for which a transaction is retried.
const TIMEOUT: Duration = Duration::from_secs(9);

#[derive(Debug)]
pub(super) struct NativeBankClient {
    session: ClientId,
    next_seq: u64,
    random: Random,
    generation: u64,
    in_flight: Option<PendingTransfer>,
}

#[derive(Debug)]
struct PendingTransfer {
    transfer: u64,
    write: SessionWrite,
    ticket: Option<u64>,
    deadline: Instant,
}

impl NativeBankClient {
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }
}

impl Swarm {
    pub(super) fn make_native_bank_clients(&mut self, count: usize, random: &mut Random) {
        for index in 0..count {
            let (mut random, connection) = (random.fork(), index as u64);
            let incarnation = Incarnation(random.number());
            let session = ClientId { incarnation, boot: 0, connection };
            let native_client =
                NativeBankClient { session, next_seq: 1, random, generation: 0, in_flight: None };
            self.bank.native_clients.push(native_client);
            self.schedule_native_transfer(index, THINK);
        }
    }

    fn schedule_native_transfer(&mut self, index: usize, (low, high): (Duration, Duration)) {
        let native_client = &mut self.bank.native_clients[index];
        let wait = native_client.random.time(low, high);
        native_client.generation += 1;
        let alarm = Alarm::NativeBankClient(index, native_client.generation);
        self.set_alarm(self.cluster.now() + wait, alarm);
    }

    /// Handles a client's timer: sends a new transaction, or retries the current one.
    pub(in crate::swarm) fn native_bank_alarm(&mut self, index: usize, generation: u64) {
        let now = self.cluster.now();
        let native_client = &mut self.bank.native_clients[index];
        if native_client.generation != generation {
            return;
        }
        match &native_client.in_flight {
            None if !self.is_serving => return,
            None => self.create_native_transfer(index),
            Some(sent) => {
                sent.ticket.into_iter().for_each(|ticket| self.cluster.abandon(ticket));
                if now >= sent.deadline {
                    native_client.in_flight = None;
                    return self.schedule_native_transfer(index, THINK);
                }
            }
        }
        self.send_native_transfer(index);
    }

    /// Creates a transfer among two or three accounts.
    fn create_native_transfer(&mut self, index: usize) {
        let (now, nodes) = (self.cluster.now(), self.cluster.node_ids());
        let entry = self.bank.transfers.len() as u64;
        let native_client = &mut self.bank.native_clients[index];
        let (first, count) =
            (native_client.random.below(LEDGERS as u64), native_client.random.between(2, 3));
        let ledgers: Vec<usize> =
            (first..first + count).map(|ledger| ledger as usize % LEDGERS).collect();
        let command = |words: [String; 3]| {
            parse(&words.map(Into::into), 0).unwrap_or_else(|error| panic!("{error:?}"))
        };
        let commands: Vec<Parsed> = ledgers
            .iter()
            .enumerate()
            .flat_map(|(position, ledger)| {
                let amount = if position == 0 { 5 * (count as i64 - 1) } else { -5 };
                let (name, key) = (entry.to_string(), format!("{{r{ledger}}}ledger"));
                let (sum, amount) = (format!("{{r{ledger}}}amount"), amount.to_string());
                [command(["RPUSH".into(), key, name]), command(["INCRBY".into(), sum, amount])]
            })
            .collect();
        let log_time = nodes.iter().filter_map(|node| self.cluster.log_time_of(*node)).max();
        let write = Write::Transaction { compare: Vec::new(), commands };
        let seq = Seq(native_client.next_seq);
        native_client.next_seq += 1;
        let write =
            session_write(&write, native_client.session, seq, log_time.unwrap_or(LogTime(0)));
        native_client.in_flight =
            Some(PendingTransfer { transfer: entry, write, ticket: None, deadline: now + TIMEOUT });
        self.bank
            .transfers
            .insert(entry, Transfer { ledgers, acknowledged_at: None, is_refused: false });
    }

    fn send_native_transfer(&mut self, index: usize) {
        let nodes = self.cluster.node_ids();
        let native_client = &mut self.bank.native_clients[index];
        let Some(node) = native_client.random.pick(&nodes).copied() else { return };
        let Some(sent) = &mut native_client.in_flight else { return };
        let body = RequestBody::Write(sent.write.clone());
        sent.ticket = self.cluster.request_to(self.cluster.target_of(&body), node, body);
        let wait = if sent.ticket.is_some() { ATTEMPT_TIMEOUT } else { ATTEMPT_TIMEOUT / 16 };
        self.schedule_native_transfer(index, (wait, wait + wait / 8));
    }

    /// Handles a completed request. Returns the request if it belongs to another client.
    pub(in crate::swarm) fn on_native_bank_reply(
        &mut self,
        response: CompletedRequest,
    ) -> Result<Option<CompletedRequest>, Violation> {
        let matches = |native_client: &NativeBankClient| {
            native_client
                .in_flight
                .as_ref()
                .is_some_and(|sent| sent.ticket == Some(response.ticket))
        };
        let Some(index) = self.bank.native_clients.iter().position(matches) else {
            return Ok(Some(response));
        };
        match response.answer {
            Some(Response::Reply(reply)) => {
                let sent = self.bank.native_clients[index].in_flight.take();
                if !matches!(reply, kontiki_values::Reply::Array(_)) {
                    violation(format!("a native bank client receives {reply:?}"))?;
                }
                let entry = sent.and_then(|sent| self.bank.transfers.get_mut(&sent.transfer));
                if let Some(entry) = entry {
                    entry.acknowledged_at = Some(response.at);
                }
                self.schedule_native_transfer(index, THINK);
            }
            Some(Response::Failed(failure @ (Failure::NumberReused | Failure::TooLarge))) => {
                violation(format!("a native bank client receives {failure:?}"))?;
            }
            // A retry with the same request id will reveal the outcome.
            Some(Response::Failed(_)) | None => self.schedule_native_transfer(index, THINK),
        }
        Ok(None)
    }
}
