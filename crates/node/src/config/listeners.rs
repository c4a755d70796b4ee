//! Binding of a node's listening sockets.

use std::io::ErrorKind;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};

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
    /// Binds all ports. The HTTP listeners are separate, because they are served first.
    pub(crate) async fn bind(
        settings: &Settings,
        management: &Management,
    ) -> Result<(Self, HttpListeners), StartError> {
        let bind = async |address: SocketAddr| {
            let resource = format!("the address {address}");
            let is_in_use = |error: &std::io::Error| error.kind() == ErrorKind::AddrInUse;
            retry_while_in_use(&resource, is_in_use, || listen(address))
                .await
                .map_err(|source| StartError::Bind { address, source })
        };
        let bind_optional = async |address: Option<SocketAddr>| match address {
            Some(address) => bind(address).await.map(Some),
            None => Ok(None),
        };
        let resp = bind_optional(Some(settings.resp).filter(|_| settings.resp_plain)).await?;
        let resp_tls = bind_optional(settings.resp_tls).await?;
        let [plain, tls] = settings.cluster_ports();
        let cluster = [bind_optional(plain).await?, bind_optional(tls).await?];
        let sentinel = bind_optional(management.sentinel_listen).await?;
        let console_tls = bind_optional(management.console_tls_listen).await?;
        let http = HttpListeners { plain: bind(settings.http).await?, console_tls };
        let grpc = bind(settings.grpc).await?.into_std().map_err(StartError::Listener)?;
        Ok((Self { resp, resp_tls, cluster, sentinel, grpc }, http))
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

/// A synchronous equivalent of [`TcpListener::bind`].
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
