//! Sharded stores on real processes: bootstrap, slot migration under load, and node failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kontiki_commands::command::txn::legacy_v2::group_lock_key;
use kontiki_types::Slot;

use crate::support::{Client, Cluster, temp_dir, until};

/// Increments keys across all slots, one at a time, until stopped. Returns each key's count.
fn increment_keys(address: &str, name: String, stop: &AtomicBool) -> Vec<(String, u64)> {
    let mut client = Client::new(address);
    let mut counts: Vec<(String, u64)> =
        (0..40).map(|number| (format!("{name}:{number}"), 0)).collect();
    while !stop.load(Ordering::Relaxed) {
        for (key, count) in &mut counts {
            *count += 1;
            assert_eq!(client.text(&["INCR", key]), count.to_string(), "{key}");
        }
    }
    counts
}

struct Load {
    stop: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<Vec<(String, u64)>>>,
}

impl Load {
    /// Starts two clients on each of these nodes.
    fn start(cluster: &Cluster, nodes: &[usize]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = nodes.iter().flat_map(|node| [(*node, 1), (*node, 2)]);
        let threads = clients.map(|(node, number)| {
            let (stop, address) = (Arc::clone(&stop), cluster.nodes[node].resp.clone());
            thread::spawn(move || increment_keys(&address, format!("n{node}:{number}"), &stop))
        });
        Self { threads: threads.collect(), stop }
    }

    /// Stops the clients, and checks through `client` that every counter matches its acknowledged
    /// increments.
    fn check(self, client: &mut Client) {
        self.stop.store(true, Ordering::Relaxed);
        let mut total = 0;
        for thread in self.threads {
            for (key, count) in thread.join().expect("no error at a client") {
                assert_eq!(client.text(&["GET", &key]), count.to_string(), "{key}");
                total += count;
            }
        }
        assert!(total > 200, "only {total} commands");
    }
}

#[test]
#[ignore = "slow"]
fn sharded_store_survives_killing_all_nodes() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut client = cluster.client(0);
    for number in 0..300 {
        client.text(&["SET", &format!("key:{number}"), &format!("value-{number}")]);
    }
    cluster.cluster(1, &["move", "--slots", "0-999", "--to", "3"]);
    let slots = cluster.cluster(0, &["slots"]);
    assert!(slots.contains("0-999  group 3"), "{slots}");
    cluster.kill_all();

    let cluster = Cluster::up(&dir, 3);
    let mut client = cluster.client(1);
    for number in 0..300 {
        let value = until("a reply", || client.run(&["GET", &format!("key:{number}")]).ok());
        assert_eq!(value, Some(format!("value-{number}")), "key:{number}");
    }
    assert_eq!(cluster.cluster(2, &["slots"]), slots);
}

#[test]
#[ignore = "slow"]
fn migration_survives_source_leader_crash() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(3, &dir, 3, &[]);
    // Wait until each node leads one group. Leadership is stable from then on.
    let first = until("balanced leaders", || {
        let leaders = [1, 2, 3].map(|group| cluster.leader(0, group));
        ([0, 1, 2].iter().all(|node| leaders.contains(node))).then_some(leaders[0])
    });
    let others: Vec<usize> = (0..3).filter(|node| *node != first).collect();
    let load = Load::start(&cluster, &others);
    cluster.cluster(others[0], &["move", "--slots", "0-1023", "--to", "2"]);
    cluster.cluster(others[1], &["move", "--slots", "0-1023", "--to", "1"]);
    cluster.cluster(others[0], &["move", "--slots", "0-4095", "--to", "2", "--no-wait"]);
    cluster.kill(first);
    until("the moves", || {
        let slots = cluster.cluster(others[1], &["slots"]);
        slots.contains("0-4095  group 2").then_some(())
    });
    load.check(&mut cluster.client(others[0]));
}

#[test]
#[ignore = "slow"]
fn enables_sharding_under_load() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let load = Load::start(&cluster, &[0, 1, 2]);
    cluster.cluster(1, &["enable-sharding"]);
    cluster.cluster(2, &["join", "--group", "2"]);
    cluster.cluster(0, &["move", "--slots", "0-2047", "--to", "2"]);
    let slots = cluster.cluster(2, &["slots"]);
    assert!(slots.contains("0-2047  group 2"), "{slots}");
    load.check(&mut cluster.client(2));
    // A leaving group migrates all its slots away and is removed.
    cluster.cluster(1, &["leave", "--group", "2"]);
    assert_eq!(cluster.cluster(0, &["slots"]).trim(), "0-16383  group 1");
}

/// Rebalancing cannot choose which groups are hot, but it can spread their leaders over the nodes.
#[test]
#[ignore = "slow"]
fn rebalance_spreads_hot_leaders() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(3, &dir, 6, &[]);
    let leaders = until("balanced leaders", || {
        let leaders: Vec<usize> = (1..=6).map(|group| cluster.leader(0, group)).collect();
        let is_even = (0..3)
            .all(|node| leaders.iter().filter(|is_in_group| **is_in_group == node).count() == 2);
        is_even.then_some(leaders)
    });
    let busy: Vec<usize> = (0..6).filter(|group| leaders[*group] == leaders[0]).collect();
    let mut client = cluster.client(1);
    // Pick a key in each busy group. The groups own contiguous slot ranges, in order.
    let keys: Vec<String> = busy
        .iter()
        .map(|group| {
            let is_in_group = |key: &String| {
                let slot: usize =
                    client.text(&["CLUSTER", "KEYSLOT", key]).parse().expect("a slot");
                slot * 6 / 16_384 == *group
            };
            (0..).map(|number| format!("busy:{number}")).find(is_in_group).expect("a key")
        })
        .collect();
    until("the hot groups to have different leaders", || {
        for _ in 0..200 {
            keys.iter().for_each(|key| drop(client.text(&["INCR", key])));
        }
        cluster.cluster(2, &["rebalance"]);
        let now = [busy[0], busy[1]].map(|group| cluster.leader(0, group as u32 + 1));
        (now[0] != now[1]).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn keyspace_commands_are_complete_during_migration() {
    const KEYS: usize = 200;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut client = cluster.client(0);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let mget: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    // Migrate the key with which SWAPDB locks group 1, along with some of the client's keys.
    let mut locks = (0..).map(|number| Slot::of(&group_lock_key(number, [0, 1])).get());
    let lock = locks.find(|slot| *slot <= 5460).expect("a slot of group 1");
    let slots = format!("{}-{}", lock.saturating_sub(200), (lock + 200).min(5460));
    thread::scope(|scope| {
        let mover = scope.spawn(|| {
            for to in ["2", "1", "3", "1"] {
                cluster.cluster(1, &["move", "--slots", &slots, "--to", to, "--timeout", "120"]);
            }
        });
        for flush in ["FLUSHALL", "FLUSHDB"].into_iter().cycle() {
            client.fill(KEYS, "v");
            for is_swapped in [true, false].repeat(2) {
                // TRYAGAIN means that nothing was swapped.
                until("a swap", || match client.run(&["SWAPDB", "0", "1"]) {
                    Err(error) if error.starts_with("TRYAGAIN") => None,
                    reply => Some(reply.expect("no other error")),
                });
                let expected = if is_swapped { 0 } else { KEYS };
                assert_eq!(client.text(&mget).matches('v').count(), expected);
                assert_eq!(client.text(&["DBSIZE"]), expected.to_string());
                assert_eq!(client.text(&["KEYS", "*"]).lines().count(), expected);
            }
            client.text(&[flush]);
            assert_eq!(client.text(&mget).matches('v').count(), 0, "{flush}");
            if mover.is_finished() {
                break;
            }
        }
    });
}
