//! The I/O around the core's [membership](kontiki_replica::membership) logic.

use std::path::PathBuf;
use std::sync::Arc;

use kontiki_replica::membership::{ClusterSettings, NodeSettings};
use kontiki_storage::disk::RealDisk;
use kontiki_types::{CollectBTree, Incarnation, NodeId};
use tokio::sync::watch;
use tracing::warn;

use crate::input::Input;
use crate::shared::ControlPlane;

/// Passes the nodes' settings to the planner whenever they change.
pub(crate) async fn feed_settings(node: Arc<ControlPlane>) {
    node.local.topology_known().await;
    let mut changes = node.metadata.changes();
    loop {
        let view = changes.borrow_and_update().clone();
        let replicas = view.replicas();
        let nodes = view.peers.into_values().chain([view.own]).map(|it| {
            let (incarnation, cluster_size) = (Incarnation(it.incarnation), it.cluster_size);
            (NodeId(it.node), NodeSettings { incarnation, zone: it.zone, cluster_size })
        });
        let settings = ClusterSettings { nodes: nodes.collect_btree(), replicas };
        node.local.events.send(Input::ClusterSettings(settings));
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Writes the latest state to the data directory, until the event loop ends.
pub(crate) async fn persist(mut states: watch::Receiver<Vec<u8>>, dir: PathBuf) {
    let mut is_failing = false;
    while states.changed().await.is_ok() {
        let (bytes, dir) = (states.borrow_and_update().clone(), dir.clone());
        let save = move || kontiki_apply::membership::save(&RealDisk, &dir, &bytes);
        let error = tokio::task::spawn_blocking(save).await.ok().and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|_| !is_failing) {
            warn!(%error, "cannot store the roster and the evidence about the peers");
        }
        is_failing = error.is_some();
    }
}
