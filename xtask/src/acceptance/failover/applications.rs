//! Stock queue, lock, rate-limiter and counter libraries during a leader SIGKILL.
//!
//! The programs in `tests/clients/apps` fail on a lost acknowledged job, a lock with two holders,
//! an inexact counter, or an operation that takes two seconds.

use anyhow::{Result, ensure};
use std::fs;
use std::time::Duration;

use crate::acceptance::cluster::Cluster;
use crate::acceptance::{Context, Figures, needs, wait};
use crate::program::Program;

/// Name prefixes of the programs that run concurrently. Larger batches would contend for CPU.
const BATCHES: [&str; 6] =
    ["queue_b", "queue_a,queue_c", "queue_d,queue_h", "queue_r", "lock", "cache,counter,limits"];

/// Startup timeout, including library installation.
const BEGIN_MAX: Duration = Duration::from_secs(300);
const END_MAX: Duration = Duration::from_secs(120);

/// Run time of a batch before and after the kill.
const QUIET: Duration = Duration::from_secs(3);
/// Downtime of a killed node. Longer than any election.
const AWAY: Duration = Duration::from_secs(2);

pub(super) fn run(context: &Context) -> Result<Figures> {
    needs(&["python3", "node", "npm"])?;
    let mut cluster = Cluster::start(context)?;
    for batch in BATCHES {
        go_on(context, &mut cluster, batch)?;
    }
    cluster.stop()?;
    Ok(Figures::new())
}

fn go_on(context: &Context, cluster: &mut Cluster, batch: &str) -> Result<()> {
    let leader = cluster.leader(0)?;
    // The first address must survive: some queues lose jobs on a disconnect, with any server.
    let mut nodes: Vec<_> = cluster.nodes().iter().map(|node| node.resp).collect();
    nodes.rotate_left(leader + 1);

    let log = context.scratch.join(batch);
    let mut programs = Program::new("python3")
        .args([context.root.join("tests/clients/apps/run.py")])
        .args(["--home"])
        .args([context.scratch.with_file_name("client-apps")])
        .args(["--kontiki", "--load", "--only", batch])
        .args(nodes.iter().map(|node| format!("redis://{node}")))
        .spawn_logged_with_input(&log)?;
    let said = || fs::read_to_string(log.with_extension("out")).unwrap_or_default();
    wait::until("programs to begin", BEGIN_MAX, || {
        let begun = said().lines().any(|line| line == "begun");
        ensure!(begun || programs.is_running(), "the programs ended:\n{}", said());
        Ok(begun.then_some(()))
    })?;

    wait::let_pass(QUIET);
    cluster.kill(leader)?;
    wait::let_pass(AWAY);
    cluster.restart(context, leader)?;
    cluster.await_whole(leader)?;
    wait::let_pass(QUIET);

    programs.close_input();
    let status = programs.wait(END_MAX)?;
    ensure!(status.success(), "{batch}:\n{}", said());
    print!("{}", said());
    Ok(())
}
