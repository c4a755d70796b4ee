//! The copy phase of a reduce attempt: which workers to call, and what to tell the scheduler.
//!
//! The driver starts the calls of [`CopyPhase::next_call`], and passes the reports of
//! [`CopyPhase::next_report`] to [`Scheduler::report_copy`](crate::Scheduler::report_copy). Each
//! report describes the whole state, so any of them may be lost.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_types::Instant;

use crate::{AttemptId, MapOutput, WorkerId, backoff};

/// The most concurrent calls to workers that have not failed.
const CALLS_MAX: usize = 4;

/// The number of consecutive failed calls after which a worker is reported.
const FAILURES_MIN: u32 = 3;

/// The number of failing workers, with no answer from any other, after which a reducer concludes
/// that it reaches nobody.
const WORKERS_TRIED_MAX: usize = 8;

/// The number of calls in a row that may break off within their first output before they count as failed.
const INTERRUPTIONS_MAX: u32 = 10;

const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// The most unreadable outputs in one report.
const UNREADABLE_MAX: usize = 16;

/// The progress of a copy phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyStage {
    /// Some of the missing output is available.
    Copying,
    /// All of the missing output is lost or out of reach.
    Waiting,
    /// The whole partition is local.
    Copied,
}

/// A worker that a reducer has repeatedly failed to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableWorker {
    /// The called worker.
    pub worker: WorkerId,
    /// The time that the failed calls span.
    pub duration: Duration,
    /// The last error.
    pub error: String,
}

/// A reducer's report on its copy phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The progress.
    pub stage: CopyStage,
    /// The outputs that are missing or corrupt on a worker that answered, each with the error.
    pub unreadable: Vec<(MapOutput, String)>,
    /// The workers that do not answer.
    pub unreachable: Vec<UnreachableWorker>,
    /// Whether no other worker answers either.
    pub reaches_nobody: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopySource {
    Unknown,
    Worker(WorkerId),
    Copied,
}

/// A worker that has, or had, map output.
#[derive(Debug, Default)]
struct OutputHolder {
    wanted: BTreeMap<u32, AttemptId>,
    /// The start of the call in progress.
    called_at: Option<Instant>,
    outage: Option<HolderOutage>,
    /// The number of interrupted calls since the last one that delivered an output.
    interruptions: u32,
}

/// A series of failed calls.
#[derive(Debug, Default)]
struct HolderOutage {
    since: Instant,
    failed_at: Instant,
    failures: u32,
    error: String,
    /// Whether another worker has answered since the first failure.
    is_confirmed: bool,
}

/// The state machine of one copy phase.
#[derive(Debug)]
pub struct CopyPhase {
    me: WorkerId,
    sources: Vec<CopySource>,
    missing: u32,
    holders: BTreeMap<WorkerId, OutputHolder>,
    unreadable: BTreeMap<u32, (MapOutput, String)>,
    reported: (CopyStage, Instant),
}

impl CopyPhase {
    /// The interval between reports. The driver must poll at least this often.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

    /// Starts the copy phase of an attempt on the worker `me`.
    pub fn new(me: WorkerId, maps: u32, now: Instant) -> Self {
        Self {
            me,
            sources: vec![CopySource::Unknown; maps as usize],
            missing: maps,
            holders: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            reported: (CopyStage::Copying, now),
        }
    }

    /// Adds the next entry of [`Scheduler::map_outputs`](crate::Scheduler::map_outputs).
    pub fn add_output(&mut self, output: MapOutput) {
        if self.set_source(output.map, CopySource::Worker(output.worker)) {
            self.holders
                .entry(output.worker)
                .or_default()
                .wanted
                .insert(output.map, output.attempt);
        }
    }

    /// Records a complete copy of a map's bucket. Returns false if there already is one.
    pub fn record_copy(&mut self, map: u32) -> bool {
        let is_new = self.set_source(map, CopySource::Copied);
        self.missing -= u32::from(is_new);
        is_new
    }

    /// Records that a worker has answered, but could not deliver an output intact.
    pub fn record_unreadable(&mut self, output: MapOutput, error: String) {
        let wanted = self.holders.get(&output.worker).and_then(|it| it.wanted.get(&output.map));
        if wanted == Some(&output.attempt) && self.set_source(output.map, CopySource::Unknown) {
            self.unreadable.insert(output.map, (output, error));
        }
    }

    /// Replaces the source of a map that is still missing. Returns whether it is.
    fn set_source(&mut self, map: u32, new: CopySource) -> bool {
        let source = self.sources.get_mut(map as usize).filter(|it| **it != CopySource::Copied);
        let Some(source) = source else { return false };
        if let CopySource::Worker(old) = std::mem::replace(source, new) {
            self.holders.entry(old).or_default().wanted.remove(&map);
        }
        self.unreadable.remove(&map);
        true
    }

    /// Starts a call, if one is due. Returns its worker and the outputs to request. A call without
    /// outputs only tests whether this reducer reaches anybody.
    pub fn next_call(&mut self, now: Instant) -> Option<(WorkerId, Vec<MapOutput>)> {
        let calls =
            self.holders.values().filter(|it| it.called_at.is_some() && it.outage.is_none());
        let (has_room, is_probing) = (calls.count() < CALLS_MAX, self.has_unconfirmed_outage());
        let is_due = |id: WorkerId, holder: &OutputHolder| {
            let has_backed_off =
                |it: &HolderOutage| now >= it.failed_at + backoff(it.failures).min(RETRY_DELAY_MAX);
            holder.called_at.is_none()
                && (!holder.wanted.is_empty() || is_probing && id != self.me)
                && holder.outage.as_ref().map_or(has_room, has_backed_off)
        };
        // Each worker starts with its successors, so that reducers do not all call the same one.
        let mut ring = self.holders.range(self.me..).chain(self.holders.range(..self.me));
        let (&worker, _) = ring.find(|(id, holder)| is_due(**id, holder))?;
        let holder = self.holders.get_mut(&worker)?;
        holder.called_at = Some(now);
        let outputs =
            holder.wanted.iter().map(|(&map, &attempt)| MapOutput { map, attempt, worker });
        Some((worker, outputs.collect()))
    }

    /// Ends the call to a worker. It counts as successful if it has delivered anything.
    pub fn end_call(&mut self, worker: WorkerId, result: Result<(), String>, now: Instant) {
        let Some(holder) = self.holders.get_mut(&worker) else { return };
        let Some(since) = holder.called_at.take() else { return };
        if let Err(error) = result {
            let outage =
                holder.outage.get_or_insert(HolderOutage { since, ..HolderOutage::default() });
            (outage.failed_at, outage.failures, outage.error) = (now, outage.failures + 1, error);
            return;
        }
        (holder.outage, holder.interruptions) = (None, 0);
        for outage in self.holders.values_mut().filter_map(|it| it.outage.as_mut()) {
            outage.is_confirmed |= worker != self.me;
        }
    }

    /// Ends a call that has received data, but no whole output. Its worker is alive, so this counts as a
    /// failure only if it keeps happening.
    pub fn end_interrupted_call(&mut self, worker: WorkerId, error: String, now: Instant) {
        let count = self.holders.get(&worker).map_or(0, |it| it.interruptions) + 1;
        self.end_call(worker, if count > INTERRUPTIONS_MAX { Err(error) } else { Ok(()) }, now);
        self.holders.entry(worker).or_default().interruptions = count;
    }

    /// Returns whether a needed worker fails, and the fault could be this reducer's own.
    fn has_unconfirmed_outage(&self) -> bool {
        let needed = self.holders.values().filter(|it| !it.wanted.is_empty());
        needed.filter_map(|it| it.outage.as_ref()).any(|it| !it.is_confirmed)
    }

    /// Returns the number of maps that have yet to be copied.
    pub fn missing(&self) -> u32 {
        self.missing
    }

    /// Returns the current stage.
    pub fn stage(&self) -> CopyStage {
        let is_available = |it: &OutputHolder| !it.wanted.is_empty() && it.outage.is_none();
        match self.missing {
            0 => CopyStage::Copied,
            _ if self.holders.values().any(is_available) => CopyStage::Copying,
            _ => CopyStage::Waiting,
        }
    }

    /// Returns a report, if one is due.
    pub fn next_report(&mut self, now: Instant) -> Option<CopyReport> {
        let stage = self.stage();
        if stage == self.reported.0 && now < self.reported.1 + Self::POLL_INTERVAL {
            return None;
        }
        self.reported = (stage, now);
        let others = || self.holders.iter().filter(|(id, _)| **id != self.me);
        let is_failing = |holder: &OutputHolder| {
            holder.outage.as_ref().is_some_and(|it| it.failures >= FAILURES_MIN)
        };
        let unconfirmed = others().filter(|(_, it)| {
            is_failing(it) && it.outage.as_ref().is_some_and(|it| !it.is_confirmed)
        });
        let reaches_nobody = self.has_unconfirmed_outage()
            && (others().all(|(_, it)| is_failing(it)) || unconfirmed.count() >= WORKERS_TRIED_MAX);
        let unreachable =
            others().filter(|(_, it)| is_failing(it)).filter_map(|(&worker, holder)| {
                let outage = holder.outage.as_ref()?;
                (reaches_nobody || outage.is_confirmed && !holder.wanted.is_empty()).then(|| {
                    UnreachableWorker {
                        worker,
                        duration: outage.failed_at.since(outage.since),
                        error: outage.error.clone(),
                    }
                })
            });
        let unreadable = self.unreadable.values().take(UNREADABLE_MAX).cloned().collect();
        Some(CopyReport { stage, unreadable, unreachable: unreachable.collect(), reaches_nobody })
    }
}
