//! Bounded disk usage while the same 1,000 keys are overwritten continuously.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::disk_use;
use crate::acceptance::{Context, Measurements, fill_with_noise, wait};

const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 1024;
const KEY_BYTES: usize = 8;
const CLIENTS: usize = 4;
/// Pipeline depth per client.
const BATCH: u64 = 32;
/// Disk usage sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a run may continue to reach its number of writes.
const OVERTIME_SECONDS: u64 = 300;
/// Maximum ratio of late to early disk usage.
const GROWTH_MAX: f64 = 1.1;
/// Tolerance factor for the default log, whose files are so small that a brief disk stall shows.
const SLACK: f64 = 1.5;

/// Log sizes: retention for followers, and segment size.
struct LogSizes {
    keep: u64,
    segment: u64,
}

impl LogSizes {
    /// Returns the workload-independent bound on log size from `docs/reference/limits.md`.
    fn fixed(&self) -> u64 {
        2 * self.keep + 8 * self.segment
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_overwrites_keep_disk_use_flat() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let keep = parameter("LOG_KEEP_MIB", 8_u64) << 20;
    let sizes = LogSizes { keep, segment: keep / 4 };
    let (keep, segment) = (sizes.keep.to_string(), sizes.segment.to_string());
    let flags = ["--log-keep", &keep];
    // A segment must hold the largest allowed entry.
    let environment = [("KONTIKI_SEGMENT_BYTES", &*segment), ("KONTIKI_ENTRY_BYTES_MAX", "1MiB")];
    let cluster = context.cluster_with(&flags, &environment)?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let directories =
        (0..cluster.nodes.len()).map(|node| cluster.directory(node)).collect::<Vec<_>>();
    let writers = Writers::start(&addresses);
    let (start, length) = (Instant::now(), parameter("SECONDS", 8_u64));
    // On a slow machine, the run continues until it has filled the log three times.
    let writes_min = 3 * sizes.fixed() / VALUE_BYTES as u64;
    let mut samples: Vec<(u64, Vec<u64>)> = Vec::new();
    while start.elapsed().as_secs() < length || samples.last().is_none_or(|it| it.0 < writes_min) {
        ensure!(start.elapsed().as_secs() < length + OVERTIME_SECONDS, "the log was never full");
        wait::sleep(SAMPLE_INTERVAL);
        let used = directories.iter().map(|path| used(path)).collect::<Result<_>>()?;
        samples.push((writers.writes.load(Ordering::Relaxed), used));
    }
    let (writes, latest) = writers.stop()?;
    verify(&mut cluster.connect(1)?, &latest)?;
    cluster.stop()?;

    // Discard the first third, during which the log fills.
    let steady = |sample: &&(u64, Vec<u64>)| sample.0 > writes / 3;
    let steady: Vec<&(u64, Vec<u64>)> = samples.iter().filter(steady).collect();
    let (earlier, later) = steady.split_at(steady.len() / 2);
    let peak = |samples: &[&(u64, Vec<u64>)]| {
        samples
            .iter()
            .flat_map(|sample| sample.1.iter().copied())
            .max()
            .context("no disk usage samples")
    };
    let (earlier, later) = (peak(earlier)?, peak(later)?);
    let live = KEYS * (VALUE_BYTES + KEY_BYTES) as u64;
    let written = writes * VALUE_BYTES as u64;
    let slack = parameter("SLACK", SLACK);
    let bound = ((3 * live + sizes.fixed()) as f64 * slack) as u64;
    println!(
        "{writes} writes, {} MB; disk of a node at most {} MB, later {} MB; bound {} MB",
        written >> 20,
        earlier >> 20,
        later >> 20,
        bound >> 20
    );
    ensure!(
        earlier.max(later) <= bound,
        "a node takes {} bytes, bound {bound}",
        later.max(earlier)
    );
    let growth = later as f64 / earlier as f64;
    ensure!(growth <= GROWTH_MAX * slack, "disk use grows: {earlier} bytes, later {later}");
    Ok(Measurements::from_iter([
        ("seconds".to_string(), length.into()),
        ("writes".to_string(), writes.into()),
        ("payload_bytes".to_string(), written.into()),
        ("live_bytes".to_string(), live.into()),
        ("disk_bytes_of_a_node_earlier".to_string(), earlier.into()),
        ("disk_bytes_of_a_node_later".to_string(), later.into()),
        ("bound_bytes".to_string(), bound.into()),
    ]))
}

/// Returns a node's disk usage in bytes, excluding the reserve that it frees on a full disk.
fn used(directory: &Path) -> Result<u64> {
    let used = disk_use::dir_bytes(directory)?;
    // Measure the reserve last: it may just have been created or released.
    let reserve = disk_use::file_bytes(&directory.join("spare-space"))?;
    Ok(used.saturating_sub(reserve))
}

/// Keys with the round of their last write.
type Rounds = Vec<(u64, u64)>;

/// Clients that overwrite disjoint sets of keys.
struct Writers {
    stop: Arc<AtomicBool>,
    writes: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Result<Rounds>>>,
}

impl Writers {
    fn start(nodes: &[SocketAddr]) -> Writers {
        let (stop, writes) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let clients = (0..CLIENTS).map(|client| {
            let (address, stop) = (nodes[client % nodes.len()], Arc::clone(&stop));
            let writes = Arc::clone(&writes);
            std::thread::spawn(move || overwrite(client as u64, address, &stop, &writes))
        });
        let clients = clients.collect();
        Writers { stop, writes, clients }
    }

    /// Stops the clients. Returns the write count and each key's last round.
    fn stop(self) -> Result<(u64, Rounds)> {
        self.stop.store(true, Ordering::Relaxed);
        let mut latest = Vec::new();
        for client in self.clients {
            let joined = client.join().map_err(|_| anyhow::anyhow!("a client panicked"))?;
            latest.extend(joined?);
        }
        Ok((self.writes.load(Ordering::Relaxed), latest))
    }
}

fn overwrite(
    client: u64,
    address: SocketAddr,
    stop: &AtomicBool,
    writes: &AtomicU64,
) -> Result<Rounds> {
    let mut connection = Client::connect(address)?;
    let keys: Vec<u64> = (0..KEYS).filter(|key| key % CLIENTS as u64 == client).collect();
    let mut latest: Rounds = keys.iter().map(|&key| (key, 0)).collect();
    let mut round = 0;
    while !stop.load(Ordering::Relaxed) {
        round += 1;
        for batch in latest.chunks_mut(BATCH as usize) {
            for (key, last) in batch.iter_mut() {
                *last = round;
                connection.queue(&[b"SET", name(*key).as_bytes(), &value(*key, round)]);
            }
            connection.flush()?;
            for (key, _) in batch.iter() {
                let reply = connection.read_reply()?;
                ensure!(reply.is_ok(), "SET of key {key} returned {reply:?}");
            }
            writes.fetch_add(batch.len() as u64, Ordering::Relaxed);
        }
    }
    Ok(latest)
}

fn verify(client: &mut Client, latest: &[(u64, u64)]) -> Result<()> {
    ensure!(latest.len() as u64 == KEYS, "{} keys", latest.len());
    for &(key, round) in latest {
        let reply = client.call(&["GET", &name(key)])?;
        ensure!(
            reply == Reply::Bulk(value(key, round)),
            "key {key} lacks the value of round {round}"
        );
    }
    Ok(())
}

fn name(key: u64) -> String {
    format!("key-{key:04}")
}

fn value(key: u64, round: u64) -> Vec<u8> {
    let mut value = Vec::with_capacity(VALUE_BYTES);
    fill_with_noise(&mut value, VALUE_BYTES, key << 40 | round);
    value
}
