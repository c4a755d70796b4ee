//! Rolling upgrades, with two cluster versions in one store.

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_routing::ChangeKind;
use kontiki_sim::scenarios::{PREVIOUS_VERSION, Upgrade};
use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};
use kontiki_testkit::form::scaled;
use kontiki_types::{ClusterVersion, NodeId};
use kontiki_wal::disk::Crash;

use crate::each_seed;

fn run_upgrade(name: &str, shards: u32) {
    each_seed(name, scaled(2, 1), |seed| {
        Upgrade { shards }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade() {
    run_upgrade("rolling_upgrade", 0);
}

#[test]
fn sharded_rolling_upgrade() {
    run_upgrade("sharded_rolling_upgrade", 2);
}

/// A restarted node is elected with an upgrade in its log, but not in its state. If it executed a
/// script at once, that would have the results of the previous version.
#[test]
fn restarted_leader_executes_at_the_current_version() {
    const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";
    const WAIT: Duration = Duration::from_secs(3);
    each_seed("restarted_leader_executes_at_the_current_version", 10, |seed| {
        // With five voters, a follower can learn of a commit only from the leader.
        let config = StoreConfig { voters: 5, newest: PREVIOUS_VERSION, ..StoreConfig::default() };
        let mut cluster = StoreCluster::new(config, seed);
        cluster.run(WAIT).unwrap();

        // Upgrade the nodes. One stays down, which holds back the cluster version.
        let nodes = cluster.node_ids();
        for &node in &nodes {
            cluster.crash(node, Crash::KeepAll);
            cluster.set_version(node, ClusterVersion::NEWEST);
        }
        nodes[1..].iter().for_each(|&node| cluster.start(node).unwrap());
        cluster.run(WAIT).unwrap();
        let leader = cluster.leader().unwrap();
        let followers: Vec<_> = nodes.iter().copied().filter(|&node| node != leader).collect();

        // The next entry is the upgrade. Cut the power when only the leader has applied it.
        let before = cluster.applied(leader);
        for &node in &followers {
            cluster.network().slow_one_way(leader, node, Duration::from_millis(20));
        }
        cluster.start(nodes[0]).unwrap();
        let end = cluster.now() + WAIT;
        assert!(cluster.run_until(end, |cluster| cluster.applied(leader) > before).unwrap());
        nodes.iter().for_each(|&node| cluster.crash(node, Crash::LoseAll));
        cluster.run(WAIT).unwrap();

        // Whichever follower wins the election has a script waiting.
        for &node in &followers {
            cluster.start(node).unwrap();
            let client = cluster.client(node);
            cluster.call(client, &Call::new(&["EVAL", SCRIPT, "1", &format!("key-{node}")]));
        }
        let end = cluster.now() + WAIT;
        assert!(cluster.run_until(end, |cluster| cluster.leader().is_some()).unwrap());
        let applied = cluster.applied(cluster.leader().unwrap());
        assert!(applied <= before, "the upgrade was replayed before the election");
        cluster.run(WAIT).unwrap();
        let replies: Vec<_> =
            cluster.take_completed().into_iter().flat_map(|call| call.replies).collect();
        assert_eq!(replies, vec![Reply::Integer(1); followers.len()]);
        let lowest = followers.iter().filter_map(|&node| cluster.lowest_script_version(node)).min();
        assert_eq!(lowest, Some(ClusterVersion::NEWEST));
    });
}

/// A leader keeps replicating to a removed member, which must not get an entry that it cannot apply.
#[test]
fn version_does_not_rise_while_an_old_member_departs() {
    const WAIT: Duration = Duration::from_secs(3);
    let config = StoreConfig { voters: 4, newest: PREVIOUS_VERSION, ..StoreConfig::default() };
    let (mut cluster, old) = (StoreCluster::new(config, 1), NodeId(4));
    cluster.run(WAIT).unwrap();
    cluster.crash(old, Crash::KeepAll);
    for node in cluster.running() {
        cluster.crash(node, Crash::KeepAll);
        cluster.set_version(node, ClusterVersion::NEWEST);
        cluster.start(node).unwrap();
    }
    cluster.run(WAIT).unwrap();
    cluster.change(cluster.leader().unwrap(), ChangeKind::Remove(old));
    cluster.run(Duration::from_millis(1200)).unwrap();
    cluster.start(old).unwrap();
    cluster.run(WAIT).unwrap();
    assert!(!cluster.is_member(old));
}
