//! Mutation tests: the simulator must detect every injected bug. To measure how many seeds each
//! takes, run `cargo run --release -p kontiki-sim --features plants --example plants`.
//!
//! This is a separate test binary, because an injected bug affects the whole process.

use std::sync::{Mutex, PoisonError};

use kontiki_sim::injection::{HandoverBug, InjectedBug, run_of, search, search_handover};
use kontiki_sim::invariants::Checked;
use kontiki_sim::oracle;

/// Bugs that are found quickly, each with a seed limit: three times the most that any search has
/// needed.
const QUICK: [(InjectedBug, u64); 18] = [
    (InjectedBug::VoteBeforeSync, 30),
    (InjectedBug::AckBeforeSync, 30),
    (InjectedBug::EmptyAppendMerged, 30),
    (InjectedBug::LostAppendForgotten, 30),
    (InjectedBug::ReadAtEarlierWrite, 30),
    (InjectedBug::ApplyBeforeDurable, 30),
    (InjectedBug::SnapshotWithoutRecords, 30),
    (InjectedBug::VoteLostByRecycling, 90),
    (InjectedBug::RecordFreedEarly, 60),
    (InjectedBug::NoteAfterLog, 90),
    (InjectedBug::LogCutEarly, 90),
    (InjectedBug::ToldBeforeDurable, 300),
    (InjectedBug::GrantForgotten, 300),
    (InjectedBug::WorkerLeaseIgnored, 300),
    (InjectedBug::AnyErrorIsDamage, 10),
    (InjectedBug::LevelIgnored, 30),
    (InjectedBug::LevelNotInSnapshot, 30),
    (InjectedBug::LevelForgottenAtStart, 30),
];

/// Bugs that need more seeds, each with a starting seed and a limit as above. A search starts at a
/// seed known to find the bug, so it is short until the runs change.
const SLOW: [(InjectedBug, u64, u64); 39] = [
    (InjectedBug::LeaderCountsUnsynced, 1_000_000, 30),
    (InjectedBug::CompletionsOutOfOrder, 1_000_000, 30),
    (InjectedBug::CommitOlderTerm, 1_000_041, 30),
    (InjectedBug::CommitBeyondVerified, 1_000_006, 30),
    (InjectedBug::TimerResetByAnything, 1_000_000, 30),
    (InjectedBug::TruncateAlways, 1_000_000, 30),
    (InjectedBug::StaleReplyCounts, 1_000_259, 438),
    (InjectedBug::VoteForShorterLog, 1_000_510, 1014),
    (InjectedBug::WrongMemberVotes, 1_000_036, 111),
    (InjectedBug::LearnerCounts, 1_000_034, 66),
    (InjectedBug::OldMajorityOnly, 1_000_033, 30),
    (InjectedBug::ConfigurationStays, 1_000_334, 1005),
    (InjectedBug::OldSessionCounts, 1_000_006, 30),
    (InjectedBug::ReadWithoutQuorum, 1_000_019, 60),
    (InjectedBug::ReadBeforeNoop, 1_000_042, 129),
    (InjectedBug::ReadBeforeApply, 1_000_001, 30),
    (InjectedBug::LeaseForgottenAtStart, 1_000_118, 357),
    (InjectedBug::LeaseBrokenByVote, 4_000_121, 1500),
    (InjectedBug::LeaseKeptInTransfer, 1_000_019, 60),
    (InjectedBug::LeaseFromNewerTerm, 1_000_008, 30),
    (InjectedBug::LeaseFromAnswer, 1_000_105, 279),
    (InjectedBug::LeaseClockStops, 1_000_318, 957),
    (InjectedBug::QuietLeaderReads, 1_000_019, 60),
    (InjectedBug::LogPurgedTooFar, 1_000_000, 30),
    (InjectedBug::SnapshotApart, 1_000_126, 381),
    (InjectedBug::SnapshotAckEarly, 1_000_057, 174),
    (InjectedBug::TailTrusted, 1_000_010, 33),
    (InjectedBug::TailForgotten, 1_000_011, 36),
    (InjectedBug::SyncErrorIgnored, 1_000_044, 78),
    (InjectedBug::ClientIdsReused, 1_000_056, 171),
    (InjectedBug::RecordsBySeqAlone, 1_000_000, 30),
    (InjectedBug::PairReordered, 1_000_002, 30),
    (InjectedBug::WaiterByIndexAlone, 1_000_049, 66),
    (InjectedBug::UnknownCalledRefused, 1_000_001, 30),
    (InjectedBug::OneClockBelieved, 1_000_005, 30),
    (InjectedBug::ExpiryByLocalClock, 1_000_005, 30),
    (InjectedBug::WatchIgnored, 1_000_168, 234),
    (InjectedBug::StateBeforeTombstone, 1_001_404, 1500),
    (InjectedBug::ReleasedInDoubt, 2_000_070, 336),
];

/// All slot migration bugs, each with a limit of four times the most that any search has needed.
const HANDOFF: [(InjectedBug, u64); 11] = [
    (InjectedBug::RecordsLeftBehind, 400),
    (InjectedBug::TagsForgotten, 400),
    (InjectedBug::DeleterWithoutIncarnation, 400),
    (InjectedBug::CommitOfOldAttempt, 400),
    (InjectedBug::UnfreezeByTimer, 400),
    (InjectedBug::DeltaInMemory, 400),
    (InjectedBug::ChunksOutOfOrder, 400),
    (InjectedBug::OwnershipByReply, 400),
    (InjectedBug::CheckAtProposeOnly, 400),
    (InjectedBug::DroppedBeforeCommit, 400),
    (InjectedBug::DeposedControllerBelieved, 400),
];

/// Bugs in collections, scripts and blocked clients.
const TYPES: [(InjectedBug, u64); 14] = [
    (InjectedBug::LastServedFirst, 30),
    (InjectedBug::WaitersLeftBehind, 30),
    (InjectedBug::WaitersOfOldLeader, 30),
    (InjectedBug::TwoPopsAtOnce, 60),
    (InjectedBug::TimeoutEndsPop, 30),
    (InjectedBug::ChangeMissed, 30),
    (InjectedBug::CalledForEver, 30),
    (InjectedBug::NothingUnseen, 30),
    (InjectedBug::ScriptOverOldState, 30),
    (InjectedBug::ScriptHalfDone, 30),
    (InjectedBug::ScriptWithoutRecord, 60),
    (InjectedBug::PopWithoutRecord, 30),
    (InjectedBug::EmptyStays, 30),
    (InjectedBug::PendingNotInSnapshot, 60),
];

/// Bugs in the pages of large collections.
const PAGES: [(InjectedBug, u64); 10] = [
    (InjectedBug::PagesStay, 100),
    (InjectedBug::PageUncounted, 100),
    (InjectedBug::PageUntracked, 100),
    (InjectedBug::LifeServesTwice, 100),
    (InjectedBug::DeathForRename, 100),
    (InjectedBug::GonePageStays, 100),
    (InjectedBug::PathUnwritten, 100),
    (InjectedBug::NodesAsInMemory, 100),
    (InjectedBug::DeadPagesByBatch, 100),
    (InjectedBug::SnapshotWithoutPages, 100),
];

/// Bugs in cross-group transactions.
const JOINT: [(InjectedBug, u64); 12] = [
    (InjectedBug::HeldKeysWritten, 100),
    (InjectedBug::HeldKeysRead, 100),
    (InjectedBug::HeldKeysDecided, 100),
    (InjectedBug::HoldsForgottenAtStart, 100),
    (InjectedBug::DecisionUnkept, 100),
    (InjectedBug::DecisionHalfTold, 100),
    (InjectedBug::ReleasedByTimer, 100),
    (InjectedBug::WithdrawnWithoutTrace, 100),
    (InjectedBug::FrozenWhileHeld, 100),
    (InjectedBug::LateReleaseCounts, 100),
    (InjectedBug::ReadGroupByGroup, 100),
    (InjectedBug::StampUncompared, 100),
];

/// Bugs in cross-group transactions that the oracle must detect, each with a starting seed and a limit.
const ORACLE: [(InjectedBug, u64, u64); 15] = [
    (InjectedBug::SlotsUncounted, 0, 30),
    (InjectedBug::TransferDropsExpiry, 0, 30),
    (InjectedBug::ReadersUnprepared, 0, 30),
    (InjectedBug::ReadsUnlocked, 139, 1000),
    (InjectedBug::PrepareUnvalidated, 0, 30),
    (InjectedBug::KeyspaceUnvalidated, 19, 100),
    (InjectedBug::LockedKeyExpires, 89, 400),
    (InjectedBug::ResolveAtLogTime, 89, 400),
    (InjectedBug::AbortApplies, 11, 60),
    (InjectedBug::CommitOnFirstVote, 6, 60),
    (InjectedBug::WaitingReadPassesLock, 231, 700),
    (InjectedBug::HeldKeysRead, 28, 100),
    (InjectedBug::DecisionUnkept, 17, 100),
    (InjectedBug::DecisionHalfTold, 0, 30),
    (InjectedBug::ReadGroupByGroup, 0, 30),
];

#[test]
#[ignore = "nightly"]
fn oracle_detects_txn_bugs() {
    are_found_by(oracle::run_for, &ORACLE);
}

#[test]
#[ignore = "nightly"]
fn detects_txn_bugs() {
    are_found(&JOINT);
}

#[test]
#[ignore = "nightly"]
fn detects_page_bugs() {
    are_found(&PAGES);
}

#[test]
#[ignore = "nightly"]
fn detects_data_type_bugs() {
    are_found(&TYPES);
}

#[test]
#[ignore = "nightly"]
fn detects_migration_bugs() {
    are_found(&HANDOFF);
}

#[test]
#[ignore = "nightly"]
fn detects_quick_bugs() {
    are_found(&QUICK);
}

#[test]
#[ignore = "nightly"]
fn detects_slow_bugs() {
    are_found_by(run_of, &SLOW);
}

/// Starts from a fresh seed, and accepts only a violation that clients can observe.
#[test]
#[ignore = "nightly"]
fn detects_handover_bugs() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let from = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    println!("seeds after {from}");
    for &bug in HandoverBug::ALL {
        let found =
            search_handover(bug, from, 5000).unwrap_or_else(|| panic!("{bug:?} is not found"));
        let property = found.violation.property;
        println!("{}: {} seeds: {property}", bug.name(), found.seeds);
        assert!(found.passes_without, "seed {} also fails without {bug:?}", found.seed);
        assert!(!["No assertion fails", "A node keeps running"].contains(&property), "{found:?}");
    }
}

/// Shows between the nightly searches that injection and detection work at all.
#[test]
fn detects_an_early_acknowledgement() {
    are_found(&[(InjectedBug::AckBeforeSync, 30)]);
}

#[test]
fn every_bug_is_listed() {
    let tables = [&QUICK[..], &TYPES, &HANDOFF, &PAGES, &JOINT].concat();
    let is_listed = |bug: &&InjectedBug| {
        tables.iter().any(|(listed, _)| listed == *bug)
            || SLOW.iter().chain(&ORACLE).any(|(listed, ..)| listed == *bug)
    };
    let missing: Vec<_> = InjectedBug::ALL.iter().filter(|bug| !is_listed(bug)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Serializes the tests, because an injected bug affects the whole process.
static TURN: Mutex<()> = Mutex::new(());

fn are_found(bugs: &[(InjectedBug, u64)]) {
    are_found_by(run_of, &bugs.iter().map(|&(bug, bound)| (bug, 0, bound)).collect::<Vec<_>>());
}

/// Checks that each bug is detected within its seed limit, counted from its starting seed.
fn are_found_by(run_of: fn(InjectedBug) -> fn(u64) -> Checked, bugs: &[(InjectedBug, u64, u64)]) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut failures = Vec::new();
    for &(bug, from, bound) in bugs {
        let Some(found) = search(bug, from, bound, run_of(bug)) else {
            failures.push(format!("{bug} is not found in {bound} seeds"));
            continue;
        };
        println!("{bug}: seed {}: {}", found.seed, found.violation);
        if !found.passes_without {
            failures.push(format!("seed {} also fails without {bug}", found.seed));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
