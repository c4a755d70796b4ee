//! Large slot migration under load.
//!
//! A quarter of the slots, filled with data, migrates back and forth until there are enough
//! cutovers to measure their latency. The workload's counters and strings must be exact, and no
//! client may see an error.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use super::mixed::{self, Mixed};
use super::shards::{await_migrations, cluster_command_with_timeout, slots_of};
use crate::acceptance::load::Load;
use crate::acceptance::metrics::{Histogram, max_gauge};
use crate::acceptance::{Context, Measurements, fill_with_noise, wait};
use crate::support::Cluster;

const MIGRATED_SLOTS: &str = "0-4095";
const LAST_MIGRATED_SLOT: u16 = 4095;

/// Size of a filler value.
const VALUE_BYTES: usize = 4096;
/// Pipeline depth of the fill.
const BATCH: usize = 64;

/// Size above which a slot range is split.
const RANGE_BYTES_MAX: u64 = 64 << 20;

/// Data size in a small run. Exceeds the memtable, so that there are SSTables to reclaim.
const BYTES_SMALL: usize = 40 << 20;
/// Data size in a full run. Exceeds two ranges, so that the migration must be split.
const BYTES_FULL: usize = 160 << 20;
/// Deleted bytes that an LSM tree may retain, on top of an eighth of its size.
const RETAINED_BYTES: u64 = 4 << 20;
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(180);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);

#[test]
#[ignore = "nightly"]
fn nightly_large_migration_under_load_is_exact() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let cluster = context.cluster(3)?;
    let bytes = parameter("BYTES", context.scaled(BYTES_FULL, BYTES_SMALL));
    let tags = tags(&mut cluster.connect(0)?)?;
    let start = Instant::now();
    fill(&mut cluster.connect(0)?, &tags, bytes / VALUE_BYTES)?;
    println!("{} MiB filled in {:.1} s", bytes >> 20, start.elapsed().as_secs_f64());
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let load = Load::start(&addresses);
    let mixed = Mixed::start(&addresses, &tags);

    let disk_usage = DiskUsage::measure(&cluster, bytes as u64)?;
    let before = Histogram::fetch(&cluster, "move_freeze")?;
    let syncs = Histogram::fetch(&cluster, "log_sync")?;
    let wanted: u64 = parameter("CUTOVERS", 1);
    let mut seconds = Vec::new();
    let mut reclaimed = None;
    let mut largest = 0;
    let mut to = 2;
    loop {
        let started = Instant::now();
        let args = ["move", "--slots", MIGRATED_SLOTS, "--to", &to.to_string()];
        cluster_command_with_timeout(context, &cluster, to % 3, &args, MIGRATION_TIMEOUT)?;
        seconds.push((started.elapsed().as_secs_f64() * 10.0).round() / 10.0);
        largest = largest.max(max_gauge(&cluster, "move_sent_bytes")?);
        if reclaimed.is_none() {
            reclaimed = Some(disk_usage.await_reclaimed(&cluster)?);
        }
        let cutovers = Histogram::fetch(&cluster, "move_freeze")?.since(&before);
        println!(
            "move to {to}: {:?} s; cutovers in ms: {}",
            seconds.last(),
            cutovers.format_buckets()
        );
        if cutovers.count() >= wanted {
            break;
        }
        to = 3 - to;
    }
    let (history, mixed) = (load.stop()?, mixed.stop()?);
    let cutovers = Histogram::fetch(&cluster, "move_freeze")?.since(&before);
    let syncs = Histogram::fetch(&cluster, "log_sync")?.since(&syncs);
    await_migrations(context, &cluster, 0)?;
    let errors = history.errors_at_live_nodes(&[]);
    ensure!(errors.is_empty(), "{} errors, first: {:?}", errors.len(), errors.first());
    history.verify(&mut cluster.connect(1)?)?;
    let turns = mixed::verify(&mut cluster.connect(2)?, &mixed)?;
    verify_fill(&mut cluster.connect(1)?, &tags, bytes / VALUE_BYTES)?;
    cluster.stop()?;
    let p99 = cutovers.quantile_ms(0.99).context("the p99 cutover exceeds the largest bucket")?;
    // Allow for row keys and headers, and for resending concurrent writes.
    ensure!(largest < RANGE_BYTES_MAX + RANGE_BYTES_MAX / 4, "a range of {largest} bytes");
    let reclaim = reclaimed.context("a move")?;
    Ok(Measurements::from_iter([
        ("bytes".to_string(), bytes.into()),
        ("seconds_of_each_move".to_string(), seconds.into()),
        ("freezes".to_string(), cutovers.count().into()),
        ("freezes_by_ms".to_string(), cutovers.format_buckets().into()),
        ("freeze_p50_within_ms".to_string(), cutovers.quantile_ms(0.5).into()),
        ("freeze_p99_within_ms".to_string(), p99.into()),
        ("log_sync_p99_within_ms".to_string(), syncs.quantile_ms(0.99).into()),
        ("largest_range_bytes_sent".to_string(), largest.into()),
        ("source_state_mib_before".to_string(), (reclaim.before >> 20).into()),
        ("source_state_mib_after".to_string(), (reclaim.after >> 20).into()),
        ("source_state_given_back_s".to_string(), reclaim.seconds.into()),
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("mixed_turns".to_string(), turns.into()),
        ("moved".to_string(), mixed.iter().map(|stats| stats.moved).sum::<u64>().into()),
        ("tryagain".to_string(), mixed.iter().map(|stats| stats.try_again).sum::<u64>().into()),
    ]))
}

/// Disk usage of the source group (group 1), summed over all nodes.
struct DiskUsage {
    before: u64,
}

struct Reclaimed {
    before: u64,
    after: u64,
    seconds: f64,
}

impl DiskUsage {
    /// Measures disk usage once the replicas have flushed at least half of the data to SSTables.
    fn measure(cluster: &Cluster, filled: u64) -> Result<DiskUsage> {
        let before = wait::until("the data to be flushed to SSTables", FLUSH_TIMEOUT, || {
            let now = DiskUsage::now(cluster)?;
            Ok((now > filled / 2 * 3).then_some(now))
        });
        Ok(DiskUsage { before: before.with_context(|| format!("{:?}", DiskUsage::now(cluster)))? })
    }

    fn now(cluster: &Cluster) -> Result<u64> {
        let mut bytes = 0;
        for node in 0..cluster.nodes.len() {
            for tree in std::fs::read_dir(cluster.directory(node).join("state"))? {
                let tree = tree?;
                if tree.file_name().to_string_lossy().starts_with("g1.") {
                    bytes += dir_bytes(&tree.path());
                }
            }
        }
        Ok(bytes)
    }

    /// Waits until most of the space is reclaimed.
    fn await_reclaimed(&self, cluster: &Cluster) -> Result<Reclaimed> {
        let start = Instant::now();
        let before = self.before;
        let most = before / 8 + (3 * RETAINED_BYTES);
        let after = wait::until("the source to reclaim its disk space", RECLAIM_TIMEOUT, || {
            let now = DiskUsage::now(cluster)?;
            Ok((now <= most).then_some(now))
        })
        .with_context(|| format!("of {before} bytes {:?} are left", DiskUsage::now(cluster)))?;
        let seconds = (start.elapsed().as_secs_f64() * 10.0).round() / 10.0;
        println!(
            "source disk usage: {} MiB before, {} after {seconds} s",
            before >> 20,
            after >> 20
        );
        Ok(Reclaimed { before, after, seconds })
    }
}

/// Sums the file sizes under `path`, tolerating concurrent creation and deletion.
fn dir_bytes(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else {
        return std::fs::metadata(path).map_or(0, |file| file.len());
    };
    entries.filter_map(|entry| Some(dir_bytes(&entry.ok()?.path()))).sum()
}

/// Returns hash tags that map to the migrating slots.
fn tags(client: &mut Client) -> Result<Vec<String>> {
    let candidates: Vec<String> = (0..2000).map(|number| format!("{{{number}}}")).collect();
    let mut tags = Vec::new();
    for tag in candidates {
        let slots = slots_of(client, std::slice::from_ref(&tag))?;
        if slots.first().is_some_and(|slot| *slot <= LAST_MIGRATED_SLOT) {
            tags.push(tag);
        }
    }
    ensure!(tags.len() > mixed::CLIENTS, "too few tags");
    Ok(tags)
}

fn fill_key(tags: &[String], number: usize) -> String {
    format!("fill:{}:{number}", tags[number % tags.len()])
}

fn fill_value(number: usize) -> Vec<u8> {
    let mut value = format!("{number:08}").into_bytes();
    // Use incompressible data, so that the transfer size is realistic.
    fill_with_noise(&mut value, VALUE_BYTES, number as u64);
    value
}

fn fill(client: &mut Client, tags: &[String], count: usize) -> Result<()> {
    for first in (0..count).step_by(BATCH) {
        let batch = first..count.min(first + BATCH);
        for number in batch.clone() {
            client.queue(&[b"SET", fill_key(tags, number).as_bytes(), &fill_value(number)]);
        }
        client.flush()?;
        for number in batch {
            let reply = client.read_reply()?;
            ensure!(reply.is_ok(), "SET of value {number} returned {reply:?}");
        }
    }
    Ok(())
}

/// Verifies an evenly spaced sample of the filler values.
fn verify_fill(client: &mut Client, tags: &[String], count: usize) -> Result<()> {
    for number in (0..count).step_by(97) {
        let reply = client.call(&["GET", &fill_key(tags, number)])?;
        ensure!(reply == Reply::Bulk(fill_value(number)), "value {number} is wrong");
    }
    Ok(())
}
