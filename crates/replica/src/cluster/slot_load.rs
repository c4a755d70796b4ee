//! Per-slot load statistics, measured in recent requests.
//!
//! Each node counts its own clients' requests, halves the counts whenever it gossips them, and sums
//! the counts of all nodes. They feed rebalancing.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_commands::command::read_round::ValidatedRun;
use kontiki_commands::command::run::ReadRun;
use kontiki_commands::command::{Read, Write};
use kontiki_commands::{Body, Proposal};
use kontiki_routing::RequestBody;
use kontiki_shard::balance::{Loads, SlotLoad};
use kontiki_types::{Instant, NodeId, SLOTS, Slot};

/// Interval between load reports, while there is any load.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// How long a report stays valid.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// Maximum number of slots per report. The busiest are chosen.
const SLOTS_MAX: usize = 4096;

/// One in this many runs is counted, with that weight, because a run must be decoded for it.
const RUN_SAMPLING: u32 = 7;

/// The local request counts, and the latest report of each node.
#[derive(Debug, Default)]
pub(crate) struct LoadStats {
    /// Request counts, indexed by slot. Empty until the first request.
    counts: Vec<u32>,
    /// The number of runs to skip before the next sample.
    runs_to_skip: u32,
    report_at: Instant,
    reports: BTreeMap<NodeId, (Instant, Vec<(Slot, u32)>)>,
}

impl LoadStats {
    /// Counts a request that is addressed to `slot`. A run counts once for each of its keys.
    pub(crate) fn count(&mut self, slot: Slot, request: &RequestBody) {
        match request {
            RequestBody::Read(read) if read.allows_stale() => {}
            RequestBody::Read(read) if read.data::<ReadRun>().is_some() => {
                if self.samples_run() {
                    self.add_sample(read);
                }
            }
            RequestBody::Write(write) if Proposal::is_run(&write.proposal) => {
                if self.samples_run()
                    && let Ok(Proposal { body: Body::Write(request), .. }) =
                        Proposal::decode(&write.proposal)
                    && let Ok(run) = Write::decode(&request.command)
                {
                    run.each_key(&mut |key| self.add(Slot::of(key), RUN_SAMPLING));
                }
            }
            _ => self.add(slot, 1),
        }
    }

    /// Counts a run that goes into read rounds.
    pub(crate) fn count_validated(&mut self, run: &ValidatedRun) {
        if self.samples_run() {
            run.decode().for_each(|read| self.add_sample(&read));
        }
    }

    fn add_sample(&mut self, read: &Read) {
        read.each_key(&mut |key| self.add(Slot::of(key), RUN_SAMPLING));
    }

    /// Returns whether the next run is counted.
    fn samples_run(&mut self) -> bool {
        let is_due = self.runs_to_skip == 0;
        self.runs_to_skip = if is_due { RUN_SAMPLING - 1 } else { self.runs_to_skip - 1 };
        is_due
    }

    fn add(&mut self, slot: Slot, requests: u32) {
        if self.counts.is_empty() {
            self.counts.resize(usize::from(SLOTS), 0);
        }
        if let Some(count) = self.counts.get_mut(usize::from(slot.get())) {
            *count = count.saturating_add(requests);
        }
    }

    /// Returns the busiest slots and halves all counts, if a report is due.
    pub(crate) fn take_report(&mut self, now: Instant) -> Option<Vec<(Slot, u32)>> {
        if self.report_at > now || self.counts.is_empty() {
            return None;
        }
        self.report_at = now + REPORT_INTERVAL;
        let slots = (0..SLOTS).filter_map(Slot::new);
        let mut busiest: Vec<(Slot, u32)> =
            slots.zip(self.counts.iter().copied()).filter(|(_, count)| *count > 0).collect();
        self.counts.iter_mut().for_each(|count| *count /= 2);
        busiest.sort_unstable_by_key(|(slot, count)| (u32::MAX - count, *slot));
        busiest.truncate(SLOTS_MAX);
        // Without load there is no report, and the previous one expires on its own.
        (!busiest.is_empty()).then_some(busiest)
    }

    pub(crate) fn record_report(&mut self, from: NodeId, report: Vec<(Slot, u32)>, now: Instant) {
        self.reports.insert(from, (now, report));
    }

    /// Returns the load per slot, summed over the valid reports.
    pub(crate) fn loads(&self, now: Instant) -> Loads {
        let mut loads = Loads::new();
        let valid = self.reports.values().filter(|(at, _)| now.since(*at) < REPORT_LIFETIME);
        for (slot, requests) in valid.flat_map(|(_, report)| report) {
            let load: &mut SlotLoad = loads.entry(*slot).or_default();
            load.work = load.work.saturating_add(u64::from(*requests));
        }
        loads
    }
}
