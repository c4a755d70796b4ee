//! Per-group client latency during slot migrations and leader kills.
//!
//! Clients of the surviving nodes must see no errors. The latencies are only reported.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;
use kontiki_testkit::resp::{Client, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::shards::{await_migrations, slots_of};
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;

const GROUPS: [u32; 3] = [1, 2, 3];
/// The migrating slot ranges: the end of group 2 and the start of group 3.
const MIGRATED_RANGES: [(u16, u16); 2] = [(10_668, 10_922), (10_923, 11_178)];
/// Number and size of the values in the migrating slots.
const VALUES: usize = 2_000;
const VALUE_BYTES: usize = 4_096;

/// Time from a kill to the restart, and from the restart to the next kill.
const DOWNTIME: Duration = Duration::from_millis(1500);
const UPTIME: Duration = Duration::from_millis(3500);
/// Delay between connection attempts.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(20);
/// Time without a leader change after which leadership counts as stable.
const STABLE_PERIOD: Duration = Duration::from_millis(300);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The timing of a successful operation.
struct Timing {
    invoked_at: Instant,
    completed_at: Instant,
}

/// The successes and errors of a client that uses one group through one node.
struct Probe {
    group: u32,
    node: usize,
    timings: Vec<Timing>,
    errors: Vec<(Instant, String)>,
}

/// A node outage, and the groups that the node led.
struct Kill {
    node: usize,
    led: BTreeSet<u32>,
    from: Instant,
    to: Instant,
}

#[test]
#[ignore = "nightly"]
fn nightly_kills_during_migrations_cause_no_error_elsewhere() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut cluster = context.cluster(3)?;
    let keys = keys(&mut cluster.connect(0)?)?;
    fill(&mut cluster.connect(0)?)?;
    let addresses: Vec<SocketAddr> = cluster.resp_addresses();
    let period = Duration::from_secs(parameter("SECONDS", 2));
    let kills = parameter("KILLS", context.scaled(3, 1));

    let probes = Probes::start(&addresses, &keys);
    wait::sleep(period);
    let quiet = probes.stop()?;

    let probes = Probes::start(&addresses, &keys);
    let migrator = Migrator::start(context, &cluster);
    wait::sleep(period);
    migrator.stop()?;
    let moving = probes.stop()?;
    await_migrations(context, &cluster, 0)?;

    let probes = Probes::start(&addresses, &keys);
    let kills_only = kill_in_turn(&mut cluster, context.scaled(kills, 0))?;
    let killed = probes.stop()?;

    let probes = Probes::start(&addresses, &keys);
    let migrator = Migrator::start(context, &cluster);
    let with_moves = kill_in_turn(&mut cluster, kills)?;
    let moves = migrator.stop()?;
    let both = probes.stop()?;
    await_migrations(context, &cluster, 0)?;
    cluster.stop()?;

    let mut times = Vec::new();
    for (name, found, kills) in
        [("kills", &killed, &kills_only), ("kills_and_moves", &both, &with_moves)]
    {
        let (unaffected, gaps, errors) = classify(found, kills);
        ensure!(errors.is_empty(), "{name}: {} errors, first {:?}", errors.len(), errors.first());
        times.push((name, unaffected, gaps));
    }
    let p999 = |latencies: &[Duration]| quantile(latencies, 0.999).as_secs_f64() * 1e3;
    let all = |found: &[Probe]| -> Vec<Duration> {
        found
            .iter()
            .flat_map(|probe| &probe.timings)
            .map(|timings| timings.completed_at - timings.invoked_at)
            .collect()
    };
    let (base, with) = (p999(&all(&quiet)), p999(&all(&moving)));
    let mut measurements = Measurements::from_iter([
        ("p999_ms_quiet".to_string(), round(base)),
        ("p999_ms_moves".to_string(), round(with)),
        ("moves_meanwhile".to_string(), moves.into()),
    ]);
    for (name, unaffected, gaps) in &times {
        let millis = |gap: &Duration| gap.as_millis() as u64;
        measurements.insert(format!("p999_ms_leader_kept_{name}"), round(p999(unaffected)));
        measurements.insert(format!("gap_median_ms_{name}"), millis(&quantile(gaps, 0.5)).into());
        measurements.insert(format!("gap_most_ms_{name}"), millis(&quantile(gaps, 1.0)).into());
        measurements.insert(format!("gaps_{name}"), gaps.len().into());
    }
    measurements
        .insert("p999_ratio_to_quiet".to_string(), round(with.max(p999(&times[1].1)) / base));
    Ok(measurements)
}

fn round(millis: f64) -> serde_json::Value {
    ((millis * 100.0).round() / 100.0).into()
}

/// Returns the quantile `share` of `durations`.
fn quantile(durations: &[Duration], quantile: f64) -> Duration {
    let mut sorted = durations.to_vec();
    sorted.sort_unstable();
    let at = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted.get(at.saturating_sub(1)).copied().unwrap_or_default()
}

/// Returns one key per group, outside the migrating slots.
fn keys(client: &mut Client) -> Result<BTreeMap<u32, String>> {
    let mut keys = BTreeMap::new();
    for number in 0.. {
        let key = format!("count:{number}");
        let slot = slots_of(client, std::slice::from_ref(&key))?.first().copied();
        let slot = slot.context("a slot")?;
        let moves = MIGRATED_RANGES.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        // At bootstrap, each group owns a third of the slots, in group order.
        let group = 1 + u32::from(slot) * 3 / 16_384;
        if !moves {
            keys.entry(group).or_insert(key);
        }
        if keys.len() == GROUPS.len() {
            break;
        }
    }
    Ok(keys)
}

/// Writes data into the migrating slots.
fn fill(client: &mut Client) -> Result<()> {
    let value = "v".repeat(VALUE_BYTES);
    let mut filled = 0;
    for number in 0.. {
        let key = format!("fill:{number}");
        let slot = slots_of(client, std::slice::from_ref(&key))?.first().copied();
        let slot = slot.context("a slot")?;
        if MIGRATED_RANGES.iter().any(|(first, last)| (*first..=*last).contains(&slot)) {
            ensure!(client.call(&["SET", &key, &value])?.is_ok(), "SET {key}");
            filled += 1;
        }
        if filled == VALUES {
            break;
        }
    }
    Ok(())
}

/// Latency probes: one closed-loop client per group and node.
struct Probes {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Probe>>,
}

impl Probes {
    fn start(nodes: &[SocketAddr], keys: &BTreeMap<u32, String>) -> Probes {
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        for (node, address) in nodes.iter().copied().enumerate() {
            for (group, key) in keys {
                let (group, key, stop) = (*group, key.clone(), Arc::clone(&stop));
                clients.push(std::thread::spawn(move || {
                    let mut probe = Probe { group, node, timings: Vec::new(), errors: Vec::new() };
                    let mut connection = None;
                    while !stop.load(Ordering::Relaxed) {
                        probe.step(address, &key, &mut connection);
                    }
                    probe
                }));
            }
        }
        Probes { stop, clients }
    }

    fn stop(self) -> Result<Vec<Probe>> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |client: JoinHandle<Probe>| {
            client.join().map_err(|_| anyhow::anyhow!("a client panicked"))
        };
        self.clients.into_iter().map(join).collect()
    }
}

impl Probe {
    fn step(&mut self, address: SocketAddr, key: &str, connection: &mut Option<Client>) {
        let Some(client) = connection else {
            match Client::connect(address) {
                Ok(client) => *connection = Some(client),
                Err(_) => wait::sleep(RECONNECT_BACKOFF),
            }
            return;
        };
        let invoked_at = Instant::now();
        match client.call(&["INCR", key]) {
            Ok(Reply::Integer(_)) => {
                self.timings.push(Timing { invoked_at, completed_at: Instant::now() })
            }
            Ok(other) => self.errors.push((invoked_at, format!("{other:?}"))),
            Err(error) => {
                *connection = None;
                self.errors.push((invoked_at, error.to_string()));
            }
        }
    }

    /// Returns the longest gap between successes that overlaps the outage.
    fn gap(&self, kill: &Kill) -> Option<Duration> {
        let pairs =
            self.timings.windows(2).map(|pair| (pair[0].completed_at, pair[1].completed_at));
        let overlapping =
            pairs.filter(|(earlier, later)| *later >= kill.from && *earlier <= kill.to);
        overlapping.map(|(earlier, later)| later - earlier).max()
    }
}

/// Kills and restarts the nodes in turn, recording the groups that each led.
fn kill_in_turn(cluster: &mut Cluster, kills: usize) -> Result<Vec<Kill>> {
    let mut done = Vec::new();
    for at in 0..kills {
        let node = at % cluster.nodes.len();
        let witness = (node + 1) % cluster.nodes.len();
        let mut before = None;
        let led = wait::until("stable leaders in all groups", LEADER_TIMEOUT, || {
            let Ok(status) = cluster.status(witness) else { return Ok(None) };
            let leaders: Option<Vec<u64>> =
                status.groups.iter().map(|group| group.leader).collect();
            // Leadership may still be moving to its preferred node.
            let is_stable = leaders.is_some() && leaders == before;
            before = leaders;
            if !is_stable {
                wait::sleep(STABLE_PERIOD);
                return Ok(None);
            }
            let id = cluster.nodes[node].id;
            let led = status.groups.iter().filter(|group| group.leader == Some(id));
            Ok(Some(led.map(|group| group.id).collect::<BTreeSet<u32>>()))
        })?;
        let from = Instant::now();
        cluster.kill(node);
        wait::sleep(DOWNTIME);
        cluster.restart(node)?;
        let to = Instant::now();
        wait::sleep(UPTIME);
        done.push(Kill { node, led, from, to });
    }
    Ok(done)
}

/// Returns the latencies of groups that kept their leader, the gaps of groups that lost it, and the
/// errors. Only clients of surviving nodes count.
fn classify(probes: &[Probe], kills: &[Kill]) -> (Vec<Duration>, Vec<Duration>, Vec<String>) {
    let (mut unaffected, mut gaps, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for kill in kills {
        let others = probes.iter().filter(|probe| probe.node != kill.node);
        for probe in others.clone().filter(|probe| !kill.led.contains(&probe.group)) {
            let during = |timings: &&Timing| {
                timings.completed_at >= kill.from && timings.invoked_at <= kill.to
            };
            let during = probe.timings.iter().filter(during);
            unaffected.extend(during.map(|timings| timings.completed_at - timings.invoked_at));
        }
        for group in kill.led.iter().filter(|group| **group > 0) {
            let in_group = others.clone().filter(|probe| probe.group == *group);
            let probes: Vec<Duration> = in_group.filter_map(|probe| probe.gap(kill)).collect();
            println!("node {} killed: group {group} waited {probes:?}", kill.node + 1);
            gaps.extend(probes);
        }
        for probe in others {
            let during = |(at, _): &&(Instant, String)| *at >= kill.from && *at <= kill.to;
            errors.extend(probe.errors.iter().filter(during).map(|(_, error)| error.clone()));
        }
    }
    (unaffected, gaps, errors)
}

/// A background thread that repeatedly swaps two slot ranges between two groups.
struct Migrator {
    stop: Arc<AtomicBool>,
    work: JoinHandle<u32>,
}

impl Migrator {
    fn start(context: &Context, cluster: &Cluster) -> Migrator {
        let stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&stop);
        let binary = context.binary.clone();
        let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.grpc.clone()).collect();
        let work = std::thread::spawn(move || {
            let mut done = 0;
            for turn in 0usize.. {
                if stop_flag.load(Ordering::Relaxed) {
                    break;
                }
                for (at, (first, last)) in MIGRATED_RANGES.iter().enumerate() {
                    let to = GROUPS[1 + (turn + at + 1) % 2].to_string();
                    let output = Program::new(&binary)
                        .args(["cluster", "move", "--slots", &format!("{first}-{last}")])
                        .args(["--to", &to, "--timeout", "10", "--addr"])
                        .args([addresses[turn % addresses.len()].to_string()])
                        .output_with_timeout(Duration::from_secs(60));
                    // The command fails if its node was just killed.
                    done += u32::from(output.is_ok());
                }
            }
            done
        });
        Migrator { stop, work }
    }

    fn stop(self) -> Result<u32> {
        self.stop.store(true, Ordering::Relaxed);
        let done =
            self.work.join().map_err(|_| anyhow::anyhow!("the migration thread panicked"))?;
        ensure!(done > 0, "no migration completed during the measurement");
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_quantiles() {
        let millis: Vec<Duration> = (1..=1000).rev().map(Duration::from_millis).collect();
        assert_eq!(quantile(&millis, 0.999), Duration::from_millis(999));
        assert_eq!(quantile(&millis, 0.5), Duration::from_millis(500));
        assert_eq!(quantile(&millis, 1.0), Duration::from_millis(1000));
        assert_eq!(quantile(&[], 0.5), Duration::ZERO);
    }

    #[test]
    fn kill_affects_only_groups_that_lost_leader() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let probe = |group: u32, times: &[(u64, u64)]| Probe {
            group,
            node: 1,
            timings: times
                .iter()
                .map(|(invoked_at, completed_at)| Timing {
                    invoked_at: at(*invoked_at),
                    completed_at: at(*completed_at),
                })
                .collect(),
            errors: vec![(at(5), "early".into()), (at(150), "in time".into())],
        };
        let probes = [probe(1, &[(0, 2), (90, 95), (95, 400)]), probe(2, &[(100, 103)])];
        let kill = Kill { node: 0, led: [0, 1].into(), from: at(96), to: at(500) };
        let (unaffected, gaps, errors) = classify(&probes, &[kill]);
        assert_eq!(unaffected, [Duration::from_millis(3)]);
        assert_eq!(gaps, [Duration::from_millis(305)]);
        assert_eq!(errors, ["in time", "in time"]);
        let own = Kill { node: 1, led: [1].into(), from: at(0), to: at(500) };
        assert!(classify(&probes, &[own]).1.is_empty());
    }
}
