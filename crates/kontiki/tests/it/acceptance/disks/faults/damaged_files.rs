//! Single-byte corruption of each file type.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

use super::{
    await_keys, check_fault_tolerance, expect_start_failure, expect_verify_finding, find_files,
    flip_byte, readmit, small_cluster, write_keys,
};
use crate::acceptance::Context;
use crate::acceptance::metrics::Scrape;
use crate::acceptance::moves::shards::cluster_command_with_timeout;
use crate::acceptance::wait;
use crate::support::Cluster;

/// Write rounds before the corruption: enough to flush SSTables and compact the log.
const ROUNDS: usize = 4;

/// Loads a cluster and kills a follower. Returns the cluster, the follower and its directory.
fn prepare(context: &Context) -> Result<(Cluster, usize, PathBuf)> {
    let cluster = small_cluster(context)?;
    for round in 1..=ROUNDS {
        write_keys(&mut cluster.connect(0)?, round)?;
    }
    let damaged = (cluster.leader(0, 1) + 1) % 3;
    await_keys(&cluster, damaged, ROUNDS)?;
    let directory = cluster.directory(damaged);
    await_log_compaction(&cluster, damaged, 1.0)?;
    cluster.kill(damaged);
    Ok((cluster, damaged, directory))
}

fn is_table(path: &Path) -> bool {
    path.parent().is_some_and(|dir| dir.ends_with("tables"))
}

/// Corrupts a state file, and checks that the restarted node repairs it from a peer.
fn check_repaired(context: &Context, wanted: fn(&Path) -> bool, at: u64) -> Result<Value> {
    // Newer tables may shadow the corrupt rows, in which case only the scrubber reads them.
    let (mut cluster, damaged, directory) = prepare_scrubbed(context)?;
    cluster.kill(damaged);
    let found = find_files(&directory.join("state"), wanted)?;
    // Take the oldest file; the newest may be incomplete.
    let file = found.into_iter().next().context("the state has such a file")?;
    flip_byte(&file, at)?;
    let finding = expect_verify_finding(context, &directory, &file)?;
    cluster.restart(damaged)?;
    await_keys(&cluster, damaged, ROUNDS)?;
    let log = wait::until("a warning about the state", super::TIMEOUT, || {
        Ok(state_warnings(context, &cluster, damaged).ok())
    })?;
    check_fault_tolerance(&mut cluster, damaged, ROUNDS)?;
    cluster.stop()?;
    Ok(json!({ "verify": finding, "the node says": log, "then": "mended: all there" }))
}

pub(super) fn table(context: &Context) -> Result<Value> {
    check_repaired(context, is_table, 300)
}

pub(super) fn manifest(context: &Context) -> Result<Value> {
    check_repaired(context, is_current_manifest, 500)
}

/// Returns whether the file `current` points to `path`. An obsolete manifest may linger, but is never read.
fn is_current_manifest(path: &Path) -> bool {
    let pointer = std::fs::read(path.with_file_name("current")).unwrap_or_default();
    pointer.first_chunk().is_some_and(|&it| name(path) == format!("v{}", u64::from_le_bytes(it)))
}

/// The scrub interval for [`unread_files`].
const SCRUB_INTERVAL: (&str, &str) = ("KONTIKI_SCRUB_INTERVAL", "1s");

/// Corrupts an SSTable and a snapshot on an idle node. The scrubber must detect and repair both.
pub(super) fn unread_files(context: &Context) -> Result<Value> {
    let (mut cluster, node, directory) = prepare_scrubbed(context)?;
    let snapshots = directory.join("snapshots");
    let snapshot = find_files(&snapshots, |path| name(path).starts_with("snap-"))?.pop();
    if let Some(snapshot) = &snapshot {
        flip_byte(snapshot, 500)?;
        wait::until("the damaged snapshot to be removed", super::TIMEOUT, || {
            Ok((!snapshot.exists()).then_some(()))
        })?;
    }
    let tables = await_stable_tables(&cluster, node)?;
    let table = tables.into_iter().next().context("the state has a table")?;
    flip_byte(&table, 300)?;
    let log = context.scratch.join("up-1.err");
    let output = wait::until("the scrubber to report the corruption", super::TIMEOUT, || {
        let output = std::fs::read_to_string(&log)?;
        let line =
            output.lines().find(|line| line.contains("scrub found") && line.contains("table"));
        Ok(line.map(|line| super::strip_paths(line, context)))
    })?;
    check_fault_tolerance(&mut cluster, node, ROUNDS)?;
    cluster.stop()?;
    Ok(
        json!({ "the node says": output, "a snapshot, too": snapshot.is_some(), "then": "mended: all there" }),
    )
}

/// Returns the node's SSTables once they have not changed for a whole scrub pass. Until then, a
/// compaction may read a corrupt table before the scrubber does.
fn await_stable_tables(cluster: &Cluster, node: usize) -> Result<Vec<PathBuf>> {
    let state = cluster.directory(node).join("state");
    let passes = || anyhow::Ok(Scrape::fetch(cluster, node)?.get("scrubs_total"));
    let (mut tables, mut since) = (Vec::new(), 0.0);
    wait::until("compaction to finish", super::TIMEOUT, || {
        let (current, now) = (find_files(&state, is_table)?, passes()?);
        if current != tables {
            (tables, since) = (current, now);
        }
        Ok((now >= since + 2.0).then(|| tables.clone()))
    })
}

/// Corrupts a closed log segment on a running node, which must log the corruption and the remedy.
/// The node is the leader and a follower is down, so the segment is retained.
pub(super) fn unread_log(context: &Context) -> Result<Value> {
    let flags = ["--groups", "1", "--log-keep", "16MiB"];
    let environment = [&super::SMALL_SEGMENTS[..], &[SCRUB_INTERVAL]].concat();
    let mut cluster = context.cluster_with(&flags, &environment)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    let node = cluster.leader(0, 1);
    let (lagging, other) = ((node + 1) % 3, (node + 2) % 3);
    cluster.kill(lagging);
    for round in 2..=ROUNDS {
        write_keys(&mut cluster.connect(node)?, round)?;
    }
    await_keys(&cluster, other, ROUNDS)?;
    let directory = cluster.directory(node);
    let segments = find_files(&directory.join("log"), |path| name(path).starts_with("segment-"))?;
    ensure!(cluster.leader(other, 1) == node, "leadership moved, so the segment may be compacted");
    let [.., closed, _] = &segments[..] else { bail!("only {} segments", segments.len()) };
    flip_byte(closed, 400)?;
    let log = context.scratch.join("up-1.err");
    let output = wait::until("the scrubber to report the corruption", super::TIMEOUT, || {
        let output = std::fs::read_to_string(&log)?;
        let line = output.lines().find(|line| line.contains("scrub found"));
        Ok(line.map(|line| super::strip_paths(line, context)))
    })?;
    ensure!(output.contains("readmit"), "the error has no remedy: {output}");
    cluster.kill(node);
    cluster.restart(lagging)?;
    await_keys(&cluster, lagging, ROUNDS)?;
    readmit(context, &mut cluster, node, other)?;
    check_fault_tolerance(&mut cluster, node, ROUNDS)?;
    cluster.stop()?;
    Ok(json!({ "the node says": output, "readmitted": "all there" }))
}

/// Loads a cluster that scrubs continuously. Returns the cluster, a follower and its directory.
fn prepare_scrubbed(context: &Context) -> Result<(Cluster, usize, PathBuf)> {
    let flags = ["--groups", "1", "--log-keep", "256KiB", "--memory", "3MiB"];
    let environment = [&super::SMALL_SEGMENTS[..], &[SCRUB_INTERVAL]].concat();
    let cluster = context.cluster_with(&flags, &environment)?;
    for round in 1..=ROUNDS {
        write_keys(&mut cluster.connect(0)?, round)?;
    }
    let node = (cluster.leader(0, 1) + 1) % 3;
    await_keys(&cluster, node, ROUNDS)?;
    let directory = cluster.directory(node);
    await_log_compaction(&cluster, node, 1.0)?;
    Ok((cluster, node, directory))
}

/// Deletes a node's entire state directory.
pub(super) fn no_state(context: &Context) -> Result<Value> {
    let (mut cluster, damaged, directory) = prepare(context)?;
    std::fs::remove_dir_all(directory.join("state"))?;
    cluster.restart(damaged)?;
    check_fault_tolerance(&mut cluster, damaged, ROUNDS)?;
    let log = state_warnings(context, &cluster, damaged)?;
    cluster.stop()?;
    Ok(json!({ "the node says": log, "then": "mended: all there" }))
}

/// Corrupts a file, checks that the node refuses to start, and readmits it.
fn check_start_fails(
    context: &Context,
    file: impl Fn(&Path) -> Result<PathBuf>,
    at: u64,
) -> Result<Value> {
    let (mut cluster, damaged, directory) = prepare(context)?;
    let file = file(&directory)?;
    flip_byte(&file, at)?;
    let finding = expect_verify_finding(context, &directory, &file)?;
    let error = expect_start_failure(context, &mut cluster, damaged)?;
    let readmitted = readmit(context, &mut cluster, damaged, (damaged + 1) % 3)?;
    check_fault_tolerance(&mut cluster, damaged, ROUNDS)?;
    cluster.stop()?;
    Ok(json!({ "verify": finding, "at the start": error, "readmit says": readmitted }))
}

pub(super) fn identity(context: &Context) -> Result<Value> {
    check_start_fails(context, |directory| Ok(directory.join("node")), 500)
}

pub(super) fn log(context: &Context) -> Result<Value> {
    let oldest = |directory: &Path| {
        let log = directory.join("log");
        // Remove the indexes. With them, startup reads only entries that the state lacks.
        for index in find_files(&log, |path| name(path).starts_with("index-"))? {
            std::fs::remove_file(index)?;
        }
        let found = find_files(&log, |path| name(path).starts_with("segment-"))?;
        found.into_iter().next().context("the log has a segment")
    };
    // Compaction may leave a single segment with only `log-keep`, a quarter of its size, in use. A byte
    // near the start is always in a frame that later ones mark as durable.
    check_start_fails(context, oldest, 40)
}

/// Checks that a corrupt snapshot is replaced instead of being sent to a peer.
pub(super) fn snapshot(context: &Context) -> Result<Value> {
    let (mut cluster, lagging, _) = prepare(context)?;
    let follower_index = last_index(&cluster, (lagging + 1) % 3)?;
    for round in ROUNDS + 1..=2 * ROUNDS {
        write_keys(&mut cluster.connect((lagging + 1) % 3)?, round)?;
    }
    await_log_compaction(&cluster, cluster.leader((lagging + 1) % 3, 1), follower_index)?;
    cluster.restart(lagging)?;
    // A lagging node forwards reads, so only its log shows that it has installed a snapshot.
    await_log_compaction(&cluster, lagging, follower_index)?;
    await_keys(&cluster, lagging, 2 * ROUNDS)?;
    let donor = [(lagging + 1) % 3, (lagging + 2) % 3].into_iter().find_map(|node| {
        let directory = cluster.directory(node);
        let found =
            find_files(&directory.join("snapshots"), |path| name(path).starts_with("snap-"));
        found.ok()?.pop().map(|file| (node, directory, file))
    });
    let (donor, directory, file) = donor.context("a node has made a snapshot")?;
    cluster.kill(donor);
    flip_byte(&file, 600)?;
    let finding = expect_verify_finding(context, &directory, &file)?;
    cluster.restart(donor)?;
    await_keys(&cluster, donor, 2 * ROUNDS)?;
    let id = cluster.nodes[donor].id.to_string();
    cluster_command_with_timeout(
        context,
        &cluster,
        donor,
        &["transfer", "--to", &id],
        super::TIMEOUT,
    )?;
    // Make the follower lag again. It must receive an intact snapshot.
    cluster.kill(lagging);
    let follower_index = last_index(&cluster, donor)?;
    for round in 2 * ROUNDS + 1..=3 * ROUNDS {
        write_keys(&mut cluster.connect(donor)?, round)?;
    }
    await_log_compaction(&cluster, cluster.leader(donor, 1), follower_index)?;
    cluster.restart(lagging)?;
    await_log_compaction(&cluster, lagging, follower_index)?;
    await_keys(&cluster, lagging, 3 * ROUNDS)?;
    ensure!(cluster.leader(donor, 1) == donor, "the snapshot came from another node");
    let found = find_files(&directory.join("snapshots"), |path| name(path).starts_with("snap-"))?;
    ensure!(!found.is_empty() && !found.contains(&file), "the damaged snapshot is still there");
    cluster.stop()?;
    Ok(json!({ "verify": finding, "then": "another is made: all there" }))
}

fn last_index(cluster: &Cluster, node: usize) -> Result<f64> {
    Ok(Scrape::fetch(cluster, node)?.get("raft_last_index{group=\"1\"}"))
}

/// Waits until the node's log is compacted past `index`. Earlier entries then exist only in
/// SSTables, so a follower at `index` needs a snapshot.
fn await_log_compaction(cluster: &Cluster, node: usize, index: f64) -> Result<()> {
    wait::until("log compaction", super::TIMEOUT, || {
        let first = Scrape::fetch(cluster, node)?.get("raft_first_index{group=\"1\"}");
        Ok((first > index).then_some(()))
    })
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the first errors and warnings about the state in a restarted node's log.
fn state_warnings(context: &Context, cluster: &Cluster, node: usize) -> Result<Vec<String>> {
    let id = cluster.nodes[node].id;
    let output = std::fs::read_to_string(context.scratch.join(format!("node-{id}.err")))?;
    let relevant = output.lines().filter(|line| line.contains("state"));
    let lines: Vec<String> = relevant
        .filter_map(|line| {
            let from = line.find("ERROR").or_else(|| line.find("WARN"))?;
            Some(super::strip_paths(line.get(from..)?, context))
        })
        .take(4)
        .collect();
    ensure!(!lines.is_empty(), "no warning about the state in the log: {output}");
    Ok(lines)
}
