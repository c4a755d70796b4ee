//! Stock queue, lock, rate-limiter and counter libraries during a leader SIGKILL.
//!
//! The programs in `tests/clients/apps` fail on a lost acknowledged job, a lock with two holders,
//! an inexact counter, or an operation that hangs.

use anyhow::{Result, ensure};
use std::fs;
use std::time::Duration;

use crate::acceptance::{Context, Measurements, require_programs, wait};
use crate::support::libraries::install_dir;
use crate::support::{Cluster, figure};
use kontiki_testkit::program::Program;

/// Name prefixes of the programs that run concurrently. Larger batches would contend for CPU.
const BATCHES: [&str; 6] =
    ["queue_b", "queue_a,queue_c", "queue_d,queue_h", "queue_r", "lock", "cache,counter,limits"];

/// Startup timeout, including library installation.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Run time of a batch before and after the kill.
const STEADY_PERIOD: Duration = Duration::from_secs(3);
/// Downtime of a killed node. Longer than any election.
const DOWNTIME: Duration = Duration::from_secs(2);

#[test]
#[ignore = "nightly"]
fn nightly_stock_applications_survive_a_killed_leader() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "node", "npm"])?;
    let mut cluster = context.any_cluster(1)?;
    for batch in BATCHES {
        run_batch(context, &mut cluster, batch)?;
    }
    cluster.stop()?;
    Ok(Measurements::new())
}

fn run_batch(context: &Context, cluster: &mut Cluster, batch: &str) -> Result<()> {
    let leader = cluster.leader(0, 1);
    // The first address must survive: some queues lose jobs on a disconnect, with any server.
    let mut nodes: Vec<_> = cluster.resp_addresses();
    nodes.rotate_left(leader + 1);

    let log = context.scratch.join(batch);
    let mut programs = Program::new("python3")
        .args([context.root.join("tests/clients/apps/run.py")])
        .args(["--home"])
        .args([install_dir("client-apps")])
        .args(["--kontiki", "--load", "--wait-max", "30", "--only", batch])
        .args(nodes.iter().map(|node| format!("redis://{node}")))
        .spawn_logged_with_stdin(&log)?;
    let output = || fs::read_to_string(log.with_extension("out")).unwrap_or_default();
    wait::until("the applications to start", START_TIMEOUT, || {
        let has_started = output().lines().any(|line| line == "begun");
        ensure!(has_started || programs.is_running(), "the applications exited:\n{}", output());
        Ok(has_started.then_some(()))
    })?;

    wait::sleep(STEADY_PERIOD);
    cluster.kill(leader);
    wait::sleep(DOWNTIME);
    cluster.restart(leader)?;
    cluster.await_healthy(leader)?;
    wait::sleep(STEADY_PERIOD);

    programs.close_stdin();
    let status = programs.finish(EXIT_TIMEOUT)?;
    ensure!(status.success(), "{batch}:\n{}", output());
    print!("{}", output());
    for rest in output().split("longest wait ").skip(1) {
        figure("longest_wait_ms", rest.split(' ').next().unwrap_or_default());
    }
    Ok(())
}
