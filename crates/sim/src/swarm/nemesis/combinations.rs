//! Fault recipes: timed combinations of faults.
//!
//! Most protocol bugs need two or three well-timed faults, such as the restart of the only voter
//! that connects two sides, or the isolation of a newly elected leader. Independently drawn faults
//! rarely coincide like that. Most seeds therefore also get a *recipe*: a few fault kinds, with
//! their targets and their timing relative to the election timeout. The details of each fault are
//! drawn as usual.
//!
//! A recipe does not look for a particular failure. The checks are the same as in any run.

use std::time::Duration;

use kontiki_raft::Config;

use super::planned::{FAULTS_FROM, FAULTS_UNTIL, Fault, FaultTarget};
use crate::random::Random;
use crate::swarm::FaultKind;
use crate::swarm::FaultKind::*;

/// The share of seeds that get a recipe, per thousand.
const RECIPE_PERMILLE: u64 = 850;

/// One fault of a recipe.
struct RecipeStep {
    /// The fault kinds to choose from.
    kinds: &'static [FaultKind],
    target: FaultTarget,
    /// The range of start times, relative to the start of the recipe. Like the duration range
    /// `duration`, it is in hundredths of an election timeout.
    start: (u64, u64),
    duration: (u64, u64),
}

const fn step(
    kinds: &'static [FaultKind],
    target: FaultTarget,
    start: (u64, u64),
    duration: (u64, u64),
) -> RecipeStep {
    RecipeStep { kinds, target, start, duration }
}

const CRASH: &[FaultKind] = &[Kill, PowerLoss, PartialPowerLoss];
const UNREACHABLE: &[FaultKind] = &[Isolation, Isolation, Mute, Pause, Kill];
const LEADER: FaultTarget = FaultTarget::Role(0);
const VOTER: FaultTarget = FaultTarget::Role(1);

/// Recipes that need leader leases.
const WITH_LEASES: [&[RecipeStep]; 3] = [
    // Restart the only voter that is connected to both the leader and a would-be candidate.
    &[
        step(&[Bridge], VOTER, (0, 0), (350, 450)),
        step(CRASH, VOTER, (110, 150), (10, 10)),
        step(CRASH, VOTER, (160, 210), (10, 10)),
        step(CRASH, VOTER, (220, 280), (10, 10)),
    ],
    // An election is in progress over slow links when the leader becomes reachable again, but only
    // for some voters.
    &[
        step(&[Bridge], VOTER, (0, 0), (450, 550)),
        step(&[Delays], VOTER, (0, 100), (450, 550)),
        step(&[Pause, Isolation, Mute], LEADER, (160, 230), (100, 140)),
    ],
    // A leader transfers leadership while its incoming messages are delayed.
    &[
        step(&[Deaf], LEADER, (0, 0), (400, 500)),
        step(&[LeadershipTransfer], LEADER, (50, 200), (10, 10)),
    ],
];

/// Recipes for any cluster.
const ALWAYS: [&[RecipeStep]; 9] = [
    // Isolate or stop each new leader just as the previous one returns.
    &[
        step(UNREACHABLE, FaultTarget::Leader, (0, 0), (150, 300)),
        step(UNREACHABLE, FaultTarget::Leader, (200, 260), (150, 300)),
        step(UNREACHABLE, FaultTarget::Leader, (400, 500), (150, 300)),
        step(UNREACHABLE, FaultTarget::Leader, (600, 740), (150, 300)),
    ],
    // Lose two successive leaders during a membership change.
    &[
        step(
            &[ReplicaAdded, ReplicaRemoved, ReplicaReplaced],
            FaultTarget::Any,
            (0, 0),
            (300, 300),
        ),
        step(UNREACHABLE, FaultTarget::Leader, (10, 80), (200, 350)),
        step(UNREACHABLE, FaultTarget::Leader, (250, 400), (200, 350)),
    ],
    // Lose two successive leaders while the network drops, duplicates or reorders messages.
    &[
        step(&[Losses, Duplicates, Reordering, Reordering], FaultTarget::Any, (0, 0), (700, 900)),
        step(UNREACHABLE, FaultTarget::Leader, (50, 100), (150, 400)),
        step(UNREACHABLE, FaultTarget::Leader, (250, 500), (150, 400)),
    ],
    // Force elections while messages are reordered by more than the duration of an election.
    &[
        step(&[Reordering], FaultTarget::Any, (0, 0), (800, 1000)),
        step(&[Isolation, Pause], LEADER, (50, 150), (400, 700)),
    ],
    // Drop or delay the leader's incoming messages, and then its outgoing ones.
    &[
        step(&[Deaf], LEADER, (0, 0), (300, 600)),
        step(&[Isolation, Mute], LEADER, (10, 250), (250, 400)),
    ],
    // Stall a disk during an election.
    &[
        step(UNREACHABLE, LEADER, (0, 0), (300, 600)),
        step(&[DiskStall], VOTER, (0, 150), (150, 450)),
    ],
    // Cut the power while a new replica installs a snapshot.
    &[
        step(&[TornWrite], FaultTarget::Any, (0, 0), (10, 10)),
        step(&[TornWrite], FaultTarget::Any, (0, 100), (10, 10)),
        step(
            &[ReplicaAdded, ReplicaReplaced, WipedDirectory],
            FaultTarget::Any,
            (50, 200),
            (10, 10),
        ),
    ],
    // Jump a wall clock while leadership moves to or from that node.
    &[
        step(&[WallClockJump], LEADER, (50, 50), (600, 900)),
        step(&[LeadershipTransfer], FaultTarget::Leader, (0, 400), (10, 10)),
    ],
    // Fail a disk, and then cut its node's power.
    &[
        step(&[SyncFailure, WriteError], VOTER, (0, 0), (50, 200)),
        step(&[PowerLoss], VOTER, (20, 150), (10, 10)),
    ],
];

/// Draws a recipe and returns its faults. Some seeds get none.
pub(crate) fn faults(config: &Config, random: &mut Random) -> Vec<Fault> {
    if !random.chance(RECIPE_PERMILLE) {
        return Vec::new();
    }
    let has_lease = config.lease.is_some() && random.chance(500);
    let recipes = if has_lease { &WITH_LEASES[..] } else { &ALWAYS[..] };
    let Some(recipe) = random.pick(recipes) else { return Vec::new() };
    let hundredth = config.election_timeout / 100;
    let mut time = |(from, to)| random.time(hundredth * from as u32, hundredth * to as u32);
    let mut faults: Vec<_> = recipe
        .iter()
        .map(|part| Fault {
            kind: part.kinds[0],
            at: time(part.start),
            length: time(part.duration),
            target: part.target,
            seed: 0,
        })
        .collect();
    let end = faults.iter().map(|fault| fault.at + fault.length).max().unwrap_or(Duration::ZERO);
    let latest = FAULTS_UNTIL.saturating_sub(end).max(FAULTS_FROM);
    let start = random.time(FAULTS_FROM, latest);
    for (fault, part) in faults.iter_mut().zip(*recipe) {
        fault.at += start;
        fault.kind = random.pick(part.kinds).copied().unwrap_or(fault.kind);
        fault.seed = random.number();
    }
    faults
}
