//! Flushes and migrations in a store at its `maxmemory`, which must cause no eviction and no `OOM`.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Limit, Policy};
use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_resp::Reply;
use kontiki_routing::{RequestBody, SessionWrite, Target};
use kontiki_shard::{Op, SlotSet};
use kontiki_sim::store_cluster::{Call, ClientId, StoreCluster, StoreConfig};
use kontiki_testkit::form::scaled;
use kontiki_types::{ClusterVersion, GroupId, LogTime, NodeId, Seq, Slot};
use kontiki_wal::disk::Crash;

use crate::each_seed;

const SECOND: Duration = Duration::from_secs(1);

const SESSIONS: usize = 100;
const SESSION_BYTES: u64 = 80;
const PAGES: usize = 12;
const PAGE_BYTES: u64 = 2000;
const FULL_BYTES: u64 = SESSIONS as u64 * SESSION_BYTES + PAGES as u64 * PAGE_BYTES;

/// The numbers of data groups, and of nodes dedicated to each group.
const LAYOUTS: [(u32, u64); 4] = [(0, 0), (2, 0), (2, 1), (2, 3)];

/// Returns a `SET` of a key that counts as `bytes`: its name, its value, and 66 bytes, or 72 outside
/// database 0.
fn set(database: u8, key: &str, bytes: u64) -> String {
    let overhead = if database == 0 { 66 } else { 72 };
    format!("SET {key} {}", "v".repeat(bytes as usize - overhead - key.len()))
}

fn session(number: usize) -> String {
    set(0, &format!("s{number}"), SESSION_BYTES)
}

/// A store with small sessions in database 0 and large pages in database 1.
struct FullStore {
    cluster: StoreCluster,
    client: ClientId,
    policy: &'static str,
    plans: u64,
}

impl FullStore {
    /// Fills a store to less than a session's size below its limit. The seed selects the policy, and
    /// the newest cluster version or the one before.
    fn new((shards, nodes_of_group): (u32, u64), seed: u64) -> Self {
        let policy = ["allkeys-lru", "noeviction"][seed as usize % 2];
        let limit = Limit { bytes: FULL_BYTES + 10, policy: Policy::named(policy).unwrap() };
        let config = StoreConfig {
            voters: (u64::from(shards + 1) * nodes_of_group).max(3),
            shards,
            nodes_of_group,
            limit,
            newest: ClusterVersion::at_most(ClusterVersion::NEWEST.get() - (seed / 2 % 2) as u8),
            ..StoreConfig::default()
        };
        let mut cluster = StoreCluster::new(config, seed);
        cluster.run(3 * SECOND).unwrap();
        let client = cluster.client(NodeId(1));
        let mut store = Self { cluster, client, policy, plans: 0 };
        store.fill_sessions();
        store.fill_pages("page");
        store
    }

    fn try_run(&mut self, lines: impl IntoIterator<Item = String>) -> Vec<Reply> {
        let words =
            |line: String| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let (cluster, client) = (&mut self.cluster, self.client);
        assert!(cluster.call(client, &Call::of(lines.into_iter().map(words).collect())));
        let end = cluster.now() + 10 * SECOND;
        assert!(cluster.run_until(end, |cluster| cluster.is_idle(client)).unwrap());
        cluster.take_completed().remove(0).replies
    }

    /// Runs a pipeline that must succeed in a database, and returns its last reply.
    #[track_caller]
    fn run(&mut self, database: u8, lines: impl IntoIterator<Item = String>) -> Reply {
        let mut replies = self.try_run([format!("SELECT {database}")].into_iter().chain(lines));
        let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
        assert_eq!(error, None, "{}", self.policy);
        replies.pop().unwrap()
    }

    #[track_caller]
    fn fill_sessions(&mut self) {
        self.run(0, (0..SESSIONS).map(session));
    }

    #[track_caller]
    fn fill_pages(&mut self, name: &str) {
        self.run(1, (0..PAGES).map(|number| set(1, &format!("{name}{number}"), PAGE_BYTES)));
    }

    fn keys(&mut self) -> [usize; 2] {
        self.cluster.run(SECOND).unwrap();
        [0, 1].map(|database| match self.run(database, ["DBSIZE".into()]) {
            Reply::Integer(keys) => keys as usize,
            other => panic!("{other:?}"),
        })
    }

    /// Checks that no key is lost, and that the store has no room for another page.
    #[track_caller]
    fn check_exactly_full(&mut self) {
        assert_eq!(self.keys(), [SESSIONS, PAGES], "{}", self.policy);
        self.run(1, [set(1, "excess", PAGE_BYTES)]);
        let keys: usize = self.keys().iter().sum();
        match self.policy {
            "noeviction" => assert!(matches!(self.try_run([session(0)])[..], [Reply::Error(_)])),
            _ => assert!(keys <= SESSIONS + PAGES, "nothing is evicted above the limit"),
        }
    }

    /// Migrates slots, while a client overwrites sessions.
    fn migrate(&mut self, slots: std::ops::Range<u16>, to: GroupId) {
        let (first, last) = (Slot::new(slots.start).unwrap(), Slot::new(slots.end - 1).unwrap());
        let op = Op::Plan { at: None, parts: vec![(SlotSet::range(first, last), to)] };
        let write = ownership::encode_command(&kontiki_shard::Call::Decide { op });
        let leader = self.cluster.leader_of(CONTROLLER).unwrap();
        let now = self.cluster.log_time_in(CONTROLLER, leader).unwrap();
        self.plans += 1;
        let (client, seq, mut command) = (Default::default(), Seq(self.plans), Vec::new());
        write.encode(&mut command);
        let request = WriteRequest {
            client,
            seq,
            low: seq,
            deadline: LogTime(now.0 + 10_000),
            precondition: None,
            slot: write.home_slot(),
            command: command.into(),
        };
        let proposal = Proposal::write(LogTime(0), request).to_bytes();
        let body = RequestBody::Write(SessionWrite { client, seq, proposal });
        self.cluster.request_to(Target::Group(CONTROLLER), leader, body);
        let end = self.cluster.now() + 20 * SECOND;
        for number in (0..SESSIONS).cycle() {
            let has_moved =
                self.cluster.configuration().is_some_and(|it| it.owner(last) == Some(to));
            if has_moved && self.cluster.moves().is_some_and(|moves| moves.is_empty()) {
                return;
            }
            assert!(self.cluster.now() < end, "{slots:?} do not move to {to}");
            self.run(0, [session(number)]);
        }
    }
}

/// Runs `scenario` on each layout. The small form takes a single one for each seed.
fn each_store(name: &str, layouts: &[(u32, u64)], scenario: fn(&mut FullStore)) {
    each_seed(name, 8, |seed| {
        let layouts = scaled(layouts, &layouts[seed as usize % 2..][..1]);
        layouts.iter().for_each(|layout| scenario(&mut FullStore::new(*layout, seed)));
    });
}

#[test]
fn flushed_keys_leave_room_at_once() {
    each_store("flushed_keys_leave_room_at_once", scaled(&LAYOUTS[..], &LAYOUTS[1..]), |store| {
        store.run(1, ["FLUSHDB".into()]);
        store.fill_pages("new");
        store.run(0, ["FLUSHDB".into()]);
        store.fill_sessions();
        assert_eq!(store.keys(), [SESSIONS, PAGES], "{}", store.policy);
        store.run(0, ["FLUSHALL".into()]);
        store.fill_pages("page");
        store.fill_sessions();
        store.check_exactly_full();
    });
}

/// One of three voters can commit an entry, and acknowledge it, before the leader has applied it.
#[test]
fn flush_leaves_room_before_the_leader_has_applied_it() {
    let mut store = FullStore::new(LAYOUTS[0], 1);
    let mut overtakings = 0;
    for delay in (1..12).map(|step| Duration::from_micros(150 * step)) {
        store.run(1, [set(1, "excess", FULL_BYTES)]);
        store.cluster.run(SECOND / 10).unwrap();
        let leader = store.cluster.leader().unwrap();
        let gateway = NodeId(leader.0 % 3 + 1);
        store.client = store.cluster.client(gateway);
        store.run(1, []);
        let (cluster, client) = (&mut store.cluster, store.client);
        assert!(cluster.call(client, &Call::new(&["FLUSHDB"])));
        cluster.run(delay).unwrap();
        cluster.pause(leader, SECOND / 50);
        assert!(cluster.run_until(cluster.now() + SECOND, |it| it.is_idle(client)).unwrap());
        cluster.take_completed();
        overtakings += u32::from(cluster.applied(gateway) > cluster.applied(leader));
        store.run(1, [set(1, "page", PAGE_BYTES)]);
    }
    assert!(overtakings > 0);
}

#[test]
fn flushed_keys_leave_room_after_a_restart() {
    each_store("flushed_keys_leave_room_after_a_restart", &LAYOUTS[..2], |store| {
        store.run(1, ["FLUSHDB".into()]);
        for node in store.cluster.node_ids() {
            store.cluster.crash(node, Crash::KeepAll);
            store.cluster.start(node).unwrap();
        }
        store.cluster.run(3 * SECOND).unwrap();
        store.client = store.cluster.client(NodeId(2));
        store.fill_pages("new");
        store.check_exactly_full();
    });
}

#[test]
fn migrating_keys_count_once() {
    each_store("migrating_keys_count_once", &LAYOUTS[1..], |store| {
        // The full form moves all slots to one group, and half of them back.
        let slots = scaled(8192, 512);
        store.migrate(0..slots, GroupId(2));
        store.migrate(8192..8192 + slots, GroupId(1));
        store.check_exactly_full();
    });
}
