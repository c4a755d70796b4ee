//! Introductions between nodes that cannot connect through the peer transport.
//!
//! The transport rejects an unexpected data directory at either end, and dials only known nodes. So
//! a node calls `Hello` on each peer that rejects it, and on each configured node that it does not
//! know. Both sides then learn the other's incarnation, which they accept once the old one is
//! silent. A callee that has lost its directory learns that it belongs to a cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::handshake::{from_proto, hello};
use crate::config::settings::Settings;
use crate::input::Input;
use crate::shared::ControlPlane;

/// The interval between rounds of calls.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Unknown nodes are called only once in this many rounds, since they may have been removed.
const ROUNDS_PER_SEARCH: u64 = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(node: Arc<ControlPlane>, settings: Settings) {
    let (settings, mut calls) = (Arc::new(settings), JoinSet::new());
    for round in 0.. {
        let routing = node.local.routing_table();
        let Some((me, _)) = routing.nodes.get(&node.local.id) else { return };
        let rejecting = node.rejecting_peers.borrow().clone();
        let rejecting = rejecting.iter().filter_map(|id| Some(&routing.nodes.get(id)?.0.grpc));
        let unknown = settings.peers.iter().filter_map(|(id, address)| {
            (round % ROUNDS_PER_SEARCH == 0 && !routing.nodes.contains_key(id)).then_some(address)
        });
        for address in rejecting.chain(unknown).cloned().collect::<Vec<_>>() {
            let (node, settings, me) = (Arc::clone(&node), Arc::clone(&settings), me.clone());
            calls.spawn(timeout(CALL_TIMEOUT, async move {
                let response = hello(&settings, &address, &me, node.cluster).await.ok();
                let member = response.filter(|it| it.cluster_id == node.cluster);
                if let Some(peer) = member.and_then(|it| it.node) {
                    node.local.events.send(Input::PeerHello(from_proto(&peer)));
                }
            }));
        }
        sleep(ROUND_INTERVAL).await;
        while calls.try_join_next().is_some() {}
    }
}
