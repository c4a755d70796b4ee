//! The refusal to start beside a running node of a release before the previous one.
//!
//! Safety does not depend on it, since the core ignores such a peer. But a node that has raised its
//! directory cannot go back, so a rolling upgrade would lose its majority halfway.

use std::collections::BTreeSet;

use kontiki_net::proto;
use kontiki_types::ClusterVersion;
use kontiki_wal::directory::Directory;
use tokio::task::JoinSet;

use super::local_node_info;
use crate::cluster::handshake::{from_proto, hello};
use crate::cluster::peers_file;
use crate::config::listeners::Addresses;
use crate::config::settings::Settings;
use crate::error::StartError;

/// Asks the known peers for their versions, if the data directory is about to be raised. Writes
/// nothing.
pub(super) async fn check_stored_peers(
    settings: &Settings,
    addresses: &Addresses,
) -> Result<(), StartError> {
    let directory = Directory::open_read_only(&settings.dir)?;
    let (identity, version) = (directory.identity(), directory.cluster_version());
    if version >= ClusterVersion::OLDEST_SERVED {
        return Ok(());
    }
    let me = local_node_info(settings, addresses, identity.incarnation, version);
    let stored = peers_file::read(&settings.dir)?.into_iter().map(|peer| (peer.id, peer.grpc));
    let peers = stored.chain(settings.peers.iter().cloned()).filter(|(id, _)| *id != me.id);
    let mut calls = JoinSet::new();
    for address in peers.map(|(_, address)| address).collect::<BTreeSet<_>>() {
        let (settings, me, cluster) = (settings.clone(), me.clone(), identity.cluster);
        calls.spawn(async move { hello(&settings, &address, &me, cluster).await });
    }
    // A peer that does not answer is stopped, or is making this check itself.
    let answers = calls.join_all().await;
    check(answers.iter().flatten().filter_map(|answer| answer.node.as_ref()))
}

/// Fails if one of these running nodes is too old to be served.
pub(super) fn check<'a>(
    nodes: impl IntoIterator<Item = &'a proto::NodeInfo>,
) -> Result<(), StartError> {
    let oldest = ClusterVersion::OLDEST_SERVED;
    let mut nodes = nodes.into_iter().map(from_proto);
    let Some(node) = nodes.find(|node| node.cluster_version < oldest) else { return Ok(()) };
    Err(StartError::Refused(format!(
        "node {} is running at cluster version {}, and this release runs only beside version \
         {oldest} or later\n\
         hint: stop all nodes first, and then start each with this release. To avoid the outage, \
         upgrade node by node to 0.6.0 first, without cluster-version-max",
        node.id, node.cluster_version
    )))
}
