//! Injected bugs of the whole server and of MapReduce. Released servers have had most of them.

use core::sync::atomic::{AtomicU8, Ordering};

use super::PLANTABLE;

/// A bug that shows only with slow background jobs, to a subscriber, a cache, a backup or a poller, or in
/// a MapReduce job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum ServerBug {
    /// A snapshot that the log overtakes during its installation is taken for a removal.
    ReplicaDeletesItself,
    /// The release of a snapshot barrier reports that it has held, although a lock has lapsed.
    BarrierLapseUnnoticed,
    /// A `BCAST` client gets no invalidations for groups without a replica on its node.
    BroadcastWithoutRemoteGroups,
    /// A subscription is confirmed while a publisher's node may still skip the subscriber's.
    SubscriberSkipped,
    /// A leader executes scripts before it has applied its group's upgrade.
    ScriptAtOldVersion,
    /// A leader answers a write without effect from its own state, without a read round.
    ProbeWithoutReadRound,
    /// Reducers mix two different outputs of one map task.
    DigestIgnored,
    /// A MapReduce driver deletes the output of a job that its coordinator no longer knows.
    ForgottenJobDeleted,
}

const NONE: u8 = u8::MAX;

static INJECTED: AtomicU8 = AtomicU8::new(NONE);

impl ServerBug {
    /// All bugs.
    pub const ALL: &'static [Self] = &[
        Self::ReplicaDeletesItself,
        Self::BarrierLapseUnnoticed,
        Self::BroadcastWithoutRemoteGroups,
        Self::SubscriberSkipped,
        Self::ScriptAtOldVersion,
        Self::ProbeWithoutReadRound,
        Self::DigestIgnored,
        Self::ForgottenJobDeleted,
    ];

    /// Returns the name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReplicaDeletesItself => "replica-deletes-itself",
            Self::BarrierLapseUnnoticed => "barrier-lapse-unnoticed",
            Self::BroadcastWithoutRemoteGroups => "bcast-without-remote-groups",
            Self::SubscriberSkipped => "subscriber-skipped",
            Self::ScriptAtOldVersion => "script-at-old-version",
            Self::ProbeWithoutReadRound => "probe-without-read-round",
            Self::DigestIgnored => "digest-ignored",
            Self::ForgottenJobDeleted => "forgotten-job-deleted",
        }
    }

    /// Injects a bug process-wide, or clears it. Has no effect without the `plants` feature.
    pub fn inject(bug: Option<Self>) {
        INJECTED.store(bug.map_or(NONE, |bug| bug as u8), Ordering::Relaxed);
    }

    /// Returns whether this bug is injected.
    #[inline(always)]
    pub fn is_injected(self) -> bool {
        PLANTABLE && INJECTED.load(Ordering::Relaxed) == self as u8
    }
}
