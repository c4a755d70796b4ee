//! Compatibility with unmodified redis-py (using `HELLO 3`), ioredis and redis-benchmark.
//!
//! The programs in `tests/clients/` make their own assertions and exit with 0 on success.

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::acceptance::cluster::Cluster;
use crate::acceptance::{Context, Measurements, require_programs};
use crate::program::Program;

const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "node", "npm", "redis-benchmark"])?;
    let python = redis_py(context)?;
    let node = ioredis(context)?.join("client.js");

    let cluster = Cluster::start(context)?;
    let ports: Vec<String> =
        cluster.nodes().iter().map(|node| node.resp.port().to_string()).collect();
    let scripts = context.root.join("tests/clients");
    let output = Program::new(&python)
        .args([scripts.join("redis-py/client.py")])
        .args(&ports)
        .output_with_timeout(RUN_TIMEOUT)?;
    print!("{output}");
    let output =
        Program::new("node").args([&node]).args(&ports).output_with_timeout(RUN_TIMEOUT)?;
    print!("{output}");

    let mut measurements = Measurements::new();
    for (node, port) in ports.iter().enumerate() {
        for (test, rate) in redis_benchmark(context, port)? {
            measurements
                .insert(format!("redis_benchmark_{test}_at_node_{}", node + 1), rate.into());
        }
    }
    cluster.stop()?;
    Ok(measurements)
}

/// Installs the pinned redis-py in a virtual environment, and returns its interpreter.
pub fn redis_py(context: &Context) -> Result<PathBuf> {
    let home = install_dir(context, "python");
    let python = home.join("bin/python");
    if !python.exists() {
        Program::new("python3")
            .args(["-m", "venv"])
            .args([&home])
            .output_with_timeout(INSTALL_TIMEOUT)?;
    }
    let requirements = context.root.join("tests/clients/redis-py/requirements.txt");
    Program::new(&python)
        .args(["-m", "pip", "install", "--quiet", "--requirement"])
        .args([&requirements])
        .output_with_timeout(INSTALL_TIMEOUT)?;
    Ok(python)
}

/// Installs the pinned packages and the test scripts outside the source tree, and returns their
/// directory.
pub fn ioredis(context: &Context) -> Result<PathBuf> {
    let home = install_dir(context, "ioredis");
    std::fs::create_dir_all(&home)?;
    for file in ["package.json", "package-lock.json", "client.js", "cluster.js"] {
        let from = context.root.join("tests/clients/ioredis").join(file);
        std::fs::copy(&from, home.join(file)).with_context(|| from.display().to_string())?;
    }
    Program::new("npm")
        .args(["ci", "--silent"])
        .current_dir(&home)
        .output_with_timeout(INSTALL_TIMEOUT)?;
    Ok(home)
}

/// Returns a client's install directory. It is next to the scratch directories and persists across
/// runs.
fn install_dir(context: &Context, name: &str) -> PathBuf {
    context.scratch.parent().unwrap_or(Path::new(".")).join(format!("client-{name}"))
}

/// Runs redis-benchmark and returns each test's requests per second.
fn redis_benchmark(context: &Context, port: &str) -> Result<Vec<(String, f64)>> {
    let requests = context.scaled("100000", "10000");
    let finished = Program::new("redis-benchmark")
        .args(["-p", port, "-t", "ping,set,get,incr,mset", "-n", requests, "--csv"])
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
