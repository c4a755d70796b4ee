//! Topology discovery: determines after startup whether the store is sharded.
//!
//! A node that has a slot configuration already knows. A node without one may have just joined, or
//! may have been down when sharding was enabled. Its peers may be in the same position, so their
//! gossip proves nothing. The node instead checks with a linearizable read whether the first group
//! serves every slot. Clients wait until the topology is known.

use std::sync::Arc;
use std::time::Duration;

use kontiki_kv::Reply;
use kontiki_kv::command::Read;
use kontiki_replica::{Answer, FIRST_GROUP, Target};
use kontiki_types::Slot;
use tokio::sync::watch;

use crate::shared::LocalNode;

/// The delay after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Queries the first group until the topology is known or the node stops.
pub(crate) async fn discover(node: Arc<LocalNode>, mut stop: watch::Receiver<bool>) {
    let probe = async {
        while !first_group_serves_all(&node).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        node.mark_topology_known();
    };
    tokio::select! {
        biased;
        // A configuration has arrived.
        () = node.topology_known() => {}
        _ = stop.changed() => {}
        () = probe => {}
    }
}

async fn first_group_serves_all(node: &LocalNode) -> bool {
    let count = Read::CountSlots { slots: vec![(Slot::default(), Slot::LAST)] };
    let Some(Answer::Reply(Reply::Array(reply))) =
        node.read(Target::Group(FIRST_GROUP), count).await
    else {
        return false;
    };
    matches!(&reply[..], [_, Reply::Array(unserved)] if unserved.is_empty())
}
