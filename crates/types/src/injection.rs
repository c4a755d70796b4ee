//! Bug injection, for mutation testing of the simulator's checkers.
//!
//! Each bug is a mistake that real distributed systems have made. Production code guards the faulty
//! behaviour with [`injected`], which is a constant `false` and compiles away unless the `plants`
//! feature is enabled. With the feature, `plant` injects at most one bug at a time, process-wide.
//!
//! `.ci/full mutations` prints the checker that detects each bug, and the number of seeds it takes.

macro_rules! injected_bugs {
    ($($variant:ident $name:literal $about:literal;)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum InjectedBug {
            $(#[doc = $about] $variant,)+
        }

        impl InjectedBug {
            /// All bugs.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Returns the bug's name, as used on the command line and in tables.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns a description of the faulty behaviour.
            pub const fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => $about,)+
                }
            }
        }
    };
}

injected_bugs! {
    VoteBeforeSync "vote-before-sync"
        "A vote is granted before it is durable.";
    AckBeforeSync "ack-before-sync"
        "A follower acknowledges entries before they are durable.";
    LeaderCountsUnsynced "leader-counts-unsynced"
        "A leader counts its own copy towards the quorum before it is durable.";
    CompletionsOutOfOrder "completions-out-of-order"
        "The completion of one disk write is treated as that of all writes in flight.";
    CommitOlderTerm "commit-older-term"
        "An entry of an older term is committed by counting replicas (Figure 8).";
    CommitBeyondVerified "commit-beyond-verified"
        "A follower applies the leader's commit index to entries that the leader never sent.";
    TimerResetByAnything "timer-reset-by-anything"
        "Any message resets the election timer.";
    TruncateAlways "truncate-always"
        "An append truncates the following entries even without a conflict.";
    EmptyAppendMerged "empty-append-merged"
        "Entries are batched into an empty append whose previous entry they do not follow.";
    LostAppendForgotten "lost-append-forgotten"
        "A lost append is not retransmitted.";
    StaleReplyCounts "stale-reply-counts"
        "A response from an older term is still sent, and counts in the current term.";
    VoteForShorterLog "vote-for-shorter-log"
        "Votes compare logs by length only, ignoring the last term.";
    WrongMemberVotes "wiped-member-votes"
        "A node with a wiped data directory accepts messages for its old incarnation, and votes.";
    LearnerCounts "learner-counts"
        "Acknowledgements from learners count towards the commit quorum.";
    OldMajorityOnly "old-majority-only"
        "In a joint configuration, a majority of the outgoing voters suffices to commit.";
    ConfigurationStays "configuration-stays"
        "A configuration stays in effect after its entry is truncated.";
    OldSessionCounts "old-session-counts"
        "A member that is removed and re-added under the same id is credited with stale responses.";
    ReadWithoutQuorum "read-without-quorum"
        "A leader serves reads without confirming its leadership.";
    ReadBeforeNoop "read-before-noop"
        "A new leader serves reads before committing an entry of its own term.";
    ReadBeforeApply "read-before-apply"
        "A read is served before its read index is applied.";
    ReadAtEarlierWrite "read-at-earlier-write"
        "A read uses the state at an earlier write of its connection, however old that write is.";
    LeaseForgottenAtStart "lease-forgotten-at-start"
        "A restarted replica votes immediately, ignoring the lease that it granted.";
    LeaseBrokenByVote "lease-broken-by-vote"
        "A vote is granted after a pre-vote, although a leader's message arrived in between.";
    LeaseKeptInTransfer "lease-kept-in-transfer"
        "A leader keeps its lease during a leadership transfer.";
    LeaseFromNewerTerm "lease-from-newer-term"
        "A node acknowledges a heartbeat for its replica, regardless of the replica's term.";
    LeaseFromAnswer "lease-from-answer"
        "A lease starts when the response arrives, not when the heartbeat was sent.";
    LeaseClockStops "lease-clock-stops"
        "The clock stops while the process is paused, which extends the lease.";
    QuietLeaderReads "quiet-leader-reads"
        "A leader leaving quiescence serves reads as if no election could have happened.";
    ApplyBeforeDurable "apply-before-durable"
        "Entries are applied before they are durable in the local log.";
    LogPurgedTooFar "log-purged-too-far"
        "The log is compacted up to the applied index, even if the state is not durable.";
    SnapshotApart "snapshot-apart-from-log"
        "A crash between installing a snapshot and recording the log's new start is not repaired.";
    SnapshotAckEarly "snapshot-ack-early"
        "A snapshot is acknowledged on receipt, before it is installed.";
    SnapshotWithoutRecords "snapshot-without-records"
        "Snapshots omit the completion records.";
    TailTrusted "tail-trusted"
        "Recovery trusts frames that may only be in the page cache, without rewriting them.";
    TailForgotten "tail-forgotten"
        "Log corruption is repaired by dropping all later entries, even acknowledged ones.";
    VoteLostByRecycling "vote-lost-by-recycling"
        "A segment is recycled while it still holds a group's term and vote.";
    SyncErrorIgnored "sync-error-ignored"
        "A failed sync is treated as a success.";
    ClientIdsReused "client-ids-reused"
        "The boot counter is not durable, so client ids are reused after a restart.";
    RecordFreedEarly "record-freed-early"
        "Completion records are freed before their deadline.";
    RecordsBySeqAlone "records-by-seq-alone"
        "Completion records are looked up by node and sequence number, ignoring the connection.";
    PairReordered "pair-reordered"
        "A pipelined write does not wait for its predecessor's retry.";
    WaiterByIndexAlone "waiter-by-index-alone"
        "A request waiting for an index is answered when it is applied, whichever entry it holds.";
    UnknownCalledRefused "unknown-called-refused"
        "A write that timed out is reported as not written.";
    OneClockBelieved "one-clock-believed"
        "Log time follows the leader's wall clock alone.";
    ExpiryByLocalClock "expiry-by-local-clock"
        "A read checks expiry against the node's wall clock instead of log time.";
    WatchIgnored "watch-ignored"
        "EXEC takes effect although a watched key has changed.";
    ToldBeforeDurable "told-before-durable"
        "A MapReduce coordinator sends workers decisions that are not in its journal yet.";
    GrantForgotten "grant-forgotten"
        "A restarted MapReduce coordinator forgets its grants.";
    WorkerLeaseIgnored "worker-lease-ignored"
        "A worker's grant is revoked when a heartbeat is late, before its lease expires.";
    RecordsLeftBehind "records-left-behind"
        "Completion records are not migrated with their slot.";
    TagsForgotten "stale-activate"
        "A group does not check whether it knows of a later migration of the slot.";
    DeleterWithoutIncarnation "deleter-without-incarnation"
        "Garbage collection of a slot's rows ignores their incarnation.";
    CommitOfOldAttempt "commit-of-old-attempt"
        "A migration commit is accepted for any attempt.";
    UnfreezeByTimer "unfreeze-by-timer"
        "The source unfreezes its slots on a timeout.";
    DeltaInMemory "delta-in-memory"
        "Only the source's leader tracks dirty keys.";
    ChunksOutOfOrder "chunks-out-of-order"
        "Chunks are accepted in any order and from any leader.";
    OwnershipByReply "ownership-by-reply"
        "The target activates once it has all data, without the controller's commit.";
    CheckAtProposeOnly "check-at-propose-only"
        "Slot ownership is checked when a write is proposed, but not when it is applied.";
    DroppedBeforeCommit "dropped-before-commit"
        "The source drops its slots once the target has all data, before the commit.";
    DeposedControllerBelieved "stale-controller"
        "A migration commit is accepted by a deposed controller leader.";
    NoteAfterLog "note-after-log"
        "A new replica's log is created before its id is recorded in the data directory.";
    StateBeforeTombstone "state-before-tombstone"
        "A removed replica's state is deleted before its tombstone is written.";
    LogCutEarly "log-cut-early"
        "The log is truncated up to a snapshot that is not durable in the state engine yet.";
    LevelIgnored "level-ignored"
        "A leader accepts commands above its group's cluster version.";
    LevelNotInSnapshot "level-not-in-snapshot"
        "A snapshot loses its group's cluster version.";
    LevelForgottenAtStart "level-forgotten-at-start"
        "A restarted replica resets its group to the first cluster version.";
    TwoPopsAtOnce "two-pops-at-once"
        "A blocked client that is woken twice pops two elements, and returns one.";
    TimeoutEndsPop "timeout-ends-pop"
        "A blocked client gets nil at its timeout, although its pop is in flight.";
    ChangeMissed "change-missed"
        "A key that changes while it is checked for blocked clients is not checked again.";
    CalledForEver "called-for-ever"
        "A woken client that never pops stalls the clients queued behind it.";
    NothingUnseen "nothing-unseen"
        "A blocked client gets nil without a final read of its keys.";
    LastServedFirst "last-served-first"
        "Blocked clients are woken in LIFO order.";
    WaitersLeftBehind "waiters-left-behind"
        "Blocked clients are not registered with the new owner of a migrated slot.";
    WaitersOfOldLeader "waiters-of-old-leader"
        "Blocked clients are not registered with a new leader.";
    ScriptOverOldState "script-over-old-state"
        "A script takes effect although its read set has changed.";
    ScriptHalfDone "script-half-done"
        "A script's first write is applied, although the script conflicts and must be rerun.";
    ScriptWithoutRecord "script-without-record"
        "A script leaves no completion record, so a retry runs it again.";
    PopWithoutRecord "pop-without-record"
        "A command that returns an element leaves no completion record, so a retry pops another.";
    EmptyStays "empty-stays"
        "A collection is not deleted with its last element.";
    PendingNotInSnapshot "pending-not-in-snapshot"
        "A snapshot loses the pending entries of streams.";
    PagesStay "pages-stay"
        "The pages of a deleted collection are never collected.";
    PageUncounted "page-uncounted"
        "A new page is not counted in its slot.";
    PageUntracked "page-untracked"
        "Pages modified during a migration are not resent.";
    LifeServesTwice "life-serves-twice"
        "A collection that replaces another reuses its page generation.";
    DeathForRename "death-for-rename"
        "A renamed collection keeps its pages, which are then deleted with the old key.";
    GonePageStays "gone-page-stays"
        "The page of a removed node is not deleted.";
    PathUnwritten "path-unwritten"
        "A modified node is written without its ancestors.";
    NodesAsInMemory "nodes-as-in-memory"
        "A collection's page layout depends on what the replica had in memory.";
    DeadPagesByBatch "dead-pages-by-batch"
        "The number of dead pages that an entry collects depends on batching.";
    SnapshotWithoutPages "snapshot-without-pages"
        "A snapshot omits the pages of collections.";
    // Detected by the runs on real files in the simulator's `injection/files.rs`.
    AnyErrorIsDamage "any-error-is-damage"
        "Any error reading a state file is treated as corruption.";
    HeldKeysRead "held-keys-read"
        "A read of a locked key returns its value from before the transaction.";
    HoldsForgottenAtStart "holds-forgotten-at-start"
        "A restarted node loses its locks and commit records.";
    DecisionUnkept "decision-unkept"
        "The coordinator stores no commit record.";
    DecisionHalfTold "decision-half-told"
        "The commit record is deleted after only one participant has received the decision.";
    ReleasedByTimer "released-by-timer"
        "Stale locks are released on a timeout, without querying the coordinator.";
    WithdrawnWithoutTrace "withdrawn-without-trace"
        "The coordinator aborts a transaction without storing an abort record.";
    FrozenWhileHeld "frozen-while-held"
        "A slot migrates while one of its keys is locked.";
    ReadGroupByGroup "read-group-by-group"
        "A cross-group read does not validate its key versions.";
    SlotsUncounted "slots-uncounted"
        "A command on all keys does not check that the groups serve every slot.";
    TransferDropsExpiry "transfer-drops-expiry"
        "A value that moves to another group loses its expiry.";
    HistoryUnshipped "history-unshipped"
        "A shipped command does not see its batch's earlier writes.";
    ReadersUnprepared "readers-unprepared"
        "A group that a transaction only reads does not prepare.";
    ReadsUnlocked "reads-unlocked"
        "A participant locks only the keys that the transaction writes.";
    PrepareUnvalidated "prepare-unvalidated"
        "A participant prepares without validating the read set.";
    KeyspaceUnvalidated "keyspace-unvalidated"
        "A read of all keys is neither locked nor validated.";
    LockedKeyExpires "locked-key-expires"
        "Expiry deletes a key that a prepared transaction has locked.";
    ResolveAtLogTime "resolve-at-log-time"
        "A participant executes its writes at its own log time, not at the transaction's.";
    AbortApplies "abort-applies"
        "A participant applies the writes of an aborted transaction.";
    CommitOnFirstVote "commit-on-first-vote"
        "The coordinator commits if any participant has voted to.";
    WaitingReadPassesLock "waiting-read-passes-lock"
        "A read that has waited once ignores the lock that it was waiting for.";
    // Try-locks, execution at the participants, and write rounds.
    TryLockWaits "try-lock-waits"
        "A try-lock waits for the keys that are held, although it holds others in other groups.";
    TryLockOvertakes "try-lock-overtakes"
        "A try-lock is granted keys that an earlier request waits for.";
    CutKeepsSuffix "cut-keeps-suffix"
        "A run skips its command with a refused key, and executes the later ones.";
    DeclineUnlogged "decline-unlogged"
        "A gateway regroups a refused run before its empty prefix is logged, while a copy is waiting.";
    GrantReplacesCheck "grant-replaces-check"
        "A prepare after a try-lock does not check that its keys are unlocked.";
    VoteBeforePrepare "vote-before-prepare"
        "A participant computes its replies before it has applied its prepare.";
    VoteOutlivesExpiry "vote-outlives-expiry"
        "A batch commits although a group's log time has reached an expiry that it saw in the future.";
    RoundWaitsForMember "round-waits-for-member"
        "A write round waits for the locked key of one member.";
    MemberLeavesEarly "member-leaves-early"
        "The members of a write round are sent alone if its verdict is late.";
    // The hand-overs between a node's threads.
    InlineOvertakes "inline-overtakes"
        "Inline results overtake those of the apply thread, and a coordinator takes a missing result for an abort.";
    ReadPassesBacklog "read-passes-backlog"
        "A read runs inline while earlier entries of its group are queued.";
    ReadWhileOffloaded "read-while-offloaded"
        "A read runs while its group's state is offloaded.";
    LateReadsDropped "late-reads-dropped"
        "The reads that remain when inline work runs out of time are dropped.";
    ResumeLost "resume-lost"
        "A background job that finishes before its group is blocked never resumes the group.";
    ResultsOverwritten "results-overwritten"
        "New results replace those that the event loop has not taken yet.";
    // Slow background jobs, subscribers, caches, backups, pollers and MapReduce jobs.
    ReplicaDeletesItself "replica-deletes-itself"
        "A snapshot that the log overtakes during its installation is taken for a removal.";
    BarrierLapseUnnoticed "barrier-lapse-unnoticed"
        "The release of a snapshot barrier reports that it has held, although a lock has lapsed.";
    BarrierAdmitsWrites "barrier-admits-writes"
        "A snapshot barrier stops only cross-group transactions.";
    KeyspaceReadByGroup "keyspace-read-by-group"
        "`KEYS` and `DBSIZE` combine the states that the groups have at different times.";
    BroadcastWithoutRemoteGroups "bcast-without-remote-groups"
        "A `BCAST` client gets no invalidations for groups without a replica on its node.";
    SubscriberSkipped "subscriber-skipped"
        "A subscription is confirmed while a publisher's node may still skip the subscriber's.";
    LateRevocation "late-revocation"
        "A group executes writes that a gateway has checked against revoked rights.";
    ScriptAtOldVersion "script-at-old-version"
        "A leader executes scripts before it has applied its group's upgrade.";
    ProbeWithoutReadRound "probe-without-read-round"
        "A leader answers a write without effect from its own state, without a read round.";
    ReadJoinsSentRound "read-joins-sent-round"
        "A read takes the result of an equal one in a read round that is already in flight.";
    SecondPhaseEarly "second-phase-early"
        "A read's second phase starts before the other groups have answered its run's first.";
    RoundPassesLocks "round-passes-locks"
        "A read round executes the read of a locked key, instead of skipping it.";
    DigestIgnored "digest-ignored"
        "Reducers mix two different outputs of one map task.";
    ForgottenJobDeleted "forgotten-job-deleted"
        "A MapReduce driver deletes the output of a job that its coordinator no longer knows.";
}

impl InjectedBug {
    /// Returns whether the bug is in slot migration, and thus needs a sharded store.
    pub const fn affects_migration(self) -> bool {
        matches!(
            self,
            Self::RecordsLeftBehind
                | Self::TagsForgotten
                | Self::DeleterWithoutIncarnation
                | Self::CommitOfOldAttempt
                | Self::UnfreezeByTimer
                | Self::DeltaInMemory
                | Self::ChunksOutOfOrder
                | Self::OwnershipByReply
                | Self::CheckAtProposeOnly
                | Self::DroppedBeforeCommit
                | Self::DeposedControllerBelieved
        )
    }

    /// Returns whether the bug is in collections, scripts or blocking commands.
    pub const fn affects_data_types(self) -> bool {
        matches!(
            self,
            Self::TwoPopsAtOnce
                | Self::TimeoutEndsPop
                | Self::ChangeMissed
                | Self::CalledForEver
                | Self::NothingUnseen
                | Self::LastServedFirst
                | Self::WaitersLeftBehind
                | Self::WaitersOfOldLeader
                | Self::ScriptOverOldState
                | Self::ScriptHalfDone
                | Self::ScriptWithoutRecord
                | Self::PopWithoutRecord
                | Self::EmptyStays
                | Self::PendingNotInSnapshot
        )
    }

    /// Returns whether the bug is in the paging of large collections.
    pub const fn affects_paging(self) -> bool {
        matches!(
            self,
            Self::PagesStay
                | Self::PageUncounted
                | Self::PageUntracked
                | Self::LifeServesTwice
                | Self::DeathForRename
                | Self::GonePageStays
                | Self::PathUnwritten
                | Self::NodesAsInMemory
                | Self::DeadPagesByBatch
                | Self::SnapshotWithoutPages
        )
    }

    /// Returns whether the bug is in cross-group transactions.
    pub const fn affects_transactions(self) -> bool {
        matches!(
            self,
            Self::HeldKeysRead
                | Self::HoldsForgottenAtStart
                | Self::DecisionUnkept
                | Self::DecisionHalfTold
                | Self::ReleasedByTimer
                | Self::WithdrawnWithoutTrace
                | Self::FrozenWhileHeld
                | Self::ReadGroupByGroup
        )
    }

    /// Returns whether the bug shows only in combinations of commands, which the oracle generates.
    pub const fn affects_serializability(self) -> bool {
        self as u8 >= Self::SlotsUncounted as u8 && self as u8 <= Self::WaitingReadPassesLock as u8
    }

    /// Returns whether the bug is in try-locks, the execution at the participants, or write rounds.
    pub const fn affects_batching(self) -> bool {
        self as u8 >= Self::TryLockWaits as u8 && self as u8 <= Self::MemberLeavesEarly as u8
    }

    /// Returns whether the bug is in a hand-over between a node's threads.
    pub const fn affects_handovers(self) -> bool {
        self as u8 >= Self::InlineOvertakes as u8 && self as u8 <= Self::ResultsOverwritten as u8
    }

    /// Looks up a bug by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

impl core::fmt::Display for InjectedBug {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.name())
    }
}

/// Returns whether this bug is injected. Always false without the `plants` feature.
#[cfg(not(feature = "plants"))]
#[inline(always)]
pub const fn injected(_: InjectedBug) -> bool {
    false
}

/// Returns whether a bug in a hand-over is injected. The assertions on that path are then off, so that
/// only a checker can detect it.
pub fn is_handover_broken() -> bool {
    PLANTABLE && InjectedBug::ALL.iter().any(|bug| bug.affects_handovers() && injected(*bug))
}

/// Whether this build can inject bugs, which requires the `plants` feature.
pub const PLANTABLE: bool = cfg!(feature = "plants");

/// Does nothing without the `plants` feature.
#[cfg(not(feature = "plants"))]
pub const fn plant(_: Option<InjectedBug>) {}

#[cfg(feature = "plants")]
pub use on::{injected, plant};

#[cfg(feature = "plants")]
mod on {
    use core::sync::atomic::{AtomicU8, Ordering};

    use super::InjectedBug;

    const NONE: u8 = u8::MAX;

    static INJECTED: AtomicU8 = AtomicU8::new(NONE);

    /// Returns whether this bug is injected.
    #[inline]
    pub fn injected(bug: InjectedBug) -> bool {
        INJECTED.load(Ordering::Relaxed) == bug as u8
    }

    /// Injects a bug process-wide, replacing the previous one. `None` clears it.
    pub fn plant(bug: Option<InjectedBug>) {
        INJECTED.store(bug.map_or(NONE, |bug| bug as u8), Ordering::Relaxed);
    }
}
