//! The announcement of a failover on the Redis ports.

use kontiki_driver::ClientAction;
use kontiki_session::Port;
use kontiki_types::NodeId;

use super::command::{ClientPort, failover_events};
use crate::shared::Shared;

/// Delivers the failover events to the local subscribers, with the addresses for their ports.
pub(crate) fn announce(node: &Shared, change: (NodeId, NodeId), is_reminder: bool) {
    let tls_port = node.control.addresses.resp_tls.map(|address| address.port());
    for port in [Port::Plain, Port::Tls] {
        let mut deliveries = Vec::new();
        for event in failover_events(&node.control, change, ClientPort::Redis(port), is_reminder) {
            node.clients
                .pubsub
                .subscriptions()
                .for_each_match(&event, |id, push| deliveries.push((id, push)));
        }
        deliveries.retain(|(id, _)| {
            (node.local.registry.local_port(*id) == tls_port) == (port == Port::Tls)
        });
        node.clients.execute(ClientAction::Push(deliveries));
    }
}
