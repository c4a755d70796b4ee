//! Multi-Raft overhead: 1,000 idle groups and 256 busy groups.
//!
//! The tests check counters: messages and syncs while all groups are quiescent, and syncs per write
//! under uniform load. CPU time and throughput are only reported.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::{Duration, Instant};

use super::metrics::Scrape;
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;

/// Timeout for quiescence. Bootstrap elects a leader in every group, which is slow on a busy
/// machine.
const QUIESCENCE_TIMEOUT: Duration = Duration::from_secs(60);
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum frame rate of a quiescent node, for any group count. A node sends each peer a heartbeat
/// every 50 ms and its addresses every 500 ms.
const IDLE_FRAMES_PER_SECOND: f64 = 80.0;
const IDLE_BYTES_PER_SECOND: f64 = 10_000.0;
/// Number of measurement attempts, since a machine stall wakes the groups.
const IDLE_ATTEMPTS: usize = 10;

/// Maximum cluster-wide syncs per write. Without group commit, there would be three.
const SYNCS_PER_WRITE: f64 = 1.5;

#[test]
#[ignore = "slow"]
fn idle_groups_quiesce() {
    crate::acceptance::check(idle);
}

/// Starts idle groups and measures the nodes' background activity.
fn idle(context: &Context) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    let groups = context.scaled(1000, 100);
    let context = &subcontext(context, "idle")?;
    let start = Instant::now();
    let mut cluster = context.cluster(groups)?;
    record(&mut measurements, "idle_groups", f64::from(groups));
    record(&mut measurements, "seconds_to_ready", start.elapsed().as_secs_f64());
    await_quiescence(&cluster, groups)?;
    record(&mut measurements, "seconds_to_rest", start.elapsed().as_secs_f64());
    check_idle_counters(&cluster, &mut measurements)?;
    measure_idle_cpu(&cluster, &mut measurements)?;
    cluster.kill(2);
    let start = Instant::now();
    cluster.restart(2)?;
    record(&mut measurements, "restart_seconds_to_listen", start.elapsed().as_secs_f64());
    await_quiescence(&cluster, groups)?;
    record(&mut measurements, "restart_seconds_to_rest", start.elapsed().as_secs_f64());
    cluster.stop()?;
    Ok(measurements)
}

/// Waits until every replica is quiescent, including the controller's.
fn await_quiescence(cluster: &Cluster, groups: u32) -> Result<()> {
    for node in 0..cluster.nodes.len() {
        wait::until("all groups to be quiescent", QUIESCENCE_TIMEOUT, || {
            // A starting node may reject the request; retry.
            let quiescent =
                Scrape::fetch(cluster, node).map_or(0.0, |now| now.get("replicas_quiescent"));
            Ok((quiescent >= f64::from(groups + 1)).then_some(()))
        })?;
    }
    Ok(())
}

fn all_counters(cluster: &Cluster) -> Result<Vec<Scrape>> {
    (0..cluster.nodes.len()).map(|node| Scrape::fetch(cluster, node)).collect()
}

fn measure_idle_cpu(cluster: &Cluster, measurements: &mut Measurements) -> Result<()> {
    let before = all_counters(cluster)?;
    let start = Instant::now();
    wait::sleep(Duration::from_secs(parameter("SECONDS", 1)));
    let after = all_counters(cluster)?;
    let seconds = start.elapsed().as_secs_f64();
    for (node, (before, after)) in before.iter().zip(&after).enumerate() {
        let rate = |name| (after.get(name) - before.get(name)) / seconds;
        let share = rate("process_cpu_seconds_total");
        let node = node + 1;
        measurements.insert(
            format!("node_{node}_idle_cpu_percent"),
            ((share * 10_000.0).round() / 100.0).into(),
        );
        let bytes = after.get("process_resident_memory_bytes");
        measurements.insert(format!("node_{node}_idle_mib"), (bytes / 1_048_576.0).round().into());
    }
    Ok(())
}

/// Checks quiescence by sync and frame counts, which other load on the machine disturbs only
/// briefly.
fn check_idle_counters(cluster: &Cluster, measurements: &mut Measurements) -> Result<()> {
    let mut last = None;
    for _ in 0..IDLE_ATTEMPTS {
        let before = Scrape::fetch(cluster, 0)?;
        let start = Instant::now();
        wait::sleep(Duration::from_secs(1));
        let after = Scrape::fetch(cluster, 0)?;
        let seconds = start.elapsed().as_secs_f64();
        let rate = |name| (after.get(name) - before.get(name)) / seconds;
        let rates = [
            rate("log_fdatasyncs_total"),
            rate("frames_sent_total"),
            rate("frame_bytes_sent_total"),
        ];
        let [syncs, frames, bytes] = *last.insert(rates);
        if syncs == 0.0 && frames < IDLE_FRAMES_PER_SECOND && bytes < IDLE_BYTES_PER_SECOND {
            record(measurements, "idle_frames_per_second", frames);
            record(measurements, "idle_bytes_per_second", bytes);
            return Ok(());
        }
    }
    let [syncs, frames, bytes] = last.unwrap_or_default();
    ensure!(
        false,
        "idle, a node syncs {syncs:.1} times and sends {frames:.0} frames of {bytes:.0} bytes a second"
    );
    Ok(())
}

#[test]
#[ignore = "nightly"]
fn nightly_many_groups_share_the_load() {
    crate::acceptance::check(busy);
}

/// Runs the same uniform workload alternately on clusters with few and with many groups.
fn busy(context: &Context) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    let counts = [4, context.scaled(256, 32)];
    let mut clusters = Vec::new();
    for groups in counts {
        let dir = subcontext(context, &format!("busy-{groups}"))?;
        clusters.push(dir.cluster(groups)?);
    }
    let mut rates = [Vec::new(), Vec::new()];
    let mut cost = 0.0;
    for turn in 0..parameter("ROUNDS", 1_usize) {
        for step in 0..clusters.len() {
            let index = (turn + step) % clusters.len();
            let loaded = load(context, &clusters[index])?;
            rates[index].push(loaded.per_second);
            cost = if index == 1 { loaded.syncs_per_write } else { cost };
        }
    }
    let [few, many] = rates.map(median);
    record(&mut measurements, "writes_per_second_4_groups", few.round());
    record(&mut measurements, &format!("writes_per_second_{}_groups", counts[1]), many.round());
    record(&mut measurements, "throughput_share", many / few);
    record(&mut measurements, "syncs_per_write", cost);
    ensure!(cost < SYNCS_PER_WRITE, "a write to one of {} groups costs {cost:.2} syncs", counts[1]);
    clusters.into_iter().try_for_each(Cluster::stop)?;
    Ok(measurements)
}

struct LoadResult {
    per_second: f64,
    syncs_per_write: f64,
}

/// Writes 128-byte values to all groups from 64 cluster-aware clients.
fn load(context: &Context, cluster: &Cluster) -> Result<LoadResult> {
    let nodes = &cluster.nodes;
    let each = |write: &dyn Fn(&kontiki_testkit::cluster::Node) -> String| {
        nodes.iter().map(write).collect::<Vec<_>>().join(",")
    };
    let output = Program::new(&context.binary)
        .args(["bench", "kv", "--json", "--target", "redis-cluster", "--clients", "64"])
        .args(["--value-bytes", "128", "--read-share", "0"])
        .args(["--seconds", &parameter("SECONDS", 1).to_string()])
        .args(["--addr", &each(&|node| node.resp.clone())])
        .args(["--server-pids", &each(&|node| node.pid.to_string())])
        .args(["--metrics", &each(&|node| format!("http://{}/metrics", node.http))])
        .output_with_timeout(LOAD_TIMEOUT)?;
    let output: Value = serde_json::from_str(&output)
        .with_context(|| format!("unexpected output of bench: {output}"))?;
    ensure!(
        output["errors"] == 0,
        "the benchmark had errors, the first: {}",
        output["first_error"]
    );
    let number =
        |name: &str| output[name].as_f64().with_context(|| format!("the report has no {name}"));
    let per_second = number("ops_per_second")?;
    Ok(LoadResult { per_second, syncs_per_write: number("syncs_per_second")? / per_second })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Returns a context whose scratch directory is the subdirectory `name`.
fn subcontext(context: &Context, name: &str) -> Result<Context> {
    let scratch = context.scratch.join(name);
    std::fs::create_dir_all(&scratch)?;
    Ok(Context { scratch, ..context.clone() })
}

/// Records a measurement, rounded to two decimals.
fn record(measurements: &mut Measurements, name: &str, value: f64) {
    measurements.insert(name.to_owned(), ((value * 100.0).round() / 100.0).into());
}
