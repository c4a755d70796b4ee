//! Replica consistency checks: a diverged replica is detected by comparison with the leader.

use std::time::Duration;

use kontiki_replica::GroupConfig;
use kontiki_sim::scenarios::Load;
use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};
use kontiki_testkit::form::scaled;
use kontiki_types::{GroupId, NodeId};

use crate::each_seed;

const SECOND: Duration = Duration::from_secs(1);
const GROUP: GroupId = GroupId(1);

/// Creates a cluster with a leader and one key, which runs consistency checks every 100 ms.
fn checking_cluster(seed: u64) -> (StoreCluster, NodeId) {
    let group = GroupConfig { check_interval: SECOND / 10, ..GroupConfig::default() };
    let mut cluster = StoreCluster::new(StoreConfig { group, ..StoreConfig::default() }, seed);
    let end = cluster.now() + 5 * SECOND;
    let elected = cluster.run_until(end, |cluster| cluster.leader().is_some());
    assert_eq!(elected, Ok(true), "no leader after 5 s");
    let leader = cluster.leader().expect("a leader was just elected");
    let client = cluster.client(leader);
    assert!(cluster.call(client, &Call::new(&["SET", "quiet", "never written again"])));
    cluster.run(SECOND).expect("no violation");
    (cluster, leader)
}

#[test]
fn diverged_replica_is_detected() {
    each_seed("diverged_replica_is_detected", scaled(3, 1), |seed| {
        let (mut cluster, leader) = checking_cluster(seed);
        let mut load = Load::new(&mut cluster, 4);
        load.run(&mut cluster, 2 * SECOND).expect("no difference yet");
        let followers: Vec<_> =
            cluster.node_ids().into_iter().filter(|node| *node != leader).collect();
        let corrupted = followers[seed as usize % followers.len()];
        cluster.corrupt_row(corrupted, GROUP, b"quiet").expect("the key is there");
        let violation =
            load.run(&mut cluster, 5 * SECOND).expect_err("the divergence was not detected");
        let message = violation.to_string();
        assert!(message.contains("is not that of the group's leader"), "{message}");
    });
}

#[test]
fn identical_replicas_pass() {
    each_seed("identical_replicas_pass", scaled(2, 1), |seed| {
        let (mut cluster, _) = checking_cluster(seed);
        let mut load = Load::new(&mut cluster, 8);
        load.run(&mut cluster, 3 * SECOND).expect("no difference");
    });
}
