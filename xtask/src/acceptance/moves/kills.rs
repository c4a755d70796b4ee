//! Crashes at every stage of a slot migration.
//!
//! Two groups swap slots under load. At each stage, the test SIGKILLs the source leader, the target
//! leader, the controller leader or all nodes. Migrations must resume or abort on their own, no
//! write may be lost or duplicated, and every slot must end up served.
//!
//! `KONTIKI_MOVE_STOPS` (docs/design/slots.md) names a directory of failpoints. A file there names
//! a stage to pause at, and a node that reaches the stage creates a marker file next to it.

use anyhow::{Context as _, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::latency;
use super::shards::{self, await_quiet, cluster_command, slots_of, text};
use crate::acceptance::cluster::{Cluster, free_base_port};
use crate::acceptance::load::{self, Disturbance, Load};
use crate::acceptance::{Context, Figures, wait};
use crate::program::{Group, Program};

/// Timeout for reaching a stage. That takes a few milliseconds unless the first attempt fails.
const STAGE_MAX: Duration = Duration::from_secs(20);
/// Timeout for leader election and leader placement.
const LEADERS_MAX: Duration = Duration::from_secs(30);
/// Time allowed for automatic leader placement before transferring leadership explicitly.
const SPREAD_BY_ITSELF: Duration = Duration::from_secs(3);
/// The groups that swap slots.
const PAIR: [u32; 2] = [2, 3];
/// The desired leader's node index for the controller and each group of the pair.
const WANTED: [(u32, usize); 3] = [(0, 0), (PAIR[0], 1), (PAIR[1], 2)];

/// A crash point in a migration.
struct Scene {
    /// The stages to pause at. The kill happens at the last.
    holds: &'static [&'static str],
    /// Whether to cancel the migration at the first of these stages.
    is_cancelled: bool,
}

const fn at(holds: &'static [&'static str]) -> Scene {
    Scene { holds, is_cancelled: false }
}

const fn cancelled(holds: &'static [&'static str]) -> Scene {
    Scene { holds, is_cancelled: true }
}

/// Every stage of a migration.
const SCENES: [Scene; 14] = [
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

/// The subset for CI, as indexes into `SCENES` with their victims.
const FEW: [(usize, Victim); 3] = [(4, Victim::Source), (7, Victim::Target), (5, Victim::All)];

pub(super) fn run(context: &Context) -> Result<Figures> {
    let mut stage = Theatre::open(context)?;
    let load = Load::start(&stage.addresses);
    let all = SCENES.iter().flat_map(|scene| VICTIMS.map(|victim| (scene, victim)));
    let few = || FEW.iter().map(|(place, victim)| (&SCENES[*place], *victim));
    let chosen: Vec<_> = if context.small { few().collect() } else { all.collect() };
    let mut ends: BTreeMap<&str, u32> = BTreeMap::new();
    let mut disturbances = Vec::new();
    for (scene, victim) in &chosen {
        let name = scene.holds[scene.holds.len() - 1];
        let (end, disturbance) =
            stage.play(scene, *victim).with_context(|| format!("{name}, killed: {victim:?}"))?;
        println!("{name}, killed: {victim:?}: {end}");
        *ends.entry(end).or_default() += 1;
        disturbances.extend(disturbance);
    }
    let history = load.stop()?;
    let quiet = await_quiet(context, &stage.cluster, 0)?;
    ensure!(quiet.groups.iter().map(|group| group.slots).sum::<u32>() == 16_384, "slots missing");
    history.verify(&mut stage.cluster.client(1)?)?;
    stage.cluster.stop()?;
    let mut figures = Figures::from_iter([
        ("kills".to_string(), chosen.len().into()),
        ("acknowledged".to_string(), history.acknowledged().into()),
        ("unknown".to_string(), history.unknown().into()),
        ("longest_gap_ms".to_string(), longest(&history, &disturbances).into()),
    ]);
    figures.extend(ends.into_iter().map(|(end, count)| (format!("moves_{end}"), count.into())));
    figures.extend(latency::run(context)?);
    Ok(figures)
}

/// Returns the longest gap in milliseconds around any kill, for clients of surviving nodes.
fn longest(history: &load::History, disturbances: &[Disturbance]) -> u64 {
    let gaps = disturbances.iter().map(|disturbance| history.gap(disturbance).0);
    gaps.max().unwrap_or_default().as_millis() as u64
}

/// A cluster with migration failpoints, and the two slot sets to swap.
struct Theatre<'a> {
    context: &'a Context,
    cluster: Cluster,
    base: u16,
    stops: PathBuf,
    addresses: Vec<SocketAddr>,
    halves: [BTreeSet<u16>; 2],
}

impl Theatre<'_> {
    fn open(context: &Context) -> Result<Theatre<'_>> {
        let base = free_base_port()?;
        let stops = context.scratch.join("stops");
        std::fs::create_dir_all(&stops)?;
        let cluster = start(context, base, &stops)?;
        let addresses = cluster.nodes().iter().map(|node| node.resp).collect();
        let all = slots_of(&mut cluster.client(0)?, &load::keys())?;
        let middle = all.iter().nth(all.len() / 2).copied().unwrap_or_default();
        let (low, high) = all.iter().copied().partition(|slot| *slot < middle);
        let theatre = Theatre { context, cluster, base, stops, addresses, halves: [low, high] };
        for (half, group) in theatre.halves.iter().zip(PAIR) {
            shards::move_to(context, &theatre.cluster, 0, half, group)?;
        }
        Ok(theatre)
    }

    /// Swaps the slot sets, kills the victim at the given stage, and waits for the migrations to
    /// end.
    fn play(
        &mut self,
        scene: &Scene,
        victim: Victim,
    ) -> Result<(&'static str, Option<Disturbance>)> {
        self.spread()?;
        let before = shards::slots(self.context, &self.cluster, 0)?;
        let owners = self
            .halves
            .each_ref()
            .map(|half| half.first().and_then(|slot| before.owner(*slot)).unwrap_or_default());
        let other = |group: u32| if group == PAIR[0] { PAIR[1] } else { PAIR[0] };
        for hold in scene.holds {
            std::fs::write(self.stops.join(hold), [])?;
        }
        let from = Instant::now();
        let operator = if scene.is_cancelled {
            Some(self.begin_and_cancel(scene.holds[0], other(owners[0]))?)
        } else {
            // Migrate in both directions at once, unless an earlier abort left both sets in one
            // group.
            for (half, owner) in self.halves.iter().zip(owners) {
                let (slots, to) = (text(half), other(owner).to_string());
                let words = ["move", "--no-wait", "--slots", &slots, "--to", &to];
                cluster_command(self.context, &self.cluster, 0, &words)?;
            }
            None
        };
        let holder = self.reached(scene.holds[scene.holds.len() - 1])?;
        let victims = self.victims(scene, victim, holder)?;
        let disturbance = match victims[..] {
            [node] => {
                self.cluster.kill(node)?;
                self.release()?;
                self.await_leaders((node + 1) % 3, node)?;
                self.cluster.restart(self.context, node)?;
                Some(Disturbance { node, from, to: Instant::now() })
            }
            _ => {
                self.restart_all()?;
                None
            }
        };
        // The CLI has seen either the migration's end or the kill.
        drop(operator);
        let after = await_quiet(self.context, &self.cluster, 0)?;
        let first = self.halves[0].first().and_then(|slot| after.owner(*slot)).unwrap_or_default();
        let one_owner = self.halves[0].iter().all(|slot| after.owner(*slot) == Some(first));
        ensure!(one_owner, "a half of the move is elsewhere");
        let end = if first == owners[0] { "given_up" } else { "carried_out" };
        Ok((end, disturbance))
    }

    /// Starts migrating the first slot set, and cancels the migration at stage `held`.
    fn begin_and_cancel(&self, held: &str, to: u32) -> Result<Group> {
        let slots = text(&self.halves[0]);
        let address = self.cluster.nodes()[0].grpc.to_string();
        let operator = Program::new(&self.context.binary)
            .args(["cluster", "move", "--slots", &slots, "--to", &to.to_string()])
            .args(["--addr", &address, "--timeout", "30"])
            .spawn_logged(&self.context.scratch.join("operator"))?;
        self.reached(held)?;
        operator.signal("INT")?;
        wait::until("a cancelled move", STAGE_MAX, || {
            let now = shards::slots(self.context, &self.cluster, 0)?;
            let is_cancelled = |found: &serde_json::Value| found["phase"] == "cancelled";
            Ok(now.moves.iter().any(is_cancelled).then_some(()))
        })?;
        std::fs::remove_file(self.stops.join(held))?;
        Ok(operator)
    }

    /// Waits until a node pauses at stage `hold`, and returns its index.
    fn reached(&self, hold: &str) -> Result<usize> {
        wait::until(&format!("a move at {hold}"), STAGE_MAX, || {
            let holds = |node: &usize| self.stops.join(format!("{hold}.{}", node + 1)).exists();
            Ok((0..self.cluster.nodes().len()).find(holds))
        })
    }

    /// Clears all failpoints.
    fn release(&self) -> Result<()> {
        for entry in std::fs::read_dir(&self.stops)? {
            std::fs::remove_file(entry?.path())?;
        }
        Ok(())
    }

    /// Returns the indexes of the nodes to kill. `holder` is the paused node.
    fn victims(&self, scene: &Scene, victim: Victim, holder: usize) -> Result<Vec<usize>> {
        let holds_source = scene.holds[scene.holds.len() - 1].starts_with("source");
        let leaders = self.leaders(0)?;
        let other = PAIR.iter().filter_map(|group| leaders.get(group)).find(|at| **at != holder);
        let other = other.copied().unwrap_or(holder);
        Ok(match victim {
            Victim::Source => vec![if holds_source { holder } else { other }],
            Victim::Target => vec![if holds_source { other } else { holder }],
            Victim::Controller => vec![*leaders.get(&0).context("a leader of group 0")?],
            Victim::All => (0..self.cluster.nodes().len()).collect(),
        })
    }

    /// Kills and restarts all nodes.
    fn restart_all(&mut self) -> Result<()> {
        self.cluster.kill_where_it_is()?;
        self.release()?;
        self.cluster = start(self.context, self.base, &self.stops)?;
        Ok(())
    }

    /// Returns each group's leader, as seen by node `asked`.
    fn leaders(&self, asked: usize) -> Result<BTreeMap<u32, usize>> {
        let status = self.cluster.status(asked)?;
        let place = |id: u64| self.cluster.nodes().iter().position(|node| node.id == id);
        let known = status.groups.iter();
        Ok(known.filter_map(|group| Some((group.id, place(group.leader?)?))).collect())
    }

    /// Waits until every group has a leader other than node `dead`.
    fn await_leaders(&self, asked: usize, dead: usize) -> Result<()> {
        wait::until("leaders of all groups", LEADERS_MAX, || {
            let Ok(leaders) = self.leaders(asked) else { return Ok(None) };
            let all = leaders.len() == 4 && leaders.values().all(|leader| *leader != dead);
            Ok(all.then_some(()))
        })
    }

    /// Waits until the controller and the pair have leaders on three distinct nodes. Transfers
    /// leadership if automatic placement takes too long.
    fn spread(&self) -> Result<()> {
        let begun = Instant::now();
        wait::until("leaders on three nodes", LEADERS_MAX, || {
            let Ok(leaders) = self.leaders(0) else { return Ok(None) };
            let of = |group: &u32| leaders.get(group).copied();
            let places: BTreeSet<usize> = WANTED.iter().filter_map(|(id, _)| of(id)).collect();
            if places.len() == WANTED.len() {
                return Ok(Some(()));
            }
            if begun.elapsed() > SPREAD_BY_ITSELF {
                for (group, place) in WANTED.iter().filter(|(id, place)| of(id) != Some(*place)) {
                    let (group, to) = (group.to_string(), self.cluster.nodes()[*place].id);
                    let words = ["transfer", "--group", &group, "--to", &to.to_string()];
                    // A rejected transfer is retried on the next poll.
                    let _ = cluster_command(self.context, &self.cluster, 0, &words);
                }
            }
            Ok(None)
        })
    }
}

fn start(context: &Context, base: u16, stops: &std::path::Path) -> Result<Cluster> {
    Cluster::start_sharded_with(context, base, 3, &[("KONTIKI_MOVE_STOPS", stops.as_os_str())])
}
