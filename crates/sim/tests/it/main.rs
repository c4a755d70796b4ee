//! The simulator's integration tests. `KONTIKI_SEED=N` runs a single seed.

mod blocking;
mod calls;
mod chaos;
mod commit_records;
mod consistency_check;
mod contention;
mod idle_writes;
mod import;
mod labs;
mod linearizability;
mod mapreduce;
mod maxmemory;
mod membership;
mod oracle;
mod power_loss;
mod shared_expiry;
mod shared_reads;
mod slow_leader;
mod store;
mod swarm;
mod timeline;
mod tour;
mod upgrade;
mod watch;

use kontiki_testkit::form::scaled;

/// The most seeds per scenario in the small form. Two cover both parities, which scenarios use to
/// vary their configuration.
const SEEDS_SMALL: u64 = 2;

/// Runs `scenario` for `seeds` seeds in the full form, and for a few in the small form.
fn each_seed(name: &str, seeds: u64, scenario: impl FnMut(u64)) {
    kontiki_sim::seeds::each_seed(name, scaled(seeds, seeds.min(SEEDS_SMALL)), scenario);
}
