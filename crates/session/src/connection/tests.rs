//! Tests of a connection against a fake node.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use kontiki_commands::Body;
use kontiki_commands::command::keys::Del;
use kontiki_commands::command::run::ReadRun;
use kontiki_commands::command::strings::MGet;
use kontiki_commands::command::users::Users;
use kontiki_resp::Protocol;
use kontiki_routing::{
    Coordination, Failure, Message, RETENTION_MILLIS, RequestBody, RoutingTable, Target,
};
use kontiki_types::{Incarnation, NodeId};
use kontiki_values::Reply;

use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_types::{LogTime, Seq, Slot};

use super::*;
use crate::host::{
    AccessControl, ClientRegistry, Clock, CrossSlot, Description, Entropy, KillFilter, Monitoring,
    Pause, PipelineOrder, PubSub, Redirect, RedisMode, ServerConfig, Telemetry, Topology,
};
use crate::subscriptions::{Push, Subscriptions};
use crate::tracking::{Invalidations, Tracking};

mod blocking;
mod client_reply;
mod monitor;
mod pause;
mod pubsub;
mod queueing;
mod redis_parity;
mod sharded;
mod tracking;
mod users;

/// A fake host with stopped clocks and, by default, no password.
#[derive(Default)]
struct FakeHost {
    password: Option<&'static [u8]>,
    description: RefCell<Description>,
    routing_table: Arc<RoutingTable>,
    redirect: Redirect,
    cross_slot: CrossSlot,
    has_connection_order: bool,
    coordination: Coordination,
    redis_mode: RedisMode,
    lacks_topology: bool,
    now: Instant,
    subscriptions: RefCell<Subscriptions>,
    /// The published messages, and the pushes for each connection.
    published: RefCell<Vec<Message>>,
    pushes: RefCell<Vec<(u64, Push)>>,
    pause: Cell<Option<Pause>>,
    /// The `MONITOR` lines, if a monitor is attached.
    monitor_lines: Option<RefCell<Vec<String>>>,
    tracking: RefCell<Tracking>,
    users: RefCell<Arc<Users>>,
}

impl Clock for FakeHost {
    fn now(&self) -> Instant {
        self.now
    }

    fn wall_clock(&self) -> Duration {
        Duration::new(5, 7_000)
    }

    fn log_time(&self) -> LogTime {
        LogTime(1_000_000)
    }
}

impl Entropy for FakeHost {
    fn random(&self) -> u64 {
        4
    }
}

impl Topology for FakeHost {
    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.routing_table)
    }

    fn coordination(&self) -> Coordination {
        self.coordination
    }

    fn knows_topology(&self) -> bool {
        !self.lacks_topology
    }

    fn replicas_in_quorum(&self) -> usize {
        1
    }
}

impl ServerConfig for FakeHost {
    fn request_timeout(&self) -> Duration {
        Duration::from_secs(5)
    }

    fn redirect(&self) -> Redirect {
        self.redirect
    }

    fn cross_slot(&self) -> CrossSlot {
        self.cross_slot
    }

    fn pipeline_order(&self) -> PipelineOrder {
        if self.has_connection_order { PipelineOrder::Connection } else { PipelineOrder::Slot }
    }

    fn redis_mode(&self) -> RedisMode {
        self.redis_mode
    }

    fn config_get(&self, _patterns: &[Bytes]) -> Vec<(String, String)> {
        vec![("save".to_owned(), String::new())]
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        Err(format!("no {}", changes[0].0))
    }
}

impl AccessControl for FakeHost {
    fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<bool> {
        self.password.map(|expected| user == b"default" && password == expected)
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.borrow())
    }

    fn users_version(&self) -> u64 {
        self.users.borrow().version
    }

    fn update_users(&self, users: Users, _is_change: bool) {
        *self.users.borrow_mut() = Arc::new(users);
    }
}

impl ClientRegistry for FakeHost {
    fn update_client(&self, _id: u64, description: &Description) {
        *self.description.borrow_mut() = description.clone();
    }

    fn client_list(&self, _ids: &[u64], _kind: Option<&str>) -> String {
        "id=1\n".to_owned()
    }

    fn client_kill(&self, _filter: &KillFilter, _: u64) -> usize {
        0
    }

    fn pause(&self) -> Option<Pause> {
        self.pause.get()
    }

    fn set_pause(&self, pause: Option<Pause>) {
        self.pause.set(pause);
    }
}

impl PubSub for FakeHost {
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        f(&mut self.subscriptions.borrow_mut());
    }

    fn publish(&self, message: Message) -> usize {
        let mut pushes = self.pushes.borrow_mut();
        let deliver = |connection, push| pushes.push((connection, push));
        let count = self.subscriptions.borrow().for_each_match(&message, deliver);
        self.published.borrow_mut().push(message);
        count
    }

    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        self.pushes.borrow_mut().extend(f(&mut self.tracking.borrow_mut()));
    }
}

impl Monitoring for FakeHost {
    fn is_monitored(&self) -> bool {
        self.monitor_lines.is_some()
    }

    fn feed_monitors(&self, _id: u64, database: u8, quoted_args: &[u8]) {
        let line = format!("{database}{}", String::from_utf8_lossy(quoted_args));
        self.monitor_lines.iter().for_each(|seen| seen.borrow_mut().push(line.clone()));
    }
}

impl Telemetry for FakeHost {
    fn info(&self, _mode: RedisMode, _sections: &[String]) -> String {
        "redis_version:7.4.0\r\n".to_owned()
    }
}

struct Client {
    connection: Connection,
    host: FakeHost,
    requests: Vec<Request>,
}

impl Client {
    fn new() -> Self {
        Self::with(FakeHost::default())
    }

    fn with(host: FakeHost) -> Self {
        Self::with_limits(host, ConnectionLimits::default())
    }

    fn with_entry_bytes(entry_bytes: usize) -> Self {
        let limits = ConnectionLimits { entry_bytes, ..ConnectionLimits::default() };
        Self::with_limits(FakeHost::default(), limits)
    }

    fn with_limits(host: FakeHost, limits: ConnectionLimits) -> Self {
        let id = ClientId { incarnation: Incarnation(9), boot: 2, connection: 1 };
        let open = host.password.is_none();
        let connection = Connection::new(1, id, open, limits);
        Self { connection, host, requests: Vec::new() }
    }

    /// Sends a space-separated command. Returns `false` if the connection accepts none now.
    fn send(&mut self, line: &str) -> bool {
        if !self.connection.accepts() {
            return false;
        }
        let args: Vec<Bytes> =
            line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        self.connection.command(&args, &self.host, &mut self.requests);
        true
    }

    fn answer(&mut self, ticket: u64, reply: Reply) {
        self.connection.answer(ticket, Response::Reply(reply), &self.host, &mut self.requests);
    }

    fn answer_last(&mut self, reply: Reply) {
        let ticket = self.requests.pop().expect("a request").ticket;
        self.answer(ticket, reply);
    }

    fn output(&mut self) -> String {
        String::from_utf8(self.connection.output().split().to_vec()).expect("text")
    }

    fn tickets(&mut self) -> Vec<u64> {
        self.requests.drain(..).map(|request| request.ticket).collect()
    }

    fn writes(&mut self) -> Vec<WriteRequest> {
        let proposals = self.requests.drain(..).filter_map(|request| match request.body {
            RequestBody::Write(write) => Some(write.proposal),
            RequestBody::Read(_) => None,
        });
        proposals
            .map(|bytes| match Proposal::decode(&bytes).expect("well-formed").body {
                Body::Write(write) => write,
                other => panic!("no client sends {other:?}"),
            })
            .collect()
    }
}

#[test]
fn replies_are_in_command_order() {
    let mut client = sharded::plain_client();
    client.send("GET a");
    client.send("PING");
    client.send("GET b");
    assert_eq!(client.tickets(), [0, 2]);
    client.answer(2, Reply::Integer(2));
    assert_eq!(client.output(), "");
    client.answer(0, Reply::Nil);
    assert_eq!(client.output(), "$-1\r\n+PONG\r\n:2\r\n");
}

#[test]
fn low_water_mark_rises_with_answers() {
    let mut client = Client::new();
    client.send("SET k 1");
    client.answer(0, Reply::Ok);
    client.requests.clear();
    client.send("SET k 2");
    let writes = client.writes();
    assert_eq!((writes[0].seq, writes[0].low, writes[0].precondition), (Seq(2), Seq(2), None));
    assert_eq!(writes[0].deadline, LogTime(1_000_000 + RETENTION_MILLIS));
}

#[test]
fn duplicate_answer_is_ignored() {
    let mut client = sharded::plain_client();
    client.send("GET a");
    client.send("GET b");
    client.answer(1, Reply::Integer(1));
    client.answer(1, Reply::Integer(9));
    client.answer(0, Reply::Integer(0));
    client.answer(0, Reply::Integer(9));
    client.answer(77, Reply::Integer(9));
    assert_eq!(client.output(), ":0\r\n:1\r\n");
}

#[test]
fn exec_is_one_write_with_watched_versions() {
    let mut client = Client::new();
    client.send("WATCH k");
    assert!(!client.send("MULTI"), "later commands wait for a WATCH");
    assert_eq!(client.tickets(), [0]);
    client.answer(0, Reply::Array(vec![Reply::Integer(41)]));
    client.send("MULTI");
    client.send("INCR k");
    client.send("PING");
    client.send("SET k");
    assert_eq!(
        client.output(),
        "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n-ERR wrong number of arguments for 'set' command\r\n"
    );
    client.send("EXEC");
    assert_eq!(client.output(), "-EXECABORT Transaction discarded because of previous errors.\r\n");

    client.send("WATCH k");
    client.answer_last(Reply::Array(vec![Reply::Integer(42)]));
    for command in ["MULTI", "INCR k", "PING", "INCRBY k x", "EXEC"] {
        client.send(command);
    }
    let command = client.writes().pop().expect("EXEC was submitted").command;
    let Write::Exec { watched, commands } = Write::decode(&command).expect("well-formed") else {
        panic!("not an EXEC");
    };
    assert_eq!(watched, [(Bytes::from("k"), 42)]);
    assert_eq!(commands.len(), 3);
    assert_eq!(commands[1], Parsed::Read(Read::Answer(Reply::Simple("PONG"))));
    assert!(matches!(&commands[2], Parsed::Read(Read::Answer(Reply::Error(_)))));
}

#[test]
fn empty_exec_sends_no_request() {
    let mut client = Client::new();
    client.send("MULTI");
    client.send("EXEC");
    assert_eq!(client.output(), "+OK\r\n*0\r\n");
    assert!(client.requests.is_empty());
}

#[test]
fn commands_require_authentication() {
    let mut client = Client::with(FakeHost { password: Some(b"secret"), ..FakeHost::default() });
    client.send("GET k");
    client.send("AUTH wrong");
    client.send("AUTH secret");
    client.send("PING");
    assert_eq!(
        client.output(),
        "-NOAUTH Authentication required.\r\n-WRONGPASS invalid username-password pair or user is \
         disabled.\r\n+OK\r\n+PONG\r\n"
    );
}

#[test]
fn hello_switches_protocol_of_later_replies() {
    let mut client = Client::new();
    client.send("GET k");
    client.send("HELLO 3 SETNAME me");
    client.answer(0, Reply::Nil);
    client.send("GET k");
    client.answer(2, Reply::Nil);
    let output = client.output();
    assert!(output.starts_with("$-1\r\n%7\r\n"), "{output}");
    assert!(output.ends_with("_\r\n"), "{output}");
    assert_eq!(client.host.description.borrow().name, "me");
}

#[test]
fn client_reply_suppresses_replies() {
    let mut client = Client::new();
    client.send("CLIENT REPLY SKIP");
    client.send("PING");
    client.send("PING");
    assert_eq!(client.output(), "+PONG\r\n");
    client.send("CLIENT REPLY OFF");
    client.send("GET k");
    client.answer(2, Reply::Nil);
    client.send("CLIENT REPLY ON");
    assert_eq!(client.output(), "+OK\r\n");
}

#[test]
fn wait_follows_earlier_commands() {
    let mut client = Client::new();
    client.send("SET k 1");
    client.send("WAIT 2 0");
    assert_eq!(client.output(), "");
    client.answer(0, Reply::Ok);
    assert_eq!(client.output(), "+OK\r\n:1\r\n");
}

#[test]
fn oversized_write_is_rejected() {
    let mut client = Client::with_entry_bytes(100);
    client.send(&format!("SET k {}", "v".repeat(200)));
    assert!(client.requests.is_empty());
    assert!(client.output().contains("entry-bytes-max 100"));
}

/// Fills the pipeline, answers every command with `bytes` bytes, and returns their number.
fn fill_pipeline(client: &mut Client, bytes: usize) -> usize {
    let accepted = (0..).take_while(|_| client.send("GET k")).count();
    let value = Reply::Bulk(vec![b'v'; bytes].into());
    while let Some(Request { ticket, body: RequestBody::Read(read), .. }) = client.requests.pop() {
        let reply = match read.data::<ReadRun>() {
            Some(run) => Reply::Array(
                [vec![value.clone(); run.reads.len()], Vec::new()].map(Reply::Array).into(),
            ),
            None => value.clone(),
        };
        client.answer(ticket, reply);
    }
    client.connection.output().clear();
    accepted
}

#[test]
fn large_replies_shrink_the_pipeline() {
    let mut client = Client::new();
    assert_eq!(fill_pipeline(&mut client, 1 << 20), 64, "initial estimate");
    assert_eq!(fill_pipeline(&mut client, 1 << 20), 31);
    for _ in 0..10 {
        fill_pipeline(&mut client, 100);
    }
    assert_eq!(fill_pipeline(&mut client, 100), 1024, "the estimate decays");
}

#[test]
fn aborted_exec_rolls_back_select() {
    for (reply, database) in [(Reply::NilArray, 0), (Reply::Array(vec![Reply::Ok, Reply::Nil]), 5)]
    {
        let mut client = Client::new();
        for command in ["MULTI", "SELECT 5", "GET k", "EXEC"] {
            client.send(command);
        }
        assert!(!client.send("GET k"), "the selected database is not known yet");
        client.answer(client.requests[0].ticket, reply);
        assert_eq!(client.connection.description().database, database);
        assert!(client.send("GET k"));
    }
}

#[test]
fn description_tracks_watched_keys() {
    for release in [&["UNWATCH"][..], &["RESET"], &["MULTI", "DISCARD"], &["MULTI", "EXEC"]] {
        let mut client = Client::new();
        client.send("WATCH a b");
        let versions = Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]);
        client.answer(client.requests[0].ticket, versions);
        assert_eq!(client.connection.description().watched, 2);
        for command in release {
            client.send(command);
        }
        assert_eq!(client.connection.description().watched, 0, "after {release:?}");
    }
}
