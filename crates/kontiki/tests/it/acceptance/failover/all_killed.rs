//! Durability of acknowledged writes when all three nodes and `up` are SIGKILLed at once under
//! load.

use anyhow::Result;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::acceptance::free_base_port;
use crate::acceptance::load::Load;
use crate::acceptance::{Context, Measurements, wait};

const LOAD_PERIOD: Duration = Duration::from_secs(3);

#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_killing_all_nodes() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let base = free_base_port()?;
    let mut cluster = context.cluster_at(base, &["--groups", "1"], &[])?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let load = Load::start(&addresses);
    let mut ready = Vec::new();
    for _ in 0..context.scaled(5, 1) {
        wait::sleep(LOAD_PERIOD);
        cluster.kill_all();
        let started = Instant::now();
        cluster = context.cluster_at(base, &["--groups", "1"], &[])?;
        ready.push(started.elapsed().as_millis() as u64);
    }
    let history = load.stop()?;
    history.verify(&mut cluster.connect(0)?)?;
    cluster.stop()?;
    Ok(Measurements::from_iter([
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("unknown".to_string(), history.unknown().into()),
        ("ready_again_ms".to_string(), ready.into()),
    ]))
}
