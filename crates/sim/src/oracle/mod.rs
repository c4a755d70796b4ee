//! The serializability oracle: a store of any number of groups must behave like one Redis.
//!
//! A run is a sequence of *episodes*. In each, a few clients run generated programs on six keys,
//! concurrently and possibly under faults. The oracle then searches for a serial order that respects
//! real time, and in which a single unsharded state machine returns every reply that the clients
//! received. An episode ends by reading all keys, so the search also checks the final state,
//! and by comparing the states of the replicas.
//!
//! - `templates` and `program` generate commands, and wrap them in pipelines, `MULTI`, `WATCH`,
//!   scripts and functions.
//! - `episode` runs the programs on a [`Backend`], and injects faults and slot migrations.
//! - `history` turns calls into atomic operations, and checks that errors are truthful.
//! - `model` executes an operation directly: without Lua, batching, speculation or locks.
//! - `search` finds the order.
//!
//! The oracle observes only requests and replies, so it does not depend on the commit protocol.
//!
//! Not covered: pub/sub, keyspace notifications, and a plain `SCAN` of a sharded store.

mod backend;
mod episode;
mod history;
mod keyspace;
mod model;
mod program;
mod replies;
mod search;
mod simulated;
mod templates;

use std::collections::BTreeSet;

use kontiki_types::injection::InjectedBug;
use kontiki_types::{ClusterVersion, CollectBTree};

use crate::invariants::{Checked, Violation};
use crate::labs::Lab;
use crate::random::Random;
use crate::scenarios::PREVIOUS_VERSION;
use crate::store_cluster::{StoreCluster, StoreConfig};
pub use backend::Backend;
pub use episode::Oracle;

/// The number of episodes per seed.
const EPISODES: u64 = 6;

/// An optional ingredient of a run. Single commands, `MULTI` and scripts that declare their keys
/// are always generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Several requests in flight on one connection.
    Pipelines,
    /// `WATCH` before `MULTI`.
    Watch,
    /// Blocking commands with a short timeout.
    Blocking,
    /// Blocking commands that wait on several keys, of which the first with data must win.
    BlockingOnSeveralKeys,
    /// Collections that are large enough to be stored in pages.
    PagedValues,
    /// Scripts that access keys without declaring them.
    UndeclaredKeys,
    /// `SORT` with `BY` or `GET` patterns.
    SortPatterns,
    /// `FLUSHALL`, `FLUSHDB` and `SWAPDB` as plain commands.
    KeyspaceWrites,
    /// Whole-keyspace commands inside `MULTI` and scripts.
    KeyspaceInTransactions,
    /// Keys that share a deadline, which passes during the episode.
    Expiry,
    /// Clocks that jump ahead and back between episodes, so that log times differ by group.
    ClockSkew,
    /// Bursts of transactions from many clients on the same keys.
    Contention,
    /// Evictions of the keys, at random times.
    Eviction,
    /// Nodes that switch between serving reads locally and forwarding them to leaders.
    ReadForwarding,
    /// Migrations of the keys' slots.
    Migration,
    /// Crashes, partitions, pauses and an unreliable network.
    Faults,
    /// A last phase that changes rights and settings, under faults.
    Administration,
    /// Commands that the previous cluster version refuses.
    NewCommands,
}

impl Feature {
    /// All features.
    pub const ALL: [Self; 18] = [
        Self::Pipelines,
        Self::Watch,
        Self::Blocking,
        Self::BlockingOnSeveralKeys,
        Self::PagedValues,
        Self::UndeclaredKeys,
        Self::SortPatterns,
        Self::KeyspaceWrites,
        Self::KeyspaceInTransactions,
        Self::Expiry,
        Self::ClockSkew,
        Self::Contention,
        Self::Eviction,
        Self::ReadForwarding,
        Self::Migration,
        Self::Faults,
        Self::Administration,
        Self::NewCommands,
    ];
}

/// The store under test, and the features that a run may use.
#[derive(Clone, Debug)]
pub struct OracleConfig {
    /// The number of data groups. 1 is an unsharded store.
    pub groups: u32,
    /// Whether each group has a node of its own, so that coordinators read from other nodes.
    /// Otherwise three nodes replicate every group.
    pub is_spread: bool,
    /// Whether the first episodes upgrade the nodes one by one, from the previous cluster version.
    pub is_upgrading: bool,
    /// The allowed features. Each episode uses a random subset.
    pub features: BTreeSet<Feature>,
}

impl OracleConfig {
    /// Creates a configuration with the newest cluster version.
    pub fn new(groups: u32, features: impl IntoIterator<Item = Feature>) -> Self {
        let features = features.into_iter().collect_btree();
        Self { groups, is_spread: false, is_upgrading: false, features }
    }

    /// Creates a configuration with all features.
    pub fn all(groups: u32) -> Self {
        Self::new(groups, Feature::ALL)
    }

    /// Creates a configuration with a rolling upgrade from the previous version, and all of that
    /// version's features.
    pub fn upgrade(groups: u32) -> Self {
        let features = Feature::ALL.into_iter().filter(|it| *it != Feature::NewCommands);
        Self { is_upgrading: true, ..Self::new(groups, features) }
    }
}

/// The statistics of a run that passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The number of operations whose replies were checked.
    pub operations: u64,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
}

/// Runs one seed.
///
/// # Errors
/// No serial order explains the replies, a request fails without a fault, or an invariant of the
/// cluster is violated.
pub fn run(seed: u64, config: &OracleConfig) -> Result<Coverage, Violation> {
    let shards = if config.groups > 1 { config.groups } else { 0 };
    let newest = if config.is_upgrading { PREVIOUS_VERSION } else { ClusterVersion::NEWEST };
    let mut store = StoreConfig { shards, newest, ..StoreConfig::default() };
    if config.is_spread {
        (store.voters, store.nodes_of_group) = (u64::from(shards) + 1, 1);
    }
    let cluster = StoreCluster::with_small_chunks(store, seed, &[64, 512]);
    let mut upgrades = cluster.node_ids().into_iter().filter(|_| config.is_upgrading);
    let mut store = simulated::SimulatedStore::new(cluster);
    let mut oracle = Oracle::new(&mut store)?;
    let mut random = Random::new(seed ^ 0x04ac1e).fork();
    let mut coverage = Coverage::default();
    for _ in 0..EPISODES {
        let upgrade = upgrades.next();
        let features = config.features.iter().copied();
        let features = features.filter(|_| random.chance(600)).collect_btree();
        let Coverage { operations, unknown } =
            oracle.run_upgrading(features, upgrade, random.fork())?;
        coverage.operations += operations;
        coverage.unknown += unknown;
    }
    if config.features.contains(&Feature::Administration) && random.chance(600) {
        store.administer(random)?;
    }
    Ok(coverage)
}

/// Returns a run on three groups with only the features that an injected bug needs, which finds it
/// sooner than a run with all.
pub fn run_for(bug: InjectedBug) -> fn(u64) -> Checked {
    use Feature::*;
    use InjectedBug::*;
    fn run_with(seed: u64, features: &[Feature]) -> Checked {
        run(seed, &OracleConfig::new(3, features.iter().copied())).map(drop)
    }
    match bug {
        TransferDropsExpiry | LockedKeyExpires | ResolveAtLogTime => {
            |seed| run_with(seed, &[Expiry])
        }
        HistoryUnshipped => |seed| {
            run(seed, &OracleConfig { is_spread: true, ..OracleConfig::new(3, []) }).map(drop)
        },
        KeyspaceUnvalidated => |seed| run_with(seed, &[KeyspaceInTransactions]),
        SlotsUncounted => {
            |seed| run_with(seed, &[KeyspaceInTransactions, KeyspaceWrites, Migration])
        }
        WaitingReadPassesLock => |seed| run_with(seed, &[Pipelines]),
        ReadGroupByGroup | ReadsUnlocked => |seed| run_with(seed, &[Pipelines, Contention]),
        DecisionUnkept => |seed| run_with(seed, &[Faults]),
        LateRevocation => |seed| run_with(seed, &[Administration]),
        _ => |seed| run_with(seed, &[]),
    }
}

/// The oracle's named scenarios.
pub const SCENARIOS: &[Lab] = &[
    Lab {
        name: "oracle",
        about: "generated programs on one group match a serial replay",
        run: |seed| run(seed, &OracleConfig::all(1)).map(drop),
    },
    Lab {
        name: "oracle-shards",
        about: "generated programs on three groups match a serial replay",
        run: |seed| run(seed, &OracleConfig::all(3)).map(drop),
    },
    Lab {
        name: "oracle-spread",
        about: "generated programs on three groups on separate nodes match a serial replay",
        run: |seed| run(seed, &OracleConfig { is_spread: true, ..OracleConfig::all(3) }).map(drop),
    },
    Lab {
        name: "oracle-upgrade",
        about: "generated programs on three groups match a serial replay during a rolling upgrade",
        run: |seed| run(seed, &OracleConfig::upgrade(3)).map(drop),
    },
];
