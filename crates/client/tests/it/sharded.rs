//! Client tests against a sharded store with several leaders.

use kontiki_client::{Client, Op, OpResult, Options};
use kontiki_net::proto::Route;
use kontiki_types::{SLOTS, Slot};

use crate::fake::{Cluster, Fault};

/// Returns a key in the first or second half of the slots.
fn key(number: u32, second: bool) -> String {
    let is_second =
        |key: &String| u32::from(Slot::of(key.as_bytes()).get()) >= u32::from(SLOTS) / 2;
    (0..).map(|at| format!("{number}-{at}")).find(|key| is_second(key) == second).expect("endless")
}

async fn client(cluster: &Cluster) -> Client {
    let half = u32::from(SLOTS) / 2;
    let route = |first_slot, last_slot, node| Route { first_slot, last_slot, node };
    let routes = vec![route(0, half - 1, 2), route(half, u32::from(SLOTS) - 1, 3)];
    cluster.store().routes = routes;
    cluster.store().sharded = true;
    let client = Client::connect(&cluster.addresses[..1], Options::default()).await;
    cluster.store().contacted.clear();
    client.expect("reachable")
}

#[tokio::test]
async fn routes_calls_to_slot_leader() {
    let cluster = Cluster::start(3);
    let client = client(&cluster).await;
    for second in [true, false, true] {
        client.set(key(1, second), "v").await.expect("set");
        assert!(client.get(key(1, second)).await.expect("get").is_some());
    }
    assert_eq!(cluster.store().contacted, [3, 3, 2, 2, 3, 3]);
}

#[tokio::test]
async fn fails_over_from_unresponsive_leader() {
    let cluster = Cluster::start(3);
    let client = client(&cluster).await;
    cluster.inject(3, &[Fault::LoseResponse]);
    assert_eq!(client.append(key(1, true), "v").await, Ok(1));
    assert_eq!(client.append(key(1, true), "v").await, Ok(2), "applied once");
    let contacted = cluster.store().contacted.clone();
    assert_eq!(contacted[0], 3);
    assert!(contacted[1..].iter().all(|node| *node != 3), "{contacted:?}");
}

#[tokio::test]
async fn splits_batch_by_slot() {
    let cluster = Cluster::start(3);
    let client = client(&cluster).await;
    let (a, b) = (key(1, false), key(2, true));
    let ops = [Op::append(&a, "xx"), Op::append(&b, "y"), Op::append(&a, "z"), Op::get(&b)];
    let results = client.batch(ops).await.expect("batch");
    let lengths: Vec<_> = results
        .iter()
        .map(|result| match result {
            OpResult::Append { length, .. } => *length,
            OpResult::Get(Some(found)) => found.value.len() as u64,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(lengths, [2, 1, 3, 1]);
    let mut contacted = cluster.store().contacted.clone();
    contacted.sort_unstable();
    assert_eq!(contacted, [2, 3]);
    let seqs: std::collections::BTreeSet<u64> =
        cluster.store().request_ids.iter().map(|request_id| request_id.seq).collect();
    assert_eq!(seqs.len(), 2, "each slot gets its own request id");
}

#[tokio::test]
async fn queries_and_changes_configuration() {
    let cluster = Cluster::start(1);
    let client = client(&cluster).await;
    assert_eq!(client.slots(None).await.expect("slots").epoch, 7);
    assert_eq!(client.slots(Some(3)).await.expect("slots").epoch, 3);
    let change = kontiki_client::Change::Rebalance(kontiki_client::Rebalance {});
    assert_eq!(client.reshape(change).await.expect("reshaped").epoch, 8);
}
