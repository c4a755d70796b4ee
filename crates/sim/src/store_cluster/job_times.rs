//! The durations of background jobs. Most are quick, and the rest are log-uniform up to a limit.

use std::time::Duration;

use crate::random::Random;

/// The shortest time of a job in the tail.
const TAIL_MIN: Duration = Duration::from_millis(1);

/// How often a kind of job runs. The frequent ones are rarely slow, or a run would do little else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobFrequency {
    /// Scripts, large reads and large writes.
    PerRequest,
    /// The chunks of a snapshot.
    PerChunk,
    /// Flushes, building and installing snapshots, and opening and removing replicas.
    Rare,
}

/// The distribution of a node's job times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JobTimes {
    /// The longest time.
    pub(super) max: Duration,
    /// The time beyond which a job counts as a fault: the election timeout.
    pub(super) fault_after: Duration,
}

impl JobTimes {
    /// Draws the time that a job takes beyond the scheduling of its thread.
    pub(super) fn draw(&self, frequency: JobFrequency, random: &mut Random) -> Duration {
        let permille = match frequency {
            JobFrequency::PerRequest => 5,
            JobFrequency::PerChunk => 30,
            JobFrequency::Rare => 500,
        };
        if self.max <= TAIL_MIN || !random.chance(permille) {
            return Duration::ZERO;
        }
        let doublings = (self.max.as_micros() / TAIL_MIN.as_micros()).ilog2();
        let limit = self.max / (1 << random.below(u64::from(doublings) + 1));
        random.time(limit / 2, limit)
    }
}
