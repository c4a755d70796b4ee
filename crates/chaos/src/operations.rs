//! [Generated operator actions](kontiki_sim::operations) on real processes, under the list-append
//! workload.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_client::Health;
use kontiki_sim::invariants::{Checked, Violation};
use kontiki_sim::operations::{Fleet, Operator};
use kontiki_terminal::Connector;
use kontiki_types::NodeId;
use tokio::task::JoinSet;

use super::args::ChaosArgs;
use super::connection::{ClientContext, Connection};
use super::lists::Lists;
use super::testbed::{Testbed, violation};
use super::{Period, recovery};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The chance, per mille, that a poll starts a slot migration.
const MIGRATION_PERMILLE: u64 = 2;

/// Operates the cluster until the period ends. Then recovers it from a majority of its disks, and
/// checks the history.
pub(super) fn run(
    testbed: &mut Testbed<'_>,
    period: Period<'_>,
    args: &ChaosArgs,
    dir: &Path,
) -> Result<()> {
    let (runtime, mut random) = (testbed.runtime, testbed.random.fork());
    let context = ClientContext::new(testbed.addresses(), random.number());
    let (lists, mut clients) = (Lists::new(context.clone(), random.fork()), JoinSet::new());
    for id in 1..=args.clients {
        clients.spawn_on(lists.clone().run_client(id, random.fork()), runtime.handle());
    }
    let (nodes_max, replicas) = (testbed.cluster.nodes.len(), testbed.cluster.shape.replicas);
    let mut operator = Operator::new(args.nodes, nodes_max as u64, replicas as usize, random);
    if let Some(moves) = testbed.cluster.shape.moves {
        operator = operator.expecting(moves);
    }
    let mut fleet = RealFleet { testbed, clients, dir, started: Instant::now() };
    let result = operate(&mut operator, &mut fleet, period);
    // The clients are still writing, so that transactions are in every phase.
    fleet.testbed.cluster.nodes.iter().for_each(|node| node.freeze());
    fleet.testbed.cluster.kill_all();
    context.stop();
    let health = result.inspect_err(|_| eprintln!("{}", operator.log().join("\n")))?;
    println!("operator actions: {}", operator.log().len());
    runtime.block_on(fleet.clients.join_all()).into_iter().collect::<Result<()>>()?;

    let recovered = recovery::recover(testbed, &health, dir)?;
    runtime.block_on(lists.read_all(&recovered.addresses().repeat(2)))?;
    lists.check()
}

/// Returns the final verdict, whose voters no longer change.
fn operate<F: Fleet>(
    operator: &mut Operator<F>,
    fleet: &mut F,
    mut period: Period<'_>,
) -> Result<Health> {
    operator.await_convergence(fleet)?;
    while period.continues(format_args!("{} operator actions", operator.log().len())) {
        operator.act(fleet)?;
    }
    period.finish()?;
    Ok(operator.await_stability(fleet)?)
}

struct RealFleet<'a, 'b> {
    testbed: &'a mut Testbed<'b>,
    clients: JoinSet<Result<()>>,
    dir: &'a Path,
    started: Instant,
}

/// A copy of a data directory, which is deleted on drop.
struct Image(tempfile::TempDir);

impl Image {
    fn path(&self) -> PathBuf {
        self.0.path().join("image")
    }
}

impl RealFleet<'_, '_> {
    fn command(&mut self, via: NodeId, words: &[&str]) -> bool {
        let address = self.testbed.cluster.node(via.0).resp();
        let call = async { Connection::open(address).await?.command(words).await };
        self.testbed.runtime.block_on(call).is_ok()
    }

    fn copy(&mut self, id: NodeId) -> Result<Image> {
        let image = Image(tempfile::tempdir_in(self.dir)?);
        let node = self.testbed.cluster.node(id.0);
        fs::create_dir_all(&node.dir)?;
        node.suspend()?;
        let status = Command::new("cp").arg("-R").args([&node.dir, &image.path()]).status();
        node.thaw();
        ensure!(status.context("cannot run cp")?.success(), "cannot copy {}", node.dir.display());
        Ok(image)
    }

    fn poll(&mut self) -> Result<()> {
        if self.testbed.random.chance(MIGRATION_PERMILLE) {
            self.testbed.migrations.start_random(&mut self.testbed.random);
        }
        self.testbed.cluster.check()?;
        self.clients.try_join_next().map_or(Ok(()), |it| it.context("a client has panicked")?)
    }
}

impl Fleet for RealFleet<'_, '_> {
    type Image = Image;

    fn start(&mut self, id: NodeId, cluster_size: u64) -> Checked {
        let node = self.testbed.cluster.node(id.0);
        (node.cluster_size, node.is_leaving) = (Some(cluster_size), false);
        self.testbed.cluster.start(id.0).map_err(violation)
    }

    fn kill(&mut self, node: NodeId) {
        self.testbed.cluster.node(node.0).kill();
    }

    fn copy_disk(&mut self, node: NodeId) -> Result<Image, Violation> {
        let node_state = self.testbed.cluster.node(node.0);
        node_state.has_old_copy |= node_state.pid().is_some();
        self.copy(node).map_err(violation)
    }

    fn replace_disk(&mut self, node: NodeId, image: Option<Image>) -> Checked {
        let dir = &self.testbed.cluster.node(node.0).dir;
        let emptied = if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) };
        let replaced = emptied.and_then(|()| image.map_or(Ok(()), |it| fs::rename(it.path(), dir)));
        replaced.with_context(|| format!("cannot replace {}", dir.display())).map_err(violation)
    }

    fn decommission(&mut self, via: NodeId, node: NodeId) -> bool {
        self.testbed.cluster.node(node.0).is_leaving = true;
        let address = self.testbed.cluster.node(via.0).grpc();
        let id = node.0.to_string();
        let arguments = ["cluster", "remove-node", "--no-wait", "--node", &id, "--addr", &address];
        self.testbed.cluster.run_command(&arguments).is_ok()
    }

    fn set_replicas(&mut self, via: NodeId, replicas: usize) -> Result<bool, Violation> {
        Ok(self.command(via, &["CONFIG", "SET", "replicas", &replicas.to_string()]))
    }

    fn set_paused(&mut self, via: NodeId, is_paused: bool) -> bool {
        let address = self.testbed.cluster.node(via.0).grpc();
        self.testbed
            .cluster
            .run_command(&[
                "cluster",
                if is_paused { "pause" } else { "resume" },
                "--addr",
                &address,
            ])
            .is_ok()
    }

    fn verdict(&mut self, via: NodeId) -> Result<Option<Health>, Violation> {
        // The client would retry a node that is waiting to join.
        let address = self.testbed.cluster.node(via.0).grpc();
        let client =
            self.command(via, &["PING"]).then(|| Connector::local(&address).admin_client());
        Ok(client.and_then(|client| client.ok()?.health().ok()?))
    }

    fn serves_all_keys(&mut self, via: NodeId) -> Result<bool, Violation> {
        Ok(self.command(
            via,
            &["EVAL", "return redis.call('SET', KEYS[1], redis.call('DBSIZE'))", "1", "size"],
        ))
    }

    fn run(&mut self, time: Duration) -> Checked {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.poll().map_err(violation)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }
}
