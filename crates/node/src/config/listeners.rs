//! Binding of a node's listening sockets.

use std::io::ErrorKind;
use std::net::SocketAddr;

use kontiki_types::ClusterVersion;
use tokio::net::{TcpListener, TcpSocket};
use tracing::warn;

use crate::config::management::Management;
use crate::config::settings::Settings;
use crate::error::StartError;
use crate::runtime::backoff::retry_while_in_use;

/// The accept backlog of each port.
const BACKLOG: u32 = 1024;

/// A node's listen addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The plaintext Redis address. Port 0 means that it is disabled.
    pub resp: SocketAddr,
    /// The TLS Redis address.
    pub resp_tls: Option<SocketAddr>,
    /// The gRPC address, for peers and native clients.
    pub grpc: SocketAddr,
    /// The HTTP address, for metrics and health checks.
    pub http: SocketAddr,
}

/// The listeners of the HTTP server.
pub(crate) struct HttpListeners {
    pub(crate) plain: TcpListener,
    pub(crate) console_tls: Option<TcpListener>,
}

/// The listeners for clients and peers.
pub(crate) struct Listeners {
    pub(crate) resp: Option<TcpListener>,
    pub(crate) resp_tls: Option<TcpListener>,
    /// The cluster ports, plain and TLS.
    pub(crate) cluster: [Option<TcpListener>; 2],
    pub(crate) sentinel: Option<TcpListener>,
    pub(crate) grpc: std::net::TcpListener,
}

impl Listeners {
    /// Binds the configured ports. The HTTP listeners are separate, because they are served first.
    pub(crate) async fn bind(
        settings: &Settings,
        management: &Management,
    ) -> Result<(Self, HttpListeners), StartError> {
        let bind_optional = async |address: Option<SocketAddr>| match address {
            Some(address) => bind(address).await.map(Some),
            None => Ok(None),
        };
        let resp = bind_optional(settings.resp_plain.then_some(settings.resp)).await?;
        let resp_tls = bind_optional(settings.resp_tls).await?;
        let [plain, tls] = settings.configured_cluster_ports();
        let cluster = [bind_optional(plain).await?, bind_optional(tls).await?];
        let sentinel = bind_optional(management.sentinel_listen).await?;
        let console_tls = bind_optional(management.console_tls_listen).await?;
        let http = HttpListeners { plain: bind(settings.http).await?, console_tls };
        let grpc = bind(settings.grpc).await?.into_std().map_err(StartError::Listener)?;
        Ok((Self { resp, resp_tls, cluster, sentinel, grpc }, http))
    }

    /// Binds the default cluster ports, which depend on the data directory.
    ///
    /// Clients learn these ports from the slot map, so any free port can replace a taken one.
    pub(crate) async fn bind_default_cluster_ports(
        &mut self,
        settings: &Settings,
        bootstrap_version: ClusterVersion,
    ) -> Result<(), StartError> {
        let addresses = settings.default_cluster_ports(bootstrap_version);
        for (listener, address) in self.cluster.iter_mut().zip(addresses) {
            let Some(address) = address else { continue };
            *listener = Some(match bind(address).await {
                Err(StartError::Bind { source, .. }) if is_in_use(&source) => {
                    warn!(
                        %address,
                        "the default cluster port is in use, so a free port replaces it; set \
                         listen-cluster or tls-listen-cluster to choose one"
                    );
                    bind(SocketAddr::new(address.ip(), 0)).await?
                }
                result => result?,
            });
        }
        Ok(())
    }

    /// Returns the addresses of the cluster ports, plain and TLS.
    pub(crate) fn cluster_addresses(&self) -> [Option<SocketAddr>; 2] {
        self.cluster.each_ref().map(|listener| listener.as_ref()?.local_addr().ok())
    }

    pub(crate) fn addresses(&self, http: &TcpListener) -> Result<Addresses, StartError> {
        let local_address =
            |listener: &TcpListener| listener.local_addr().map_err(StartError::Listener);
        let disabled = SocketAddr::from(([0, 0, 0, 0], 0));
        Ok(Addresses {
            resp: self.resp.as_ref().map_or(Ok(disabled), local_address)?,
            resp_tls: self.resp_tls.as_ref().map(local_address).transpose()?,
            grpc: self.grpc.local_addr().map_err(StartError::Listener)?,
            http: local_address(http)?,
        })
    }
}

/// Binds `address`, and waits a moment if a process that is exiting still has it.
async fn bind(address: SocketAddr) -> Result<TcpListener, StartError> {
    retry_while_in_use(&format!("the address {address}"), is_in_use, || listen(address))
        .await
        .map_err(|source| StartError::Bind { address, source })
}

fn is_in_use(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::AddrInUse
}

/// A synchronous equivalent of [`TcpListener::bind`].
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
