//! Wiped and swapped data directories.

use anyhow::{Result, ensure};
use kontiki_testkit::resp::Reply;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    TIMEOUT, await_keys, check_fault_tolerance, expect_start_failure, readmit, small_cluster,
    strip_paths, write_keys,
};
use crate::acceptance::free_base_port;
use crate::acceptance::moves::shards::cluster_command_with_timeout;
use crate::acceptance::{Context, wait};
use crate::support::Cluster;
use kontiki_testkit::program::Program;

/// Wipes one directory. The node must be rejected, and count towards quorum again after `readmit`.
pub(super) fn single(context: &Context) -> Result<Value> {
    let mut cluster = context.cluster_with(&["--groups", "3"], &[])?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    let lost = (cluster.leader(0, 1) + 1) % 3;
    let witness = (lost + 1) % 3;
    cluster.kill(lost);
    wipe(&cluster.directory(lost))?;
    let rejection = expect_start_failure(context, &mut cluster, lost)?;
    let readmitted = readmit(context, &mut cluster, lost, witness)?;
    check_fault_tolerance(&mut cluster, lost, 1)?;
    cluster.stop()?;
    Ok(json!({
        "at the start": rejection,
        "readmit says": readmitted,
        "then": "all there; another node killed: read and written",
    }))
}

/// Wipes two of three directories. The survivor must not serve requests, even after the others
/// rejoin.
pub(super) fn majority(context: &Context) -> Result<Value> {
    let mut cluster = small_cluster(context)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    for lost in [1, 2] {
        cluster.kill(lost);
        wipe(&cluster.directory(lost))?;
    }
    let first = expect_start_failure(context, &mut cluster, 1)?;
    for lost in [1, 2] {
        cluster.rejoin(lost, 0)?;
    }
    let expect_error = |reply| match reply {
        Reply::Error(text) => Ok(text),
        other => anyhow::bail!("a minority returned {other:?}"),
    };
    let read = expect_error(cluster.connect(0)?.call(&["GET", "key:1"])?)?;
    let written = expect_error(cluster.connect(0)?.call(&["SET", "key:1", "x"])?)?;
    let elsewhere = cluster.connect(1)?.call(&["GET", "key:1"])?;
    ensure!(matches!(elsewhere, Reply::Error(_)), "a new node returned {elsewhere:?}");
    // The survivor still reports its local view, although no quorum can confirm it.
    let status = cluster_command_with_timeout(context, &cluster, 0, &["status"], TIMEOUT)?;
    ensure!(status.contains("leader none"), "unexpected status: {status}");
    let output = std::fs::read_to_string(context.scratch.join("up-1.err"))?;
    let rejection = output.lines().filter(|line| line.contains("peer rejected")).count();
    Ok(json!({
        "at the start": first,
        "GET": read,
        "SET": written,
        "cluster status": "answers",
        "lines about refused peers": rejection,
    }))
}

/// Permanently loses two of three nodes after a slot migration. `recover-with-loss` must build a
/// backup from the survivor that restores into a new cluster.
pub(super) fn permanent_majority(context: &Context) -> Result<Value> {
    let cluster = context.cluster_with(&["--groups", "3", "--memory", "16MiB"], &[])?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    let moved = ["move", "--slots", "0-3000", "--to", "2"];
    cluster_command_with_timeout(context, &cluster, 0, &moved, TIMEOUT)?;
    write_keys(&mut cluster.connect(0)?, 2)?;
    let survivor = cluster.directory(0);
    await_converged(&cluster)?;
    for node in 0..3 {
        cluster.kill(node);
    }
    for lost in [1, 2] {
        std::fs::remove_dir_all(cluster.directory(lost))?;
    }
    drop(cluster);
    let moved_aside = context.scratch.join("left");
    std::fs::rename(&survivor, &moved_aside)?;
    std::fs::remove_dir_all(context.scratch.join("data"))?;
    let backup = context.scratch.join("left.backup");
    let recover = || Program::new(&context.binary).args(["recover-with-loss", "--from"]);
    let rejection = recover().args([&moved_aside, &backup]).run_with_timeout(TIMEOUT)?;
    ensure!(
        !rejection.success && rejection.stderr.contains("hint:"),
        "recovery did not require confirmation"
    );
    let recovered = recover()
        .args([&moved_aside, &backup])
        .args(["--i-accept-that-acknowledged-writes-may-be-lost"])
        .output_with_timeout(TIMEOUT)?;
    let verification = Program::new(&context.binary)
        .args(["verify"])
        .args([&moved_aside])
        .run_with_timeout(TIMEOUT)?;
    ensure!(
        verification.success,
        "recovery modified the directory: {}{}",
        verification.stdout,
        verification.stderr
    );
    let data = context.scratch.join("data");
    Program::new(&context.binary)
        .args(["restore", "--groups", "3"])
        .args([&backup])
        .args(["--dir"])
        .args([&data])
        .output_with_timeout(TIMEOUT)?;
    let cluster = context.cluster_at(free_base_port()?, &[], &[])?;
    await_keys(&cluster, 2, 2)?;
    cluster.stop()?;
    let strip = |text: &str| strip_paths(text, context);
    Ok(json!({
        "without consent": strip(&rejection.stderr),
        "recover-with-loss": strip(&recovered),
        "restored": "all there",
    }))
}

/// Waits until every replica of every group has applied the whole log.
fn await_converged(cluster: &Cluster) -> Result<()> {
    wait::until("all replicas to converge", TIMEOUT, || {
        let mut positions: BTreeMap<u32, BTreeSet<(u64, u64)>> = BTreeMap::new();
        for node in 0..3 {
            for group in cluster.status(node)?.groups {
                positions.entry(group.id).or_default().insert((group.applied, group.last_index));
            }
        }
        let has_converged = |found: &BTreeSet<(u64, u64)>| {
            found.len() == 1 && found.iter().all(|(applied, last)| applied == last)
        };
        Ok(positions.values().all(has_converged).then_some(()))
    })
}

/// Swaps two nodes' directories. Both must refuse to start, and recover once swapped back.
pub(super) fn swapped(context: &Context) -> Result<Value> {
    swap(context, "")
}

/// Like [`swapped`], for the log directories only.
pub(super) fn swapped_logs(context: &Context) -> Result<Value> {
    swap(context, "log")
}

fn swap(context: &Context, part: &str) -> Result<Value> {
    let mut cluster = small_cluster(context)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    let [first, second] = [1, 2].map(|node| match part {
        "" => cluster.directory(node),
        part => cluster.directory(node).join(part),
    });
    let moved_aside = context.scratch.join("aside");
    let exchange = || -> Result<()> {
        std::fs::rename(&first, &moved_aside)?;
        std::fs::rename(&second, &first)?;
        Ok(std::fs::rename(&moved_aside, &second)?)
    };
    cluster.kill(1);
    cluster.kill(2);
    exchange()?;
    let rejection = expect_start_failure(context, &mut cluster, 1)?;
    expect_start_failure(context, &mut cluster, 2)?;
    exchange()?;
    for node in [1, 2] {
        cluster.restart(node)?;
    }
    await_keys(&cluster, 1, 1)?;
    cluster.stop()?;
    Ok(json!({ "at the start": rejection, "put back": "all there" }))
}

/// Replaces `directory` with an empty one.
fn wipe(directory: &std::path::Path) -> Result<()> {
    std::fs::remove_dir_all(directory)?;
    Ok(std::fs::create_dir_all(directory)?)
}
