//! Blocking calls to a simulated store.

use std::time::Duration;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_sim::store_cluster::{Call, ClientId, StoreCluster};

/// Sends commands that are separated by `; `, and returns the last reply. None may fail. A `~` stands
/// for a space within a word.
pub(crate) fn call(cluster: &mut StoreCluster, client: ClientId, pipeline: &str) -> Reply {
    let words = |line: &str| line.split(' ').map(|it| Bytes::from(it.replace('~', " "))).collect();
    assert!(cluster.call(client, &Call::of(pipeline.split("; ").map(words).collect())));
    let end = cluster.now() + Duration::from_secs(10);
    cluster.run_until(end, |cluster| cluster.is_idle(client)).unwrap();
    let mut replies = cluster.take_completed().remove(0).replies;
    assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{pipeline}: {replies:?}");
    replies.pop().unwrap()
}
