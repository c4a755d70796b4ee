//! The README's example scenario. The test runs it, and checks that both copies are identical.

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_wal::disk::Crash;

use super::fails;
use crate::invariants::Violation;
use crate::store_cluster::{Call, CompletedCall, StoreCluster, StoreConfig};

fn value_survives_leader_crash(seed: u64) -> Result<(), Violation> {
    let mut cluster = StoreCluster::new(StoreConfig::default(), seed);
    cluster.run(Duration::from_secs(2))?;
    let Some(leader) = cluster.leader() else { return fails("no leader".to_owned()) };
    let client = cluster.client(leader);
    cluster.call(client, &Call::new(&["SET", "key", "value"]));
    cluster.run(Duration::from_secs(1))?;
    cluster.crash(leader, Crash::LoseAll);
    cluster.run(Duration::from_secs(2))?;
    let Some(other) = cluster.leader() else { return fails("no leader".to_owned()) };
    cluster.reconnect(client, other);
    cluster.take_completed();
    cluster.call(client, &Call::new(&["GET", "key"]));
    cluster.run(Duration::from_secs(1))?;
    let ended = cluster.take_completed();
    let value = ended.last().and_then(CompletedCall::reply);
    demand_eq!(value, Some(&Reply::Bulk("value".into())), "the value");
    Ok(())
}

#[test]
fn readme_example_runs_and_is_in_sync() {
    for seed in 1..=3 {
        value_survives_leader_crash(seed).expect("the scenario passes");
    }
    let (readme, source) = (include_str!("../../README.md"), include_str!("readme.rs"));
    let start = readme.find("fn value_survives").expect("the README has the example");
    let length = readme[start..].find("```").expect("the example's closing fence");
    assert!(source.contains(&readme[start..start + length]), "the README's example is out of date");
}
