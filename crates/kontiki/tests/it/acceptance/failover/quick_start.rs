//! Quick start: `cargo run -- up`, a key read from all three nodes, Ctrl-C, and a restart.

use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

use crate::acceptance::free_base_port;
use crate::acceptance::{Context, Measurements, require_programs};
use crate::support::{Cluster, TIMEOUT, http};
use kontiki_testkit::program::Program;

#[test]
#[ignore = "slow"]
fn up_serves_stops_and_restarts() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["redis-cli"])?;
    let base = free_base_port()?;
    let started = Instant::now();
    let cluster = match context.small {
        true => context.cluster_at(base, &[], &[])?,
        false => cargo_run_up(context, base)?,
    };
    let ready = started.elapsed();

    ensure!(redis_cli(base + 1, &["SET", "k", "v"])? == "OK", "SET is not answered with OK");
    expect_everywhere(base)?;
    for node in &cluster.nodes {
        for path in ["/healthz", "/readyz", "/metrics"] {
            expect_http_ok(&node.http, path)?;
        }
    }
    check_second_up_fails(context)?;
    cluster.stop()?;

    let restart = Instant::now();
    let cluster = context.cluster_at(base, &[], &[])?;
    let ready_again = restart.elapsed();
    expect_everywhere(base)?;
    cluster.stop()?;

    let mut measurements = Measurements::new();
    measurements.insert("ready_seconds".into(), ready.as_secs_f64().into());
    measurements.insert("ready_again_seconds".into(), ready_again.as_secs_f64().into());
    Ok(measurements)
}

/// Starts the cluster with the README's command. The binary is already built, so Cargo just execs
/// it.
fn cargo_run_up(context: &Context, base: u16) -> Result<Cluster> {
    let log = context.fresh_log();
    let up = Program::new("cargo")
        .args(["run", "--release", "--quiet", "--locked", "--"])
        .args(context.up_arguments(base))
        .current_dir(&context.root)
        .spawn_logged(&log)?;
    Ok(Cluster::launch(up, &context.scratch)?)
}

fn expect_everywhere(base: u16) -> Result<()> {
    for node in 1..=3 {
        let value = redis_cli(base + node, &["GET", "k"])?;
        ensure!(value == "v", "GET k at node {node} returned {value:?}");
    }
    Ok(())
}

fn expect_http_ok(address: &str, path: &str) -> Result<()> {
    let status = http::get(address, path, TIMEOUT)?.status;
    ensure!(status == 200, "http://{address}{path} returned {status}");
    Ok(())
}

/// Checks that a second `up` on the same directory fails. Two clusters on it would diverge.
fn check_second_up_fails(context: &Context) -> Result<()> {
    let second = Program::new(&context.binary)
        .args(context.up_arguments(free_base_port()?))
        .run_with_timeout(Duration::from_secs(20))?;
    ensure!(!second.success, "a second up on the same directory was not refused");
    ensure!(!second.stderr.trim().is_empty(), "a second up failed without an error message");
    Ok(())
}

fn redis_cli(port: u16, args: &[&str]) -> Result<String> {
    let output = Program::new("redis-cli").args(["-p", &port.to_string()]).args(args).output()?;
    Ok(output.trim().to_string())
}
