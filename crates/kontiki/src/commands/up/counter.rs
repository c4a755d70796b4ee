//! The playground's workload: a client that increments one key, and checks every reply.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kontiki_client::{Client, Error, Options, Slots};
use kontiki_types::Slot;
use serde_json::{Value, json};
use tokio::time::sleep;

const KEY: &str = "kontiki:playground:counter";

/// The key of the user's own writes. It shares the counter's slot, but not its value, in which they
/// could hide a lost increment.
pub(super) const MANUAL_KEY: &str = "{kontiki:playground:counter}:manual";

/// The pause between two increments, at the fast and at the slow pace.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
const SLOW_PAUSE: Duration = Duration::from_secs(1);

/// The interval between lookups of the key's group.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which the client continues after the last viewer has left.
const LINGER: Duration = Duration::from_secs(3);

pub(super) fn slot() -> u32 {
    Slot::of(KEY.as_bytes()).get().into()
}

/// Returns the group that owns the key.
pub(super) fn owner(slots: &Slots) -> Option<u32> {
    slots.ranges.iter().find(|it| (it.first..=it.last).contains(&slot())).map(|it| it.group)
}

/// The rate of the increments.
#[derive(Clone, Copy, Default)]
pub(super) enum CounterPace {
    #[default]
    Fast,
    Slow,
    Stopped,
}

impl CounterPace {
    pub(super) const ALL: [Self; 3] = [Self::Fast, Self::Slow, Self::Stopped];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Slow => "slow",
            Self::Stopped => "stopped",
        }
    }
}

#[derive(Default)]
pub(super) struct Counter(Mutex<CounterTally>);

#[derive(Default)]
struct CounterTally {
    /// The time at which the client stops, or `None` if it is not running.
    run_until: Option<Instant>,
    /// The key's group, if the store is sharded.
    group: Option<u32>,
    /// The value and the time of this run's last acknowledgement.
    last: Option<(i64, Instant)>,
    /// The time of the first attempt of the increment that is not yet acknowledged.
    waiting_since: Option<Instant>,
    pace: CounterPace,
    acknowledged: u64,
    lost: u64,
    longest_gap: Duration,
}

impl CounterTally {
    /// Starts an increment if one is due. Returns whether one is waiting to be sent.
    fn start_if_due(&mut self, now: Instant) -> bool {
        let is_due = match self.pace {
            CounterPace::Fast => true,
            CounterPace::Slow => self.last.is_none_or(|(_, at)| now - at >= SLOW_PAUSE),
            CounterPace::Stopped => false,
        };
        self.waiting_since = self.waiting_since.or(is_due.then_some(now));
        self.waiting_since.is_some()
    }

    /// Returns whether the client must continue. It measures an outage to its end, even unwatched.
    fn is_needed(&self, now: Instant) -> bool {
        self.waiting_since.is_some() || self.run_until > Some(now)
    }

    fn end_gap(&mut self, now: Instant) {
        let gap = self.waiting_since.take().map(|since| now - since);
        self.longest_gap = self.longest_gap.max(gap.unwrap_or_default());
    }

    /// Checks a reply. It may skip values, since a write that timed out may have taken effect.
    fn acknowledge(&mut self, value: i64, now: Instant) {
        if let Some((previous, _)) = self.last.replace((value, now)) {
            self.lost += u64::try_from(previous.saturating_sub(value) + 1).unwrap_or(0);
        }
        self.end_gap(now);
        self.acknowledged += 1;
    }
}

impl Counter {
    /// Starts the client, or postpones its end.
    pub(super) fn keep_running(self: &Arc<Self>, addresses: &[String], options: Options) {
        if self.tally().run_until.replace(Instant::now() + LINGER).is_some() {
            return;
        }
        let (counter, addresses) = (Arc::clone(self), addresses.to_vec());
        tokio::spawn(async move {
            if let Ok(client) = Client::connect(addresses, options).await {
                tokio::select! {
                    () = counter.increment(&client) => {}
                    () = counter.follow_owner(&client) => {}
                }
                counter.tally().last = None;
                let _ = client.command(["DEL", KEY, MANUAL_KEY]).await;
            }
            counter.tally().run_until = None;
        });
    }

    pub(super) fn set_pace(&self, pace: CounterPace) {
        self.tally().pace = pace;
    }

    async fn increment(&self, client: &Client) {
        while self.tally().is_needed(Instant::now()) {
            if self.tally().start_if_due(Instant::now()) {
                match client.command(["INCR", KEY]).await.map(|reply| reply.integer()) {
                    Ok(Some(value)) => self.tally().acknowledge(value, Instant::now()),
                    Err(Error::MayRetry { .. } | Error::Unknown { .. }) => {}
                    // A permanent refusal is not an outage.
                    _ => self.tally().end_gap(Instant::now()),
                }
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    async fn follow_owner(&self, client: &Client) {
        loop {
            if let Ok(slots) = client.slots(None).await {
                self.tally().group = owner(&slots);
            }
            sleep(LOOKUP_INTERVAL).await;
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let tally = self.tally();
        let gap = tally.waiting_since.map(|since| since.elapsed()).unwrap_or_default();
        json!({
            "key": KEY,
            "pace": tally.pace.name(),
            "group": tally.group,
            "acknowledged": tally.acknowledged,
            "lost": tally.lost,
            "gap_ms": gap.as_millis() as u64,
            "longest_gap_ms": tally.longest_gap.max(gap).as_millis() as u64,
        })
    }

    fn tally(&self) -> MutexGuard<'_, CounterTally> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_writes_that_a_lower_value_reveals_as_lost() {
        let (mut tally, start) = (CounterTally::default(), Instant::now());
        for value in [7, 8, 10, 9, 10] {
            tally.acknowledge(value, start);
        }
        assert_eq!((tally.acknowledged, tally.lost), (5, 2));
    }

    #[test]
    fn gap_spans_an_unwatched_outage_but_no_pause() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut tally = CounterTally {
            pace: CounterPace::Slow,
            run_until: Some(at(3000)),
            ..CounterTally::default()
        };
        tally.acknowledge(1, at(0));
        assert!(!tally.start_if_due(at(500)));
        assert!(tally.start_if_due(at(1000)));
        tally.pace = CounterPace::Stopped;
        assert!(tally.is_needed(at(20_000)) && tally.start_if_due(at(20_000)));
        tally.acknowledge(2, at(31_000));
        assert_eq!(tally.longest_gap, Duration::from_secs(30));
        assert!(!tally.is_needed(at(40_000)) && !tally.start_if_due(at(40_000)));
    }
}
