//! Rolling upgrades from each release to the current version, under pipelined load.
//!
//! Clients of running nodes see no errors, every write is applied exactly once, and no data is
//! lost. Commands that the old release does not support are rejected until the last node has been
//! upgraded. An upgrade from 0.4.0 or later is first held back by `cluster-version-max`, and includes
//! a downgrade and backups.
//!
//! `cargo xtask released` builds the releases. Without them, the tests are reported as skipped,
//! unless `CI` is `true`.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockWriteGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kontiki_testkit::cluster::Node;
use kontiki_testkit::process::{Process, send_signal};
use kontiki_testkit::procfs::{self, Launch};
use kontiki_testkit::resp;
use kontiki_types::ClusterVersion;

use crate::support::{
    Client, Cluster, Release, await_probe, kontiki, run, scaled, temp_dir, until,
};

/// Keeps other writes away from a cross-group transaction while 97f334e2 may coordinate it. That
/// release can lose half of a transaction if its group applies another entry right behind it.
struct Exclusion {
    is_needed: AtomicBool,
    lock: RwLock<()>,
}

impl Exclusion {
    fn for_transaction(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.is_needed.load(Ordering::Acquire).then(|| self.lock.write().expect("no failure"))
    }
}

/// A client that increments counters through one node, and tolerates no errors while that node is
/// up.
struct Writer {
    stop: Arc<AtomicBool>,
    /// Whether the node is about to stop, or has not restarted yet.
    is_down: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    thread: JoinHandle<Vec<Count>>,
}

const KEYS: usize = 20;

/// The number of increments of a key, as known to its client.
#[derive(Clone, Copy, Default)]
struct Count {
    known: u64,
    /// Whether the node stopped before replying, in which case there may be one more increment.
    is_in_doubt: bool,
}

impl Count {
    fn is_consistent_with(self, count: u64) -> bool {
        count == self.known || self.is_in_doubt && count == self.known + 1
    }
}

/// Increments one client's keys round-robin until stopped.
fn increment_keys(
    node: &Node,
    name: &str,
    [stop, is_down]: [&AtomicBool; 2],
    written: &AtomicU64,
    exclusion: &Exclusion,
) -> Vec<Count> {
    let (mut counts, mut turn) = (vec![Count::default(); KEYS], 0);
    while !stop.load(Ordering::Acquire) {
        let Some(mut client) = Client::try_new(&node.resp) else {
            assert!(is_down.load(Ordering::Acquire), "{name}: its node refuses connections");
            thread::sleep(Duration::from_millis(10));
            continue;
        };
        while !stop.load(Ordering::Acquire) {
            // Every third request is a single command, and the others are pipelines.
            turn += 1;
            let numbers = (turn..turn + [1, 4, 8][turn % 3]).map(|number| number % KEYS);
            let mut pipeline = Vec::new();
            for command in ["INCR", "GET"].iter().take(numbers.len()) {
                for number in numbers.clone() {
                    resp::encode(&[*command, &format!("{name}:{number}")], &mut pipeline);
                }
            }
            let guard = exclusion.lock.read();
            let replies = client.try_pipeline(&pipeline, numbers.len() * numbers.len().min(2));
            drop(guard);
            let parse =
                |reply: &Result<Option<String>, _>| reply.clone().ok()??.parse::<u64>().ok();
            match replies
                .as_ref()
                .ok()
                .and_then(|it| it.iter().map(parse).collect::<Option<Vec<_>>>())
            {
                Some(values) => {
                    let (increments, reads) = values.split_at(numbers.len());
                    assert!(increments.starts_with(reads), "{name}: {values:?}");
                    for (number, &count) in numbers.zip(increments) {
                        let before = counts[number].known;
                        assert!(
                            counts[number].is_consistent_with(count - 1),
                            "{name}:{number}: {count} after {before}"
                        );
                        counts[number] = Count { known: count, is_in_doubt: false };
                    }
                    written.fetch_add(values.len() as u64, Ordering::Relaxed);
                }
                None if is_down.load(Ordering::Acquire) => {
                    numbers.for_each(|number| counts[number].is_in_doubt = true);
                    break;
                }
                None => panic!("{name}: {replies:?} from a running node"),
            }
        }
    }
    counts
}

impl Writer {
    fn start(node: &Node, name: String, exclusion: Arc<Exclusion>) -> Self {
        let [stop, is_down] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let written = Arc::new(AtomicU64::new(0));
        let thread = {
            let (node, flags) = (node.clone(), [Arc::clone(&stop), Arc::clone(&is_down)]);
            let written = Arc::clone(&written);
            thread::spawn(move || {
                increment_keys(&node, &name, [&flags[0], &flags[1]], &written, &exclusion)
            })
        };
        Self { stop, is_down, written, thread }
    }

    /// Waits for `more` additional commands.
    fn await_writes(&self, more: u64) {
        let goal = self.written.load(Ordering::Relaxed) + more;
        until("writes", || {
            assert!(!self.thread.is_finished(), "a client has failed");
            (self.written.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }
}

/// Accounts that are spread over all groups. Their balances add up to 0.
const ACCOUNTS: [&str; 6] = ["acct:0", "acct:1", "acct:2", "acct:3", "acct:4", "acct:5"];
const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], 7) return redis.call('INCRBY', KEYS[2], 7)";

fn total(balances: &str) -> i64 {
    balances.lines().filter_map(|it| it.parse::<i64>().ok()).sum()
}

/// Transfers between the accounts through one node until stopped, and checks their total after each
/// transfer. Requests may fail: the old protocol times out under contention. Returns the number of
/// totals that were checked.
fn transfer(node: &Node, first: usize, stop: &AtomicBool, exclusion: &Exclusion) -> usize {
    let (mut client, mut checked) = (None, 0);
    for turn in (first..).take_while(|_| !stop.load(Ordering::Acquire)) {
        client = client.or_else(|| Client::try_new(&node.resp));
        let [from, to] = [turn, turn / 6 + 1].map(|number| ACCOUNTS[number % ACCOUNTS.len()]);
        let guard = exclusion.for_transaction();
        let balances = client.as_mut().and_then(|client| {
            let _ = client.try_run(&["EVAL", TRANSFER, "2", from, to]).ok()?;
            client.try_run(&[&["MGET"], &ACCOUNTS[..]].concat()).ok()
        });
        // Leave the other clients more time than the transfers take from them.
        let pause = if guard.is_some() { 100 } else { 2 };
        drop(guard);
        match balances {
            Some(Ok(Some(balances))) => {
                assert_eq!(total(&balances), 0, "{balances}");
                checked += 1;
            }
            Some(_) => {}
            None => client = None,
        }
        thread::sleep(Duration::from_millis(pause));
    }
    checked
}

/// A node of the cluster, run by successive binaries.
struct UpgradedNode {
    arguments: Vec<OsString>,
    pid: u32,
}

impl UpgradedNode {
    fn new(node: &Node) -> Self {
        let mut launch = Launch::from_pid(node.pid).expect("a process");
        Self { arguments: launch.arguments.split_off(1), pid: node.pid }
    }

    /// Stops the node with SIGTERM, like a service manager.
    fn stop(&self) {
        send_signal(&[self.pid], "TERM").expect("signal the node");
        until("the node to exit", || procfs::has_exited(self.pid).then_some(()));
    }

    /// Returns the command that runs this node with `program`.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Stops the node, and restarts it with `command`.
    fn restart_with(&mut self, mut command: Command, started: &mut Vec<Process>) {
        self.stop();
        let process = Process::spawn(&mut command).expect("spawn the process");
        self.pid = process.id();
        started.push(process);
    }
}

/// Waits until a restarted node has applied its whole log. It serves requests from 1,024 entries
/// before the end, and the releases are built without optimisation: on a busy machine, they can need
/// longer than `request-timeout` for the rest.
fn await_replay(node: &Node) {
    await_probe(&node.http, "/readyz", 200, "ready");
    until("a read of every group", || Client::try_new(&node.resp)?.run(&["DBSIZE"]).ok());
}

/// Runs HSET through a node.
fn write_hash(cluster: &Cluster, node: usize) -> Result<Option<String>, String> {
    cluster.client(node).run(&["HSET", "hash", "field", "value"])
}

/// Issues writes that need cluster version 2 through every node, including a cross-group
/// transaction and script. Old and new replicas must apply them identically.
fn write_round(cluster: &Cluster, exclusion: &Exclusion) {
    let _guard = exclusion.for_transaction();
    for node in 0..3 {
        let mut client = cluster.client(node);
        client.text(&["EVAL", COUNT_BOTH, "2", "a", "b"]);
        client.text(&["FCALL", "count", "1", "called"]);
        client.text(&["MULTI"]);
        client.text(&["HINCRBY", "c", "field", "1"]);
        client.text(&["RPUSH", "d", "element"]);
        client.text(&["EXEC"]);
        client.text(&["AUTH", "app", "secret"]);
        client.text(&["SELECT", "7"]);
        client.text(&["XADD", "stream", "*", "field", "value"]);
    }
}

const COUNT_BOTH: &str = "redis.call('INCR', KEYS[1]); return redis.call('INCR', KEYS[2])";
const LIBRARY: &str = "#!lua name=counters\n\
    redis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)";

/// Checks through every node that each write of `rounds` rounds was applied exactly once.
fn check_rounds(cluster: &Cluster, rounds: usize) {
    let expected = (3 * rounds).to_string();
    for node in 0..3 {
        let mut client = cluster.client(node);
        for read in ["GET a", "GET b", "GET called", "HGET c field", "LLEN d"] {
            assert_eq!(client.text(&read.split(' ').collect::<Vec<_>>()), expected, "{read}");
        }
        client.text(&["SELECT", "7"]);
        assert_eq!(client.text(&["XLEN", "stream"]), expected);
    }
}

/// Checks that every node serves a command of cluster version 4.
fn check_field_expiry(cluster: &Cluster) {
    for node in 0..3 {
        let write = ["HSETEX", "fields", "EX", "1000", "FIELDS", "1", "field", "value"];
        assert_eq!(cluster.client(node).text(&write), "1");
    }
}

/// Takes a backup with `program` through a node, and checks that it restores to whole transactions.
fn check_backup(cluster: &Cluster, program: &Path, node: usize, rounds: usize) {
    let (_root, dir) = temp_dir();
    let file = dir.join("store.backup");
    // Below cluster version 5 the barrier cannot be renewed, so it lapses on a busy machine. The
    // command must then say so.
    until("a backup with a snapshot barrier", || {
        let backup = ["backup", "--force", "--addr", &cluster.nodes[node].grpc];
        let (is_ok, output) = run(Command::new(program).args(backup).arg(&file)).expect("a binary");
        let has_lapsed = output.contains("barrier");
        assert!(is_ok || has_lapsed, "{output}");
        (!has_lapsed).then_some(())
    });
    let store = Cluster::with_nodes(1, &dir.join("data"), &dir, 1);
    let restore = ["restore", "--addr", &store.nodes[0].grpc];
    let (is_ok, output) = run(Command::new(kontiki()).args(restore).arg(&file)).expect("a binary");
    assert!(is_ok, "{output}");
    let mut client = store.client(0);
    let balances = client.text(&[&["MGET"], &ACCOUNTS[..]].concat());
    assert_eq!(total(&balances), 0, "{balances}");
    assert_eq!(client.text(&["MGET", "a", "b"]), format!("{0}\n{0}", 3 * rounds));
}

/// Waits until the nodes have logged that each data group has the newest cluster version.
fn await_newest_version(log: &Path, groups: u32) {
    until("the newest cluster version", || {
        let log = std::fs::read_to_string(log).ok()?;
        let is_upgraded = |group| {
            let fields = [format!("group={group}"), format!("level={}", ClusterVersion::NEWEST)];
            let has = |line: &str, field: &String| line.split(' ').any(|word| word == field);
            log.lines().any(|line| fields.iter().all(|field| has(line, field)))
        };
        thread::sleep(Duration::from_millis(20));
        (1..=groups).all(is_upgraded).then_some(())
    });
}

fn check_rolling_upgrade(release: Release, groups: u32) {
    if kontiki_testkit::skip::lacks_procfs() {
        return;
    }
    let Some(program) = release.program() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_program(Command::new(&program), 3, &dir.join("data"), &dir, groups);
    let has_transactions = release >= Release::Second;
    let is_needed = AtomicBool::new(release == Release::Third && groups > 1);
    let exclusion = Arc::new(Exclusion { is_needed, lock: RwLock::default() });
    let mut client = cluster.client(0);
    let stored = |key: usize| (format!("stored:{key}"), format!("value {key}"));
    for key in 0..scaled(2000, 500) {
        let (name, value) = stored(key);
        client.text(&["SET", &name, &value]);
    }
    client.text(&["SET", "lasting", "v", "EX", "100000"]);
    if has_transactions {
        client.text(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"]);
        client.text(&["FUNCTION", "LOAD", LIBRARY]);
        write_round(&cluster, &exclusion);
    }

    let writers: Vec<Writer> = (0..3)
        .map(|at| Writer::start(&cluster.nodes[at], format!("client-{at}"), exclusion.clone()))
        .collect();
    let transfers: Vec<_> = (0..if has_transactions { 3 } else { 0 })
        .map(|at| {
            let (node, stop) = (cluster.nodes[at].clone(), Arc::clone(&writers[at].stop));
            let exclusion = Arc::clone(&exclusion);
            thread::spawn(move || transfer(&node, at, &stop, &exclusion))
        })
        .collect();
    let writes = scaled(200, 50);
    let mut started = Vec::new();
    let mut nodes: Vec<UpgradedNode> = cluster.nodes.iter().map(UpgradedNode::new).collect();
    let (old, new) = (&program, &kontiki());
    // Each restart has a node, its binary and its `cluster-version-max`.
    let mut restarts = vec![(0, new, None), (1, new, None), (2, new, None)];
    if release >= Release::Fourth {
        // Node 0 holds the version back, so node 1 can be downgraded after all were upgraded.
        restarts[0].2 = Some(release.cluster_version().to_string());
        restarts.extend([(1, old, None), (1, new, None), (0, new, None)]);
    }
    let mut rounds = 1;
    for (step, (at, binary, version_max)) in restarts.into_iter().enumerate() {
        let writer = &writers[at];
        writers.iter().for_each(|writer| writer.await_writes(writes));
        writer.is_down.store(true, Ordering::Release);
        let mut command = nodes[at].command(binary);
        command.envs((at == 0).then_some(("KONTIKI_PIPELINE_ORDER", "slot")));
        command.envs(version_max.map(|version| ("KONTIKI_CLUSTER_VERSION_MAX", version)));
        command.stderr(File::options().append(true).open(dir.join("log")).expect("the log"));
        nodes[at].restart_with(command, &mut started);
        if binary == old {
            let _paused_writers = exclusion.lock.write();
            await_replay(&cluster.nodes[at]);
        }
        // Its client and all others must be served again, in any mix of versions.
        writer.await_writes(1);
        writer.is_down.store(false, Ordering::Release);
        if has_transactions {
            write_round(&cluster, &exclusion);
            rounds += 1;
            check_rounds(&cluster, rounds);
        } else if at < 2 {
            // A node that has just started considers its peers down until their gossip arrives.
            until("the rejection that names older nodes", || {
                let error = write_hash(&cluster, at).expect_err("there are older nodes");
                assert!(error.contains("needs cluster version 2"), "{error}");
                error.contains("older version").then_some(())
            });
            assert!(cluster.client(at).run(&["SCAN", "0", "TYPE", "hash"]).is_ok());
        }
        if release >= Release::Fourth {
            check_field_expiry(&cluster);
            if step == 0 && groups > 1 {
                // Only node 0 is upgraded.
                for (binary, node) in [(new, 0), (new, 1), (old, 0)] {
                    check_backup(&cluster, binary, node, rounds);
                }
            }
        }
    }
    exclusion.is_needed.store(false, Ordering::Release);
    await_newest_version(&dir.join("log"), groups);
    if has_transactions {
        write_round(&cluster, &exclusion);
        check_rounds(&cluster, rounds + 1);
    }
    until("a hash", || write_hash(&cluster, 2).ok());
    for node in 0..3 {
        assert_eq!(cluster.client(node).text(&["HGET", "hash", "field"]), "value");
    }
    writers.iter().for_each(|writer| writer.await_writes(writes));

    let mut client = cluster.client(1);
    for (at, writer) in writers.into_iter().enumerate() {
        writer.stop.store(true, Ordering::Release);
        let counts = writer.thread.join().expect("no errors from running nodes");
        for (number, count) in counts.into_iter().enumerate() {
            let key = format!("client-{at}:{number}");
            let stored: u64 = client.text(&["GET", &key]).parse().expect("a number");
            assert!(count.is_consistent_with(stored), "{key}: {stored}, not {}", count.known);
        }
    }
    for thread in transfers {
        assert!(thread.join().expect("the total stays exact") > 0);
    }
    for key in 0..scaled(2000, 500) {
        let (name, value) = stored(key);
        assert_eq!(client.text(&["GET", &name]), value);
    }
    let ttl: u64 = client.text(&["TTL", "lasting"]).parse().expect("a number");
    assert!((90_000..=100_000).contains(&ttl), "{ttl}");

    // The format has changed, so a downgrade is no longer possible.
    nodes[0].stop();
    let output = nodes[0].command(&program).stdout(Stdio::piped()).stderr(Stdio::piped()).output();
    let output = output.expect("run the command");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error = format!("has directory format version {}", ClusterVersion::NEWEST);
    assert!(!output.status.success() && stderr.contains(&error), "{stderr}");
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_version_1() {
    check_rolling_upgrade(Release::First, 1);
}

#[test]
#[ignore = "nightly"]
fn nightly_sharded_rolling_upgrade_from_version_1() {
    check_rolling_upgrade(Release::First, 3);
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_version_2() {
    check_rolling_upgrade(Release::Second, 1);
}

#[test]
#[ignore = "nightly"]
fn nightly_sharded_rolling_upgrade_from_version_2() {
    check_rolling_upgrade(Release::Second, 3);
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_version_3() {
    check_rolling_upgrade(Release::Third, 1);
}

#[test]
#[ignore = "nightly"]
fn nightly_sharded_rolling_upgrade_from_version_3() {
    check_rolling_upgrade(Release::Third, 3);
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_version_4() {
    check_rolling_upgrade(Release::Fourth, 1);
}

#[test]
#[ignore = "nightly"]
fn nightly_sharded_rolling_upgrade_from_version_4() {
    check_rolling_upgrade(Release::Fourth, 3);
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_version_5() {
    check_rolling_upgrade(Release::Fifth, 1);
}

#[test]
#[ignore = "nightly"]
fn nightly_sharded_rolling_upgrade_from_version_5() {
    check_rolling_upgrade(Release::Fifth, 3);
}

#[test]
#[ignore = "nightly"]
fn nightly_rolling_upgrade_from_previous_version() {
    check_rolling_upgrade(Release::PREVIOUS, 1);
}

#[test]
#[ignore = "slow"]
fn sharded_rolling_upgrade_from_previous_version() {
    check_rolling_upgrade(Release::PREVIOUS, 3);
}

/// A new cluster version needs its predecessor among the releases, or no test upgrades from it.
#[test]
fn previous_version_is_released() {
    assert_eq!(Release::PREVIOUS.cluster_version() + 1, ClusterVersion::NEWEST.get());
}
