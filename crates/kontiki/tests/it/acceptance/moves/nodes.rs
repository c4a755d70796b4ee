//! Membership changes and a rolling restart under load.
//!
//! Adds a node, drains and removes another, then restarts each node while native, cluster-aware and
//! standalone clients write. The data set is large enough that a new replica takes a while to catch
//! up. Clients of a stopping node fail over; all others must see no errors.

use anyhow::{Result, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::resp::Reply;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::load_generators::{LoadGenerator, native, stock};
use super::shards::{cluster_command, masters};
use crate::acceptance::dataset::{Dataset, fill};
use crate::acceptance::load::{Load, Outage};
use crate::acceptance::{Context, Measurements, require_programs, wait};
use crate::support::Cluster;

/// Workload time before and after each change.
const STEADY_PERIOD: Duration = Duration::from_millis(1_500);

/// Deadline for leader balancing after a node joins or leaves.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(20);

/// An index that matches no node, so errors from all clients count.
const NO_NODE: usize = usize::MAX;

/// The index and id of the node to remove.
const REMOVED_NODE: (usize, u64) = (2, 3);
const NEW_NODE_ID: u64 = 4;

#[test]
#[ignore = "nightly"]
fn nightly_membership_changes_cause_no_error() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "node", "npm"])?;
    let mut cluster = context.cluster(context.scaled(8, 4))?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    fill(&addresses, Dataset { keys: parameter("KEYS", 10_000), value_bytes: 4096 })?;
    // Cluster-aware clients discover the other nodes; standalone clients stay on these two.
    let surviving = &cluster.nodes[..2];
    let ports: Vec<String> = surviving.iter().map(|node| node.resp_port().to_owned()).collect();
    let grpc: Vec<String> = surviving.iter().map(|node| node.grpc.clone()).collect();
    let mut generators = stock(context, &ports)?;
    generators.push(native(context, &grpc)?);
    let plain = Load::start(&addresses[..2]);
    let mut changes = Changes(Vec::new());

    wait::sleep(STEADY_PERIOD);
    changes.record(NO_NODE, || {
        let joined = cluster.join(NEW_NODE_ID)?;
        cluster_command(context, &cluster, 0, &["add-node", "--node", &NEW_NODE_ID.to_string()])?;
        await_masters(&cluster, &[0, 1, 2, joined])
    })?;
    check(&mut generators)?;
    changes.record(NO_NODE, || {
        cluster_command(
            context,
            &cluster,
            1,
            &["remove-node", "--node", &REMOVED_NODE.1.to_string()],
        )?;
        cluster.await_exit(REMOVED_NODE.0)
    })?;
    check_removed(&cluster)?;
    check(&mut generators)?;

    let rounds = parameter("ROUNDS", 1);
    for node in (0..rounds).flat_map(|_| [0, 1, 3]) {
        changes.record(node, || {
            cluster.terminate(node);
            cluster.restart(node)
        })?;
        await_masters(&cluster, &[0, 1, 3])?;
        check(&mut generators)?;
    }
    let history = plain.stop()?;
    let waits: Vec<u64> = generators.into_iter().map(LoadGenerator::stop).collect::<Result<_>>()?;
    history.verify(&mut cluster.connect(1)?)?;
    cluster.stop()?;

    let errors = history.errors_at_live_nodes(&changes.0);
    ensure!(errors.is_empty(), "{} errors at other nodes, first: {:?}", errors.len(), errors[0]);
    let gaps = |which: &[Outage]| -> Vec<u64> {
        which.iter().map(|change| history.gap(change).1.as_millis() as u64).collect()
    };
    let (moves, restarts) = (gaps(&changes.0[..2]), gaps(&changes.0[2..]));
    let mut sorted: Vec<u64> = moves.iter().chain(&restarts).copied().collect();
    sorted.sort_unstable();
    let (median, max) = (sorted[sorted.len() / 2], sorted.last().copied().unwrap_or_default());
    Ok(Measurements::from_iter([
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("gap_median_ms".to_string(), median.into()),
        ("gap_max_ms".to_string(), max.into()),
        ("gaps_of_one_client_ms_added_removed".to_string(), moves.into()),
        ("gaps_of_one_client_ms_restarts".to_string(), restarts.into()),
        ("longest_turn_ms_redis_py_ioredis_native".to_string(), waits.into()),
    ]))
}

/// The timeline of node changes.
struct Changes(Vec<Outage>);

impl Changes {
    /// Applies and records a change, then lets the workload run undisturbed.
    fn record(&mut self, node: usize, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let from = Instant::now();
        change()?;
        let to = Instant::now();
        wait::sleep(STEADY_PERIOD);
        self.0.push(Outage { node, from, to });
        Ok(())
    }
}

fn check(generators: &mut [LoadGenerator]) -> Result<()> {
    generators.iter_mut().try_for_each(LoadGenerator::check)
}

/// Waits until each of these nodes reports exactly this set of nodes as masters.
fn await_masters(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let name = |node: &usize| match cluster.connect(*node).ok()?.call(&["CLUSTER", "MYID"]).ok()? {
        Reply::Bulk(name) => Some(name),
        _ => None,
    };
    wait::until("leaders on all nodes", BALANCE_TIMEOUT, || {
        // A starting node may reject the request; retry.
        let expected: Option<BTreeSet<_>> = nodes.iter().map(name).collect();
        let Some(expected) = expected else { return Ok(None) };
        for node in nodes {
            let Ok(mut client) = cluster.connect(*node) else { return Ok(None) };
            if masters(&mut client)? != expected {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
}

/// Checks that the removed node is absent from every slot map and status, and cannot restart.
fn check_removed(cluster: &Cluster) -> Result<()> {
    await_masters(cluster, &[0, 1, 3])?;
    wait::until("the removed node to leave the status", BALANCE_TIMEOUT, || {
        for node in [0, 1, 3] {
            if cluster.status(node)?.nodes.iter().any(|node| node.id == REMOVED_NODE.1) {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })?;
    let output = cluster.expect_restart_failure(REMOVED_NODE.0)?;
    ensure!(
        output.contains("was removed from"),
        "unexpected error on restarting the removed node: {output}"
    );
    Ok(())
}
