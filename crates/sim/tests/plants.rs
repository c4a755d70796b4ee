//! Every planted bug is found: the checkers are at work. How many seeds each needs on average:
//! `cargo run --release -p kontiki-sim --features plants --example plants`.
//!
//! A binary of its own, since a bug is planted in the whole process.

use std::sync::{Mutex, PoisonError};

use kontiki_sim::plants::{Plant, run_of, search};

/// Each with seeds of which one must find it: three times what any search has needed.
const QUICK: [(Plant, u64); 18] = [
    (Plant::VoteBeforeSync, 30),
    (Plant::AckBeforeSync, 30),
    (Plant::EmptyAppendMerged, 30),
    (Plant::LostAppendForgotten, 30),
    (Plant::ReadAtEarlierWrite, 30),
    (Plant::ApplyBeforeDurable, 30),
    (Plant::SnapshotWithoutRecords, 30),
    (Plant::VoteLostByRecycling, 90),
    (Plant::RecordFreedEarly, 60),
    (Plant::NoteAfterLog, 90),
    (Plant::LogCutEarly, 90),
    (Plant::ToldBeforeDurable, 300),
    (Plant::GrantForgotten, 300),
    (Plant::WorkerLeaseIgnored, 300),
    (Plant::AnyErrorIsDamage, 10),
    (Plant::LevelIgnored, 30),
    (Plant::LevelNotInSnapshot, 30),
    (Plant::LevelForgottenAtStart, 30),
];

/// Those that need more seeds: the search begins with the seed that has found each, so that it is short
/// until the runs change. With the bound as above.
const SLOW: [(Plant, u64, u64); 39] = [
    (Plant::LeaderCountsUnsynced, 1_000_000, 30),
    (Plant::CompletionsOutOfOrder, 1_000_000, 30),
    (Plant::CommitOlderTerm, 1_000_000, 30),
    (Plant::CommitBeyondVerified, 1_000_003, 30),
    (Plant::TimerResetByAnything, 1_000_000, 30),
    (Plant::TruncateAlways, 1_000_000, 30),
    (Plant::StaleReplyCounts, 1_000_259, 438),
    (Plant::VoteForShorterLog, 1_000_510, 1014),
    (Plant::WrongMemberVotes, 1_000_036, 111),
    (Plant::LearnerCounts, 1_000_021, 66),
    (Plant::OldMajorityOnly, 1_000_003, 30),
    (Plant::ConfigurationStays, 1_000_334, 1005),
    (Plant::OldSessionCounts, 1_000_006, 30),
    (Plant::ReadWithoutQuorum, 1_000_019, 60),
    (Plant::ReadBeforeNoop, 1_000_042, 129),
    (Plant::ReadBeforeApply, 1_000_001, 30),
    (Plant::LeaseForgottenAtStart, 1_000_118, 357),
    (Plant::LeaseBrokenByVote, 4_000_121, 1500),
    (Plant::LeaseKeptInTransfer, 1_000_019, 60),
    (Plant::LeaseFromNewerTerm, 1_000_008, 30),
    (Plant::LeaseFromAnswer, 1_000_105, 279),
    (Plant::LeaseClockStops, 1_000_318, 957),
    (Plant::QuietLeaderReads, 1_000_019, 60),
    (Plant::LogPurgedTooFar, 1_000_000, 30),
    (Plant::SnapshotApart, 1_000_126, 381),
    (Plant::SnapshotAckEarly, 1_000_057, 174),
    (Plant::TailTrusted, 1_000_010, 33),
    (Plant::TailForgotten, 1_000_011, 36),
    (Plant::SyncErrorIgnored, 1_000_025, 78),
    (Plant::ClientIdsReused, 1_000_056, 171),
    (Plant::RecordsBySeqAlone, 1_000_000, 30),
    (Plant::PairReordered, 1_000_002, 30),
    (Plant::WaiterByIndexAlone, 1_000_040, 66),
    (Plant::UnknownCalledRefused, 1_000_001, 30),
    (Plant::OneClockBelieved, 1_000_005, 30),
    (Plant::ExpiryByLocalClock, 1_000_005, 30),
    (Plant::WatchIgnored, 1_000_108, 234),
    (Plant::StateBeforeTombstone, 1_001_107, 1500),
    (Plant::ReleasedInDoubt, 2_000_044, 336),
];

/// Those of the handoff of slots, all of them: four times what any search has needed.
const HANDOFF: [(Plant, u64); 11] = [
    (Plant::RecordsLeftBehind, 400),
    (Plant::TagsForgotten, 400),
    (Plant::DeleterWithoutIncarnation, 400),
    (Plant::CommitOfOldAttempt, 400),
    (Plant::UnfreezeByTimer, 400),
    (Plant::DeltaInMemory, 400),
    (Plant::ChunksOutOfOrder, 400),
    (Plant::OwnershipByReply, 400),
    (Plant::CheckAtProposeOnly, 400),
    (Plant::DroppedBeforeCommit, 400),
    (Plant::DeposedControllerBelieved, 400),
];

/// Of collections, scripts and clients that wait.
const TYPES: [(Plant, u64); 14] = [
    (Plant::LastServedFirst, 30),
    (Plant::WaitersLeftBehind, 30),
    (Plant::WaitersOfOldLeader, 30),
    (Plant::TwoPopsAtOnce, 60),
    (Plant::TimeoutEndsPop, 30),
    (Plant::ChangeMissed, 30),
    (Plant::CalledForEver, 30),
    (Plant::NothingUnseen, 30),
    (Plant::ScriptOverOldState, 30),
    (Plant::ScriptHalfDone, 30),
    (Plant::ScriptWithoutRecord, 60),
    (Plant::PopWithoutRecord, 30),
    (Plant::EmptyStays, 30),
    (Plant::PendingNotInSnapshot, 60),
];

/// Of the pages of large collections.
const PAGES: [(Plant, u64); 10] = [
    (Plant::PagesStay, 100),
    (Plant::PageUncounted, 100),
    (Plant::PageUntracked, 100),
    (Plant::LifeServesTwice, 100),
    (Plant::DeathForRename, 100),
    (Plant::GonePageStays, 100),
    (Plant::PathUnwritten, 100),
    (Plant::NodesAsInMemory, 100),
    (Plant::DeadPagesByBatch, 100),
    (Plant::SnapshotWithoutPages, 100),
];

/// Of transactions over several groups.
const JOINT: [(Plant, u64); 12] = [
    (Plant::HeldKeysWritten, 100),
    (Plant::HeldKeysRead, 100),
    (Plant::HeldKeysDecided, 100),
    (Plant::HoldsForgottenAtStart, 100),
    (Plant::DecisionUnkept, 100),
    (Plant::DecisionHalfTold, 100),
    (Plant::ReleasedByTimer, 100),
    (Plant::WithdrawnWithoutTrace, 100),
    (Plant::FrozenWhileHeld, 100),
    (Plant::LateReleaseCounts, 100),
    (Plant::ReadGroupByGroup, 100),
    (Plant::StampUncompared, 100),
];

#[test]
fn planted_bugs_of_transactions_over_groups_are_found() {
    are_found(&JOINT);
}

#[test]
fn planted_bugs_of_pages_are_found() {
    are_found(&PAGES);
}

#[test]
fn planted_bugs_of_types_are_found() {
    are_found(&TYPES);
}

#[test]
fn planted_bugs_of_the_handoff_are_found() {
    are_found(&HANDOFF);
}

#[test]
fn planted_bugs_are_found_and_each_seed_passes_without() {
    are_found(&QUICK);
}

#[test]
fn planted_bugs_that_need_many_seeds_are_found() {
    are_found_from(&SLOW);
}

#[test]
fn every_planted_bug_is_looked_for() {
    let tables = [&QUICK[..], &TYPES, &HANDOFF, &PAGES, &JOINT].concat();
    let is_looked_for = |plant: &&Plant| {
        tables.iter().any(|(one, _)| one == *plant) || SLOW.iter().any(|(one, ..)| one == *plant)
    };
    let forgotten: Vec<_> = Plant::ALL.iter().filter(|plant| !is_looked_for(plant)).collect();
    assert!(forgotten.is_empty(), "{forgotten:?}");
}

/// One test at a time, since a planted bug is in the whole process.
static TURN: Mutex<()> = Mutex::new(());

fn are_found(plants: &[(Plant, u64)]) {
    are_found_from(&plants.iter().map(|&(plant, bound)| (plant, 0, bound)).collect::<Vec<_>>());
}

/// Each bug is found by one of so many seeds after the first number.
fn are_found_from(plants: &[(Plant, u64, u64)]) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut wrong = Vec::new();
    for &(plant, from, bound) in plants {
        let Some(found) = search(plant, from, bound, run_of(plant)) else {
            wrong.push(format!("{plant} is not found in {bound} seeds"));
            continue;
        };
        println!("{plant}: seed {}: {}", found.seed, found.violation);
        if !found.passes_without {
            wrong.push(format!("seed {} fails also without {plant}", found.seed));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
