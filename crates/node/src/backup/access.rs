//! A node's access to its own cluster, as a client.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kontiki_client::Options;
use tokio::sync::oneshot;

use crate::shared::ControlPlane;

/// The timeout of one attempt, which may read a page of a large collection from disk.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the seed addresses and the credentials for a client.
pub(crate) fn client_settings(node: &ControlPlane) -> (Vec<String>, Options) {
    let security = node.security.outbound();
    // The advertised address may not be reachable from inside a container, but it is the one that
    // the certificate names.
    let local = security.tls.is_none().then(|| reachable(node.addresses.grpc).to_string());
    let routing = node.local.routing_table();
    let alive = routing.nodes.values().filter(|(_, is_alive)| *is_alive);
    let options = Options {
        token: security.token().cloned(),
        tls: security.tls.clone(),
        attempt_timeout: ATTEMPT_TIMEOUT,
        ..Options::default()
    };
    (local.into_iter().chain(alive.map(|(info, _)| info.grpc.clone())).collect(), options)
}

/// Like [`client_settings`], for a client that uses only this node.
pub(super) fn local_client_settings(node: &ControlPlane) -> (Vec<String>, Options) {
    let (_, options) = client_settings(node);
    let address = match node.local.routing_table().nodes.get(&node.local.id) {
        Some((info, _)) if options.tls.is_some() => info.grpc.clone(),
        _ => reachable(node.addresses.grpc).to_string(),
    };
    (vec![address], Options { discover: false, ..options })
}

/// Runs blocking work on a thread. Unlike a blocking task, it does not delay the shutdown.
pub(super) async fn on_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || drop(sender.send(work()))).map_err(|error| error.to_string())?;
    result.await.map_err(|_| format!("the {name} thread panicked"))?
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
