//! Snapshot catch-up under load.
//!
//! A follower stays down until the leader has compacted the entries it needs, then catches up by
//! snapshot while writes continue. The transfer must resume after each of three SIGKILLs, and
//! survive a leader change.

use anyhow::{Context as _, Result, anyhow, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::acceptance::dataset::{Dataset, fill, key, value};
use crate::acceptance::metrics::Scrape;
use crate::acceptance::moves::shards::cluster_command_with_timeout;
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;

const VALUE_BYTES: usize = 1024;
/// Number of clients writing during catch-up, and their pipeline depth.
const WRITERS: usize = 4;
const BATCH: usize = 16;
const INTERRUPTIONS: u64 = 3;
/// Percentage of the data transferred between interruptions.
const STEP_PERCENT: u64 = 15;
/// Maximum received bytes that a kill may lose: one partial block. Bytes that arrive after the last
/// poll only raise the resume offset.
const BLOCK_BYTES: u64 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "slow"]
fn follower_catches_up_by_an_interrupted_snapshot() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let data = Dataset { keys: parameter("KEYS", 12_000), value_bytes: VALUE_BYTES };
    let bytes = data.keys * VALUE_BYTES as u64;
    let setting = |name, default: &str| parameter(name, default.to_owned());
    let (keep, segment) = (setting("LOG_KEEP", "1MiB"), setting("SEGMENT_BYTES", "2MiB"));
    let (chunk, rate) =
        (setting("SNAPSHOT_CHUNK_BYTES", "256KiB"), setting("SNAPSHOT_RATE", "8MiB"));
    let environment = [
        ("KONTIKI_SEGMENT_BYTES", &*segment),
        ("KONTIKI_ENTRY_BYTES_MAX", "1MiB"),
        ("KONTIKI_SNAPSHOT_CHUNK_BYTES", &*chunk),
        // Throttle the transfer so that it can be interrupted midway.
        ("KONTIKI_SNAPSHOT_RATE", &*rate),
        ("KONTIKI_LOG_LEVEL", "info"),
    ];
    let mut cluster = context.cluster_with(&["--log-keep", &keep], &environment)?;
    let leader = cluster.leader(0, 1);
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(lagging);
    let follower_index = last_index(&cluster, leader)?;
    let alive = [leader, other].map(|node| cluster.nodes[node].resp_address());
    fill(&alive, data)?;
    wait::until("log compaction past the follower's index", TIMEOUT, || {
        let first = Scrape::fetch(&cluster, leader)?.get("raft_first_index{group=\"1\"}");
        Ok((first > follower_index).then_some(()))
    })?;

    let writers = Writers::start(&alive, data);
    let window = Duration::from_secs(parameter("SECONDS", 1));
    let two_node_rate = writers.rate_over(window)?;
    let (start, before) = (Instant::now(), writers.count());
    cluster.restart(lagging)?;
    let mut resumed = Vec::new();
    for round in 1..=INTERRUPTIONS {
        let received_bytes =
            await_snapshot_bytes(&cluster, lagging, bytes * round * STEP_PERCENT / 100)?;
        cluster.kill(lagging);
        cluster.restart(lagging)?;
        let resume_offset = wait::until("the transfer to resume", TIMEOUT, || {
            // The node may not be listening yet.
            let Ok(metrics) = Scrape::fetch(&cluster, lagging) else { return Ok(None) };
            let resume_offset = metrics.get("snapshot_bytes_resumed_total") as u64;
            let restarted =
                resume_offset == 0 && metrics.get("snapshot_bytes_received_total") > 0.0;
            ensure!(!restarted, "the transfer restarted after {received_bytes} bytes");
            Ok((resume_offset > 0).then_some(resume_offset))
        })?;
        ensure!(
            resume_offset + BLOCK_BYTES >= received_bytes,
            "resumed at {resume_offset} after receiving {received_bytes} bytes"
        );
        println!("interrupted after {received_bytes} bytes, resumed at {resume_offset}");
        resumed.push(resume_offset);
    }
    // Wait for progress beyond the last resume offset.
    let received_bytes =
        await_snapshot_bytes(&cluster, lagging, bytes * (INTERRUPTIONS + 1) * STEP_PERCENT / 100)?;
    let transfer_rate = (writers.count() - before) as f64 / start.elapsed().as_secs_f64();

    let id = cluster.nodes[other].id.to_string();
    cluster_command_with_timeout(context, &cluster, leader, &["transfer", "--to", &id], TIMEOUT)?;
    // Include the concurrent writes, so that the goal is past every snapshot started so far.
    let target_index = last_index(&cluster, leader)?;
    await_applied(&cluster, lagging, target_index)?;
    let seconds = start.elapsed().as_secs_f64();
    let received = Scrape::fetch(&cluster, lagging)?.get("snapshot_bytes_received_total") as u64;
    // Baseline: all three nodes replicate every write.
    let three_node_rate = writers.rate_over(window)?;
    let latest = writers.stop()?;
    await_applied(&cluster, lagging, last_index(&cluster, other)?)?;
    println!(
        "writes/s: {two_node_rate:.0} of two nodes, {transfer_rate:.0} during the transfer, {three_node_rate:.0} of all three; \
         caught up after {seconds:.1} s"
    );
    let id = cluster.nodes[lagging].id.to_string();
    cluster_command_with_timeout(context, &cluster, other, &["transfer", "--to", &id], TIMEOUT)?;
    wait::until("the node that caught up to lead", TIMEOUT, || {
        Ok((cluster.leader(lagging, 1) == lagging).then_some(()))
    })?;
    verify(&mut cluster.connect(lagging)?, data, &latest)?;
    cluster.stop()?;
    let rate = transfer_rate / three_node_rate;
    Ok(Measurements::from_iter([
        ("payload_bytes".to_string(), bytes.into()),
        ("taken_up_at_bytes".to_string(), resumed.into()),
        ("arrived_before_the_change_of_leader".to_string(), received_bytes.into()),
        ("arrived_in_the_last_life".to_string(), received.into()),
        ("seconds_to_catch_up".to_string(), seconds.into()),
        ("writes_per_second_of_two".to_string(), two_node_rate.into()),
        ("writes_per_second_during".to_string(), transfer_rate.into()),
        ("writes_per_second_of_three".to_string(), three_node_rate.into()),
        ("rate_during".to_string(), rate.into()),
    ]))
}

fn last_index(cluster: &Cluster, node: usize) -> Result<f64> {
    Ok(Scrape::fetch(cluster, node)?.get("raft_last_index{group=\"1\"}"))
}

fn await_applied(cluster: &Cluster, node: usize, index: f64) -> Result<()> {
    wait::until("the follower to have caught up", TIMEOUT, || {
        let applied = Scrape::fetch(cluster, node)?.get("raft_applied_index{group=\"1\"}");
        Ok((applied >= index).then_some(()))
    })
}

/// Waits until the node has at least `bytes` of a snapshot, and returns the actual count.
fn await_snapshot_bytes(cluster: &Cluster, node: usize, bytes: u64) -> Result<u64> {
    wait::until("a part of the snapshot to arrive", TIMEOUT, || {
        let Ok(metrics) = Scrape::fetch(cluster, node) else { return Ok(None) };
        let received_bytes = metrics.get("snapshot_bytes_received_total")
            + metrics.get("snapshot_bytes_resumed_total");
        Ok((received_bytes as u64 >= bytes).then_some(received_bytes as u64))
    })
}

/// Keys with the round of their last overwrite. Absent keys still have their initial value.
type Rounds = Vec<(u64, u64)>;

/// Clients that overwrite disjoint sets of keys.
struct Writers {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Result<Rounds>>>,
}

impl Writers {
    fn start(nodes: &[SocketAddr], data: Dataset) -> Writers {
        let (stop, count) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let clients = (0..WRITERS).map(|client| {
            let (address, stop) = (nodes[client % nodes.len()], Arc::clone(&stop));
            let count = Arc::clone(&count);
            std::thread::spawn(move || overwrite(client as u64, address, data, &stop, &count))
        });
        let clients = clients.collect();
        Writers { stop, count, clients }
    }

    /// Returns the number of writes so far.
    fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Measures writes per second over the next `time`.
    fn rate_over(&self, time: Duration) -> Result<f64> {
        let (start, before) = (Instant::now(), self.count());
        wait::sleep(time);
        let rate = (self.count() - before) as f64 / start.elapsed().as_secs_f64();
        let has_exited = self.clients.iter().any(JoinHandle::is_finished);
        ensure!(rate > 0.0 && !has_exited, "a writer exited, or no write completed");
        Ok(rate)
    }

    fn stop(mut self) -> Result<Rounds> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for client in self.clients.drain(..) {
            all.extend(client.join().map_err(|_| anyhow!("a writer panicked"))??);
        }
        Ok(all)
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn overwrite(
    client: u64,
    address: SocketAddr,
    data: Dataset,
    stop: &AtomicBool,
    count: &AtomicU64,
) -> Result<Rounds> {
    let mut connection = Client::connect(address)?;
    let keys = (client..data.keys).step_by(WRITERS).take(1000);
    let mut latest: Rounds = keys.map(|number| (number, 0)).collect();
    for round in 1.. {
        for batch in latest.chunks_mut(BATCH) {
            if stop.load(Ordering::Relaxed) {
                return Ok(latest);
            }
            for (number, last) in batch.iter_mut() {
                *last = round;
                let (key, value) = (key(*number), value_at_round(*number, round));
                connection.queue(&[b"SET", key.as_bytes(), &value]);
            }
            connection.flush()?;
            for (number, _) in batch.iter() {
                let reply = connection.read_reply().context("a writer's reply")?;
                ensure!(reply.is_ok(), "SET of key {number} returned {reply:?}");
            }
            count.fetch_add(batch.len() as u64, Ordering::Relaxed);
        }
    }
    Ok(latest)
}

/// Returns a key's value in `round`. Round 0 is the initial fill.
fn value_at_round(number: u64, round: u64) -> Vec<u8> {
    match round {
        0 => value(number, VALUE_BYTES),
        round => value(number << 32 | round, VALUE_BYTES),
    }
}

/// Verifies all overwritten keys and a sample of the rest.
fn verify(client: &mut Client, data: Dataset, latest: &Rounds) -> Result<()> {
    let overwritten: std::collections::BTreeMap<u64, u64> = latest.iter().copied().collect();
    let samples = (0..data.keys).step_by((data.keys / 2000).max(1) as usize);
    let rest = samples.filter(|number| !overwritten.contains_key(number)).map(|number| (number, 0));
    let all: Vec<(u64, u64)> = latest.iter().copied().chain(rest).collect();
    for batch in all.chunks(BATCH) {
        for (number, _) in batch {
            client.queue(&[b"GET", key(*number).as_bytes()]);
        }
        client.flush()?;
        for &(number, round) in batch {
            let found = client.read_reply()?;
            ensure!(
                found == Reply::Bulk(value_at_round(number, round)),
                "key {number} lacks the value of round {round}"
            );
        }
    }
    Ok(())
}
