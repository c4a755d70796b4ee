//! Mutation tests: the simulator must detect every injected bug. The searches start from fresh seeds,
//! because any change to the schedule invalidates a known one. `FIRST_SEED` repeats a run.
//!
//! This is a separate test binary, because an injected bug affects the whole process.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use kontiki_sim::injection::{InjectedBug, SEEDS_MAX, run_of, search};
use kontiki_sim::invariants::Checked;
use kontiki_sim::oracle;

/// A partition of the bugs, with one test for each part. A search uses all cores until it confirms
/// its seed on one, and concurrent test processes fill that gap.
#[derive(Clone, Copy, PartialEq)]
enum Area {
    Migration,
    DataTypes,
    Transactions,
    Serializability,
    Handovers,
    Other,
}

impl Area {
    fn of(bug: InjectedBug) -> Self {
        match bug {
            _ if bug.affects_migration() => Self::Migration,
            _ if bug.affects_data_types() || bug.affects_paging() => Self::DataTypes,
            _ if bug.affects_transactions() || bug.affects_batching() => Self::Transactions,
            _ if bug.affects_serializability() => Self::Serializability,
            _ if bug.affects_handovers() => Self::Handovers,
            _ => Self::Other,
        }
    }

    fn bugs(self) -> Vec<InjectedBug> {
        InjectedBug::ALL.iter().copied().filter(|&bug| Self::of(bug) == self).collect()
    }
}

#[test]
#[ignore = "nightly"]
fn detects_migration_bugs() {
    assert_found(run_of, &Area::Migration.bugs());
}

#[test]
#[ignore = "nightly"]
fn detects_data_type_bugs() {
    assert_found(run_of, &Area::DataTypes.bugs());
}

#[test]
#[ignore = "nightly"]
fn detects_transaction_bugs() {
    assert_found(run_of, &Area::Transactions.bugs());
}

#[test]
#[ignore = "nightly"]
fn detects_serializability_bugs() {
    assert_found(run_of, &Area::Serializability.bugs());
}

#[test]
#[ignore = "nightly"]
fn detects_all_other_bugs() {
    assert_found(run_of, &Area::Other.bugs());
}

#[test]
#[ignore = "nightly"]
fn oracle_detects_the_bugs_of_the_bank_workload() {
    use InjectedBug::{DecisionHalfTold, DecisionUnkept, HeldKeysRead, ReadGroupByGroup};
    let bugs = [HeldKeysRead, DecisionUnkept, DecisionHalfTold, ReadGroupByGroup];
    assert_found(oracle::run_for, &bugs);
}

/// Accepts only a violation that clients can observe.
#[test]
#[ignore = "nightly"]
fn detects_handover_bugs() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let first = first_seed();
    for bug in Area::Handovers.bugs() {
        let start = Instant::now();
        let next = |from| search(bug, from, first + SEEDS_MAX - from, run_of(bug));
        let mut found = next(first);
        while let Some(internal) = found.take_if(|found| {
            ["No assertion fails", "A node keeps running"].contains(&found.violation.property)
        }) {
            found = next(internal.seed);
        }
        let found = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        let (name, seeds) = (bug.name(), found.seed - first);
        println!("{name}: {seeds} seeds in {:.1?}: {}", start.elapsed(), found.violation.property);
        assert!(found.passes_without, "seed {} also fails without {bug:?}", found.seed);
    }
}

/// Shows between the nightly searches that injection and detection work at all.
#[test]
fn detects_an_early_acknowledgement() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let bug = InjectedBug::AckBeforeSync;
    assert!(search(bug, 0, 30, run_of(bug)).is_some_and(|found| found.passes_without));
}

/// Serializes the tests, because an injected bug affects the whole process.
static TURN: Mutex<()> = Mutex::new(());

fn first_seed() -> u64 {
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let first = std::env::var("FIRST_SEED").map_or_else(|_| now(), |seed| seed.parse().unwrap());
    println!("FIRST_SEED={first}");
    first
}

fn assert_found(run_of: fn(InjectedBug) -> fn(u64) -> Checked, bugs: &[InjectedBug]) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let (first, mut failures) = (first_seed(), Vec::new());
    for &bug in bugs {
        let start = Instant::now();
        let Some(found) = search(bug, first, SEEDS_MAX, run_of(bug)) else {
            failures.push(format!("{bug} is not found in {SEEDS_MAX} seeds"));
            continue;
        };
        println!(
            "{bug}: {} seeds in {:.1?}: {}",
            found.seeds,
            start.elapsed(),
            found.violation.property
        );
        if !found.passes_without {
            failures.push(format!("seed {} also fails without {bug}", found.seed));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
