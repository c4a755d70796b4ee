//! A data set much larger than memory.
//!
//! The data must load and be readable, and each node must stay within its memory setting. A second
//! test puts each node in a memory cgroup, which also limits the page cache.
//!
//! Read throughput is only reported. A benchmark run measures it again after compaction has
//! finished and a minute of reads has warmed the page cache. Machine performance can drift during
//! the long load, so reads of all keys are interleaved with reads of a small in-memory subset.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::procfs;
use kontiki_testkit::root::Cgroup;
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::acceptance::metrics::Scrape;
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;
use kontiki_testkit::program::Program;

const FEW_KEYS: u64 = 10_000;
/// Maximum peak RSS relative to the memory setting.
const RSS_FACTOR_MAX: f64 = 1.25;
/// Cgroup limit relative to the memory setting: 640 MiB for 512 MiB.
const CGROUP_FACTOR: f64 = 1.25;
const TIMEOUT: Duration = Duration::from_secs(80 * 60);
/// Idle time after which compaction counts as finished. Nodes wait ten seconds before their final
/// compactions.
const COMPACTION_IDLE_TIME: Duration = Duration::from_secs(15);
/// Maximum CPU time that an idle cluster uses between two polls, which are a second apart.
const IDLE_CPU_SECONDS_MAX: f64 = 0.2;

#[test]
#[ignore = "slow"]
fn data_larger_than_memory_is_served() {
    crate::acceptance::check(|context| run(context, "with all of the page cache", &[]));
}

#[test]
#[ignore = "nightly"]
fn nightly_data_larger_than_cgroup_limit_is_served() {
    crate::acceptance::check(|context| {
        let limit = (memory_setting() as f64 * CGROUP_FACTOR) as u64;
        match (0..3).map(|_| Cgroup::new(limit)).collect::<Option<Vec<_>>>() {
            Some(cgroups) => {
                run(context, &format!("in a cgroup of {} MiB a node", limit >> 20), &cgroups)
            }
            None => Ok(Measurements::new()),
        }
    });
}

fn memory_setting() -> u64 {
    parameter("MEMORY_MIB", 128_u64) << 20
}

/// Returns the value size. Keys are 16 bytes.
fn value_bytes(context: &Context) -> u64 {
    parameter("VALUE_BYTES", context.scaled(1024, 128))
}

/// Returns the duration of one read measurement.
fn read_seconds() -> f64 {
    parameter("SECONDS", 0.3)
}

fn run(context: &Context, name: &str, cgroups: &[Cgroup]) -> Result<Measurements> {
    let keys: u64 = parameter("KEYS", context.scaled(250_000, 60_000));
    let memory = memory_setting();
    let results = measure(context, keys, memory, cgroups)?;
    check_memory(&results, memory)?;
    Ok(Measurements::from_iter([
        ("keys".to_string(), keys.into()),
        ("payload_bytes".to_string(), (keys * value_bytes(context)).into()),
        ("memory_setting_bytes".to_string(), memory.into()),
        ("share".to_string(), results["share"].clone()),
        (name.to_string(), results),
    ]))
}

fn check_memory(part: &Value, memory: u64) -> Result<()> {
    let peaks = part["peak_rss_bytes"].as_array().into_iter().flatten();
    let peak = peaks.filter_map(Value::as_u64).max().unwrap_or_default();
    ensure!(
        peak as f64 <= memory as f64 * RSS_FACTOR_MAX,
        "a node took {} MiB where {} MiB are set",
        peak >> 20,
        memory >> 20
    );
    Ok(())
}

fn measure(context: &Context, keys: u64, memory: u64, cgroups: &[Cgroup]) -> Result<Value> {
    let setting = memory.to_string();
    let cluster = context.cluster_with(&["--groups", "3", "--memory", &setting], &[])?;
    for (cgroup, node) in cgroups.iter().zip(&cluster.nodes) {
        cgroup.attach(node.pid)?;
    }
    let bench = Bench::new(context, &cluster);
    let few_keys = FEW_KEYS.min(keys);
    let fill_seconds = |keys: u64| -> Result<f64> {
        let start = Instant::now();
        bench.run(&PIPELINED, keys, &["--warm-up", "0", "--ops", "1"])?;
        Ok(start.elapsed().as_secs_f64())
    };
    fill_seconds(few_keys)?;
    let baseline = bench.reads(&UNPIPELINED, few_keys)?;
    let loaded = fill_seconds(keys)?;
    println!("{keys} keys written in {loaded:.0} s");
    let after_load = bench.reads(&UNPIPELINED, keys)?;
    let compaction_seconds =
        if parameter("AWAIT_COMPACTION", false) { await_compaction(&cluster)? } else { 0.0 };
    bench.reads_for(4.0 * read_seconds(), &UNPIPELINED, keys)?;
    let (few, many) = bench.interleaved(&UNPIPELINED, few_keys, keys)?;
    let (few_pipelined, many_pipelined) = bench.interleaved(&PIPELINED, few_keys, keys)?;
    let mut peaks = Vec::new();
    for node in &cluster.nodes {
        peaks.push(
            procfs::peak_rss_bytes(node.pid)
                .with_context(|| format!("node {} is gone", node.id))?,
        );
    }
    cluster.stop()?;
    let (share, share_pipelined) = (many / few, many_pipelined / few_pipelined);
    let peak = peaks.iter().copied().max().unwrap_or_default();
    println!(
        "{keys} keys: {many:.0} random reads/s, {share:.2} of {few:.0} with few keys, which were {baseline:.0} \
         before loading; right after it {after_load:.0}, compaction finished after {compaction_seconds:.0} s; many at a time \
         {many_pipelined:.0}, {share_pipelined:.2} of {few_pipelined:.0}; peak memory of a node {} MiB",
        peak >> 20
    );
    Ok(json!({
        "reads_per_second_of_few_keys": few,
        "reads_per_second_of_few_keys_before_loading": baseline,
        "reads_per_second_right_after_loading": after_load,
        "reads_per_second": many,
        "share": share,
        "pipelined_reads_per_second_of_few_keys": few_pipelined,
        "pipelined_reads_per_second": many_pipelined,
        "pipelined_share": share_pipelined,
        "seconds_to_load": loaded,
        "seconds_until_merges_ended": compaction_seconds,
        "peak_rss_bytes": peaks,
    }))
}

/// Benchmark flags for the client count and pipeline depth.
type Clients = [&'static str; 4];
const UNPIPELINED: Clients = ["--clients", "64", "--pipeline", "1"];
const PIPELINED: Clients = ["--clients", "16", "--pipeline", "16"];

struct Bench<'a> {
    context: &'a Context,
    addresses: String,
    seed: Cell<u64>,
}

impl<'a> Bench<'a> {
    fn new(context: &'a Context, cluster: &Cluster) -> Self {
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
        Self { context, addresses: addresses.join(","), seed: Cell::new(1) }
    }

    /// Calls [`Bench::reads_for`] with the standard measurement time.
    fn reads(&self, clients: &Clients, keys: u64) -> Result<f64> {
        self.reads_for(read_seconds(), clients, keys)
    }

    /// Measures random reads of existing keys. Each call uses a new seed, so most keys are cold.
    fn reads_for(&self, seconds: f64, clients: &Clients, keys: u64) -> Result<f64> {
        let warm_up = format!("{:.1}", read_seconds() / 3.0);
        let seed = self.seed.replace(self.seed.get() + 1).to_string();
        let times = ["--warm-up", &warm_up, "--seconds", &seconds.to_string()];
        self.run(clients, keys, &[&["--no-fill", "--seed", &seed], &times[..]].concat())
    }

    /// Returns the mean read throughput for `few` and `many` keys, measured alternately.
    fn interleaved(&self, clients: &Clients, few: u64, many: u64) -> Result<(f64, f64)> {
        let (mut few_total, mut many_total) = (0.0, 0.0);
        let rounds: u32 = parameter("ROUNDS", 1);
        for _ in 0..rounds {
            few_total += self.reads(clients, few)?;
            many_total += self.reads(clients, many)?;
        }
        Ok((few_total / f64::from(rounds), many_total / f64::from(rounds)))
    }

    fn run(&self, clients: &Clients, keys: u64, more: &[&str]) -> Result<f64> {
        let output = Program::new(&self.context.binary)
            .args(["bench", "kv", "--json", "--read-share", "1", "--addr", &self.addresses])
            .args([
                "--keys",
                &keys.to_string(),
                "--value-bytes",
                &value_bytes(self.context).to_string(),
            ])
            .args(*clients)
            .args(more)
            .output_with_timeout(TIMEOUT)?;
        let report: Value = serde_json::from_str(&output)
            .with_context(|| format!("unexpected output of kontiki bench kv: {output}"))?;
        ensure!(report["errors"] == 0, "reads failed: {}", report["first_error"]);
        report["ops_per_second"].as_f64().context("a rate")
    }
}

/// Waits for compaction to finish on all nodes, and returns its duration in seconds.
fn await_compaction(cluster: &Cluster) -> Result<f64> {
    let start = Instant::now();
    let (mut before, mut last) = ((0.0, 0.0), start);
    wait::until("compaction to finish", TIMEOUT, || {
        let (mut compactions, mut cpu_seconds) = (0.0, 0.0);
        for node in 0..cluster.nodes.len() {
            let scrape = Scrape::fetch(cluster, node)?;
            compactions += scrape.get("state_compactions_total");
            cpu_seconds += scrape.get("process_cpu_seconds_total");
        }
        // A compaction is counted only when it ends, and may take longer than the idle time.
        if compactions != before.0 || cpu_seconds - before.1 > IDLE_CPU_SECONDS_MAX {
            last = Instant::now();
        }
        before = (compactions, cpu_seconds);
        wait::sleep(Duration::from_secs(1));
        Ok((last.elapsed() >= COMPACTION_IDLE_TIME).then_some(()))
    })?;
    Ok((last - start).as_secs_f64())
}
