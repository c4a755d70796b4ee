//! The driver of an episode: setup, rounds of concurrent programs, recovery and the final reads.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::{ClusterVersion, Instant, LogTime, NodeId, Slot};
use kontiki_wal::disk::Crash;

use super::backend::Backend;
use super::history::{History, Operation};
use super::keyspace::{ALL_KEYS, DATABASES, KEYS};
use super::program::{self, Command, Container, Generator, Unit};
use super::{Coverage, Feature, model, search};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::{ClientId, CompletedCall};

/// The number of rounds per episode.
const ROUNDS: u64 = 6;
/// The limit on the rounds that wait for the cluster version to rise.
const UPGRADE_ROUNDS_MAX: u64 = 200;
/// The maximum gap between the calls of a round. It is shorter than a call, so that they overlap.
const CALL_GAP: Duration = Duration::from_micros(1500);
/// The number of clients in a burst of contention.
const BURST_CLIENTS: usize = 50;
/// The maximum duration of a fault.
const FAULT_MAX: Duration = Duration::from_secs(3);
/// The time limit for a call once all faults have healed.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which a failed write can no longer take effect. It exceeds the request timeout.
const SETTLE_TIME: Duration = Duration::from_secs(7);
/// The size of a clock jump. It exceeds every relative expiry time in the templates.
const CLOCK_JUMP_MS: i64 = 1_000_000;

/// The oracle for one store, which no other client may write to.
pub struct Oracle<'a> {
    store: &'a mut dyn Backend,
    payload: Bytes,
}

impl<'a> Oracle<'a> {
    /// Loads the scripts. It does not wait for an election, so start-up is tested too.
    ///
    /// # Errors
    /// A request fails.
    pub fn new(store: &'a mut dyn Backend) -> Result<Self, Violation> {
        let mut oracle = Self { store, payload: model::string_payload() };
        for command in program::load_scripts() {
            oracle.execute(&command)?;
        }
        Ok(oracle)
    }

    /// Flushes the store, runs an episode, and checks its history.
    ///
    /// # Errors
    /// No serial order explains the replies, a request fails without a fault, or an invariant of the
    /// cluster is violated.
    pub fn run_episode(
        &mut self,
        features: BTreeSet<Feature>,
        random: Random,
    ) -> Result<Coverage, Violation> {
        self.run_upgrading(features, None, random)
    }

    /// Runs an episode in which the simulated node `upgrade` restarts with the newest version.
    pub(super) fn run_upgrading(
        &mut self,
        features: BTreeSet<Feature>,
        upgrade: Option<NodeId>,
        random: Random,
    ) -> Result<Coverage, Violation> {
        let mut generator = Generator::new(features, self.payload.clone(), random);
        // Each program has a new connection, which would never probe its first write.
        if let Some(cluster) = self.store.simulated() {
            generator.favors_idle_writes = generator.random.chance(400);
            cluster.probes_eagerly = generator.favors_idle_writes;
        }
        // A flush aligns the groups' log times, so it must come first.
        self.execute(&Command::new(&["FLUSHALL"]))?;
        if generator.has(Feature::ClockSkew) {
            self.skew_log_times(&generator.keyspace.names()[0])?;
        }
        let history = History {
            keyspace: generator.keyspace.clone(),
            deadline: None,
            expected_expiry: Instant::default(),
            operations: Vec::new(),
            may_be_sharded: self.store.simulated().is_none_or(|it| it.configuration().is_some()),
            is_ordered_per_slot: self.store.orders_per_slot(),
        };
        let (in_flight, is_faulty) = (Vec::new(), false);
        let mut episode = Episode { oracle: self, generator, history, in_flight, is_faulty };
        episode.run(upgrade).map_err(|violation| episode.explain(violation))?;
        search::check(&episode.history)?;
        let operations = &episode.history.operations;
        let unknown = operations.iter().filter(|it| it.is_unresolved()).count() as u64;
        Ok(Coverage { operations: operations.len() as u64 - unknown, unknown })
    }

    /// Advances the log time of the group that owns `key`, by writing while all clocks are ahead.
    fn skew_log_times(&mut self, key: &str) -> Checked {
        // Leaders need a moment to sample the other nodes' clocks.
        const SAMPLING: Duration = Duration::from_secs(3);
        for offset_ms in [CLOCK_JUMP_MS, 0] {
            let Some(cluster) = self.store.simulated() else { return Ok(()) };
            for node in cluster.node_ids() {
                cluster.set_wall_clock(node, offset_ms);
            }
            cluster.run(SAMPLING)?;
            self.execute(&Command::new(&["SET", key, "0"]))?;
        }
        self.execute(&Command::new(&["DEL", key]))
    }

    /// Executes a command outside the history, in a healthy cluster.
    fn execute(&mut self, command: &Command) -> Checked {
        let call = self.call(0, std::slice::from_ref(command))?;
        match call.reply() {
            None | Some(Reply::Error(_)) => {
                let message = format!("{command} gets {:?}", call.reply());
                Err(Violation::new("No request fails without a fault", message))
            }
            Some(_) => Ok(()),
        }
    }

    /// Sends a pipeline, and waits for its replies. No other call may be in flight.
    fn call(&mut self, database: u8, commands: &[Command]) -> Result<CompletedCall, Violation> {
        let select = (database > 0).then(|| Command::new(&["SELECT", &database.to_string()]));
        self.store.send(select.iter().chain(commands).map(|it| it.0.clone()).collect());
        let call = self.store.collect(CALL_TIMEOUT)?.pop();
        let mut call = call.ok_or_else(|| Violation::new("Liveness", "a request gets no reply"))?;
        if select.is_some() && !call.replies.is_empty() {
            call.sent.remove(0);
            call.replies.remove(0);
            call.times.remove(0);
        }
        Ok(call)
    }
}

struct Episode<'a, 'b> {
    oracle: &'a mut Oracle<'b>,
    generator: Generator,
    history: History,
    /// The programs that are waiting for their replies.
    in_flight: Vec<(ClientId, Vec<Unit>)>,
    /// Whether a fault has occurred, from which the cluster may not have recovered yet.
    is_faulty: bool,
}

impl Episode<'_, '_> {
    fn run(&mut self, upgrade: Option<NodeId>) -> Checked {
        let setup = self.generator.setup();
        self.run_serially(0, setup)?;
        if self.generator.has(Feature::Contention) && self.generator.random.chance(300) {
            self.run_burst()?;
        }
        if self.history.keyspace.slot_mates(1) == ALL_KEYS {
            self.watch_beside_deletion()?;
        }
        if self.generator.has(Feature::Expiry) {
            self.set_deadline()?;
        }
        upgrade.map(|node| self.upgrade(node)).transpose()?;
        let faulty_round = self.generator.random.below(ROUNDS);
        for round in 0..UPGRADE_ROUNDS_MAX {
            // After the last node's upgrade, keep transactions in flight until the version has risen.
            let cluster = self.oracle.store.simulated();
            let is_rising = cluster.is_some_and(|it| {
                upgrade == it.node_ids().pop() && !it.has_version(ClusterVersion::NEWEST)
            });
            if round >= ROUNDS && !is_rising {
                break;
            }
            self.run_round(self.generator.has(Feature::Faults) && round == faulty_round)?;
            // Every unknown outcome doubles the search.
            if self.history.operations.iter().any(Operation::is_unresolved) {
                break;
            }
        }
        if std::mem::take(&mut self.is_faulty) {
            self.oracle.store.recover()?;
            if self.history.operations.iter().any(Operation::is_unresolved) {
                self.oracle.store.idle(SETTLE_TIME)?;
            }
        }
        (0..DATABASES).try_for_each(|database| self.read_all_keys(database))?;
        self.oracle.store.simulated().map_or(Ok(()), |cluster| cluster.check_states_agree())
    }

    /// Appends the episode's features and operations to a violation.
    fn explain(&self, Violation { property, seen: mut message }: Violation) -> Violation {
        let _ = write!(message, "\nthe episode has {:?}, and has run", self.generator.features);
        for operation in &self.history.operations {
            let _ = write!(message, "\n  {operation}");
        }
        for unit in self.in_flight.iter().flat_map(|(_, program)| program) {
            let commands: Vec<_> = unit.commands.iter().map(Command::to_string).collect();
            let _ = write!(message, "\n  in flight: {:?} {}", unit.container, commands.join("; "));
        }
        Violation::new(property, message)
    }

    fn upgrade(&mut self, node: NodeId) -> Checked {
        let Some(cluster) = self.oracle.store.simulated() else { return Ok(()) };
        self.is_faulty = true;
        cluster.crash(node, Crash::LoseAll);
        cluster.set_version(node, ClusterVersion::NEWEST);
        let started = cluster.start(node);
        started.map_err(|error| Violation::new("A node starts after a crash", error))
    }

    /// Gives some keys a deadline that passes during the rounds.
    fn set_deadline(&mut self) -> Checked {
        let delay_ms = self.generator.random.between(10, 80);
        let deadline = LogTime(self.oracle.store.log_time().0 + delay_ms);
        let now = self.history.operations.last().map_or_else(Instant::default, |it| it.invoked);
        self.history.expected_expiry = now + Duration::from_millis(delay_ms);
        (self.generator.deadline, self.history.deadline) = (Some(deadline), Some(deadline));
        let commands = self.generator.set_deadlines();
        self.run_serially(0, commands)
    }

    fn run_round(&mut self, injects_faults: bool) -> Checked {
        if self.generator.has(Feature::Migration) && self.generator.random.chance(400) {
            let key = self.generator.random.pick(self.history.keyspace.names());
            self.oracle.store.migrate(Slot::of(key.expect("there are keys").as_bytes()));
            self.idle(Duration::from_millis(30))?;
        }
        self.is_faulty |= injects_faults;
        let (clients_max, units_max) = if self.is_faulty { (3, 4) } else { (4, 8) };
        let tests_order =
            self.generator.has(Feature::Pipelines) && self.generator.random.chance(300);
        for _ in 0..self.generator.random.between(2, clients_max) {
            let program = match tests_order {
                true => self.generator.order_sensitive_program(units_max),
                false => self.generator.program(units_max),
            };
            self.send(program);
            self.switch_read_paths();
            self.idle(CALL_GAP)?;
            if self.generator.has(Feature::Eviction)
                && self.generator.random.chance(50)
                && let Some(cluster) = self.oracle.store.simulated()
            {
                let key = self.generator.random.below(KEYS as u64) as usize;
                cluster.evict(self.history.keyspace.names()[key].as_bytes());
                self.history.record_eviction(key, cluster.now());
            }
            if injects_faults {
                self.oracle.store.inject_faults()?;
            }
        }
        if injects_faults {
            self.idle(FAULT_MAX)?;
            self.oracle.store.heal()?;
        }
        self.collect()
    }

    /// Runs many transactions on the same two counters at once, and pipelines that read them.
    fn run_burst(&mut self) -> Checked {
        let keys = self.history.keyspace.strings()[..2].to_vec();
        self.run_serially(0, keys.iter().map(|key| Command::new(&["SET", key, "0"])).collect())?;
        let commands = keys.iter().map(|key| Command::new(&["INCR", key])).collect();
        let unit = Unit { container: Container::Multi { watched: 0 }, commands };
        for client in 0..BURST_CLIENTS {
            self.send(vec![unit.clone()]);
            if self.generator.has(Feature::Pipelines) && client % 10 == 0 {
                let both = Command::new(&["MGET", &keys[0], &keys[1]]);
                let one = Command::new(&["GET", &keys[client / 10 % 2]]);
                self.send([both, one.clone(), one].map(Unit::plain).into());
                self.idle(CALL_GAP)?;
            }
        }
        self.collect()
    }

    /// Watches an absent key while another key of its slot is deleted, which generated programs
    /// rarely time right.
    fn watch_beside_deletion(&mut self) -> Checked {
        let names = self.history.keyspace.names().to_vec();
        let (absent, other) = (&names[KEYS - 1], &names[KEYS - 2]);
        self.run_serially(
            0,
            vec![Command::new(&["DEL", absent]), Command::new(&["SET", other, "0"])],
        )?;
        let container = Container::Multi { watched: 1 << (KEYS - 1) };
        self.send(vec![Unit { container, commands: vec![Command::new(&["INCR", absent])] }]);
        self.idle(CALL_GAP)?;
        self.send(vec![Unit::plain(Command::new(&["DEL", other]))]);
        self.collect()
    }

    /// Randomly switches each node between local and forwarded reads.
    fn switch_read_paths(&mut self) {
        if self.generator.has(Feature::ReadForwarding)
            && let Some(cluster) = self.oracle.store.simulated()
        {
            for node in cluster.running() {
                cluster.set_reads_slow(node, self.generator.random.chance(500));
            }
        }
    }

    /// Reads every key with the commands for its type.
    fn read_all_keys(&mut self, database: u8) -> Checked {
        let names = self.history.keyspace.names().to_vec();
        let types = names.iter().map(|key| Command::new(&["TYPE", key])).collect();
        let types = self.run_pipeline(database, types)?;
        let mut reads = Vec::new();
        for (key, kind) in names.iter().zip(types) {
            let Reply::Simple(kind) = kind else { continue };
            let commands: &[&[&str]] = match &kind[..] {
                b"string" => &[&["GET", key]],
                b"list" => &[&["LRANGE", key, "0", "-1"]],
                b"set" => &[&["SMEMBERS", key]],
                b"zset" => &[&["ZRANGE", key, "0", "-1", "WITHSCORES"]],
                b"hash" => &[&["HGETALL", key]],
                b"stream" => &[
                    &["XRANGE", key, "-", "+"],
                    &["XINFO", "GROUPS", key],
                    &["XPENDING", key, "g"],
                ],
                _ => continue,
            };
            reads.extend(commands.iter().map(|words| Command::new(words)));
            reads.push(Command::new(&["PTTL", key]));
        }
        self.run_pipeline(database, reads).map(drop)
    }

    /// Runs commands one after the other, which leaves the search a single order to check.
    fn run_serially(&mut self, database: u8, commands: Vec<Command>) -> Checked {
        commands.into_iter().try_for_each(|it| self.run_pipeline(database, vec![it]).map(drop))
    }

    /// Runs a pipeline while no other call is in flight, and returns its replies.
    fn run_pipeline(
        &mut self,
        database: u8,
        commands: Vec<Command>,
    ) -> Result<Vec<Reply>, Violation> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let call = self.oracle.call(database, &commands)?;
        let program: Vec<_> = commands.into_iter().map(Unit::plain).collect();
        self.history.record(&program, database, &call, self.is_faulty)?;
        Ok(call.replies)
    }

    /// Sends a program on a connection of its own.
    fn send(&mut self, program: Vec<Unit>) {
        let requests = program.iter().flat_map(|unit| unit.requests(&self.history.keyspace));
        if let Some(client) = self.oracle.store.send(requests.collect()) {
            self.in_flight.push((client, program));
        }
    }

    /// Waits for the programs in flight, and records them.
    fn collect(&mut self) -> Checked {
        let calls = self.oracle.store.collect(CALL_TIMEOUT)?;
        for (client, program) in std::mem::take(&mut self.in_flight) {
            let Some(call) = calls.iter().find(|call| call.client == client) else {
                return Err(Violation::new("Liveness", format!("{program:?} gets no reply")));
            };
            self.history.record(&program, 0, call, self.is_faulty)?;
        }
        Ok(())
    }

    /// Lets a random time of at most `max` pass.
    fn idle(&mut self, max: Duration) -> Checked {
        let time = self.generator.random.time(Duration::ZERO, max);
        self.oracle.store.idle(time)
    }
}
