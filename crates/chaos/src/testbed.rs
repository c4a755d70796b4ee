//! A running cluster behind its proxies, with the faults that act on it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_sim::invariants::Violation;
use kontiki_sim::random::Random;
use tokio::runtime::Runtime;

use super::cluster::{Cluster, Node, Shape};
use super::connection::Connection;
use super::faults::Faults;
use super::migrations::Migrations;
use super::proxy::{Callers, Links};

/// Time that the nodes get to recover after the last fault: elections, snapshots and reconnects.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn violation(error: anyhow::Error) -> Violation {
    Violation::new("The cluster stays healthy", format!("{error:#}"))
}

pub(super) struct Testbed<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) cluster: Cluster,
    pub(super) links: Links,
    pub(super) faults: Faults,
    pub(super) migrations: Migrations,
    pub(super) random: Random,
}

impl<'a> Testbed<'a> {
    /// Starts a new cluster in `dir`, and waits until it serves.
    pub(super) fn start(
        runtime: &'a Runtime,
        dir: &Path,
        shape: Shape,
        mut random: Random,
    ) -> Result<Self> {
        let (nodes, groups) = (shape.nodes, shape.groups);
        let mut cluster = Cluster::format(dir, shape, &mut random)?;
        let links = Links::new(cluster.nodes.len() as u64);
        for node in &cluster.nodes {
            for (callers, link) in node.links() {
                // Identifying a caller is slow, and only partitions need it.
                let callers = if cluster.shape.has_partitions { callers } else { Callers::Clients };
                runtime.block_on(links.serve(node.id, callers, link))?;
            }
        }
        // The proxies are listening, so the nodes can reach each other.
        (1..=nodes).try_for_each(|id| cluster.start(id))?;
        links.set_pids(cluster.pids());
        let migrations = Migrations::new(runtime, cluster.nodes.iter().map(Node::grpc), groups)?;
        let faults = Faults::new(random.fork(), nodes);
        let mut testbed = Self { runtime, cluster, links, faults, migrations, random };
        testbed.await_recovery()?;
        Ok(testbed)
    }

    /// Restores a backup into a new cluster of one node, under `dir`.
    pub(super) fn restore_elsewhere(&mut self, file: &Path, dir: &Path) -> Result<Self> {
        let shape = Shape {
            nodes: 1,
            spares: 0,
            replicas: 1,
            groups: 1,
            moves: None,
            ..self.cluster.shape.clone()
        };
        let copy = Self::start(self.runtime, &dir.join("restored"), shape, self.random.fork())?;
        copy.cluster.operate(&["restore"], file)?;
        Ok(copy)
    }

    /// Returns the addresses for Redis clients.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.cluster.nodes.iter().map(Node::resp).collect()
    }

    pub(super) fn heal(&mut self) -> Result<()> {
        self.faults.stop(&mut self.cluster, &self.links)
    }

    /// Waits until every node can read from every group.
    pub(super) fn await_recovery(&mut self) -> Result<()> {
        for (address, id) in self.addresses().into_iter().zip(1..=self.cluster.shape.nodes) {
            let read = async || Connection::open(address).await?.command(&["DBSIZE"]).await;
            self.eventually(read).with_context(|| format!("node {id} does not serve"))?;
        }
        Ok(())
    }

    /// Waits until no slots are migrating.
    pub(super) fn await_migrations(&mut self) -> Result<()> {
        let migrations = self.migrations.clone();
        self.eventually(async || {
            ensure!(migrations.are_finished().await?, "a slot migration does not finish");
            Ok(())
        })
    }

    /// Repeats `attempt` until it succeeds, for at most [`RECOVERY_TIMEOUT`].
    pub(super) fn eventually<T>(&mut self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let result = self.runtime.block_on(attempt());
            self.cluster.check()?;
            if result.is_ok() || Instant::now() >= deadline {
                return result
                    .with_context(|| format!("after {RECOVERY_TIMEOUT:?} without faults"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
