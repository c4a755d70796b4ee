//! Model checking scenarios and mutation tests.
//!
//! Debug builds use bounds that take a few seconds. For wider bounds and state counts, run
//! `cargo test --release -p kontiki-shard model -- --nocapture`.

use super::explore::{Explored, explore};
use super::world::{Bounds, World};
use crate::injection::{InjectedBug, InjectionGuard};

/// Bounds with no faults except message delays, and two messages in flight.
const CALM: Bounds = Bounds {
    increments: 2,
    moves: 1,
    aborts: 0,
    changes: 0,
    copies: 0,
    ghosts: false,
    is_founded: false,
    rounds: false,
    stale_answers: false,
    messages: 2,
};

const STATES_MAX: usize = 20_000_000;

fn run(name: &str, bounds: Bounds, has_checksums: bool) -> Explored {
    let explored = explore(&World::new(bounds, has_checksums), STATES_MAX);
    let Explored { states, steps, finished, .. } = explored;
    println!("{name}: {states} states, {steps} steps, {finished} finished");
    explored
}

/// Asserts that there is no violation within `narrow` (debug builds) or `wide` (release builds).
fn holds(name: &str, narrow: Bounds, wide: Bounds) {
    let bounds = if cfg!(debug_assertions) { narrow } else { wide };
    let explored = run(name, bounds, true);
    if let Some((violation, trace)) = explored.violation {
        panic!("{violation}, after\n{}", trace.join("\n"));
    }
    assert!(explored.finished > 0, "no final state was found");
}

/// Asserts that the violation `expected` occurs with `bug` injected, and none without it.
fn finds(bug: InjectedBug, bounds: Bounds, has_checksums: bool, expected: &str) {
    let injected = InjectionGuard::new(bug);
    let explored = run(&format!("{bug:?}"), bounds, has_checksums);
    drop(injected);
    let (violation, trace) =
        explored.violation.unwrap_or_else(|| panic!("{bug:?} was not detected"));
    assert!(
        violation.contains(expected),
        "{violation} instead of {expected}, after\n{}",
        trace.join("\n")
    );
    assert!(!trace.is_empty(), "{violation}, in the initial state");
}

#[test]
fn delayed_messages() {
    let narrow = Bounds { messages: 3, ..CALM };
    holds("no faults", narrow, Bounds { increments: 4, messages: 4, ..CALM });
}

#[test]
fn migration_there_and_back() {
    let narrow = Bounds { moves: 2, copies: 1, messages: 1, ..CALM };
    holds("there and back", narrow, Bounds { messages: 2, ..narrow });
}

#[test]
fn deposed_leaders_keep_running() {
    let narrow = Bounds { changes: 1, ghosts: true, messages: 1, ..CALM };
    holds("leaders change", narrow, Bounds { changes: 2, messages: 2, ..narrow });
}

#[test]
fn catch_up_rounds() {
    let narrow = Bounds { rounds: true, changes: 1, ..CALM };
    holds("rounds", narrow, Bounds { increments: 3, messages: 3, ..narrow });
}

#[test]
fn abort_races_commit() {
    let narrow = Bounds { aborts: 1, increments: 1, ..CALM };
    holds("aborts", narrow, Bounds { aborts: 2, increments: 2, ..narrow });
}

#[test]
fn stale_answers() {
    let narrow = Bounds { stale_answers: true, aborts: 1, messages: 1, increments: 1, ..CALM };
    holds("stale answers", narrow, Bounds { messages: 2, increments: 2, ..narrow });
}

#[test]
fn all_faults_combined() {
    let narrow = Bounds { aborts: 1, changes: 1, copies: 1, increments: 1, messages: 1, ..CALM };
    holds("everything", narrow, Bounds { moves: 2, ghosts: true, ..narrow });
}

#[test]
fn unowned_slots_are_assigned_then_migrated() {
    let narrow =
        Bounds { is_founded: true, increments: 1, moves: 3, copies: 1, messages: 1, ..CALM };
    holds("unowned", narrow, Bounds { increments: 2, messages: 2, ..narrow });
}

#[test]
fn detects_unmigrated_completion_records() {
    finds(InjectedBug::RecordsLeftBehind, CALM, true, "was answered with 2");
}

#[test]
fn detects_stale_activation() {
    let bounds = Bounds { is_founded: true, moves: 2, copies: 1, increments: 0, ..CALM };
    finds(InjectedBug::TagsForgotten, bounds, true, "1 serves the slot of another group");
    let bounds = Bounds { increments: 1, ..bounds };
    finds(InjectedBug::TagsForgotten, bounds, true, "1 increments acknowledged, 0 applied");
}

#[test]
fn detects_gc_of_later_incarnation() {
    let bounds = Bounds { moves: 2, messages: 1, ..CALM };
    finds(InjectedBug::DeleterWithoutIncarnation, bounds, true, "checksum mismatch");
    finds(InjectedBug::DeleterWithoutIncarnation, bounds, false, "increments acknowledged");
}

#[test]
fn detects_commit_of_aborted_attempt() {
    let bounds = Bounds { aborts: 1, increments: 1, ..CALM };
    finds(InjectedBug::CommitOfOldAttempt, bounds, true, "serves the slot of another group");
}

#[test]
fn detects_unfreeze_by_timer() {
    let bounds = Bounds { aborts: 1, increments: 1, ..CALM };
    finds(InjectedBug::UnfreezeByTimer, bounds, true, "1 serves the slot of another group");
}

#[test]
fn detects_unreplicated_dirty_keys() {
    let bounds = Bounds { changes: 1, ..CALM };
    // The checksums detect the bug before it does harm (rule "slot sums"). Without them, a write is
    // lost.
    finds(InjectedBug::DeltaInMemory, bounds, true, "checksum mismatch");
    finds(InjectedBug::DeltaInMemory, bounds, false, "increments acknowledged");
}

#[test]
fn detects_reordered_chunks() {
    let bounds = Bounds { copies: 1, ..CALM };
    finds(InjectedBug::ChunksOutOfOrder, bounds, true, "checksum mismatch");
    finds(InjectedBug::ChunksOutOfOrder, bounds, false, "increments acknowledged");
}

#[test]
fn detects_activation_before_commit() {
    finds(InjectedBug::OwnershipByReply, CALM, true, "2 serves the slot of another group");
}

#[test]
fn detects_write_to_frozen_slot() {
    finds(InjectedBug::CheckAtProposeOnly, CALM, true, "checksum mismatch");
    finds(InjectedBug::CheckAtProposeOnly, CALM, false, "increments acknowledged");
}

#[test]
fn detects_drop_before_commit() {
    finds(InjectedBug::DroppedBeforeCommit, CALM, true, "no final state is reachable");
}
