//! Mutation testing of the simulator: injects a bug into the code under test, then runs seeds until
//! a checker detects it. Without the feature `plants`, nothing is injected.
//!
//! [`kontiki_types::injection`] describes the bugs. A search uses the same runs and faults as
//! `kontiki sim`, and no checker knows which bug is enabled. One bug is in the real state engine,
//! which is not simulated; `files` covers it. Another needs the gateway of an older release, which
//! `chains` imitates.

mod chains;
mod files;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

pub use kontiki_types::injection::InjectedBug;

use crate::invariants::{Checked, Violation};
use crate::labs::Lab;
use crate::mapreduce_cluster;
use crate::scenarios::{BlockedClients, SharedExpiry, SharedReads, Upgrade, contention};
use crate::swarm::{self, SwarmConfig};
use crate::{operations, oracle};

/// The result of a successful search for an injected bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The number of seeds run, including the failing one.
    pub seeds: u64,
    /// The failing seed.
    pub seed: u64,
    /// The violation that the seed caused.
    pub violation: Violation,
    /// Whether the same seed passes without the bug.
    pub passes_without: bool,
}

/// The number of seeds within which a search must detect a bug. The rarest bugs show in about one
/// seed of a thousand.
pub const SEEDS_MAX: u64 = 10_000;

/// The scenario that detects an injected bug, in the mutation tests and in `kontiki sim --inject`.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The name, and the run of one seed.
    pub lab: Lab,
    /// The configuration, if the scenario is a swarm, whose failing seeds can be shrunk.
    pub swarm: Option<SwarmConfig>,
}

/// Builds the [`Scenario`] of a swarm with the named switches on. [`Lab::run`] cannot capture a
/// configuration, so each needs a function of its own.
macro_rules! swarm_with {
    ($($switch:ident),*) => {{
        fn config() -> SwarmConfig {
            SwarmConfig { $($switch: true,)* ..SwarmConfig::default() }
        }
        let run = |seed| swarm::run(seed, &config()).violation.map_or(Ok(()), Err);
        Scenario { swarm: Some(config()), ..Scenario::named(config().scenario_name(), run) }
    }};
}

impl Scenario {
    fn named(name: &'static str, run: fn(u64) -> Checked) -> Self {
        Self { lab: Lab { name, about: "", run }, swarm: None }
    }

    /// Returns the scenario for a bug.
    pub fn of(bug: InjectedBug) -> Self {
        use InjectedBug::*;
        match bug {
            ToldBeforeDurable | GrantForgotten | WorkerLeaseIgnored => {
                Self::named("mr-moments", mapreduce_cluster::moments)
            }
            AnyErrorIsDamage => Self::named("unreadable-file", files::one_is_refused),
            LevelIgnored => Self::named("upgrade", |seed| Upgrade { shards: 0 }.run(seed)),
            PairReordered => Self::named("request-chains", chains::keeps_its_order),
            DigestIgnored => Self::named("mr-random", mapreduce_cluster::random),
            ForgottenJobDeleted => Self::named("mr-short-jobs", mapreduce_cluster::short_jobs),
            LateRevocation => Self::named("oracle", oracle::run_for(bug)),
            VoteOutlivesExpiry => Self::named("shared-expiry", |seed| SharedExpiry.run(seed)),
            _ if bug.affects_batching() => Self::named("contention", contention::run),
            ReadJoinsSentRound | SecondPhaseEarly | RoundPassesLocks => {
                Self::named("shared-reads", |seed| SharedReads.run(seed))
            }
            BarrierLapseUnnoticed | BarrierAdmitsWrites | KeyspaceReadByGroup => {
                swarm_with!(is_sharded)
            }
            ReplicaDeletesItself | ScriptAtOldVersion => {
                Self::named("operations-churn", operations::churn::run)
            }
            _ if bug.affects_handovers() || bug == ProbeWithoutReadRound => {
                Self::named("oracle-shards", |seed| {
                    oracle::run(seed, &oracle::OracleConfig::all(3)).map(drop)
                })
            }
            _ if bug.affects_migration() => swarm_with!(is_sharded),
            LastServedFirst | WaitersLeftBehind | WaitersOfOldLeader | ChangeMissed
            | CalledForEver => Self::named("blocked-clients", |seed| BlockedClients.run(seed)),
            // These bugs need pages to change during a slot migration.
            PageUncounted | PageUntracked => swarm_with!(has_types, is_sharded),
            _ if bug.affects_serializability() => Self::named("oracle", oracle::run_for(bug)),
            _ if bug.affects_transactions() => swarm_with!(has_ledgers, is_sharded),
            _ if bug.affects_data_types() || bug.affects_paging() => swarm_with!(has_types),
            _ => swarm_with!(),
        }
    }
}

/// Returns the run that should detect a bug. The default is the swarm. Migration bugs need the
/// sharded swarm, MapReduce bugs need a MapReduce cluster, and the state engine bug needs real files.
pub fn run_of(bug: InjectedBug) -> fn(u64) -> Checked {
    Scenario::of(bug).lab.run
}

/// Serializes searches, because the injected bug is process-wide state.
static SEARCHING: Mutex<()> = Mutex::new(());

/// Runs up to `bound` seeds after `from` on all cores, and returns the lowest one that violates a
/// property. That seed is then rerun without the bug.
pub fn search(
    bug: InjectedBug,
    from: u64,
    bound: u64,
    run: impl Fn(u64) -> Checked + Sync,
) -> Option<Found> {
    let lock = SEARCHING.lock().unwrap_or_else(PoisonError::into_inner);
    let injected = InjectionGuard(&lock);
    kontiki_types::injection::plant(Some(bug));
    let next = AtomicU64::new(1);
    let first: Mutex<Option<(u64, Violation)>> = Mutex::new(None);
    let first_offset = AtomicU64::new(u64::MAX);
    let work = || {
        loop {
            let offset = next.fetch_add(1, Ordering::Relaxed);
            if offset > bound || offset > first_offset.load(Ordering::Relaxed) {
                return;
            }
            let Err(violation) = run_seed(&run, from + offset) else { continue };
            let mut first = first.lock().unwrap_or_else(PoisonError::into_inner);
            if first.as_ref().is_none_or(|(earlier, _)| offset < *earlier) {
                first_offset.store(offset, Ordering::Relaxed);
                *first = Some((offset, violation));
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    drop(injected);
    let (seeds, violation) = first.into_inner().unwrap_or_else(PoisonError::into_inner)?;
    let seed = from + seeds;
    Some(Found { seeds, seed, violation, passes_without: run_seed(&run, seed).is_ok() })
}

/// A guard that keeps a bug enabled until it is dropped.
struct InjectionGuard<'a>(
    #[expect(dead_code, reason = "one search at a time")] &'a MutexGuard<'a, ()>,
);

impl Drop for InjectionGuard<'_> {
    fn drop(&mut self) {
        kontiki_types::injection::plant(None);
    }
}

/// Runs one seed, converting a panic in the code under test into a violation.
fn run_seed(run: impl Fn(u64) -> Checked, seed: u64) -> Checked {
    catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
        Err(Violation::new("No assertion fails", text.unwrap_or_default()))
    })
}

/// Returns the median seed count of several searches, or `None` if at least half of them failed.
pub fn median(mut searches: Vec<Option<u64>>) -> Option<u64> {
    // Failed searches sort last.
    searches.sort_unstable_by_key(|seeds| seeds.unwrap_or(u64::MAX));
    searches.get(searches.len() / 2).copied().flatten()
}
