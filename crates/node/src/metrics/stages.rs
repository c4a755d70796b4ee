//! Latency of each stage of the request pipeline.
//!
//! Stages are timed per batch rather than per request. That shows where the time goes, at
//! negligible cost.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_types::{GroupId, Index, Instant};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Histograms of all stages, in seconds.
pub(crate) struct Stages {
    /// From the socket to the event loop.
    pub(crate) queue: StageLatency,
    /// Writing a batch to the log file.
    pub(crate) append: StageLatency,
    /// The batch's `fdatasync`.
    pub(crate) sync: StageLatency,
    /// From the event loop until a majority has the batch, counting this node.
    pub(crate) replicate: StageLatency,
    /// From the event loop until the batch is committed: the longer of `replicate` and the local
    /// disk write.
    pub(crate) commit: StageLatency,
    /// From commit until the batch is applied.
    pub(crate) apply: StageLatency,
    /// From a reply being ready until it is written to the socket.
    pub(crate) reply: StageLatency,
}

/// The histogram of a stage. Its totals are kept separately, since a histogram cannot be read.
pub(crate) struct StageLatency {
    histogram: Histogram,
    batches: AtomicU64,
    nanos: AtomicU64,
}

impl StageLatency {
    pub(crate) fn observe(&self, latency: Duration) {
        self.histogram.observe(seconds(latency));
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.nanos.fetch_add(latency.as_nanos() as u64, Ordering::Relaxed);
    }
}

/// The selection of a connection's batches to time, since they often hold just one request.
#[derive(Default)]
pub(crate) struct Sampler(u8);

impl Sampler {
    const INTERVAL: u8 = 16;

    /// Counts a batch, and returns whether to time it. The first one is timed.
    pub(crate) fn is_due(&mut self) -> bool {
        self.0 = (self.0 + 1) % Self::INTERVAL;
        self.0 == 1
    }
}

/// The metric family of the stage histograms.
pub(crate) type StageFamily = Family<StageLabel, Histogram, fn() -> Histogram>;

/// The `stage` label.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct StageLabel {
    stage: &'static str,
}

impl Stages {
    pub(crate) fn new() -> (Self, StageFamily) {
        let buckets: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_01, 2.0, 20));
        let family = StageFamily::new_with_constructor(buckets);
        let histogram = |stage| StageLatency {
            histogram: family.get_or_create(&StageLabel { stage }).clone(),
            batches: AtomicU64::new(0),
            nanos: AtomicU64::new(0),
        };
        let stages = Self {
            queue: histogram("queue"),
            append: histogram("append"),
            sync: histogram("sync"),
            replicate: histogram("replicate"),
            commit: histogram("commit"),
            apply: histogram("apply"),
            reply: histogram("reply"),
        };
        (stages, family)
    }

    /// Returns the name, batch count and total nanoseconds of the stages that make up a write.
    pub(crate) fn totals(&self) -> [(&'static str, u64, u64); 5] {
        let Self { queue, append, sync, commit, apply, .. } = self;
        [("queue", queue), ("append", append), ("sync", sync), ("commit", commit), ("apply", apply)]
            .map(|(name, it)| {
                (name, it.batches.load(Ordering::Relaxed), it.nanos.load(Ordering::Relaxed))
            })
    }
}

/// The batch being timed in a stage: its group, its last index, and its start time. When it
/// completes, the next batch to start is timed, so slow and fast batches are sampled in proportion.
#[derive(Default)]
pub(crate) struct StageTimer(Option<(GroupId, Index, Instant)>);

/// The time after which a timed batch is presumed abandoned.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

impl StageTimer {
    pub(crate) fn begin(&mut self, group: GroupId, last: Index, now: Instant) {
        if self.0.is_none_or(|(.., start)| now.since(start) > BATCH_TIMEOUT) {
            self.0 = Some((group, last, now));
        }
    }

    /// Records the timed batch's latency if `group` has completed it by reaching `upto`.
    pub(crate) fn end(&mut self, group: GroupId, upto: Index, now: Instant, stage: &StageLatency) {
        if let Some((_, _, start)) =
            self.0.take_if(|(timed, last, _)| *timed == group && *last <= upto)
        {
            stage.observe(now.since(start));
        }
    }

    /// Abandons the timed batch if it belongs to `group`.
    pub(crate) fn cancel(&mut self, group: GroupId) {
        self.0.take_if(|(timed, ..)| *timed == group);
    }

    /// Returns the timed batch's group.
    pub(crate) fn group(&self) -> Option<GroupId> {
        self.0.map(|(group, ..)| group)
    }
}

pub(crate) fn seconds(duration: Duration) -> f64 {
    duration.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_samples_one_batch_at_a_time() {
        let (stages, family) = Stages::new();
        let mut timer = StageTimer::default();
        let (group, other) = (GroupId(1), GroupId(2));
        for (id, last) in [(group, 3), (group, 5), (other, 1)] {
            timer.begin(id, Index(last), Instant(1_000));
        }
        timer.end(other, Index(9), Instant(2_000), &stages.commit);
        timer.end(group, Index(2), Instant(2_000), &stages.commit);
        timer.end(group, Index(7), Instant(3_000), &stages.commit);
        timer.end(group, Index(7), Instant(9_000), &stages.commit);
        assert_eq!(timer.group(), None);
        timer.begin(other, Index(2), Instant(4_000));
        timer.cancel(group);
        assert_eq!(timer.group(), Some(other));
        timer.cancel(other);
        timer.end(other, Index(9), Instant(9_000), &stages.commit);
        // A batch that never completes does not block sampling forever.
        timer.begin(group, Index(9), Instant(0));
        timer.begin(other, Index(1), Instant(0) + BATCH_TIMEOUT * 2);
        assert_eq!(timer.group(), Some(other));
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register("stage", "Stages", family);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("encoding succeeds");
        assert!(text.contains("stage_sum{stage=\"commit\"} 0.002"), "{text}");
        assert!(text.contains("stage_count{stage=\"commit\"} 1"), "{text}");
    }
}
