//! Full disk on all nodes. Each node gets a small tmpfs, which an unrelated file then fills.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::resp::Reply;
use serde_json::{Value, json};
use std::io::Write as _;

use super::{TIMEOUT, await_keys, key, value, write_keys};
use crate::acceptance::moves::shards::cluster_command_with_timeout;
use crate::acceptance::{Context, wait};
use crate::support::Cluster;
use kontiki_testkit::root::Mount;

const DISK_MIB: u64 = 160;
/// Write sizes for the filler file: large pieces first, then single pages until none is free.
const PIECE: usize = 1 << 20;
const PAGE: usize = 4096;

pub(super) fn run(context: &Context) -> Result<Value> {
    let mount = |id| Mount::tmpfs(&context.scratch.join(format!("data/node-{id}")), DISK_MIB);
    let Some(mounts) = (1..=3).map(mount).collect::<Option<Vec<_>>>() else {
        return Ok(json!("skipped"));
    };
    let flags = ["--groups", "1", "--log-keep", "256KiB", "--memory", "3MiB"];
    let mut cluster = context.cluster_with(&flags, &super::SMALL_SEGMENTS)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    for path in mounts.iter().map(Mount::path) {
        fill(&path.join("filler"))?;
    }
    let error = wait::until("a write to be rejected", TIMEOUT, || {
        match cluster.connect(0)?.call(&["SET", &key(0), &value(0, 2)])? {
            Reply::Error(text) => Ok(Some(text)),
            _ => Ok(None),
        }
    })?;
    // Acknowledged writes must stay readable, whatever the outcome of the last writes.
    let mut client = cluster.connect(1)?;
    for at in 1..super::KEYS {
        let reply = client.call(&["GET", &key(at)])?;
        ensure!(reply == Reply::Bulk(value(at, 1).into_bytes()), "GET {} while full", key(at));
    }
    let leader = cluster.leader(1, 1);
    let next = cluster.nodes[(leader + 1) % 3].id.to_string();
    // The disks are found full one after another. Until all are, a sick node may not take over.
    wait::until("the transfer", TIMEOUT, || {
        let transfer = ["transfer", "--to", &next];
        match cluster_command_with_timeout(context, &cluster, leader, &transfer, TIMEOUT) {
            Err(error) if format!("{error:#}").contains(" is sick") => Ok(None),
            result => result.map(Some),
        }
    })?;
    cluster.kill(leader);
    cluster.leader((leader + 1) % 3, 1);
    await_reads(&cluster, (leader + 1) % 3)?;
    for path in mounts.iter().map(Mount::path) {
        std::fs::remove_file(path.join("filler"))?;
    }
    // The two surviving nodes must accept writes again without intervention.
    let client = (leader + 1) % 3;
    wait::until("writes to succeed again", TIMEOUT, || {
        let written = cluster.connect(client).and_then(|mut client| write_keys(&mut client, 3));
        Ok(written.ok())
    })?;
    cluster.restart(leader)?;
    await_keys(&cluster, leader, 3)?;
    cluster.stop()?;
    Ok(json!({
        "SET": error,
        "GET": "answered",
        "elections": "leadership handed over, and taken over after a kill",
        "after space returned": "written again without a restart",
    }))
}

fn await_reads(cluster: &Cluster, node: usize) -> Result<()> {
    wait::until("reads while full", TIMEOUT, || {
        let Ok(mut client) = cluster.connect(node) else { return Ok(None) };
        let reply = client.call(&["GET", &key(1)]);
        Ok(reply.ok().filter(|reply| *reply == Reply::Bulk(value(1, 1).into_bytes())).map(drop))
    })
}

fn fill(path: &std::path::Path) -> Result<()> {
    let mut file = std::fs::File::create(path).context("the filler")?;
    for size in [PIECE, PAGE] {
        let piece = vec![1; size];
        while file.write_all(&piece).is_ok() {}
    }
    Ok(())
}
