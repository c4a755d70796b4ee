//! The ports of a local cluster's nodes.
//!
//! Users dial a node's Redis, gRPC and HTTP ports by their numbers, so those must be free. Clients
//! learn the cluster port from the slot map, so any free port can replace it.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_node::CLUSTER_PORT_OFFSET;
use kontiki_platform::free_ports::FreePorts;

use super::children::LocalNode;
use crate::cli::UpArgs;

/// The offsets of a node's ports from its Redis port.
const GRPC_OFFSET: u16 = 100;
const HTTP_OFFSET: u16 = 200;

/// The time to wait for a port, as a node does. A killed process keeps its sockets for a moment.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Assigns directories and ports to nodes. Fails if a port that has no fallback is taken.
pub(super) fn plan_nodes(args: &UpArgs, ids: RangeInclusive<u64>) -> Result<Vec<LocalNode>> {
    let base = args.base_port;
    let Ok(last) = u16::try_from(u64::from(base) + u64::from(HTTP_OFFSET) + ids.end()) else {
        bail!("--base-port {base} leaves no room for the ports above it");
    };
    let mut free = FreePorts::default();
    let mut any_port =
        || free.choose(|port| !(base..=last).contains(&port)).context("cannot find a free port");
    let mut nodes = Vec::new();
    for id in ids {
        let mut port = |offset| if base == 0 { any_port() } else { Ok(base + offset + id as u16) };
        nodes.push(LocalNode {
            id,
            dir: args.dir.join(format!("node-{id}")),
            resp: port(0)?,
            cluster: port(CLUSTER_PORT_OFFSET)?,
            grpc: port(GRPC_OFFSET)?,
            http: port(HTTP_OFFSET)?,
            pid: 0,
            join: None,
        });
    }
    if base != 0 {
        ensure_free(&nodes)?;
        for node in nodes.iter_mut().filter(|node| is_taken(node.cluster)) {
            node.cluster = any_port()?;
        }
    }
    Ok(nodes)
}

/// Fails if another process keeps the Redis, gRPC or HTTP port of a node.
pub(super) fn ensure_free(nodes: &[LocalNode]) -> Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    for LocalNode { id, resp, grpc, http, .. } in nodes {
        for (kind, &port) in [("Redis", resp), ("gRPC", grpc), ("HTTP", http)] {
            while is_taken(port) {
                if Instant::now() >= deadline {
                    bail!(
                        "the {kind} port of node {id}, 127.0.0.1:{port}, is in use\nhint: stop the \
                         server that has it, or pass another --base-port"
                    );
                }
                thread::sleep(RETRY_INTERVAL);
            }
        }
    }
    Ok(())
}

fn is_taken(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
}
