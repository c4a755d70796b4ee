//! Rejoining with a new data directory under an existing node id.
//!
//! Peers reject connections from an unexpected incarnation, so they would never learn of the new
//! directory through the peer transport. The node therefore announces itself with `Hello` calls
//! until every peer knows the new incarnation. A peer accepts it only if the old one has gone
//! silent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kontiki_net::proto;
use kontiki_replica::NodeInfo;
use kontiki_types::NodeId;
use tokio::sync::watch;

use crate::cluster::handshake::hello;
use crate::config::settings::Settings;
use crate::shared::Shared;

/// The interval between rounds of calls.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Announces this incarnation until all peers know it or the node stops.
pub(crate) async fn run(node: Arc<Shared>, settings: Settings, mut stop: watch::Receiver<bool>) {
    let mut informed = BTreeSet::new();
    loop {
        let done = tokio::select! {
            done = announce(&node, &settings, &mut informed) => done,
            _ = stop.changed() => return,
        };
        if done {
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(ROUND_INTERVAL) => {}
            _ = stop.changed() => return,
        }
    }
}

/// Calls each peer that is not in `informed`. Returns whether all peers now know this incarnation.
async fn announce(node: &Shared, settings: &Settings, informed: &mut BTreeSet<NodeId>) -> bool {
    let Some(report) = node.status_report().await else { return true };
    let Some((me, _)) = report.nodes.iter().find(|(info, _)| info.id == node.id) else {
        return true;
    };
    let others = report.nodes.iter().filter(|(info, _)| info.id != node.id);
    let mut is_done = true;
    for (peer, _) in others.filter(|(info, _)| !info.grpc.is_empty()) {
        if !informed.contains(&peer.id) {
            match hello(settings, &peer.grpc, me).await {
                Ok(response) if lists_incarnation(&response, me) => {
                    informed.insert(peer.id);
                }
                _ => is_done = false,
            }
        }
    }
    is_done
}

fn lists_incarnation(response: &proto::HelloResponse, me: &NodeInfo) -> bool {
    response.members.iter().any(|node| (node.id, node.incarnation) == (me.id.0, me.incarnation.0))
}
