//! A node's access to its own cluster, as a client.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kontiki_client::Options;
use kontiki_replica::host::Topology;

use crate::shared::Shared;

/// The timeout of one attempt, which may read a page of a large collection from disk.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the seed addresses and the credentials for a client.
pub(crate) fn client_settings(node: &Shared) -> (Vec<String>, Options) {
    let security = node.security.now();
    // The advertised address may not be reachable from inside a container, but it is the one that
    // the certificate names.
    let local = security.tls.is_none().then(|| reachable(node.addresses.grpc).to_string());
    let routing = node.routing_table();
    let alive = routing.nodes.values().filter(|(_, is_alive)| *is_alive);
    let options = Options {
        token: security.secret.clone().or_else(|| security.password.clone()),
        tls: security.tls.clone(),
        attempt_timeout: ATTEMPT_TIMEOUT,
        ..Options::default()
    };
    (local.into_iter().chain(alive.map(|(info, _)| info.grpc.clone())).collect(), options)
}

/// Replaces a wildcard address by loopback.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(it) if it.ip().is_unspecified() => {
            address.set_ip(Ipv4Addr::LOCALHOST.into())
        }
        SocketAddr::V6(it) if it.ip().is_unspecified() => {
            address.set_ip(Ipv6Addr::LOCALHOST.into())
        }
        _ => {}
    }
    address
}
