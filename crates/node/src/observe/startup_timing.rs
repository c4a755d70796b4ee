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
use crate::shared::Shared;

/// A timer for the sequential startup stages.
pub(crate) struct StartClock {
    begun: Instant,
    last: Instant,
    stages: Vec<(&'static str, Duration)>,
}

impl StartClock {
    pub(crate) fn begin() -> Self {
        let now = Instant::now();
        Self { begun: now, last: now, stages: Vec::new() }
    }

    /// Records the end of a stage.
    pub(crate) fn done(&mut self, stage: &'static str) {
        let now = Instant::now();
        self.stages.push((stage, now - self.last));
        self.last = now;
    }

    /// Reports the stage durations once all threads are running, and returns the tracker of the
    /// remaining milestones.
    pub(crate) fn runs(mut self, metrics: &StartMetrics, replay: Replicas) -> Starting {
        self.done("threads");
        for (stage, elapsed) in &self.stages {
            metrics.show(stage, *elapsed);
            info!(stage, millis = millis(*elapsed), "startup stage completed");
        }
        let elapsed = self.begun.elapsed();
        metrics.show("listening", elapsed);
        let Replicas { last, entries } = replay;
        info!(millis = millis(elapsed), groups = last.len(), entries, "node started");
        Starting { begun: self.begun, last, entries, led: false, applied: false, served: false }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The log replay that a node faces at startup.
#[derive(Default)]
pub(crate) struct Replicas {
    /// The last log index of each group.
    pub(crate) last: BTreeMap<GroupId, Index>,
    /// The total number of entries to replay.
    pub(crate) entries: u64,
}

/// A tracker of the startup milestones that follow the opening of the ports.
pub(crate) struct Starting {
    begun: Instant,
    last: BTreeMap<GroupId, Index>,
    entries: u64,
    led: bool,
    applied: bool,
    served: bool,
}

impl Starting {
    /// Reports newly reached milestones. Returns whether all have been reached.
    pub(crate) fn look(&mut self, core: &Core, node: &Shared) -> bool {
        let metrics = &node.metrics.start;
        let elapsed = self.begun.elapsed();
        if !self.led && node.view.serving.load(Ordering::Relaxed) == 1 {
            self.led = true;
            metrics.show("led", elapsed);
            info!(millis = millis(elapsed), "all group leaders are known");
        }
        if !self.applied {
            self.last.retain(|&group, last| {
                core.replica(group).is_some_and(|raft| raft.status().applied < *last)
            });
            if self.last.is_empty() {
                self.applied = true;
                metrics.show("applied", elapsed);
                info!(millis = millis(elapsed), entries = self.entries, "log replay completed");
            }
        }
        if !self.served && node.metrics.queries.get() > 0 {
            self.served = true;
            metrics.show("served", elapsed);
            info!(millis = millis(elapsed), "first read served");
        }
        self.served && self.led && self.applied
    }
}
