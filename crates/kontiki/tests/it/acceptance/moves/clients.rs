//! Stock cluster clients before, during and after slot migrations: `redis-cli -c`, redis-py's
//! `RedisCluster`, ioredis's `Cluster` and `redis-benchmark --cluster`.

use anyhow::{Context as _, Result, ensure};
use std::time::{Duration, Instant};

use super::load_generators;
use super::shards::{await_migrations, cluster_command};
use crate::acceptance::{Context, Measurements, require_programs, wait};
use crate::support::Cluster;
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;

const RUN_TIMEOUT: Duration = Duration::from_secs(180);

/// Slots to migrate in order to unbalance the cluster.
const UNBALANCING_SLOTS: &str = "0-2047,9000-9999";

#[test]
#[ignore = "nightly"]
fn nightly_cluster_clients_work_during_rebalances() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "node", "npm", "redis-cli", "redis-benchmark"])?;
    let cluster = context.cluster(8)?;
    let ready = Instant::now();
    await_balanced_leaders(&cluster, RUN_TIMEOUT)?;
    let spread = ready.elapsed();
    let ports: Vec<String> = cluster.nodes.iter().map(|node| node.resp_port().to_owned()).collect();
    redis_cli(&ports)?;
    load_generators::run_smoke_tests(&ports)?;
    let before = redis_benchmark(&ports[0])?;

    let mut loads = load_generators::stock(context, &ports)?;
    let mut during = Vec::new();
    let start = Instant::now();
    let length = Duration::from_secs(parameter("SECONDS", context.scaled(10, 1)));
    while during.is_empty() || start.elapsed() < length {
        let node = during.len() % ports.len();
        let move_away = ["move", "--slots", UNBALANCING_SLOTS, "--to", "2"];
        cluster_command(context, &cluster, node, &move_away)?;
        // The rebalance continues in the background while the clients run.
        cluster_command(context, &cluster, node, &["rebalance", "--no-wait"])?;
        during.push(redis_benchmark(&ports[node])?);
        redis_cli(&ports)?;
        await_migrations(context, &cluster, node)?;
        loads.iter_mut().try_for_each(|load| load.check())?;
    }
    let waits: Vec<u64> = loads.into_iter().map(|load| load.stop()).collect::<Result<_>>()?;

    let slots = await_migrations(context, &cluster, 0)?;
    let counts: Vec<u32> = slots.groups.iter().map(|group| group.slots).collect();
    let (max, min) = (counts.iter().max(), counts.iter().min());
    ensure!(max.zip(min).is_some_and(|(max, min)| max - min <= 1), "uneven: {counts:?}");
    redis_cli(&ports)?;
    load_generators::run_smoke_tests(&ports)?;
    let after = redis_benchmark(&ports[1])?;
    cluster.stop()?;
    Ok(Measurements::from_iter([
        ("spread_seconds".to_string(), spread.as_secs_f64().into()),
        ("rebalances".to_string(), during.len().into()),
        ("redis_benchmark_set_before".to_string(), before.into()),
        ("redis_benchmark_set_during".to_string(), during.into()),
        ("redis_benchmark_set_after".to_string(), after.into()),
        ("longest_turn_ms_redis_py_ioredis".to_string(), waits.into()),
    ]))
}

/// Waits until every node reports all nodes as masters of some slots.
fn await_balanced_leaders(cluster: &Cluster, timeout: Duration) -> Result<()> {
    wait::until("leaders on all nodes", timeout, || {
        for node in 0..cluster.nodes.len() {
            let masters = super::shards::masters(&mut cluster.connect(node)?)?;
            if masters.len() < cluster.nodes.len() {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
}

/// Checks that redis-cli follows redirects with `-c`, and needs none without it.
fn redis_cli(ports: &[String]) -> Result<()> {
    for port in ports {
        for mode in [&["-c"][..], &[]] {
            for key in ["a", "b", "c", "foo", "bar"] {
                let run = |args: &[&str]| {
                    Program::new("redis-cli")
                        .args(["-p", port])
                        .args(mode)
                        .args(args)
                        .output_with_timeout(RUN_TIMEOUT)
                };
                let (set, got) = (run(&["SET", key, port])?, run(&["GET", key])?);
                ensure!(set.trim() == "OK" && got.trim() == port, "{mode:?} {key}: {set}, {got}");
            }
        }
    }
    Ok(())
}

/// Returns `SET` throughput across all masters.
fn redis_benchmark(port: &str) -> Result<f64> {
    let requests = parameter("REQUESTS", 20_000).to_string();
    let finished = Program::new("redis-benchmark")
        .args(["-p", port, "--cluster", "-t", "set", "-n", &requests, "-r", "100000", "-q"])
        .run_with_timeout(RUN_TIMEOUT)?;
    let output = format!("{}{}", finished.stdout, finished.stderr);
    ensure!(finished.success && !output.contains("rror"), "redis-benchmark failed:\n{output}");
    ensure!(output.contains("Cluster has 3 master nodes"), "it does not see all nodes:\n{output}");
    // Progress lines overwrite each other; take the last.
    let rate = output.rsplit(['\r', '\n']).find_map(|line| {
        let args = line.strip_prefix("SET: ")?;
        args.strip_suffix(" msec")?.split_once(" requests per second")?.0.parse().ok()
    });
    rate.with_context(|| format!("redis-benchmark gave no rate:\n{output}"))
}
