//! Crashes at every stage of a slot migration.
//!
//! Two groups swap slots under load. At each stage, the test SIGKILLs the source leader, the target
//! leader, the controller leader or all nodes. Migrations must resume or abort on their own, no
//! write may be lost or duplicated, and every slot must end up served.
//!
//! `KONTIKI_MOVE_STOPS` (docs/internals/sharding.md) names a directory of failpoints. A file there
//! names a stage to pause at, and a node that reaches the stage creates a marker file next to it.

use anyhow::{Context as _, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::shards::{self, await_migrations, cluster_command, slots_of, text};
use crate::acceptance::free_base_port;
use crate::acceptance::load::{self, Load, Outage};
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::program::Program;

/// Timeout for reaching a stage. That takes a few milliseconds unless the first attempt fails.
const STAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for leader election and leader placement.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for automatic leader placement before transferring leadership explicitly.
const AUTO_BALANCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The groups that swap slots.
const PAIR: [u32; 2] = [2, 3];
/// The desired leader's node index for the controller and each group of the pair.
const DESIRED_LEADERS: [(u32, usize); 3] = [(0, 0), (PAIR[0], 1), (PAIR[1], 2)];

/// A crash point in a migration.
struct CrashPoint {
    /// The stages to pause at. The kill happens at the last.
    stages: &'static [&'static str],
    /// Whether to cancel the migration at the first of these stages.
    is_cancelled: bool,
}

const fn at(stages: &'static [&'static str]) -> CrashPoint {
    CrashPoint { stages, is_cancelled: false }
}

const fn cancelled(stages: &'static [&'static str]) -> CrashPoint {
    CrashPoint { stages, is_cancelled: true }
}

/// Every stage of a migration.
const CRASH_POINTS: [CrashPoint; 14] = [
    at(&["source-planned"]),
    at(&["source-opened"]),
    at(&["source-copying"]),
    at(&["source-following"]),
    at(&["source-frozen"]),
    at(&["source-complete"]),
    at(&["source-committed"]),
    // Also pause the source leader, which would otherwise have notified the target already.
    at(&["source-committed", "target-committed"]),
    at(&["target-activated"]),
    at(&["source-dropped"]),
    cancelled(&["source-frozen", "source-aborted"]),
    cancelled(&["source-frozen", "target-aborted"]),
    cancelled(&["source-frozen", "source-undone"]),
    cancelled(&["source-frozen", "target-undone"]),
];

/// The group whose leader is killed, or all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Victim {
    Source,
    Target,
    Controller,
    All,
}

const VICTIMS: [Victim; 4] = [Victim::Source, Victim::Target, Victim::Controller, Victim::All];

/// The subset for CI, as indexes into `CRASH_POINTS` with their victims.
const SMALL_CASES: [(usize, Victim); 3] =
    [(4, Victim::Source), (7, Victim::Target), (5, Victim::All)];

#[test]
#[ignore = "slow"]
fn migrations_survive_kills_at_every_stage() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut fixture = Fixture::open(context)?;
    let load = Load::start(&fixture.addresses);
    let all = CRASH_POINTS.iter().flat_map(|point| VICTIMS.map(|victim| (point, victim)));
    let few = || SMALL_CASES.iter().map(|(index, victim)| (&CRASH_POINTS[*index], *victim));
    let chosen: Vec<_> = if context.small { few().collect() } else { all.collect() };
    let mut outcomes: BTreeMap<&str, u32> = BTreeMap::new();
    let mut outages = Vec::new();
    for (point, victim) in &chosen {
        let name = point.stages[point.stages.len() - 1];
        let (outcome, outage) = fixture
            .run_case(point, *victim)
            .with_context(|| format!("{name}, killed: {victim:?}"))?;
        println!("{name}, killed: {victim:?}: {outcome}");
        *outcomes.entry(outcome).or_default() += 1;
        outages.extend(outage);
    }
    let history = load.stop()?;
    let quiet = await_migrations(context, &fixture.cluster, 0)?;
    ensure!(quiet.groups.iter().map(|group| group.slots).sum::<u32>() == 16_384, "slots missing");
    history.verify(&mut fixture.cluster.connect(1)?)?;
    fixture.cluster.stop()?;
    let mut measurements = Measurements::from_iter([
        ("kills".to_string(), chosen.len().into()),
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("unknown".to_string(), history.unknown().into()),
        ("longest_gap_ms".to_string(), longest_gap_ms(&history, &outages).into()),
    ]);
    measurements.extend(
        outcomes.into_iter().map(|(outcome, count)| (format!("moves_{outcome}"), count.into())),
    );
    Ok(measurements)
}

/// Returns the longest gap in milliseconds around any kill, for clients of surviving nodes.
fn longest_gap_ms(history: &load::History, outages: &[Outage]) -> u64 {
    let gaps = outages.iter().map(|outage| history.gap(outage).0);
    gaps.max().unwrap_or_default().as_millis() as u64
}

/// A cluster with migration failpoints, and the two slot sets to swap.
struct Fixture<'a> {
    context: &'a Context,
    cluster: Cluster,
    base: u16,
    failpoints: PathBuf,
    addresses: Vec<SocketAddr>,
    halves: [BTreeSet<u16>; 2],
}

impl Fixture<'_> {
    fn open(context: &Context) -> Result<Fixture<'_>> {
        let base = free_base_port()?;
        let failpoints = context.scratch.join("stops");
        std::fs::create_dir_all(&failpoints)?;
        let cluster = start(context, base, &failpoints)?;
        let addresses = cluster.resp_addresses();
        let all = slots_of(&mut cluster.connect(0)?, &load::keys())?;
        let middle = all.iter().nth(all.len() / 2).copied().unwrap_or_default();
        let (low, high) = all.iter().copied().partition(|slot| *slot < middle);
        let fixture =
            Fixture { context, cluster, base, failpoints, addresses, halves: [low, high] };
        for (half, group) in fixture.halves.iter().zip(PAIR) {
            shards::move_to(context, &fixture.cluster, 0, half, group)?;
        }
        Ok(fixture)
    }

    /// Swaps the slot sets, kills the victim at the given stage, and waits for the migrations to
    /// end.
    fn run_case(
        &mut self,
        point: &CrashPoint,
        victim: Victim,
    ) -> Result<(&'static str, Option<Outage>)> {
        self.balance_leaders()?;
        let before = shards::slots(self.context, &self.cluster, 0)?;
        let owners = self
            .halves
            .each_ref()
            .map(|half| half.first().and_then(|slot| before.owner(*slot)).unwrap_or_default());
        let other = |group: u32| if group == PAIR[0] { PAIR[1] } else { PAIR[0] };
        for stage in point.stages {
            std::fs::write(self.failpoints.join(stage), [])?;
        }
        let from = Instant::now();
        let operator = if point.is_cancelled {
            Some(self.start_and_cancel(point.stages[0], other(owners[0]))?)
        } else {
            // Migrate in both directions at once, unless an earlier abort left both sets in one
            // group.
            for (half, owner) in self.halves.iter().zip(owners) {
                let (slots, to) = (text(half), other(owner).to_string());
                let args = ["move", "--no-wait", "--slots", &slots, "--to", &to];
                cluster_command(self.context, &self.cluster, 0, &args)?;
                // A failpoint pauses all of a node's migrations. If both leaders paused as sources,
                // neither would reach a later stage as a target.
                if let [_, .., last] = point.stages {
                    self.await_stage(last)?;
                }
            }
            None
        };
        let paused = self.await_stage(point.stages[point.stages.len() - 1])?;
        let victims = self.victims(point, victim, paused)?;
        let outage = match victims[..] {
            [node] => {
                self.cluster.kill(node);
                self.clear_failpoints()?;
                self.await_leaders((node + 1) % 3, node)?;
                self.cluster.restart(node)?;
                Some(Outage { node, from, to: Instant::now() })
            }
            _ => {
                self.restart_all()?;
                None
            }
        };
        // The CLI has seen either the migration's end or the kill.
        drop(operator);
        let after = await_migrations(self.context, &self.cluster, 0)?;
        let first = self.halves[0].first().and_then(|slot| after.owner(*slot)).unwrap_or_default();
        let one_owner = self.halves[0].iter().all(|slot| after.owner(*slot) == Some(first));
        ensure!(one_owner, "the slot set has more than one owner");
        let outcome = if first == owners[0] { "given_up" } else { "carried_out" };
        Ok((outcome, outage))
    }

    /// Starts migrating the first slot set, and cancels the migration at stage `held`.
    fn start_and_cancel(&self, stage: &str, to: u32) -> Result<Process> {
        let slots = text(&self.halves[0]);
        let address = self.cluster.nodes[0].grpc.clone();
        let operator = Program::new(&self.context.binary)
            .args(["cluster", "move", "--slots", &slots, "--to", &to.to_string()])
            .args(["--addr", &address, "--timeout", "30"])
            .spawn_logged(&self.context.scratch.join("operator"))?;
        self.await_stage(stage)?;
        operator.try_signal("INT")?;
        wait::until("a cancelled move", STAGE_TIMEOUT, || {
            let now = shards::slots(self.context, &self.cluster, 0)?;
            let is_cancelled = |found: &serde_json::Value| found["phase"] == "cancelled";
            Ok(now.moves.iter().any(is_cancelled).then_some(()))
        })?;
        std::fs::remove_file(self.failpoints.join(stage))?;
        Ok(operator)
    }

    /// Waits until a node pauses at stage `hold`, and returns its index.
    fn await_stage(&self, stage: &str) -> Result<usize> {
        wait::until(&format!("a move at {stage}"), STAGE_TIMEOUT, || {
            let is_paused =
                |node: &usize| self.failpoints.join(format!("{stage}.{}", node + 1)).exists();
            Ok((0..self.cluster.nodes.len()).find(is_paused))
        })
    }

    /// Clears all failpoints.
    fn clear_failpoints(&self) -> Result<()> {
        for entry in std::fs::read_dir(&self.failpoints)? {
            std::fs::remove_file(entry?.path())?;
        }
        Ok(())
    }

    /// Returns the indexes of the nodes to kill. `holder` is the paused node.
    fn victims(&self, point: &CrashPoint, victim: Victim, paused: usize) -> Result<Vec<usize>> {
        let source_is_paused = point.stages[point.stages.len() - 1].starts_with("source");
        let leaders = self.leaders(0)?;
        let other = PAIR.iter().filter_map(|group| leaders.get(group)).find(|at| **at != paused);
        let other = other.copied().unwrap_or(paused);
        Ok(match victim {
            Victim::Source => vec![if source_is_paused { paused } else { other }],
            Victim::Target => vec![if source_is_paused { other } else { paused }],
            Victim::Controller => vec![*leaders.get(&0).context("a leader of group 0")?],
            Victim::All => (0..self.cluster.nodes.len()).collect(),
        })
    }

    /// Kills and restarts all nodes.
    fn restart_all(&mut self) -> Result<()> {
        self.cluster.kill_all();
        self.clear_failpoints()?;
        self.cluster = start(self.context, self.base, &self.failpoints)?;
        Ok(())
    }

    /// Returns each group's leader, as seen by node `asked`.
    fn leaders(&self, observer: usize) -> Result<BTreeMap<u32, usize>> {
        let status = self.cluster.status(observer)?;
        let index = |id: u64| self.cluster.nodes.iter().position(|node| node.id == id);
        let known = status.groups.iter();
        Ok(known.filter_map(|group| Some((group.id, index(group.leader?)?))).collect())
    }

    /// Waits until every group has a leader other than node `dead`.
    fn await_leaders(&self, observer: usize, dead: usize) -> Result<()> {
        wait::until("leaders of all groups", LEADER_TIMEOUT, || {
            let Ok(leaders) = self.leaders(observer) else { return Ok(None) };
            let all = leaders.len() == 4 && leaders.values().all(|leader| *leader != dead);
            Ok(all.then_some(()))
        })
    }

    /// Waits until the controller and the pair have leaders on three distinct nodes. Transfers
    /// leadership if automatic placement takes too long.
    fn balance_leaders(&self) -> Result<()> {
        let start = Instant::now();
        wait::until("leaders on three nodes", LEADER_TIMEOUT, || {
            let Ok(leaders) = self.leaders(0) else { return Ok(None) };
            let leader_of = |group: &u32| leaders.get(group).copied();
            let nodes: BTreeSet<usize> =
                DESIRED_LEADERS.iter().filter_map(|(id, _)| leader_of(id)).collect();
            if nodes.len() == DESIRED_LEADERS.len() {
                return Ok(Some(()));
            }
            if start.elapsed() > AUTO_BALANCE_TIMEOUT {
                for (group, index) in
                    DESIRED_LEADERS.iter().filter(|(id, index)| leader_of(id) != Some(*index))
                {
                    let (group, to) = (group.to_string(), self.cluster.nodes[*index].id);
                    let args = ["transfer", "--group", &group, "--to", &to.to_string()];
                    // A rejected transfer is retried on the next poll.
                    let _ = cluster_command(self.context, &self.cluster, 0, &args);
                }
            }
            Ok(None)
        })
    }
}

fn start(context: &Context, base: u16, failpoints: &std::path::Path) -> Result<Cluster> {
    let failpoints = failpoints.to_str().context("a path in UTF-8")?;
    context.cluster_at(base, &["--groups", "3"], &[("KONTIKI_MOVE_STOPS", failpoints)])
}
