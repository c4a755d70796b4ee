//! TCP proxies that simulate network partitions between nodes, and between clients and nodes.
//!
//! A link can be cut in two ways. A *held* link stalls, like a network that drops packets while TCP
//! retransmits them: everything arrives late once it heals. A *broken* link closes existing and new
//! connections.
//!
//! All nodes connect from the same address, so the proxy identifies a caller by the process that
//! owns the other end of the socket.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result};
use kontiki_types::CollectBTree;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The sender on a link: a node id, or 0 for clients.
pub(super) type Source = u64;
/// The source that represents all clients.
pub(super) const CLIENTS: Source = 0;

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    Open,
    Held,
    Broken,
}

/// The kind of caller that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Callers {
    Clients,
    Nodes,
}

/// All links, keyed by source and destination node.
#[derive(Clone)]
pub(super) struct Links {
    links: Arc<BTreeMap<(Source, u64), watch::Sender<LinkState>>>,
    /// PIDs by node id.
    pids: Arc<Mutex<BTreeMap<u64, u32>>>,
    last_scan: Arc<tokio::sync::Mutex<SocketScan>>,
}

/// The PIDs that owned the nodes' connections at one time, by local and remote port.
#[derive(Default)]
struct SocketScan {
    started: Option<Instant>,
    owners: BTreeMap<(u16, u16), u32>,
}

impl Links {
    pub(super) fn new(nodes: u64) -> Self {
        let pairs = (CLIENTS..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
        let links = pairs.map(|pair| (pair, watch::Sender::new(LinkState::Open))).collect_btree();
        Self { links: Arc::new(links), pids: Arc::default(), last_scan: Arc::default() }
    }

    fn pids(&self) -> MutexGuard<'_, BTreeMap<u64, u32>> {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the nodes' PIDs.
    pub(super) fn set_pids(&self, pids: BTreeMap<u64, u32>) {
        *self.pids() = pids;
    }

    /// Sets each link to the state that the callback returns for it.
    pub(super) fn set(&self, link: impl Fn(Source, u64) -> LinkState) {
        for (&(from, to), sender) in self.links.iter() {
            let link = link(from, to);
            sender.send_if_modified(|before| std::mem::replace(before, link) != link);
        }
    }

    /// Proxies connections to `node` until the runtime shuts down.
    pub(super) async fn serve(
        &self,
        node: u64,
        callers: Callers,
        (listen, to): (SocketAddr, SocketAddr),
    ) -> Result<()> {
        let listener = TcpListener::bind(listen)
            .await
            .with_context(|| format!("cannot listen on {listen}"))?;
        let links = self.clone();
        tokio::spawn(async move {
            loop {
                // Probably transient, such as running out of file descriptors.
                let Ok((stream, from)) = listener.accept().await else {
                    tokio::task::yield_now().await;
                    continue;
                };
                let links = links.clone();
                tokio::spawn(async move {
                    let source = match callers {
                        Callers::Clients => CLIENTS,
                        // Operators use the same port.
                        Callers::Nodes => {
                            links.source((from.port(), listen.port())).await.unwrap_or(CLIENTS)
                        }
                    };
                    if let Some(link) = links.links.get(&(source, node)) {
                        // Broken connections are expected here.
                        let _ = proxy_connection(stream, to, link.subscribe()).await;
                    }
                });
            }
        });
        Ok(())
    }

    /// Returns the node that owns the connection with this local and remote port.
    ///
    /// A scan reads the machine's whole socket table, so concurrent callers share one. With a scan
    /// each, they would all time out on a busy machine, and their retries would keep it busy.
    async fn source(&self, ports: (u16, u16)) -> Option<Source> {
        let accepted = Some(Instant::now());
        let mut scan = self.last_scan.lock().await;
        if scan.started <= accepted {
            let started = Some(Instant::now());
            let pids: Vec<u32> = self.pids().values().copied().collect();
            let read = move || kontiki_platform::socket::connection_owners(&pids);
            *scan = SocketScan { started, owners: tokio::task::spawn_blocking(read).await.ok()? };
        }
        let owner = scan.owners.get(&ports)?;
        self.pids().iter().find(|(_, pid)| *pid == owner).map(|(node, _)| *node)
    }
}

async fn proxy_connection(
    stream: TcpStream,
    to: SocketAddr,
    mut link: watch::Receiver<LinkState>,
) -> std::io::Result<()> {
    if !wait_until_open(&mut link).await {
        return Ok(());
    }
    let upstream = TcpStream::connect(to).await?;
    stream.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let (stream_in, stream_out) = stream.into_split();
    let (upstream_in, upstream_out) = upstream.into_split();
    // Close both directions when either one ends.
    tokio::select! {
        result = copy(stream_in, upstream_out, link.clone()) => result,
        result = copy(upstream_in, stream_out, link) => result,
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut link: watch::Receiver<LinkState>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let read = tokio::select! {
            read = from.read(&mut buffer) => read?,
            broken = link.wait_for(|link| *link == LinkState::Broken) => {
                drop(broken);
                return Ok(());
            }
        };
        if read == 0 || !wait_until_open(&mut link).await {
            return Ok(());
        }
        to.write_all(&buffer[..read]).await?;
    }
}

/// Waits while the link is held. Returns `false` if it is broken.
async fn wait_until_open(link: &mut watch::Receiver<LinkState>) -> bool {
    matches!(link.wait_for(|link| *link != LinkState::Held).await.as_deref(), Ok(LinkState::Open))
}
