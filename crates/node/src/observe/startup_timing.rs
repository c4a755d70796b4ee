//! Startup timing by stage, reported in the log and as metrics.
//!
//! The stages are sequential until the ports are open. The later milestones are concurrent, and are
//! measured from the beginning of startup: leaders are known, the log is replayed, and the first
//! read is served.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kontiki_replica::Core;
use kontiki_types::{GroupId, Index};
use tracing::info;

use crate::metrics::StartMetrics;
use crate::shared::LocalNode;

/// A timer for the sequential startup stages.
pub(crate) struct StartClock {
    started_at: Instant,
    last: Instant,
    stages: Vec<(&'static str, Duration)>,
}

impl StartClock {
    pub(crate) fn start() -> Self {
        let now = Instant::now();
        Self { started_at: now, last: now, stages: Vec::new() }
    }

    /// Records the end of a stage.
    pub(crate) fn end_stage(&mut self, stage: &'static str) {
        let now = Instant::now();
        self.stages.push((stage, now - self.last));
        self.last = now;
    }

    /// Reports the stage durations once all threads are running, and returns the tracker of the
    /// remaining milestones.
    pub(crate) fn finish(
        mut self,
        metrics: &StartMetrics,
        replay: PendingReplay,
    ) -> StartupMilestones {
        self.end_stage("threads");
        for (stage, elapsed) in &self.stages {
            metrics.record(stage, *elapsed);
            info!(stage, millis = millis(*elapsed), "startup stage completed");
        }
        let elapsed = self.started_at.elapsed();
        metrics.record("listening", elapsed);
        let PendingReplay { last, entries } = replay;
        info!(millis = millis(elapsed), groups = last.len(), entries, "node started");
        StartupMilestones {
            started_at: self.started_at,
            last,
            entries,
            has_leaders: false,
            applied: false,
            served: false,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The log replay that a node faces at startup.
#[derive(Default)]
pub(crate) struct PendingReplay {
    /// The last log index of each group.
    pub(crate) last: BTreeMap<GroupId, Index>,
    /// The total number of entries to replay.
    pub(crate) entries: u64,
}

/// A tracker of the startup milestones that follow the opening of the ports.
pub(crate) struct StartupMilestones {
    started_at: Instant,
    last: BTreeMap<GroupId, Index>,
    entries: u64,
    has_leaders: bool,
    applied: bool,
    served: bool,
}

impl StartupMilestones {
    /// Reports newly reached milestones. Returns whether all have been reached.
    pub(crate) fn poll(&mut self, core: &Core, node: &LocalNode) -> bool {
        let metrics = &node.metrics.start;
        let elapsed = self.started_at.elapsed();
        if !self.has_leaders && node.published.serving.load(Ordering::Relaxed) == 1 {
            self.has_leaders = true;
            metrics.record("led", elapsed);
            info!(millis = millis(elapsed), "all group leaders are known");
        }
        if !self.applied {
            self.last.retain(|&group, last| {
                core.replica(group).is_some_and(|raft| raft.status().applied < *last)
            });
            if self.last.is_empty() {
                self.applied = true;
                metrics.record("applied", elapsed);
                info!(millis = millis(elapsed), entries = self.entries, "log replay completed");
            }
        }
        if !self.served && node.metrics.queries.get() > 0 {
            self.served = true;
            metrics.record("served", elapsed);
            info!(millis = millis(elapsed), "first read served");
        }
        self.served && self.has_leaders && self.applied
    }
}
