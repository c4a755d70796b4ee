//! `WATCH` of absent keys, with every execution strategy of `EXEC`.

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_sim::store_cluster::{StoreCluster, StoreConfig};
use kontiki_types::NodeId;

use crate::calls::call;

#[test]
fn exec_aborts_only_if_a_watched_key_was_written() {
    for shards in [0, 3] {
        let mut cluster = StoreCluster::new(StoreConfig { shards, ..StoreConfig::default() }, 1);
        cluster.run(Duration::from_secs(3)).unwrap();
        let [watcher, other] = [1, 2].map(|node| cluster.client(NodeId(node)));
        for (watched, body) in [
            ("a", "SET {a}x 1"),
            ("a b c", "MSET {a}x 1 {b}x 1"),
            ("a b c", "MGET a b c"),
            ("a b", "EVAL return(1) 0"),
        ] {
            for (writes, aborts) in [
                ("MSET {a}y 1 {b}y 1; DEL {a}y {b}y", false),
                ("SET {a}y 1; FLUSHALL", false),
                ("SET a 1; DEL a", true),
            ] {
                call(&mut cluster, watcher, &format!("WATCH {watched}"));
                call(&mut cluster, other, writes);
                let reply = call(&mut cluster, watcher, &format!("MULTI; {body}; EXEC"));
                assert_eq!(!matches!(reply, Reply::Array(_)), aborts, "{shards}: {writes}, {body}");
            }
        }
    }
}
