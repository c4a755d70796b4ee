//! Cross-group bank transfers with redis-py during SIGKILLs and slot migrations. Every read must
//! see the exact total balance, and no request may hang.

use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use super::shards::{await_migrations, move_to, slots_of};
use crate::acceptance::{Context, Measurements, require_programs, wait};
use crate::support::libraries::redis_py;
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Downtime of a killed node. Longer than any election.
const DOWNTIME: Duration = Duration::from_secs(2);

/// Time between a restart and the next kill.
const STEADY_PERIOD: Duration = Duration::from_secs(2);

#[test]
#[ignore = "slow"]
fn transfers_survive_kills_and_migrations() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3"])?;
    let script = redis_py("transfers").context("redis-py cannot be installed")?;
    let mut cluster = context.any_cluster(3)?;
    let ports = cluster.nodes.iter().map(|node| node.resp_port().to_owned());
    let log = context.scratch.join("transfers");
    let mut transfers = Program::from(script).args(ports).spawn_logged_with_stdin(&log)?;
    let output = || fs::read_to_string(log.with_extension("out")).unwrap_or_default();
    let stderr = || fs::read_to_string(log.with_extension("err")).unwrap_or_default();
    wait::until("the transfers to start", START_TIMEOUT, || {
        let has_started = output().lines().any(|line| line == "begun");
        ensure!(has_started || transfers.is_running(), "the client exited:\n{}", stderr());
        Ok(has_started.then_some(()))
    })?;

    let accounts: Vec<String> = (0..4).map(|number| format!("account:{number}")).collect();
    let slots: BTreeSet<u16> = slots_of(&mut cluster.connect(0)?, &accounts)?;
    let (start, duration) =
        (Instant::now(), Duration::from_secs(parameter("SECONDS", context.scaled(40, 12))));
    let (mut kills, mut moves) = (0, 0);
    while start.elapsed() < duration {
        let node = kills % cluster.nodes.len();
        let witness = (node + 1) % cluster.nodes.len();
        move_to(context, &cluster, witness, &slots, 1 + (moves % 3) as u32)?;
        moves += 1;
        cluster.kill(node);
        kills += 1;
        wait::sleep(DOWNTIME);
        cluster.restart(node)?;
        cluster.await_healthy(witness)?;
        wait::sleep(STEADY_PERIOD);
    }
    transfers.close_stdin();
    let status = transfers.finish(EXIT_TIMEOUT)?;
    ensure!(status.success(), "{}\n{}", output(), stderr());
    await_migrations(context, &cluster, 0)?;
    cluster.stop()?;

    let mut measurements = Measurements::from_iter([
        ("kills".to_string(), kills.into()),
        ("moves".to_string(), moves.into()),
    ]);
    for line in output().lines() {
        if let Some((name, number)) = line.split_once(' ') {
            measurements.insert(name.to_string(), number.parse::<f64>()?.into());
        }
    }
    Ok(measurements)
}
