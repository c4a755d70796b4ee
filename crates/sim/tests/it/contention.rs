//! Transactions of several coordinators take turns on a hot key.

use std::time::Duration;

use kontiki_sim::scenarios::contention;
use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};
use kontiki_types::NodeId;

use crate::each_seed;

/// A transaction that holds its locks passes validation, so it waits for only a few others.
#[test]
fn hot_key_starves_no_transaction() {
    const LATENCY_MAX: Duration = Duration::from_millis(100);
    each_seed("hot_key_starves_no_transaction", 20, |seed| {
        let config = StoreConfig { shards: 3, ..StoreConfig::default() };
        let mut cluster = StoreCluster::new(config, seed);
        cluster.run(Duration::from_secs(3)).unwrap();
        let clients: Vec<_> = (0..30).map(|it| cluster.client(NodeId(1 + it % 3))).collect();
        let end = cluster.now() + Duration::from_secs(1);
        while cluster.now() < end {
            for (number, client) in clients.iter().enumerate() {
                if cluster.is_idle(*client) {
                    // The hot key is in the last group, so each client's own key picks the coordinator.
                    let own = format!("own:{number}");
                    let call = Call::new(&["MULTI"]).then(&["INCR", "a"]).then(&["INCR", &own]);
                    cluster.call(*client, &call.then(&["EXEC"]));
                }
            }
            cluster.run(Duration::from_millis(1)).unwrap();
        }
        cluster.run(LATENCY_MAX).unwrap();
        assert!(clients.iter().all(|client| cluster.is_idle(*client)));
        let calls = cluster.take_completed();
        assert_eq!(calls.iter().find_map(|call| call.error()), None);
        let slowest = calls.iter().map(|call| call.at.since(call.asked)).max().unwrap();
        assert!(slowest < LATENCY_MAX, "{slowest:?} in {} transactions", calls.len());
    });
}

#[test]
fn shared_counters_count_each_increment_once() {
    each_seed("shared_counters_count_each_increment_once", 2, |seed| {
        contention::run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
