//! The last hour of a node's request statistics, at two resolutions.
//!
//! Intervals end at multiples of their length on the wall clock, so those of all nodes line up. They
//! hold histograms, since percentiles cannot be merged.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::metrics::statistics::bucket_upper_bound;

/// The length of the shortest interval, in seconds.
pub(crate) const SAMPLE_SECONDS: u64 = 2;

/// The time spans that are kept, each with the length of its intervals, in seconds.
const TIERS: [(u64, u64); 2] = [(300, SAMPLE_SECONDS), (3600, 20)];

/// The longest time span that is kept, in seconds.
pub(crate) const SPAN_SECONDS_MAX: u64 = TIERS[1].0;

/// The number of adjacent buckets of a command's histogram that are combined to save memory.
const COARSENING: usize = 2;

/// A sparse latency histogram: pairs of bucket and count, ordered by bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Latencies(Vec<(u16, u64)>);

impl Latencies {
    /// Builds a histogram from the counts of all buckets of a command's statistics.
    pub(crate) fn from_counts(counts: &[u64]) -> Self {
        let buckets = (0..).zip(counts.chunks(COARSENING).map(|it| it.iter().sum()));
        Self(buckets.filter(|(_, count)| *count > 0).collect())
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let mut at = 0;
        for &(bucket, count) in &other.0 {
            at += self.0[at..].iter().take_while(|(own, _)| *own < bucket).count();
            match self.0.get_mut(at) {
                Some((own, sum)) if *own == bucket => *sum += count,
                _ => self.0.insert(at, (bucket, count)),
            }
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    /// Returns an upper bound on a percentile in microseconds, or `None` if there were no calls.
    pub(crate) fn percentile(&self, percent: f64) -> Option<u64> {
        let mut rank = (self.count() as f64 * percent / 100.0).ceil() as u64;
        let (bucket, _) = self.0.iter().find(|(_, count)| {
            rank = rank.saturating_sub(*count);
            rank == 0
        })?;
        Some(bucket_upper_bound((usize::from(*bucket) + 1) * COARSENING - 1))
    }
}

/// The activity during a time span.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) commands: BTreeMap<String, Latencies>,
    /// The error replies, by code.
    pub(crate) errors: BTreeMap<String, u64>,
    /// The stage timings and the transaction counts, by name.
    pub(crate) counters: BTreeMap<String, u64>,
}

impl Activity {
    pub(crate) fn merge(&mut self, other: &Self) {
        merge_by_name(&mut self.commands, &other.commands, Latencies::merge);
        merge_by_name(&mut self.errors, &other.errors, |sum, count| *sum += count);
        merge_by_name(&mut self.counters, &other.counters, |sum, count| *sum += count);
    }

    /// Returns the latencies of one command, or of all.
    fn latencies(&self, command: Option<&str>) -> Latencies {
        let mut merged = Latencies::default();
        let wanted = self.commands.iter().filter(|(name, _)| command.is_none_or(|it| it == *name));
        wanted.for_each(|(_, latencies)| merged.merge(latencies));
        merged
    }
}

fn merge_by_name<T: Clone>(
    sums: &mut BTreeMap<String, T>,
    other: &BTreeMap<String, T>,
    merge: impl Fn(&mut T, &T),
) {
    for (name, value) in other {
        match sums.get_mut(name) {
            Some(sum) => merge(sum, value),
            None => drop(sums.insert(name.clone(), value.clone())),
        }
    }
}

/// The part of a history that one chart shows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Window {
    /// The latencies of the selected commands, by the end of their interval in Unix seconds.
    pub(crate) series: BTreeMap<u64, Latencies>,
    pub(crate) total: Activity,
}

/// Returns the length of the intervals in a window of `span` seconds.
pub(crate) fn step_seconds(span: u64) -> u64 {
    TIERS[tier_for(span)].1
}

fn tier_for(span: u64) -> usize {
    usize::from(span > TIERS[0].0)
}

/// The intervals of each tier, with their ends in Unix seconds, oldest first.
#[derive(Default)]
pub(crate) struct History([VecDeque<(u64, Activity)>; TIERS.len()]);

impl History {
    /// Adds the activity of the sample interval that ended at `end`.
    pub(crate) fn record(&mut self, end: u64, activity: &Activity) {
        for (intervals, (span, step)) in self.0.iter_mut().zip(TIERS) {
            let end = end.next_multiple_of(step);
            // The wall clock may also have been set back.
            intervals.retain(|(other, _)| *other <= end && other + span + step > end);
            match intervals.back_mut() {
                Some((last, sum)) if *last == end => sum.merge(activity),
                _ => intervals.push_back((end, activity.clone())),
            }
        }
    }

    /// Returns the intervals that ended in the `span` seconds up to `until`.
    pub(crate) fn window(&self, until: u64, span: u64, command: Option<&str>) -> Window {
        let mut window = Window::default();
        let intervals = self.0[tier_for(span)].iter();
        for (end, activity) in intervals.filter(|(end, _)| *end <= until && end + span > until) {
            window.series.insert(*end, activity.latencies(command));
            window.total.merge(activity);
        }
        window
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latencies(calls: &[(usize, u64)]) -> Latencies {
        let mut counts = [0; 512];
        calls.iter().for_each(|(bucket, count)| counts[*bucket] = *count);
        Latencies::from_counts(&counts)
    }

    #[test]
    fn percentiles_cover_merged_histograms() {
        let mut merged = latencies(&[(11, 90), (31, 1)]);
        merged.merge(&latencies(&[(3, 1), (11, 7), (21, 1)]));
        let percentiles = [1.0, 50.0, 99.0, 99.9].map(|it| merged.percentile(it));
        assert_eq!(percentiles, [3, 11, 21, 31].map(Some));
        assert_eq!(Latencies::default().percentile(50.0), None);
    }

    #[test]
    fn both_tiers_are_bounded_and_lose_no_calls() {
        let commands = ["get", "set"].map(|name| (name.to_owned(), latencies(&[(5, 1)])));
        let activity = Activity { commands: commands.into(), ..Activity::default() };
        let mut history = History::default();
        (1..=5000).for_each(|sample| history.record(2 * sample, &activity));
        assert_eq!(history.0.each_ref().map(VecDeque::len), [151, 181]);
        let hour = history.window(10_000, 3600, Some("get"));
        assert_eq!(hour.series.values().map(Latencies::count).collect::<Vec<_>>(), [10; 180]);
        assert_eq!(hour.total.commands["set"].count(), 1800);
        assert_eq!(history.window(10_000, 60, None).series[&9998].count(), 2);

        history.record(100, &activity);
        assert_eq!(history.0.each_ref().map(VecDeque::len), [1, 1]);
    }
}
