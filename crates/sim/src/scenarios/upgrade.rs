//! Rolling upgrade, under load and with node crashes.
//!
//! The old release is simulated by capping a node's cluster version. Such a node stops at an entry
//! that needs a higher version, and refuses to open a directory that has one.

use std::time::Duration;

use kontiki_replica::GroupConfig;
use kontiki_types::{ClusterVersion, NodeId};
use kontiki_wal::disk::Crash;

use super::Load;
use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, StoreCluster, StoreConfig};

/// The rolling upgrade scenario.
#[derive(Clone, Copy, Debug)]
pub struct Upgrade {
    /// The number of data groups, or 0 for a single group without a controller.
    pub shards: u32,
}

/// The cluster version before the newest. Tests of an upgrade start here, since a named version would
/// stop covering the latest step.
pub const PREVIOUS_VERSION: ClusterVersion =
    ClusterVersion::at_most(ClusterVersion::NEWEST.get() - 1);

/// The time limit for the cluster version to rise after the last node is upgraded.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A command that the previous cluster version lacks.
const NEW_COMMAND: [&str; 2] = ["INCREX", "counter of the new release"];

fn fails<T>(message: String) -> Result<T, Violation> {
    Err(Violation::new("The cluster version rises once all nodes support it", message))
}

impl Upgrade {
    /// Runs the scenario, starting at the [`PREVIOUS_VERSION`].
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&self, seed: u64) -> Checked {
        let old = PREVIOUS_VERSION;
        let group = GroupConfig { log_keep_bytes: 16 << 10, ..GroupConfig::default() };
        let (newest, shards) = (old, self.shards);
        let mut cluster = StoreCluster::new(
            StoreConfig { group, newest, shards, ..StoreConfig::default() },
            seed,
        );
        cluster.run(Duration::from_secs(1))?;
        let mut load = Load::new(&mut cluster, 6);
        let mut nodes = cluster.node_ids();
        let first = cluster.random().below(nodes.len() as u64) as usize;
        nodes.rotate_left(first);
        for (index, &node) in nodes.iter().enumerate() {
            run(&mut cluster, &mut load, 400)?;
            restart_with_version(&mut cluster, &mut load, node, ClusterVersion::NEWEST)?;
            if index + 1 == nodes.len() {
                break;
            }
            run(&mut cluster, &mut load, 800)?;
            if let Some(error) = write_hash(&mut cluster, &mut load, node)? {
                return fails(format!("{node} refuses a hash at version {old}: {error}"));
            }
            // A node of the old release would stop at this command's entry.
            if call(&mut cluster, &mut load, node, &NEW_COMMAND)?.is_none() {
                return fails(format!("{node} accepts {NEW_COMMAND:?} at version {old}"));
            }
            if cluster.random().chance(300) {
                // A downgrade is possible until all nodes are upgraded.
                restart_with_version(&mut cluster, &mut load, node, old)?;
                run(&mut cluster, &mut load, 400)?;
                restart_with_version(&mut cluster, &mut load, node, ClusterVersion::NEWEST)?;
            }
        }
        let end = cluster.now() + UPGRADE_TIMEOUT;
        while write_hash(&mut cluster, &mut load, nodes[0])?.is_some()
            || !cluster.has_version(ClusterVersion::NEWEST)
        {
            if cluster.now() >= end {
                return fails(format!(
                    "the version has not risen {UPGRADE_TIMEOUT:?} after the last upgrade"
                ));
            }
            run(&mut cluster, &mut load, 100)?;
        }
        if let Some(error) = call(&mut cluster, &mut load, nodes[0], &NEW_COMMAND)? {
            return fails(format!("{NEW_COMMAND:?} fails after the upgrade: {error}"));
        }
        // Restart each node again. After a long downtime, it catches up by snapshot.
        for &node in &nodes {
            restart_with_version(&mut cluster, &mut load, node, ClusterVersion::NEWEST)?;
            if let Some(error) = write_hash(&mut cluster, &mut load, node)? {
                return fails(format!("{node} refuses a hash again: {error}"));
            }
        }
        load.finish(&mut cluster, Duration::from_secs(20))?;
        load.verify(&mut cluster, nodes[0], u64::MAX)?;
        // The old release must refuse the upgraded directory.
        cluster.crash(nodes[0], Crash::LoseAll);
        cluster.set_version(nodes[0], old);
        match cluster.start(nodes[0]) {
            Ok(()) => fails(format!("{} can be downgraded after the upgrade", nodes[0])),
            Err(_) => Ok(()),
        }
    }
}

fn run(cluster: &mut StoreCluster, load: &mut Load, millis_max: u64) -> Checked {
    let time = cluster.random().time(Duration::from_millis(1), Duration::from_millis(millis_max));
    load.run(cluster, time)
}

/// Crashes a node, and later restarts it with support for versions up to `newest`.
fn restart_with_version(
    cluster: &mut StoreCluster,
    load: &mut Load,
    node: NodeId,
    newest: ClusterVersion,
) -> Checked {
    let random = cluster.random();
    let crash = if random.chance(500) { Crash::LoseAll } else { Crash::Seed(random.number()) };
    cluster.crash(node, crash);
    cluster.set_version(node, newest);
    run(cluster, load, 1500)?;
    cluster.start(node).map_err(|error| Violation::new("A node starts after a crash", error))
}

/// Writes a hash from a script, whose encoding depends on the version. Returns the error, if any.
fn write_hash(
    cluster: &mut StoreCluster,
    load: &mut Load,
    node: NodeId,
) -> Result<Option<String>, Violation> {
    let script = "return redis.call('HSET', KEYS[1], 'field', math.random(1000))";
    call(cluster, load, node, &["EVAL", script, "1", "hash"])
}

/// Sends a command to a node, and returns its error, if any.
fn call(
    cluster: &mut StoreCluster,
    load: &mut Load,
    node: NodeId,
    words: &[&str],
) -> Result<Option<String>, Violation> {
    let client = cluster.client(node);
    if !cluster.call(client, &Call::new(words)) {
        return fails(format!("{node} is down"));
    }
    let end = cluster.now() + REPLY_TIMEOUT;
    cluster.run_until(end, |cluster| cluster.is_idle(client))?;
    let mut error = Some("no answer".to_owned());
    for completed in cluster.take_completed() {
        match completed.client == client {
            true if completed.reply().is_some() => error = completed.error(),
            true => {}
            false => load.record(&completed)?,
        }
    }
    Ok(error)
}
