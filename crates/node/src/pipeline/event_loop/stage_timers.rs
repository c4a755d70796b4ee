//! The sampling of a write's latency in each stage: replication, commit and apply.

use std::time::Duration;

use kontiki_apply::LogRequest;
use kontiki_apply::scheduler::Work;
use kontiki_driver::Output;
use kontiki_raft::Role;
use kontiki_replica::Core;
use kontiki_types::{GroupId, Index, Instant};

use crate::metrics::stages::{StageTimer, Stages};
use crate::runtime::clock;

/// The minimum interval between two samples of a stage's latency.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct StageTimers {
    /// The timers for locally led groups.
    replicating: StageTimer,
    committing: StageTimer,
    /// The timer for committed entries.
    applying: StageTimer,
    /// The earliest times of the next samples.
    sample_commit_at: Instant,
    sample_apply_at: Instant,
}

impl StageTimers {
    pub(super) fn on_applied(&mut self, group: GroupId, index: Index, stages: &Stages) {
        if self.applying.group() == Some(group) {
            self.applying.end(group, index, clock::now(), &stages.apply);
        }
    }

    /// Starts and stops the timers for the output of an iteration that began at `start`.
    pub(super) fn on_output(
        &mut self,
        core: &Core,
        output: &Output,
        start: Instant,
        stages: &Stages,
    ) {
        let is_due = !(output.log.is_empty() && output.work.is_empty())
            && self.sample_commit_at.min(self.sample_apply_at) <= start;
        if !is_due && self.replicating.group().or(self.committing.group()).is_none() {
            return;
        }
        let now = clock::now();
        let leads = |group| core.replica(group).is_some_and(|it| it.role() == Role::Leader);
        if let Some(group) = self.replicating.group() {
            match core.replica(group).and_then(kontiki_raft::Raft::replicated) {
                Some(upto) => self.replicating.end(group, upto, now, &stages.replicate),
                None => self.replicating.cancel(group),
            }
        }
        if let Some(group) = self.committing.group().filter(|group| !leads(*group)) {
            self.committing.cancel(group);
        }
        for work in &output.work {
            let Work::Apply { group, entries } = work else { continue };
            let Some(last) = entries.last() else { continue };
            self.committing.end(*group, last.id.index, now, &stages.commit);
            if self.sample_apply_at <= now {
                self.sample_apply_at = now + SAMPLE_INTERVAL;
                self.applying.begin(*group, last.id.index, now);
            }
        }
        for request in &output.log {
            if let LogRequest::Write(group, batch) = request
                && self.sample_commit_at <= now
                && let Some(last) = batch.ranges().last().and_then(|range| range.last())
                && leads(*group)
            {
                self.sample_commit_at = now + SAMPLE_INTERVAL;
                self.replicating.begin(*group, last.id.index, now);
                self.committing.begin(*group, last.id.index, now);
            }
        }
    }
}
