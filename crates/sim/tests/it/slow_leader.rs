//! A leader whose disk is slow applies entries later than its followers.

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_sim::store_cluster::{Call, StoreCluster, StoreConfig};

#[test]
fn blocking_pop_sees_an_acknowledged_write() {
    let mut cluster = StoreCluster::new(StoreConfig::default(), 1);
    cluster.run(Duration::from_secs(3)).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = cluster.node_ids().into_iter().find(|node| *node != leader).unwrap();
    let client = cluster.client(follower);
    cluster.stall_disk(leader, Duration::from_millis(100));
    cluster.call(client, &Call::new(&["SET", "k", "v"]).then(&["BLPOP", "k", "0.02"]));
    cluster.run(Duration::from_secs(1)).unwrap();
    let reply = cluster.take_completed().remove(0).replies.pop();
    assert!(matches!(&reply, Some(Reply::Error(it)) if it.starts_with(b"WRONGTYPE")), "{reply:?}");
}
