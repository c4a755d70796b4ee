//! A harness for differential tests against `redis-server`.

use kontiki_kv::{Machine, QueryAnswer, Verdict};
use kontiki_testkit::redis::RedisServer;
use kontiki_testkit::resp;
use kontiki_types::{Index, LogId, Term};
use kontiki_values::MemStore;

use super::*;

/// Returns a deterministic generator of random numbers below a bound.
pub(super) fn random_below() -> impl FnMut(usize) -> usize {
    let mut state = 1_u64;
    move |bound| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    }
}

/// The trailer of each sequence, which resets the connection from any state and echoes a marker.
const END: [&str; 3] = ["RESET", "RESET", "ECHO the-end"];

const END_REPLY: &str = "$7\r\nthe-end\r\n";

/// Removes the connection ids and server versions from `HELLO` replies.
pub(super) fn without_ids(output: &str) -> String {
    let mut lines: Vec<&str> = output.split("\r\n").collect();
    for index in 1..lines.len() {
        if lines[index - 1] == "id" {
            lines[index] = "";
        } else if lines[index - 1] == "version" {
            lines[index..index + 2].fill("");
        }
    }
    lines.join("\r\n")
}

/// A connection backed by a state machine.
pub(super) struct Kontiki {
    client: Client,
    machine: Machine<MemStore>,
    index: u64,
}

impl Default for Kontiki {
    fn default() -> Self {
        let mut machine = Machine::open(MemStore::new()).expect("an empty store");
        machine.track_changed_keys(true);
        Self { client: Client::new(), machine, index: 0 }
    }
}

impl Kontiki {
    pub(super) fn run_pipelined(&mut self, sequence: &[&str]) -> String {
        for command in sequence.iter().chain(&END) {
            while !self.client.send(command) {
                self.answer_requests();
            }
        }
        while !self.client.connection.is_idle() {
            self.answer_requests();
        }
        self.client.output()
    }

    /// Like `answers`, but without pipelining.
    pub(super) fn run_unpipelined(&mut self, sequence: &[&str]) -> String {
        for command in sequence.iter().chain(&END) {
            assert!(self.client.send(command), "{command}");
            while !self.client.connection.is_idle() {
                self.answer_requests();
            }
            self.client.deliver_pushes();
        }
        self.client.output()
    }

    /// Answers the connection's pending requests.
    fn answer_requests(&mut self) {
        let requests = std::mem::take(&mut self.client.requests);
        assert!(!requests.is_empty(), "the connection is stalled without a request");
        for Request { ticket, body, .. } in requests {
            let reply = match body {
                RequestBody::Read(read) => match self.machine.query(&read, LogTime(0)) {
                    Ok(QueryAnswer::Reply(reply)) => reply,
                    other => panic!("{other:?}"),
                },
                RequestBody::Write(write) => {
                    self.index += 1;
                    let id = LogId { term: Term(1), index: Index(self.index) };
                    let mut proposal = write.proposal.to_vec();
                    Proposal::set_timestamp(&mut proposal, self.client.host.log_time())
                        .expect("well-formed");
                    let entry = (id, Some(proposal.into()));
                    let kontiki_kv::Applied { mut outcomes, changed_keys: changed, .. } =
                        self.machine.apply(&[entry]).expect("an entry");
                    self.client.host.with_tracking(&mut |table| {
                        table.invalidate_changed(changed.clone(), |client| Some(client.connection))
                    });
                    match outcomes.pop().map(|outcome| outcome.verdict) {
                        Some(Verdict::Done(reply)) => reply,
                        other => panic!("{other:?}"),
                    }
                }
            };
            self.client.answer(ticket, reply);
        }
    }
}

/// A `redis-server` child process, killed on drop.
pub(super) struct Server(RedisServer);

impl Server {
    /// Starts the server. Returns `None` if it is not installed, which is a failure if `CI` is
    /// `true`.
    pub(super) fn start() -> Option<Self> {
        RedisServer::start(&[]).map(Self)
    }

    pub(super) fn connect(&self) -> Redis {
        Redis(resp::Client::connect(self.0.address()).expect("connect to redis-server"))
    }
}

pub(super) struct Redis(resp::Client);

impl Redis {
    /// Pipelines all sequences, and returns the output of each.
    pub(super) fn run_pipelined(&mut self, sequences: &[Vec<&str>]) -> Vec<String> {
        let lines = sequences.iter().flat_map(|sequence| sequence.iter().chain(&END));
        let sent: String = lines.flat_map(|line| [line, "\r\n"]).collect();
        self.0.send_raw(sent.as_bytes()).expect("write to redis-server");
        sequences.iter().map(|_| self.0.read_through(END_REPLY).expect("a reply")).collect()
    }
}
