//! Injected bugs in the hand-overs between a node's threads.

use core::sync::atomic::{AtomicU8, Ordering};

use super::PLANTABLE;

/// A bug in the scheduling of apply work. While one is injected, the assertions on that path are
/// off, so that only a checker can detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandoverBug {
    /// Inline results overtake those of the apply thread, and a coordinator takes a missing result
    /// for an abort.
    InlineOvertakes,
    /// A read runs inline while earlier entries of its group are queued.
    ReadPassesBacklog,
    /// A read runs while its group's state is offloaded.
    ReadWhileOffloaded,
    /// The reads that remain when inline work runs out of time are dropped.
    LateReadsDropped,
    /// A background job that finishes before its group is blocked never resumes the group.
    ResumeLost,
    /// New results replace those that the event loop has not taken yet.
    ResultsOverwritten,
}

const NONE: u8 = u8::MAX;

static INJECTED: AtomicU8 = AtomicU8::new(NONE);

impl HandoverBug {
    /// All bugs.
    pub const ALL: &'static [Self] = &[
        Self::InlineOvertakes,
        Self::ReadPassesBacklog,
        Self::ReadWhileOffloaded,
        Self::LateReadsDropped,
        Self::ResumeLost,
        Self::ResultsOverwritten,
    ];

    /// Returns the name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::InlineOvertakes => "inline-overtakes",
            Self::ReadPassesBacklog => "read-passes-backlog",
            Self::ReadWhileOffloaded => "read-while-offloaded",
            Self::LateReadsDropped => "late-reads-dropped",
            Self::ResumeLost => "resume-lost",
            Self::ResultsOverwritten => "results-overwritten",
        }
    }

    /// Looks up a bug by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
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

    /// Returns whether any of these bugs is injected.
    #[inline(always)]
    pub fn is_any_injected() -> bool {
        PLANTABLE && INJECTED.load(Ordering::Relaxed) != NONE
    }
}
