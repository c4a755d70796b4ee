//! Helpers for inspecting and migrating the slots of a sharded cluster.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::resp::{Client, Reply};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::acceptance::{Context, wait};
use crate::support::Cluster;
use kontiki_testkit::program::Program;

/// Migration timeout. A few slots take under a second, or several seconds during node failures.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// A subset of the output of `kontiki cluster slots --json`.
#[derive(Deserialize)]
pub struct Slots {
    pub groups: Vec<Group>,
    pub moves: Vec<serde_json::Value>,
}

#[derive(Deserialize)]
pub struct Group {
    pub id: u32,
    pub slots: u32,
    pub ranges: Vec<(u16, u16)>,
}

impl Slots {
    /// Returns the group that owns `slot`.
    pub fn owner(&self, slot: u16) -> Option<u32> {
        let owns = |group: &&Group| {
            group.ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
        };
        self.groups.iter().find(owns).map(|group| group.id)
    }
}

/// Returns the slot map as seen by `node`.
pub fn slots(context: &Context, cluster: &Cluster, node: usize) -> Result<Slots> {
    let output = cluster_command(context, cluster, node, &["slots", "--json"])?;
    serde_json::from_str(&output)
        .with_context(|| format!("unexpected output of slots --json: {output}"))
}

/// Runs `kontiki cluster` against the node at index `node`.
pub fn cluster_command(
    context: &Context,
    cluster: &Cluster,
    node: usize,
    args: &[&str],
) -> Result<String> {
    cluster_command_with_timeout(context, cluster, node, args, MIGRATION_TIMEOUT)
}

/// Like [`cluster_command`], with a custom timeout.
pub fn cluster_command_with_timeout(
    context: &Context,
    cluster: &Cluster,
    node: usize,
    args: &[&str],
    timeout: Duration,
) -> Result<String> {
    let (command, rest) = args.split_first().context("a command has a name")?;
    Ok(Program::new(&context.binary)
        .args(["cluster", command])
        .args(["--addr".to_string(), cluster.nodes[node].grpc.clone()])
        .args(["--timeout", "30"])
        .args(rest)
        .output_with_timeout(timeout)?)
}

/// Returns the slots of `keys`.
pub fn slots_of(client: &mut Client, keys: &[String]) -> Result<BTreeSet<u16>> {
    let mut slots = BTreeSet::new();
    for key in keys {
        match client.call(&["CLUSTER", "KEYSLOT", key])? {
            Reply::Integer(slot) => slots.insert(u16::try_from(slot)?),
            other => bail!("CLUSTER KEYSLOT {key} returned {other:?}"),
        };
    }
    Ok(slots)
}

/// Formats slots for `--slots`.
pub fn text(slots: &BTreeSet<u16>) -> String {
    let args: Vec<String> = slots.iter().map(u16::to_string).collect();
    args.join(",")
}

/// Migrates slots to group `to`, and checks that it owns them.
pub fn move_to(
    context: &Context,
    cluster: &Cluster,
    node: usize,
    slots: &BTreeSet<u16>,
    to: u32,
) -> Result<()> {
    let (list, group) = (text(slots), to.to_string());
    cluster_command(context, cluster, node, &["move", "--slots", &list, "--to", &group])?;
    let now = self::slots(context, cluster, node)?;
    for slot in slots {
        let owner = now.owner(*slot);
        ensure!(owner == Some(to), "slot {slot} is group {owner:?}'s after a move to {to}");
    }
    Ok(())
}

/// Waits until no migration is in progress.
pub fn await_migrations(context: &Context, cluster: &Cluster, node: usize) -> Result<Slots> {
    wait::until("all migrations to finish", MIGRATION_TIMEOUT, || {
        // A starting node may reject the request; retry.
        let Ok(now) = slots(context, cluster, node) else { return Ok(None) };
        Ok(now.moves.is_empty().then_some(now))
    })
}

/// Returns the cluster ids of the masters in `CLUSTER SLOTS`.
pub fn masters(client: &mut Client) -> Result<BTreeSet<Vec<u8>>> {
    let reply = client.call(&["CLUSTER", "SLOTS"])?;
    // A node that has just started has no slot map yet.
    if matches!(&reply, Reply::Error(why) if why.starts_with("CLUSTERDOWN")) {
        return Ok(BTreeSet::new());
    }
    let Reply::Array(ranges) = &reply else { bail!("CLUSTER SLOTS returned {reply:?}") };
    let mut names = BTreeSet::new();
    for range in ranges {
        let Reply::Array(parts) = range else { bail!("CLUSTER SLOTS returned {reply:?}") };
        if let Some(Reply::Array(master)) = parts.get(2)
            && let Some(Reply::Bulk(name)) = master.get(2)
        {
            names.insert(name.clone());
        }
    }
    Ok(names)
}
