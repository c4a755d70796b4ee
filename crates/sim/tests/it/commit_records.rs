//! The deferred deletion of a coordinator's commit records.

use std::time::Duration;

use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};

use crate::each_seed;

#[test]
fn deletion_waits_for_a_later_entry_but_not_for_long() {
    each_seed("deletion_waits_for_a_later_entry_but_not_for_long", 2, |seed| {
        let mut cluster =
            StoreCluster::new(StoreConfig { shards: 3, ..StoreConfig::default() }, seed);
        cluster.run(Duration::from_secs(3)).unwrap();
        let leader = cluster.leader().unwrap();
        let client = cluster.client(leader);
        // Returns the number of entries that the coordinator logs until `millis` after the reply.
        let mut entries = |words: &[&str], millis| {
            let before = cluster.applied(leader).unwrap().0;
            cluster.call(client, &Call::new(words));
            let end = cluster.now() + Duration::from_secs(1);
            assert!(cluster.run_until(end, |cluster| cluster.is_idle(client)).unwrap());
            cluster.run(Duration::from_millis(millis)).unwrap();
            cluster.applied(leader).unwrap().0 - before
        };
        let mset = ["MSET", "a", "1", "b", "1"];
        assert_eq!(entries(&mset, 60), 2);
        assert_eq!(entries(&mset, 12), 1);
        assert_eq!(entries(&["SET", "b", "2"], 1), 2);
    });
}
