//! Model checking scenarios and mutation tests.
//!
//! The small form has bounds that take a few seconds. For wider bounds and state counts, run
//! `KONTIKI_ACCEPTANCE=full cargo test --release -p kontiki-shard model -- --nocapture`.

use kontiki_testkit::form::scaled;

use super::explore::{Explored, explore};
use super::world::{Bounds, World};
use crate::injection::{InjectedBug, InjectionGuard};

/// Bounds with no faults except message delays, and two messages in flight.
const NO_FAULTS: Bounds = Bounds {
    increments: 2,
    moves: 1,
    aborts: 0,
    leader_changes: 0,
    duplicates: 0,
    deposed_leaders: false,
    starts_unowned: false,
    rounds: false,
    stale_answers: false,
    messages: 2,
};

const STATES_MAX: usize = 20_000_000;

fn run(name: &str, bounds: Bounds, has_checksums: bool) -> Explored {
    let explored = explore(&World::new(bounds, has_checksums), STATES_MAX);
    let Explored { states, transitions: steps, finished, .. } = explored;
    println!("{name}: {states} states, {steps} steps, {finished} finished");
    explored
}

/// Asserts that there is no violation within `narrow` (small form) or `wide` (full form).
fn assert_safe(name: &str, narrow: Bounds, wide: Bounds) {
    let explored = run(name, scaled(wide, narrow), true);
    if let Some((violation, trace)) = explored.violation {
        panic!("{violation}, after\n{}", trace.join("\n"));
    }
    assert!(explored.finished > 0, "no final state was found");
}

/// Asserts that the violation `expected` occurs with `bug` injected, and none without it.
fn assert_detects(bug: InjectedBug, bounds: Bounds, has_checksums: bool, expected: &str) {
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
    let narrow = Bounds { messages: 3, ..NO_FAULTS };
    assert_safe("no faults", narrow, Bounds { increments: 4, messages: 4, ..NO_FAULTS });
}

#[test]
fn migration_there_and_back() {
    let narrow = Bounds { moves: 2, duplicates: 1, messages: 1, ..NO_FAULTS };
    assert_safe("there and back", narrow, Bounds { messages: 2, ..narrow });
}

#[test]
fn deposed_leaders_keep_running() {
    let narrow = Bounds { leader_changes: 1, deposed_leaders: true, messages: 1, ..NO_FAULTS };
    assert_safe("leaders change", narrow, Bounds { leader_changes: 2, messages: 2, ..narrow });
}

#[test]
fn catch_up_rounds() {
    let narrow = Bounds { rounds: true, leader_changes: 1, ..NO_FAULTS };
    assert_safe("rounds", narrow, Bounds { increments: 3, messages: 3, ..narrow });
}

#[test]
fn abort_races_commit() {
    let narrow = Bounds { aborts: 1, increments: 1, ..NO_FAULTS };
    assert_safe("aborts", narrow, Bounds { aborts: 2, increments: 2, ..narrow });
}

/// The second migration may reach the target first, and fence the slots of an open import.
#[test]
fn consecutive_migrations_are_cancelled() {
    let narrow = Bounds { moves: 2, aborts: 2, increments: 0, messages: 1, ..NO_FAULTS };
    assert_safe("cancellations", narrow, Bounds { increments: 1, ..narrow });
}

#[test]
fn stale_answers() {
    let narrow = Bounds { stale_answers: true, aborts: 1, messages: 1, increments: 1, ..NO_FAULTS };
    assert_safe("stale answers", narrow, Bounds { messages: 2, increments: 2, ..narrow });
}

#[test]
fn all_faults_combined() {
    let narrow = Bounds {
        aborts: 1,
        leader_changes: 1,
        duplicates: 1,
        increments: 1,
        messages: 1,
        ..NO_FAULTS
    };
    assert_safe("everything", narrow, Bounds { moves: 2, deposed_leaders: true, ..narrow });
}

#[test]
fn unowned_slots_are_assigned_then_migrated() {
    let narrow = Bounds {
        starts_unowned: true,
        increments: 1,
        moves: 3,
        duplicates: 1,
        messages: 1,
        ..NO_FAULTS
    };
    assert_safe("unowned", narrow, Bounds { increments: 2, messages: 2, ..narrow });
}

#[test]
fn detects_unmigrated_completion_records() {
    assert_detects(InjectedBug::RecordsLeftBehind, NO_FAULTS, true, "was answered with 2");
}

#[test]
fn detects_stale_activation() {
    let bounds =
        Bounds { starts_unowned: true, moves: 2, duplicates: 1, increments: 0, ..NO_FAULTS };
    assert_detects(InjectedBug::TagsForgotten, bounds, true, "1 serves the slot of another group");
    let bounds = Bounds { increments: 1, ..bounds };
    assert_detects(
        InjectedBug::TagsForgotten,
        bounds,
        true,
        "1 increments acknowledged, 0 applied",
    );
}

#[test]
fn detects_gc_of_later_incarnation() {
    let bounds = Bounds { moves: 2, messages: 1, ..NO_FAULTS };
    assert_detects(InjectedBug::DeleterWithoutIncarnation, bounds, true, "checksum mismatch");
    assert_detects(
        InjectedBug::DeleterWithoutIncarnation,
        bounds,
        false,
        "increments acknowledged",
    );
}

#[test]
fn detects_commit_of_aborted_attempt() {
    let bounds = Bounds { aborts: 1, increments: 1, ..NO_FAULTS };
    assert_detects(
        InjectedBug::CommitOfOldAttempt,
        bounds,
        true,
        "serves the slot of another group",
    );
}

#[test]
fn detects_unfreeze_by_timer() {
    let bounds = Bounds { aborts: 1, increments: 1, ..NO_FAULTS };
    assert_detects(
        InjectedBug::UnfreezeByTimer,
        bounds,
        true,
        "1 serves the slot of another group",
    );
}

#[test]
fn detects_unreplicated_dirty_keys() {
    let bounds = Bounds { leader_changes: 1, ..NO_FAULTS };
    // The checksums detect the bug before it does harm (rule "slot sums"). Without them, a write is
    // lost.
    assert_detects(InjectedBug::DeltaInMemory, bounds, true, "checksum mismatch");
    assert_detects(InjectedBug::DeltaInMemory, bounds, false, "increments acknowledged");
}

#[test]
fn detects_reordered_chunks() {
    let bounds = Bounds { duplicates: 1, ..NO_FAULTS };
    assert_detects(InjectedBug::ChunksOutOfOrder, bounds, true, "checksum mismatch");
    assert_detects(InjectedBug::ChunksOutOfOrder, bounds, false, "increments acknowledged");
}

#[test]
fn detects_activation_before_commit() {
    assert_detects(
        InjectedBug::OwnershipByReply,
        NO_FAULTS,
        true,
        "2 serves the slot of another group",
    );
}

#[test]
fn detects_write_to_frozen_slot() {
    assert_detects(InjectedBug::CheckAtProposeOnly, NO_FAULTS, true, "checksum mismatch");
    assert_detects(InjectedBug::CheckAtProposeOnly, NO_FAULTS, false, "increments acknowledged");
}

#[test]
fn detects_drop_before_commit() {
    assert_detects(
        InjectedBug::DroppedBeforeCommit,
        NO_FAULTS,
        true,
        "no final state is reachable",
    );
}
