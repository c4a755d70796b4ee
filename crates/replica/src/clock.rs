//! Leader timestamps, the source of log time (rule "log time").
//!
//! Log time must never go backwards, stall, or jump because of a single bad clock. A timestamp is
//! therefore the larger of two values: the last known log time plus the monotonic time elapsed
//! since, and the lower median of the wall clocks of a majority. The first never stalls, and the
//! second catches up after a full cluster outage. Neither follows a single clock that jumps ahead.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Instant, LogTime, NodeId};
use smallvec::SmallVec;

/// Maximum age of a wall clock sample. Leaders sample a majority far more often than this. It also
/// bounds how long a corrected clock still counts as wrong, which is the window in which a second
/// bad clock could form a majority with it.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(2);

/// Minimum number of voters needed to outvote one bad clock.
const OUTVOTED_MIN: usize = 3;

/// The latest wall clock sample of each peer, with its local arrival time.
#[derive(Debug, Default)]
pub(crate) struct WallClocks {
    samples: BTreeMap<NodeId, (LogTime, Instant)>,
    /// Whether a local replica has voters on other nodes, even if none has been sampled yet.
    has_remote_voters: bool,
}

impl WallClocks {
    /// Records a wall clock sample from `node`. Returns the arrival time of the previous sample.
    pub(crate) fn record_sample(
        &mut self,
        now: Instant,
        node: NodeId,
        wall: LogTime,
    ) -> Option<Instant> {
        self.samples.insert(node, (wall, now)).map(|(_, previous)| previous)
    }

    /// Records that a group has voters on other nodes.
    pub(crate) fn expect_remote_voters(&mut self) {
        self.has_remote_voters = true;
    }

    /// Returns when the last frame from `node` arrived.
    pub(crate) fn last_contact(&self, node: NodeId) -> Option<Instant> {
        self.samples.get(&node).map(|&(_, at)| at)
    }

    /// Returns how many milliseconds the local clock is ahead of the lower median, or `None` if
    /// there are peers but no fresh samples.
    pub(crate) fn ahead(&self, now: Instant, local: LogTime) -> Option<i64> {
        let median = self.lower_median_of_all(now, local)?;
        Some(local.0.cast_signed().saturating_sub(median.0.cast_signed()))
    }

    /// Returns the lower median of the local clock and all fresh samples, or `None` if there are
    /// peers but no fresh samples. Only a node without peers trusts its own clock alone.
    pub(crate) fn lower_median_of_all(&self, now: Instant, local: LogTime) -> Option<LogTime> {
        let samples = self.samples.values().map(|&(wall, at)| (wall, now.since(at)));
        let fresh = samples.filter(|(_, age)| *age < SAMPLE_LIFETIME);
        let mut clocks: SmallVec<LogTime, 8> =
            fresh.map(|(wall, age)| advance_by(wall, age)).collect();
        let has_others = self.has_remote_voters || !self.samples.is_empty();
        if has_others && clocks.is_empty() {
            return None;
        }
        clocks.push(local);
        clocks.sort_unstable();
        clocks.get((clocks.len() - 1) / 2).copied()
    }

    /// Returns the lower median of the clocks of `voters`, using `local` for `me`, or `None`
    /// without fresh samples from a majority.
    fn lower_median(
        &self,
        now: Instant,
        me: NodeId,
        local: LogTime,
        voters: impl Iterator<Item = NodeId>,
    ) -> Option<LogTime> {
        let mut count = 0;
        let mut clocks = SmallVec::<LogTime, 8>::new();
        for voter in voters {
            count += 1;
            if voter == me {
                clocks.push(local);
            } else if let Some(&(wall, at)) = self.samples.get(&voter) {
                let age = now.since(at);
                if age < SAMPLE_LIFETIME {
                    clocks.push(advance_by(wall, age));
                }
            }
        }
        clocks.sort_unstable();
        (clocks.len() > count / 2).then(|| clocks[(clocks.len() - 1) / 2])
    }
}

/// The local estimate of one group's log time.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupClock {
    base: LogTime,
    at: Instant,
}

impl GroupClock {
    /// Records that entries up to log time `time` were applied or timestamped at `now`.
    pub(crate) fn advance(&mut self, now: Instant, time: LogTime) {
        if time > self.estimate(now) || self.base == LogTime(0) {
            self.base = time.max(self.base);
            self.at = now;
        }
    }

    /// Returns the estimated current log time, which is never below the applied log time.
    pub(crate) fn estimate(&self, now: Instant) -> LogTime {
        if self.base == LogTime(0) { self.base } else { advance_by(self.base, now.since(self.at)) }
    }

    /// Returns the timestamp for an entry that the leader proposes now.
    pub(crate) fn next_timestamp(
        &mut self,
        now: Instant,
        clocks: &WallClocks,
        me: NodeId,
        local: LogTime,
        voters: impl Iterator<Item = NodeId> + Clone,
    ) -> LogTime {
        // One or two voters cannot outvote a bad clock, so a small group uses the clocks of all
        // nodes. Otherwise a new group with a single replica could skew the whole store by an hour.
        let median = match voters.clone().count() {
            0..OUTVOTED_MIN => clocks.lower_median_of_all(now, local),
            _ => clocks.lower_median(now, me, local, voters),
        };
        let mut median = median.unwrap_or_default();
        if injected(InjectedBug::OneClockBelieved) {
            median = local;
        }
        let timestamp = self.estimate(now).max(median);
        if timestamp > self.estimate(now) {
            self.base = timestamp;
            self.at = now;
        }
        timestamp
    }
}

fn advance_by(time: LogTime, elapsed: Duration) -> LogTime {
    LogTime(time.0.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn second(n: u64) -> Instant {
        Instant(n * 1_000_000)
    }

    #[test]
    fn single_fast_clock_is_outvoted() {
        let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        clocks.record_sample(second(0), NodeId(2), LogTime(1_000_000));
        clocks.record_sample(second(0), NodeId(3), LogTime(1_000_001));
        let ahead = LogTime(1_000_000 + 3_600_000);
        let timestamp = clock.next_timestamp(second(0), &clocks, ME, ahead, VOTERS.into_iter());
        assert_eq!(timestamp, LogTime(1_000_001));
    }

    /// Regression test (sharded swarm, seed 104): a new group still had a single replica when its
    /// node's clock jumped. Deadlines follow the group that is furthest ahead, so all other groups
    /// rejected every write.
    #[test]
    fn fast_clock_is_outvoted_in_single_voter_group() {
        let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        clocks.record_sample(second(0), NodeId(2), LogTime(1_000_000));
        clocks.record_sample(second(0), NodeId(3), LogTime(1_000_001));
        let ahead = LogTime(1_000_000 + 3_600_000);
        let timestamp = clock.next_timestamp(second(0), &clocks, ME, ahead, [ME].into_iter());
        assert_eq!(timestamp, LogTime(1_000_001));
        // While partitioned, the node advances by elapsed monotonic time.
        let timestamp = clock.next_timestamp(second(9), &clocks, ME, ahead, [ME].into_iter());
        assert_eq!(timestamp, LogTime(1_009_001));
    }

    /// Regression test (sharded swarm, seed 6286): the node of a single-replica group was
    /// partitioned and restarted with its clock an hour ahead, so it had no samples from peers.
    #[test]
    fn own_clock_is_trusted_only_without_peers() {
        let ahead = LogTime(1_000_000 + 3_600_000);
        for has_others in [true, false] {
            let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
            if has_others {
                clocks.expect_remote_voters();
            }
            clock.advance(second(1), LogTime(1_000_000));
            let timestamp = clock.next_timestamp(second(3), &clocks, ME, ahead, [ME].into_iter());
            assert_eq!(timestamp, if has_others { LogTime(1_002_000) } else { ahead });
        }
    }

    /// Regression test (sharded swarm, seed 4421): one clock was an hour ahead and then corrected,
    /// but its stale sample still counted when a second clock jumped.
    #[test]
    fn stale_bad_sample_expires() {
        let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        let (good, ahead) = (LogTime(1_000_000), LogTime(1_000_000 + 3_600_000));
        clock.advance(second(0), good);
        clocks.record_sample(second(0), NodeId(2), ahead);
        clocks.record_sample(second(3), NodeId(3), LogTime(good.0 + 3_000));
        let timestamp = clock.next_timestamp(second(3), &clocks, ME, ahead, VOTERS.into_iter());
        assert_eq!(timestamp, LogTime(good.0 + 3_000));
    }

    #[test]
    fn log_time_advances_when_clocks_go_back() {
        let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        clock.advance(second(10), LogTime(5_000_000));
        for node in [NodeId(2), NodeId(3)] {
            clocks.record_sample(second(12), node, LogTime(1));
        }
        let timestamp =
            clock.next_timestamp(second(12), &clocks, ME, LogTime(1), VOTERS.into_iter());
        assert_eq!(timestamp, LogTime(5_002_000));
    }

    #[test]
    fn minority_of_clocks_is_ignored() {
        let (clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        clock.advance(second(1), LogTime(7_000));
        let timestamp =
            clock.next_timestamp(second(1), &clocks, ME, LogTime(99_000), VOTERS.into_iter());
        assert_eq!(timestamp, LogTime(7_000));
    }

    #[test]
    fn old_samples_expire() {
        let (mut clocks, mut clock) = (WallClocks::default(), GroupClock::default());
        clocks.record_sample(second(0), NodeId(2), LogTime(50_000));
        clock.advance(second(9), LogTime(1_000));
        let timestamp =
            clock.next_timestamp(second(9), &clocks, ME, LogTime(90_000), VOTERS.into_iter());
        assert_eq!(timestamp, LogTime(1_000));
    }
}
