//! Polling of the peers' backup status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_net::proto::ReportRequest;
use kontiki_net::proto::monitor_client::MonitorClient;
use kontiki_routing::NodeInfo;
use kontiki_types::{CollectBTree, NodeId};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::peer_channel::channel;
use crate::report::Query;
use crate::shared::ControlPlane;
use crate::shared::backup_status::BackupStatus;

/// Starts a call to each selected peer. A call yields `None` unless the peer responds in time.
pub(super) fn call(
    node: &Arc<ControlPlane>,
    limit: Duration,
    is_selected: impl Fn(NodeId) -> bool,
) -> JoinSet<Option<(NodeId, BackupStatus)>> {
    let mut calls = JoinSet::new();
    for (peer, _) in node.local.routing_table().nodes.values() {
        if peer.id != node.local.id && is_selected(peer.id) {
            let (node, peer) = (Arc::clone(node), peer.clone());
            calls.spawn(async move {
                Some((peer.id, timeout(limit, fetch(&node, &peer, limit)).await.ok()??))
            });
        }
    }
    calls
}

/// Returns the status of this node, and of the selected peers that respond within a second.
pub(crate) async fn poll(
    node: &Arc<ControlPlane>,
    is_selected: impl Fn(NodeId) -> bool,
) -> BTreeMap<NodeId, BackupStatus> {
    let peers = call(node, Duration::from_secs(1), is_selected).join_all().await;
    peers
        .into_iter()
        .flatten()
        .chain([(node.local.id, node.backups.borrow().clone())])
        .collect_btree()
}

async fn fetch(node: &ControlPlane, peer: &NodeInfo, limit: Duration) -> Option<BackupStatus> {
    let mut client = MonitorClient::new(channel(&node.security, &peer.grpc, limit).ok()?);
    let query = serde_json::to_string(&Query::Backups).ok()?;
    let response = client.report(ReportRequest { query }).await.ok()?.into_inner();
    let is_peer = (response.cluster_id, response.node) == (node.cluster, peer.id.0);
    serde_json::from_str(&response.report).ok().filter(|_| is_peer)
}
