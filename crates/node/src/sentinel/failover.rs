//! Failure detection and failover of the Sentinel master.
//!
//! Once a client has asked for the master, every node pings it. A node that cannot reach it polls
//! the others. If a majority cannot, the healthiest of them becomes the master. A master that is
//! sick or cordoned is replaced too, and then disconnects its clients.

use std::sync::Arc;
use std::time::Duration;

use kontiki_net::proto::NodeProfile;
use kontiki_replica::Port;
use kontiki_types::NodeId;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::command::{ClientPort, REMINDER_DELAY, failover_events, reaches_majority};
use super::partition;
use crate::cluster::metadata_exchange::{MetadataLink, exchange_with};
use crate::metadata::{keep_newer, successor, value};
use crate::runtime::spawn::spawn_task;
use crate::shared::Shared;

/// The interval between pings of the master, and between polls of the others while it is down.
const PING_INTERVAL: Duration = Duration::from_millis(150);

/// The time in which all nodes learn of a new master, and the old one reaches its successor's judgement.
const DISCONNECT_DELAY: Duration = Duration::from_millis(750);

/// Moves Sentinel clients away from a failed master, and from this node while it is cut off.
pub(crate) async fn run(node: Arc<Shared>) {
    tokio::join!(
        follow_master(Arc::clone(&node)),
        replace_unfit_master(&node),
        partition::disconnect_clients(&node.control)
    );
}

/// Watches the master, and announces each change to the subscribers on the Redis ports.
async fn follow_master(node: Arc<Shared>) {
    let mut changes = node.control.metadata.changes();
    let mut master = None;
    loop {
        let watching = watch_master(&node);
        let next = tokio::select! {
            Ok(next) = async { changes.wait_for(|it| it.own.master != master).await.map(|it| it.own.master) } => next,
            () = watching => return,
        };
        let (old, new) = (NodeId(value(master)), NodeId(value(next)));
        if old != new && old.0 != 0 {
            warn!("Sentinel failover: the master is now node {new}, instead of node {old}");
            announce(&node, (old, new), false);
            if old == node.local.id {
                spawn_task(disconnect_if_unfit(Arc::clone(&node)));
            }
            let node = Arc::clone(&node);
            spawn_task(async move {
                sleep(REMINDER_DELAY).await;
                announce(&node, (old, new), true);
            });
        }
        master = next;
    }
}

/// Pings the current master, and replaces it once a majority cannot reach it. Never returns.
async fn watch_master(node: &Arc<Shared>) {
    let master = node.control.metadata.own().master;
    let id = NodeId(value(master));
    node.control.metadata.update(|own| {
        own.unreachable_master = None;
        // The proposed node confirms, so that later proposals lose.
        if id == node.local.id && master.is_some_and(|master| master.version == 0) {
            keep_newer(&mut own.master, successor(master, id.0));
        }
    });
    if id.0 == 0 || id == node.local.id {
        return std::future::pending().await;
    }
    let mut disconnects = node.control.disconnected_peers.subscribe();
    loop {
        // Connect again after each failure, since the master's address may have changed.
        if let Some((peer, _)) = node.local.routing_table().nodes.get(&id) {
            let mut link = MetadataLink::new(&node.control, peer.clone());
            while link.exchange(&node.control).await.is_some() {
                node.control.metadata.update(|own| own.unreachable_master = None);
                // Ping at once after a disconnect. A client that has already reconnected when the
                // failover is announced would drop that connection too, and resend its commands.
                let _ = timeout(PING_INTERVAL, disconnects.changed()).await;
            }
        }
        node.control.metadata.update(|own| own.unreachable_master = master);
        let profiles = exchange_with(&node.control, |peer| peer.id != id).await;
        let agrees = |profile: &&NodeProfile| profile.unreachable_master == master;
        let voters: Vec<u64> =
            profiles.iter().filter(agrees).map(|it| it.node).chain([node.local.id.0]).collect();
        if 2 * voters.len() > node.local.routing_table().nodes.len() {
            let health = node.local.health();
            let best = voters.into_iter().min_by_key(|id| (health.rank(NodeId(*id)), *id));
            let next = successor(master, best.unwrap_or(node.local.id.0));
            node.control.metadata.update(|own| keep_newer(&mut own.master, next));
        }
        sleep(PING_INTERVAL).await;
    }
}

/// Takes over from a sick or cordoned master, whenever this node is the best successor.
async fn replace_unfit_master(node: &Shared) {
    let _ = node.control.metadata.changes().wait_for(|it| value(it.own.master) != 0).await;
    let mut checks = node.local.health.subscribe();
    while checks.changed().await.is_ok() {
        let master = node.control.metadata.own().master;
        if node.local.health().better_master(NodeId(value(master))) == Some(node.local.id)
            && reaches_majority(&node.local.routing_table())
        {
            let next = successor(master, node.local.id.0);
            node.control.metadata.update(|own| keep_newer(&mut own.master, next));
        }
    }
}

/// Closes the connections of a demoted master, as Redis Sentinel does. Most libraries ask for the
/// master only when they reconnect.
async fn disconnect_if_unfit(node: Arc<Shared>) {
    sleep(DISCONNECT_DELAY).await;
    if node.local.health().better_master(node.local.id).is_some() {
        warn!("this node is sick or cordoned: closing connections for Sentinel failover");
        node.local.registry.kill_all();
    }
}

/// Delivers the failover events to the local subscribers, with the addresses for their ports.
fn announce(node: &Shared, change: (NodeId, NodeId), is_reminder: bool) {
    let tls_port = node.control.addresses.resp_tls.map(|address| address.port());
    for port in [Port::Plain, Port::Tls] {
        let mut deliveries = Vec::new();
        for event in failover_events(&node.control, change, ClientPort::Redis(port), is_reminder) {
            node.clients
                .pubsub
                .lock()
                .for_each_match(&event, |id, push| deliveries.push((id, push)));
        }
        deliveries.retain(|(id, _)| {
            (node.local.registry.local_port(*id) == tls_port) == (port == Port::Tls)
        });
        node.local
            .registry
            .deliver_messages(deliveries, node.clients.pubsub.limits().subscribers());
    }
}
