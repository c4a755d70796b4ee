//! The unanswered requests that no local replica holds: parked or delayed in the [`Router`], held
//! by the [`WriteBatcher`], collected in [`ReadRounds`], or sent to a peer by the [`Forwarder`].

mod batching;
pub(crate) mod forwarding;
mod parked;
pub(crate) mod read_rounds;
pub(crate) mod release_0_6;
pub(crate) mod reply_window;
pub(crate) mod write_rounds;

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_routing::{RequestBody, Target};
use kontiki_types::Instant;

use crate::routed_request::Routed;
use parked::{PROBE_BACKOFF_MIN, ParkedRequests};

pub(crate) use batching::WriteBatcher;
pub(crate) use forwarding::Forwarder;
pub(crate) use parked::Change;
pub(crate) use read_rounds::ReadRounds;
pub(crate) use reply_window::ReplyWindows;
pub(crate) use write_rounds::WriteRounds;

/// Maximum retry delay of a write that is waiting for a group's keys or slots.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(20);

/// Maximum number of slots probed per round.
const PROBES_MAX: usize = 8;

/// The requests that wait to be rerouted, and the timer for all routing work.
#[derive(Debug, Default)]
pub(crate) struct Router {
    parked: BTreeMap<Target, ParkedRequests>,
    /// Total number of parked requests.
    parked_count: usize,
    /// Requests to reroute, each with its retry time.
    delayed: Vec<(Instant, Routed)>,
    /// The last target probed, for round-robin order.
    last_probed: Option<Target>,
    /// Whether requests must be rerouted for a new configuration.
    needs_reroute: bool,
    poll_at: Option<Instant>,
    /// Time of the next scan for timed-out requests.
    sweep_at: Instant,
}

// Waiting requests.
impl Router {
    pub(crate) fn len(&self) -> usize {
        self.parked_count + self.delayed.len()
    }

    /// Returns whether new requests for `target` must queue behind parked ones.
    pub(crate) fn is_parked(&self, target: Target) -> bool {
        !self.parked.is_empty() && self.parked.contains_key(&target)
    }

    /// Parks a request until its slot is served. `is_closed` means that the request itself found
    /// the slot unavailable. Returns the parked copy of the same write that it supersedes, if any.
    pub(crate) fn park(&mut self, routed: Routed, is_closed: bool, now: Instant) -> Option<Routed> {
        let parked = self.parked.entry(routed.to).or_insert_with(|| ParkedRequests::new(now));
        // Back off only once when many in-flight requests are returned together.
        if is_closed && parked.is_probe_due(now) {
            parked.back_off(now);
        }
        let probe_at = parked.not_before.max(now);
        let superseded = parked.add(routed);
        self.parked_count += usize::from(superseded.is_none());
        self.schedule(probe_at);
        superseded
    }

    /// Removes the parked requests of a target, in the order in which to resubmit them.
    pub(crate) fn unpark(
        &mut self,
        target: Target,
    ) -> Option<impl Iterator<Item = Routed> + use<>> {
        let mut parked = self.parked.remove(&target)?;
        self.parked_count -= parked.len();
        Some(std::iter::from_fn(move || parked.take_first()))
    }

    /// Holds a request for a retry. Each attempt of a write may cost a log entry, so the delay
    /// grows with the part of `timeout` that has passed.
    pub(crate) fn delay(&mut self, routed: Routed, now: Instant, timeout: Duration) {
        let waited = timeout.saturating_sub(routed.deadline.since(now));
        let delay = match routed.request {
            RequestBody::Write(_) => (waited / 16).clamp(PROBE_BACKOFF_MIN, RETRY_DELAY_MAX),
            RequestBody::Read(_) => PROBE_BACKOFF_MIN,
        };
        self.delayed.push((now + delay, routed));
        self.schedule(now + delay);
    }

    /// Removes the delayed requests whose retry time has come.
    pub(crate) fn take_retries(&mut self, now: Instant) -> Vec<Routed> {
        self.delayed.extract_if(.., |(at, _)| *at <= now).map(|(_, routed)| routed).collect()
    }

    /// Removes the requests that have timed out.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<Routed> {
        let mut expired = Vec::new();
        for parked in self.parked.values_mut() {
            parked.expire(now, &mut expired);
        }
        self.parked_count -= expired.len();
        let delayed = self.delayed.extract_if(.., |(_, routed)| routed.deadline <= now);
        expired.extend(delayed.map(|(_, routed)| routed));
        expired
    }
}

// Probes.
impl Router {
    /// Returns the targets to probe in this round.
    pub(crate) fn next_probes(&mut self, now: Instant) -> Vec<Target> {
        self.parked.retain(|_, parked| parked.len() > 0 || parked.probe.is_some());
        let due = self.parked.iter().filter(|(_, parked)| parked.is_probe_due(now));
        let mut due: Vec<Target> = due.map(|(&target, _)| target).collect();
        // Resume after the last slot of the previous round.
        let start =
            self.last_probed.map_or(0, |last| due.partition_point(|target| *target <= last));
        due.rotate_left(start);
        due.truncate(PROBES_MAX);
        self.last_probed = due.last().copied().or(self.last_probed);
        due
    }

    /// Removes a target's first parked request, to be sent as the probe with this request number.
    pub(crate) fn begin_probe(&mut self, target: Target, number: u64) -> Option<Routed> {
        let parked = self.parked.get_mut(&target)?;
        let routed = parked.take_first()?;
        parked.probe = Some(number);
        self.parked_count -= 1;
        Some(routed)
    }

    /// Records that a target's probe found it still unavailable.
    pub(crate) fn probe_failed(&mut self, target: Target, now: Instant) {
        if let Some(parked) = self.parked.get_mut(&target) {
            parked.probe = None;
            self.schedule(now);
        }
    }

    /// Resets the probe backoff of one target.
    pub(crate) fn reset_backoff(&mut self, target: Target, now: Instant) {
        if let Some(parked) = self.parked.get_mut(&target) {
            parked.reset_backoff(Change::Ownership, now);
        }
    }

    /// Resets the probe backoff of the targets that match `predicate`. Returns whether there were
    /// any.
    pub(crate) fn reset_backoffs(
        &mut self,
        change: Change,
        now: Instant,
        predicate: impl Fn(Target) -> bool,
    ) -> bool {
        let mut has_matched = false;
        for (_, parked) in self.parked.iter_mut().filter(|(target, _)| predicate(**target)) {
            parked.reset_backoff(change, now);
            has_matched = true;
        }
        has_matched
    }
}

// The timer.
impl Router {
    /// Returns when the router next has work to do.
    pub(crate) fn deadline(&self) -> Instant {
        self.poll_at.unwrap_or(Instant::MAX)
    }

    /// Schedules a poll no later than `at`.
    pub(crate) fn schedule(&mut self, at: Instant) {
        self.poll_at = Some(self.deadline().min(at));
    }

    /// Schedules rerouting for a new configuration.
    pub(crate) fn schedule_reroute(&mut self, now: Instant) {
        self.needs_reroute = true;
        self.schedule(now);
    }

    /// Returns whether a poll is due, and if so clears the deadline.
    pub(crate) fn begin_poll(&mut self, now: Instant) -> bool {
        self.poll_at.take_if(|at| *at <= now).is_some()
    }

    /// Returns whether the configuration has changed since the last call.
    pub(crate) fn take_reroute(&mut self) -> bool {
        std::mem::take(&mut self.needs_reroute)
    }

    /// Returns whether a scan for timeouts is due, and if so schedules the next one.
    pub(crate) fn begin_sweep(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = self.sweep_at <= now;
        if is_due {
            self.sweep_at = now + interval;
        }
        is_due
    }

    /// Schedules the next poll if requests are still waiting, here or in the forwarder.
    pub(crate) fn end_poll(&mut self, now: Instant, forwarder: &Forwarder) {
        if !self.parked.is_empty() || !self.delayed.is_empty() {
            self.schedule(now + PROBE_BACKOFF_MIN);
        }
        if forwarder.len() > 0 {
            self.schedule(self.sweep_at);
        }
    }
}
