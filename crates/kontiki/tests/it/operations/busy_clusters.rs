//! Upgrades after a full stop: the clusters that each release left when it was killed under load.
//!
//! `tests/golden/cluster-N.tar.zst` has the three nodes of cluster version N, a backup, and the
//! acknowledged writes. A migration of slots 3584-4095 to group 2 is under way. From version 2 on,
//! nodes 1 and 2 have prepared transactions, both committed and undecided.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::ports::free_base_port;
use kontiki_testkit::process::{Process, tail};
use kontiki_testkit::wait;
use kontiki_types::ClusterVersion;
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Client, Cluster, PREVIOUS_VERSION, TIMEOUT, await_probe, kontiki, run, temp_dir, unpack,
};

/// The offsets of the gRPC and HTTP ports from the Redis port.
const GRPC: u16 = 100;
const HTTP: u16 = 200;

const NODES: [u16; 3] = [1, 2, 3];

/// The acknowledged writes.
#[derive(Deserialize)]
struct Expected {
    /// The data that was written before the backup.
    reads: Vec<Read>,
    counters: Vec<Counter>,
}

#[derive(Deserialize)]
struct Read {
    command: Vec<String>,
    reply: String,
}

/// Keys in different groups, which one client incremented together until the kill.
#[derive(Deserialize)]
struct Counter {
    keys: Vec<String>,
    acknowledged: u64,
}

impl Expected {
    fn check_reads(&self, client: &mut Client) {
        for Read { command, reply } in &self.reads {
            let command: Vec<&str> = command.iter().map(String::as_str).collect();
            assert_eq!(client.run(&command), Ok(Some(reply.clone())), "{command:?}");
        }
    }

    /// Checks that each client's last transaction was applied in all of its groups or in none.
    fn check_counters(&self, client: &mut Client) {
        for Counter { keys, acknowledged } in &self.counters {
            let read = |key: &String| client.text(&["GET", key]).parse().expect("a number");
            let found: Vec<u64> = keys.iter().map(read).collect();
            let is_whole = |count| found.iter().all(|it| *it == count);
            assert!(
                is_whole(*acknowledged) || is_whole(acknowledged + 1),
                "{keys:?} are {found:?} after {acknowledged} transactions"
            );
        }
    }

    fn counter_keys(&self) -> impl Iterator<Item = &str> {
        self.counters.iter().flat_map(|counter| &counter.keys).map(String::as_str)
    }
}

/// An unpacked fixture, and those of its nodes that run.
struct Fixture {
    nodes: Vec<Process>,
    expected: Expected,
    base_port: u16,
    dir: PathBuf,
    _root: TempDir,
}

impl Fixture {
    fn unpack(version: u8) -> Self {
        let offsets = [0, GRPC, HTTP].map(|offset| NODES.map(|id| offset + id));
        let base_port =
            free_base_port(&[Ipv4Addr::LOCALHOST], offsets.as_flattened()).expect("free ports");
        let (_root, dir) = temp_dir();
        unpack(&format!("cluster-{version}"), &dir);
        let expected = fs::read(dir.join("expected.json")).expect("the expected state");
        let expected = serde_json::from_slice(&expected).expect("JSON");
        Self { nodes: Vec::new(), expected, base_port, dir, _root }
    }

    fn address(&self, id: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + offset + id)
    }

    /// Kills the running nodes, starts the given ones, and waits until they are ready.
    fn restart(&mut self, ids: &[u16]) {
        self.nodes.clear();
        for &id in ids {
            let mut node = Command::new(kontiki());
            node.args(["node", "--id", &id.to_string(), "--listen", &self.address(id, 0)]);
            node.args(["--log-level", "info", "--dir"]).arg(self.data(id));
            // The nodes have stored the addresses that they had when the fixture was made.
            for peer in NODES.into_iter().filter(|peer| *peer != id) {
                node.args(["--peer", &format!("{peer}={}", self.address(peer, GRPC))]);
            }
            // A request may have to wait for elections, the upgrade and a stale lock.
            node.args(["--request-timeout", "20s"]);
            self.nodes.push(Process::start(node, &self.dir.join(format!("log-{id}"))));
        }
        for &id in ids {
            await_probe(&self.address(id, HTTP), "/readyz", 200, "ready");
        }
    }

    fn data(&self, id: u16) -> PathBuf {
        self.dir.join(format!("store/node-{id}"))
    }

    fn client(&self, id: u16) -> Client {
        Client::new(&self.address(id, 0))
    }

    /// Runs a command of the binary, with space-separated arguments, and returns its output.
    fn kontiki(&self, arguments: &str) -> String {
        let mut command = Command::new(kontiki());
        let (is_done, output) =
            run(command.args(arguments.split(' ')).current_dir(&self.dir)).expect("a binary");
        assert!(is_done, "{arguments}: {output}");
        output
    }

    /// Waits until the JSON output of a `kontiki cluster` command satisfies `condition`.
    #[track_caller]
    fn await_cluster(&self, command: &str, condition: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        let found = wait::poll(TIMEOUT, Duration::from_millis(100), || {
            let arguments = ["cluster", command, "--json", "--addr", &self.address(2, GRPC)];
            let output = Command::new(kontiki()).args(arguments).output().expect("a binary");
            last = serde_json::from_slice(&output.stdout).ok()?;
            condition(&last).then_some(())
        });
        assert!(found.is_some(), "unexpected {command}: {last}");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes.iter().for_each(|node| println!("{}\n", tail(&node.stderr(), 40)));
        }
    }
}

/// Starts the nodes `ids` of a fixture, and checks that the store is whole and reaches `upgraded`.
fn check_opens(version: u8, ids: &[u16], upgraded: u8) {
    let mut fixture = Fixture::unpack(version);
    fixture.restart(ids);
    for &id in ids {
        fixture.expected.check_counters(&mut fixture.client(id));
        fixture.expected.check_reads(&mut fixture.client(id));
    }
    fixture.await_cluster("status", |status| status["cluster_version"] == upgraded);
    fixture.await_cluster("slots", |slots| {
        let is_done = slots["moves"].as_array().is_some_and(Vec::is_empty);
        is_done && slots["groups"][1]["ranges"][0] == serde_json::json!([3584, 4095])
    });
    fixture.expected.check_counters(&mut fixture.client(2));

    // A leftover lock would block this write.
    let pairs = fixture.expected.counter_keys().flat_map(|key| [key, "new"]);
    fixture.client(3).text(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>());

    fixture.restart(ids);
    let mut client = fixture.client(2);
    fixture.expected.counter_keys().for_each(|key| assert_eq!(client.text(&["GET", key]), "new"));
    fixture.expected.check_reads(&mut client);
}

/// Restores the fixture's backup, and the backup that offline recovery builds from two nodes.
fn check_restores(version: u8) {
    let fixture = Fixture::unpack(version);
    let store = Cluster::with_settings(1, &fixture.dir, 2, &[]);
    let restore = |file| fixture.kontiki(&format!("restore {file} --addr {}", store.nodes[0].grpc));
    restore("store.backup");
    fixture.expected.check_reads(&mut store.client(0));

    let report = fixture.kontiki(
        "recover-with-loss recovered.backup --from store/node-1 --from store/node-2 \
         --i-accept-that-acknowledged-writes-may-be-lost",
    );
    assert_eq!(report.contains("transactions rolled forward"), version > 1, "{report}");
    let (_root, dir) = temp_dir();
    let store = Cluster::with_settings(1, &dir, 1, &[]);
    fixture.kontiki(&format!("restore recovered.backup --addr {}", store.nodes[0].grpc));
    fixture.expected.check_counters(&mut store.client(0));
    fixture.expected.check_reads(&mut store.client(0));
}

macro_rules! fixture_tests {
    ($($name:ident = $version:literal),*) => {
        $(mod $name {
            use super::*;

            #[test]
            #[ignore = "slow"]
            fn opens() {
                check_opens($version, &NODES, ClusterVersion::NEWEST.get());
            }

            /// The lost node may still run the previous release, so the store stays at its version.
            #[test]
            #[ignore = "slow"]
            fn opens_without_a_node() {
                check_opens($version, &[2, 3], PREVIOUS_VERSION);
            }

            #[test]
            #[ignore = "slow"]
            fn restores() {
                check_restores($version);
            }
        })*

        #[test]
        fn every_release_has_a_fixture() {
            assert!([$($version),*].into_iter().eq(1..=PREVIOUS_VERSION));
        }
    };
}

fixture_tests!(
    version_1 = 1,
    version_2 = 2,
    version_3 = 3,
    version_4 = 4,
    version_5 = 5,
    version_6 = 6
);
