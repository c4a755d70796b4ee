//! Repeated migration of a workload's slots between two groups, with clients on all nodes. There
//! must be no client errors and no lost or duplicated writes.

use anyhow::{Result, ensure};
use kontiki_testkit::form::parameter;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::shards::{await_migrations, move_to, slots_of};
use crate::acceptance::load::{self, Load};
use crate::acceptance::{Context, Measurements, wait};

/// Workload time before and after the migrations.
const STEADY_PERIOD: Duration = Duration::from_secs(1);

#[test]
#[ignore = "nightly"]
fn nightly_repeated_migrations_lose_nothing() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let cluster = context.cluster(3)?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let slots = slots_of(&mut cluster.connect(0)?, &load::keys())?;
    let load = Load::start(&addresses);
    wait::sleep(STEADY_PERIOD);
    let moves: usize = parameter("MOVES", context.scaled(60, 10));
    let started = Instant::now();
    for at in 0..moves {
        // The first migration gathers all slots in one group; later ones alternate.
        move_to(context, &cluster, at % 3, &slots, 1 + (at % 2) as u32)?;
    }
    let seconds = started.elapsed().as_secs_f64();
    wait::sleep(STEADY_PERIOD);
    let history = load.stop()?;
    let errors = history.errors_at_live_nodes(&[]);
    ensure!(errors.is_empty(), "{} errors, first: {:?}", errors.len(), errors.first());
    history.verify(&mut cluster.connect(1)?)?;
    await_migrations(context, &cluster, 2)?;
    cluster.stop()?;
    Ok(Measurements::from_iter([
        ("moves".to_string(), moves.into()),
        ("slots_each".to_string(), slots.len().into()),
        ("seconds_per_move".to_string(), (seconds / moves as f64).into()),
        ("acknowledged".to_string(), history.acknowledged().into()),
    ]))
}
