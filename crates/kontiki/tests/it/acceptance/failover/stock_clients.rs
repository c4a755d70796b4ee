//! Compatibility with unmodified redis-py (using `HELLO 3`), ioredis and redis-benchmark.
//!
//! The programs in `tests/clients/` make their own assertions and exit with 0 on success.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements, require_programs};
use crate::support::libraries::{ioredis, redis_py};
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;

const RUN_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "slow"]
fn stock_clients_work_unchanged() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "node", "npm", "redis-benchmark"])?;
    let cluster = context.cluster(1)?;
    let ports: Vec<String> = cluster.nodes.iter().map(|node| node.resp_port().to_owned()).collect();
    for script in [redis_py("client"), ioredis("client")] {
        let script = Program::from(script.context("the library cannot be installed")?);
        print!("{}", script.args(&ports).output_with_timeout(RUN_TIMEOUT)?);
    }

    let mut measurements = Measurements::new();
    for (node, port) in ports.iter().enumerate() {
        for (test, rate) in redis_benchmark(port)? {
            measurements
                .insert(format!("redis_benchmark_{test}_at_node_{}", node + 1), rate.into());
        }
    }
    cluster.stop()?;
    Ok(measurements)
}

/// Runs redis-benchmark and returns each test's requests per second.
fn redis_benchmark(port: &str) -> Result<Vec<(String, f64)>> {
    let requests = parameter("REQUESTS", 2000).to_string();
    let finished = Program::new("redis-benchmark")
        .args(["-p", port, "-t", "ping,set,get,incr,mset", "-n", &requests, "--csv"])
        .run_with_timeout(RUN_TIMEOUT)?;
    let output = format!("{}{}", finished.stdout, finished.stderr);
    ensure!(finished.success, "redis-benchmark failed:\n{output}");
    ensure!(
        !output.contains("rror") && !output.contains("WARN"),
        "redis-benchmark reported errors:\n{output}"
    );
    let rates = rates(&finished.stdout);
    // PING is measured twice, inline and as bulk.
    ensure!(rates.len() == 6, "redis-benchmark measured {} tests of 6:\n{output}", rates.len());
    Ok(rates)
}

/// Parses a header line followed by rows such as `"SET","123456.78","0.2",…`.
fn rates(csv: &str) -> Vec<(String, f64)> {
    let rows = csv.lines().filter_map(|line| {
        let mut cells = line.split(',').map(|cell| cell.trim_matches('"'));
        let test = cells.next()?;
        // Normalize names such as `MSET (10 keys)` and `PING_INLINE`.
        let test = test.split(' ').next()?.to_lowercase();
        Some((test, cells.next()?.parse().ok()?))
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::rates;

    #[test]
    fn parses_benchmark_csv() {
        let csv = "\"test\",\"rps\",\"avg_latency_ms\"\n\"SET\",\"10.5\",\"1\"\n\"MSET (10 keys)\",\"7\",\"1\"\n";
        assert_eq!(rates(csv), [("set".to_string(), 10.5), ("mset".to_string(), 7.0)]);
    }
}
