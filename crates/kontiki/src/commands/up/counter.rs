//! The playground's workload: a client that increments one key, and checks every reply.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kontiki_client::{Client, Options, Slots};
use kontiki_types::Slot;
use serde_json::{Value, json};
use tokio::time::sleep;

const KEY: &str = "kontiki:playground:counter";

/// The pause between two increments.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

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

#[derive(Default)]
pub(super) struct Counter(Mutex<Tally>);

#[derive(Default)]
struct Tally {
    /// The time at which the client stops, or `None` if it is not running.
    run_until: Option<Instant>,
    /// The key's group, if the store is sharded.
    group: Option<u32>,
    /// The value and the time of this run's last acknowledgement.
    last: Option<(i64, Instant)>,
    acknowledged: u64,
    lost: u64,
    longest_gap: Duration,
}

impl Tally {
    /// Checks a reply. It may skip values, since a write that timed out may have taken effect.
    fn acknowledge(&mut self, value: i64, now: Instant) {
        if let Some((previous, at)) = self.last.replace((value, now)) {
            self.lost += u64::try_from(previous.saturating_sub(value) + 1).unwrap_or(0);
            self.longest_gap = self.longest_gap.max(now - at);
        }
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
                let _ = client.delete(KEY).await;
            }
            counter.tally().run_until = None;
        });
    }

    async fn increment(&self, client: &Client) {
        while self.tally().run_until > Some(Instant::now()) {
            if let Some(value) =
                client.command(["INCR", KEY]).await.ok().and_then(|it| it.integer())
            {
                self.tally().acknowledge(value, Instant::now());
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
        let gap = tally.last.map(|(_, at)| at.elapsed()).unwrap_or_default();
        json!({
            "key": KEY,
            "group": tally.group,
            "acknowledged": tally.acknowledged,
            "lost": tally.lost,
            "gap_ms": gap.as_millis() as u64,
            "longest_gap_ms": tally.longest_gap.max(gap).as_millis() as u64,
        })
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_writes_that_a_lower_value_reveals_as_lost() {
        let (mut tally, start) = (Tally::default(), Instant::now());
        for (value, millis) in [(7, 0), (8, 20), (10, 420), (9, 440), (10, 460)] {
            tally.acknowledge(value, start + Duration::from_millis(millis));
        }
        assert_eq!((tally.acknowledged, tally.lost, tally.longest_gap.as_millis()), (5, 2, 400));
    }
}
