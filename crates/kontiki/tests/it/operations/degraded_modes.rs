//! Degraded modes that last for 1,000 periods of their timers, on a fast clock.
//!
//! Whatever a node adds in each period must also be taken away in that mode. So its sorted runs,
//! files and descriptors stay bounded, it starts after every kill, and it recovers with all data
//! once the cause is gone. On that clock, requests time out and peers seem dead at random, so a
//! client accepts any error until the nodes run at normal speed again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::process::Process;
use kontiki_testkit::resp;
use kontiki_testkit::root::Mount;
use kontiki_types::SplitMix64;

use crate::support::{
    Client, Nodes, TIMEOUT, await_probe, kontiki, preload, probe, run, scaled, temp_dir, until,
};

const PERIODS: u32 = 1000;
/// The period of log truncation, space checks and consistency checks.
const HOUSEKEEPING: Duration = Duration::from_secs(1);
/// The period at which a full node flushes deletions.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);

const RUNS_MAX: u64 = 48;
const FILES_MAX: usize = 250;
const DESCRIPTORS_MAX: usize = 300;

const LITTLE_MEMORY: &str = "32MiB";

/// Nodes on a fast clock, and a model of their keys.
struct Store {
    nodes: Nodes,
    size: u64,
    settings: Vec<String>,
    library: PathBuf,
    speed: u32,
    /// The `memory` of the nodes that start next.
    memory: &'static str,
    /// The keys whose last write was acknowledged. `None` is a deleted key.
    model: BTreeMap<String, Option<String>>,
    random: SplitMix64,
}

impl Store {
    /// Bootstraps a store at normal speed.
    fn start(nodes: Nodes, size: u64, settings: &[&str]) -> Option<Self> {
        let library = preload::build(&nodes.dir, include_str!("fast_clock.c"))?;
        let settings = settings.iter().map(|it| (*it).to_owned()).collect();
        let (memory, model, random) = (LITTLE_MEMORY, BTreeMap::new(), SplitMix64::new(1));
        let mut store = Self { nodes, size, settings, library, speed: 1, memory, model, random };
        (1..=size).for_each(|id| store.start_node(id));
        store.nodes.await_ready();
        Some(store)
    }

    /// Starts a node. Its timeouts for elections and requests are the same in real time at any speed.
    fn start_node(&mut self, id: u64) {
        let mut command = self.nodes.command_with_memory(id, self.size, self.memory);
        command.args(["--log-keep", "64KiB"]).args(&self.settings);
        command.env("KONTIKI_MOVE_STOPS", &self.nodes.dir);
        for (name, millis) in [
            ("HEARTBEAT", 50),
            ("ELECTION_TIMEOUT", 400),
            ("RETRY_AFTER", 400),
            ("REQUEST_TIMEOUT", 1000),
        ] {
            command.env(format!("KONTIKI_{name}"), format!("{}ms", millis * self.speed));
        }
        command.env("LD_PRELOAD", &self.library);
        command.env("CLOCK_SPEED", self.speed.to_string());
        self.nodes.spawn(id, command);
    }

    /// Kills the `running` nodes, and starts the `next` ones at `speed`.
    fn restart(&mut self, running: &[u64], next: &[u64], speed: u32) {
        running.iter().for_each(|id| self.nodes.kill(*id));
        self.speed = speed;
        next.iter().for_each(|id| self.start_node(*id));
        next.iter().for_each(|id| self.assert_bounded(*id));
    }

    fn value(&mut self, bytes: usize) -> String {
        (0..bytes / 16).map(|_| format!("{:016x}", self.random.number())).collect()
    }

    /// Stores keys with deadlines, whose index makes the runs of an installation overlap.
    fn load(&mut self, keys: u64, value_bytes: usize) {
        let (mut client, batch) = (self.nodes.client(1), 16 + 4000 / value_bytes);
        for numbers in (0..keys).collect::<Vec<_>>().chunks(batch) {
            let mut requests = String::new();
            for number in numbers {
                let (key, value) = (format!("key:{number}"), self.value(value_bytes));
                requests +=
                    &format!("SET {key} {value} EX {}\r\n", 10_000 + self.random.below(90_000));
                self.model.insert(key, Some(value));
            }
            until("the writes", || {
                let replies = client.try_pipeline(requests.as_bytes(), numbers.len());
                replies.expect("the node runs").iter().all(Result::is_ok).then_some(())
            });
        }
    }

    /// Deletes or sets one of the first `keys` keys. Returns whether that was acknowledged.
    fn write(&mut self, via: u64, keys: u64) -> bool {
        let key = format!("key:{}", self.random.below(keys));
        let value = (self.random.below(2) == 0).then(|| self.value(20_000));
        // A write with an unknown outcome may take effect at any later time.
        if self.model.remove(&key).is_none() {
            return false;
        }
        let request = match &value {
            Some(value) => vec!["SET", &key, value],
            None => vec!["DEL", &key],
        };
        let client = resp::Client::connect_with(self.nodes.resp(via), Duration::from_millis(200));
        let reply = client.and_then(|mut it| it.send(&request).and_then(|()| it.read_frame()));
        let is_acknowledged = reply.is_ok_and(|it| !matches!(it, resp::Frame::Line(b'-', _)));
        if is_acknowledged {
            self.model.insert(key, value);
        }
        is_acknowledged
    }

    /// Returns a metric, once the node has started.
    fn metric(&self, id: u64, name: &str) -> u64 {
        let name = format!("\n{name} ");
        let page = await_probe(&self.nodes.http(id), "/metrics", 200, &name);
        let value = page.split_once(&name).and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        value.expect("a number")
    }

    fn assert_bounded(&self, id: u64) {
        let runs = self.metric(id, "kontiki_state_runs");
        assert!(runs <= RUNS_MAX, "node {id} has {runs} runs");
        let files = files(&self.nodes.data(id));
        assert!(files.len() <= FILES_MAX, "node {id} has {files:#?}");
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.nodes.process(id).id()));
        let descriptors = descriptors.expect("the node runs").count();
        assert!(descriptors <= DESCRIPTORS_MAX, "node {id} has {descriptors} open files");
    }

    /// Calls `step` about once per period. Kills one of the `running` nodes early and one late, so
    /// that both a restart and most of the periods lie within one process.
    fn endure(&mut self, running: &[u64], period: Duration, mut step: impl FnMut(&mut Self)) {
        let mut victims = running.iter().rev().cycle();
        for periods in [PERIODS / 10, PERIODS] {
            let (start, pause) = (Instant::now(), period / self.speed);
            let mut steps = 0_u32;
            while start.elapsed() < pause * periods {
                step(self);
                thread::sleep(pause / 2);
                steps += 1;
                if steps.is_multiple_of(50) {
                    running.iter().for_each(|id| self.assert_bounded(*id));
                }
            }
            running.iter().for_each(|id| self.assert_bounded(*id));
            let victim = [*victims.next().expect("a node")];
            self.restart(&victim, &victim, self.speed);
        }
    }

    /// Waits until a node is ready. Each flush restarts the time limit, since it may have to install
    /// a large snapshot.
    fn await_ready(&self, id: u64) {
        let is_ready = || probe(&self.nodes.http(id), "/readyz").is_some_and(|it| it.0 == 200);
        let flushes = || self.metric(id, "kontiki_state_persists_total");
        let start = Instant::now();
        while !is_ready() {
            assert!(start.elapsed() < 10 * TIMEOUT, "node {id} keeps flushing, but is not ready");
            let before = flushes();
            until("readiness or a flush", || (is_ready() || flushes() > before).then_some(()));
        }
    }

    /// Restarts all nodes at normal speed, and checks every key through each.
    fn assert_recovers(mut self, running: &[u64]) {
        running.iter().for_each(|id| self.nodes.kill(*id));
        let all: Vec<u64> = (1..=self.size).collect();
        for id in &all {
            let verified = run(Command::new(kontiki()).arg("verify").arg(self.nodes.data(*id)));
            assert!(matches!(verified, Some((true, _))), "node {id}: {verified:?}");
        }
        self.restart(&[], &all, 1);
        all.iter().for_each(|id| self.await_ready(*id));
        self.nodes.await_voters(1, |groups| groups.iter().all(|voters| *voters == all));
        assert!(self.model.values().flatten().count() > 100, "too few keys are known");
        for id in all {
            let mut client = self.nodes.client(id);
            until("a write", || client.run(&["SET", "last", "1"]).ok());
            for keys in self.model.iter().collect::<Vec<_>>().chunks(100) {
                let requests: String =
                    keys.iter().flat_map(|(key, _)| ["GET ", key, "\r\n"]).collect();
                let found: Vec<_> = until("the reads", || {
                    let replies = client.try_pipeline(requests.as_bytes(), keys.len());
                    replies.expect("the node runs").into_iter().map(Result::ok).collect()
                });
                for ((key, value), found) in keys.iter().zip(found) {
                    assert!(found == **value, "{key} differs on node {id}");
                }
            }
            self.assert_bounded(id);
        }
    }
}

/// Returns the files under `path`, which may be deleted meanwhile.
fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
#[ignore = "nightly"]
fn nightly_full_disk() {
    const KEYS: u64 = 10_000;
    let (_root, dir) = temp_dir();
    let Some(disk) = Mount::tmpfs(&dir.join("disk"), 200) else { return };
    let nodes = Nodes::new();
    std::os::unix::fs::symlink(disk.path(), nodes.data(1)).expect("a link");
    let Some(mut store) = Store::start(nodes, 1, &[]) else { return };
    store.load(KEYS, 16);
    store.restart(&[1], &[1], 150);
    // The reserve takes a sixteenth of the disk, so less than 64 MiB remain.
    let other = File::create(disk.path().join("other")).expect("a file");
    std::io::copy(&mut std::io::Read::take(std::io::repeat(1), 140 << 20), &mut &other)
        .expect("room");
    until("a full disk", || (store.metric(1, "kontiki_disk_full") == 1).then_some(()));
    let (mut keys, mut flushes) = (0..KEYS, 0);
    store.endure(&[1], RECLAIM_DELAY, |store| {
        let key = format!("key:{}", keys.next().expect("enough keys"));
        store.model.remove(&key);
        let reply = Client::try_new(&store.nodes.resp(1)).map(|mut it| it.try_run(&["DEL", &key]));
        if let Some(Ok(Ok(_))) = reply {
            store.model.insert(key, None);
        }
        if keys.start.is_multiple_of(50) {
            flushes = flushes.max(store.metric(1, "kontiki_state_persists_total"));
        }
    });
    assert!(flushes > 2 * RUNS_MAX, "only {flushes} flushes");
    other.set_len(0).expect("truncating needs no space");
    store.assert_recovers(&[1]);
}

#[test]
#[ignore = "nightly"]
fn nightly_lagging_replica() {
    const KEYS: u64 = 2000;
    let Some(mut store) = Store::start(Nodes::new(), 3, &["--groups", "1"]) else { return };
    store.load(KEYS, 16);
    store.restart(&[1, 2, 3], &[1, 2, 3], 40);
    // Its connections stay open, so the leader's queues for it fill.
    store.nodes.process(3).signal("STOP");
    let mut writes = 0;
    store.endure(&[1, 2], HOUSEKEEPING, |store| writes += u32::from(store.write(1, KEYS)));
    assert!(writes > 100, "only {writes} writes");
    store.assert_recovers(&[1, 2, 3]);
}

#[test]
#[ignore = "nightly"]
fn nightly_lost_majority() {
    const KEYS: u64 = 4000;
    let Some(mut store) = Store::start(Nodes::new(), 3, &["--groups", "3"]) else { return };
    store.load(KEYS, 16);
    store.restart(&[1, 2, 3], &[1], 100);
    store.endure(&[1], HOUSEKEEPING, |store| assert!(!store.write(1, KEYS)));
    store.assert_recovers(&[1]);
}

#[test]
#[ignore = "nightly"]
fn nightly_paused_migration() {
    const KEYS: u64 = 2000;
    const ALL: [u64; 3] = [1, 2, 3];
    let Some(mut store) = Store::start(Nodes::new(), 3, &["--groups", "2"]) else { return };
    store.load(KEYS, 16);
    let (dir, failpoint) = (store.nodes.dir.clone(), "source-copying");
    fs::write(dir.join(failpoint), "").expect("a failpoint");
    let mut command = Command::new(kontiki());
    command.args(["cluster", "move", "--slots", "0-4095", "--to", "2", "--no-wait", "--addr"]);
    command.arg(store.nodes.grpc(1));
    assert!(Process::start(command, &dir.join("move")).wait(TIMEOUT).success());
    let is_paused = || ALL.iter().any(|id| dir.join(format!("{failpoint}.{id}")).exists());
    until("the failpoint", || is_paused().then_some(()));
    store.restart(&ALL, &ALL, 40);
    let mut writes = 0;
    store.endure(&ALL, HOUSEKEEPING, |store| writes += u32::from(store.write(1, KEYS)));
    assert!(writes > 100, "only {writes} writes");
    fs::remove_file(dir.join(failpoint)).expect("it is there");
    store.assert_recovers(&ALL);
}

// With this little memory, an installation flushes after each MiB.
#[test]
#[ignore = "nightly"]
fn nightly_snapshot_installation() {
    let keys: u64 = scaled(1200, 130) * 32;
    let Some(mut store) = Store::start(Nodes::new(), 3, &["--groups", "1"]) else { return };
    // The load would flush as often, and be throttled to about a MiB per second.
    store.memory = "1GiB";
    store.restart(&[1, 2, 3], &[1, 2], 1);
    store.load(keys, 32 << 10);
    store.memory = LITTLE_MEMORY;
    // The time limit is for each flush, since a thousand of them take minutes.
    let await_flushes = |store: &Store, flushes: u64| {
        for flush in 1..=flushes {
            until(&format!("flush {flush} of the installation"), || {
                store.assert_bounded(3);
                (store.metric(3, "kontiki_state_persists_total") >= flush).then_some(())
            });
        }
    };
    // The node is killed late in one installation, and frozen early in the next.
    store.start_node(3);
    await_flushes(&store, scaled(1000, 100));
    store.restart(&[3, 1, 2], &[1, 2, 3], 40);
    await_flushes(&store, 20);
    store.nodes.process(3).signal("STOP");
    store.endure(&[1, 2], HOUSEKEEPING, |store| _ = store.write(1, keys));
    store.assert_recovers(&[1, 2, 3]);
}
