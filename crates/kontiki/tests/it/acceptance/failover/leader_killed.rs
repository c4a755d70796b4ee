//! Leader failover under load: ten SIGKILLs and one 5 s SIGSTOP. Clients of the other nodes may see
//! a pause, but no errors.

use anyhow::{Result, ensure};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::acceptance::load::{Load, Outage};
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;

/// Fault-free time before and after each fault.
const STEADY_PERIOD: Duration = Duration::from_millis(1_500);
/// Downtime of a killed node. Longer than any election.
const DOWNTIME: Duration = Duration::from_secs(2);
const SUSPENSION: Duration = Duration::from_secs(5);

#[test]
#[ignore = "slow"]
fn leader_failover_causes_no_error_or_loss() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut cluster = context.cluster(1)?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let load = Load::start(&addresses);
    let mut kills = Vec::new();
    for _ in 0..context.scaled(10, 3) {
        wait::sleep(STEADY_PERIOD);
        kills.push(kill_leader(&mut cluster)?);
    }
    wait::sleep(STEADY_PERIOD);
    let stop = stop_leader(&cluster)?;
    wait::sleep(STEADY_PERIOD);

    let history = load.stop()?;
    history.verify(&mut cluster.connect(0)?)?;
    cluster.stop()?;

    let outages: Vec<Outage> = kills.iter().chain([&stop]).copied().collect();
    let errors = history.errors_at_live_nodes(&outages);
    ensure!(errors.is_empty(), "{} errors at live nodes, the first: {}", errors.len(), errors[0]);

    let gaps = |of: &[Outage]| -> (Vec<u64>, Vec<u64>) {
        of.iter()
            .map(|outage| history.gap(outage))
            .map(|(all, worst)| (all.as_millis() as u64, worst.as_millis() as u64))
            .unzip()
    };
    let (all, worst) = gaps(&kills);
    let (stop_all, stop_worst) = gaps(&[stop]);
    let median = median(&all);
    Ok(Measurements::from_iter([
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("unknown".to_string(), history.unknown().into()),
        ("gap_median_ms".to_string(), median.into()),
        ("gaps_ms".to_string(), all.into()),
        ("gaps_of_one_client_ms".to_string(), worst.into()),
        ("gap_stopped_ms".to_string(), stop_all.into()),
        ("gap_stopped_of_one_client_ms".to_string(), stop_worst.into()),
    ]))
}

fn kill_leader(cluster: &mut Cluster) -> Result<Outage> {
    let node = cluster.leader(0, 1);
    let from = Instant::now();
    cluster.kill(node);
    wait::sleep(DOWNTIME);
    cluster.restart(node)?;
    let to = Instant::now();
    cluster.await_healthy(node)?;
    Ok(Outage { node, from, to })
}

fn stop_leader(cluster: &Cluster) -> Result<Outage> {
    let node = cluster.leader(0, 1);
    let from = Instant::now();
    cluster.freeze(node);
    wait::sleep(SUSPENSION);
    cluster.thaw(node);
    let to = Instant::now();
    cluster.await_healthy(node)?;
    Ok(Outage { node, from, to })
}

fn median(values: &[u64]) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0,
        even if even % 2 == 0 => (sorted[middle - 1] + sorted[middle]) / 2,
        _ => sorted[middle],
    }
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn median_averages_middle_pair() {
        assert_eq!(median(&[400, 100, 300, 200]), 250);
        assert_eq!(median(&[3, 1, 2]), 2);
        assert_eq!(median(&[]), 0);
    }
}
