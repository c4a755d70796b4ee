//! Latency of each stage of the request pipeline.
//!
//! Stages are timed per batch rather than per request. That shows where the time goes, at
//! negligible cost.

use std::time::Duration;

use kontiki_types::{GroupId, Index, Instant};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Histograms of all stages, in seconds.
pub(crate) struct Stages {
    /// From the socket to the event loop.
    pub(crate) queue: Histogram,
    /// Writing a batch to the log file.
    pub(crate) append: Histogram,
    /// The batch's `fdatasync`.
    pub(crate) sync: Histogram,
    /// From the event loop until a majority has the batch, counting this node.
    pub(crate) replicate: Histogram,
    /// From the event loop until the batch is committed: the longer of `replicate` and the local
    /// disk write.
    pub(crate) commit: Histogram,
    /// From commit until the batch is applied.
    pub(crate) apply: Histogram,
    /// From a reply being ready until it is written to the socket.
    pub(crate) reply: Histogram,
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
        let histogram = |stage| family.get_or_create(&StageLabel { stage }).clone();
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
    pub(crate) fn end(&mut self, group: GroupId, upto: Index, now: Instant, stage: &Histogram) {
        if let Some((_, _, start)) =
            self.0.take_if(|(timed, last, _)| *timed == group && *last <= upto)
        {
            stage.observe(seconds(now.since(start)));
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
