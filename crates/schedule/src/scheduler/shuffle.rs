//! The scheduler's side of the copy phase: the slots of waiting reducers, and the attribution of
//! failed copies to workers.

use kontiki_types::Instant;

use crate::job::Job;
use crate::{
    AttemptRef, Cause, CopyReport, CopyStage, Failure, JobId, MapOutput, Outcome, Output, Phase,
    Scheduler, TaskError, TaskId, UnreachableWorker, WorkerId,
};

/// The number of times that one map's output may be undeliverable before its job fails.
const UNDELIVERED_MAX: u8 = 10;

const ADDRESS_HINT: &str =
    "hint: workers must reach each other at the address of --listen or --advertise";

impl Scheduler {
    /// Handles a reducer's report on its [`CopyPhase`](crate::CopyPhase). Returns whether it may
    /// start to reduce, for which it needs its whole partition, and its slot back.
    pub fn report_copy(
        &mut self,
        worker: WorkerId,
        id: AttemptRef,
        report: &CopyReport,
        now: Instant,
    ) -> bool {
        let others =
            self.attempts_on(worker).filter(|it| it.id != id && it.copy_stage.is_none()).count();
        let may_reduce = report.stage == CopyStage::Copied && others < self.slots(worker);
        let attempt = self.attempts.get_mut(&id.attempt);
        // An unknown attempt is adopted or cancelled with the next heartbeat.
        let Some(attempt) = attempt.filter(|it| (it.id, it.worker) == (id, worker)) else {
            return false;
        };
        let Some(before) = attempt.copy_stage else { return report.stage == CopyStage::Copied };
        if before != CopyStage::Copying {
            (attempt.active_since, attempt.progressed_at) = (now, now);
        }
        attempt.copy_stage = (!may_reduce).then_some(report.stage);
        self.changed |= before != report.stage;
        for (output, error) in &report.unreadable {
            self.handle_unreadable(id.job, *output, error, now);
        }
        self.handle_unreachable(worker, id, report, now);
        may_reduce
    }

    pub(super) fn slots(&self, worker: WorkerId) -> usize {
        self.workers.get(&worker).map_or(0, |it| it.slots as usize)
    }

    /// Returns whether a reduce task of the job has yet to copy its partition.
    pub(super) fn needs_map_output(&self, job: &Job) -> bool {
        let mut stages =
            self.attempts.values().filter(|it| it.id.job == job.id).filter_map(|it| it.copy_stage);
        job.reduces.waiting() > 0 || stages.any(|stage| stage != CopyStage::Copied)
    }

    /// Ends a map's rerun if all reducers have copied their partitions, and returns whether it did. Such
    /// a map gets no backup, so if it hung, it would keep a reducer's slot forever.
    pub(super) fn end_if_unneeded(&mut self, id: AttemptRef) -> bool {
        let is_unneeded =
            |job: &Job| id.task.phase == Phase::Map && !self.is_runnable(job, Phase::Map);
        if !self.jobs.get(&id.job).is_some_and(is_unneeded) {
            return false;
        }
        if let Some(job) = self.jobs.get_mut(&id.job) {
            job.discarded.insert(id.attempt);
        }
        self.end_attempt(id.attempt);
        true
    }

    /// Returns whether a slot that a worker has offered is usable for a phase. The worker also offers
    /// those of its waiting reducers. They serve the lost maps of any job, or two jobs could deadlock.
    pub(super) fn has_slot(&self, worker: WorkerId, job: &Job, phase: Phase) -> bool {
        let may_borrow = phase == Phase::Map && job.maps.all_counted();
        let used = self.workers.get(&worker).map_or(0, |it| it.running.len());
        !job.limits.has_copy_phase
            || used < self.slots(worker)
            || may_borrow
                && self.attempts_on(worker).filter(|it| !it.is_waiting()).count()
                    < self.slots(worker)
    }

    fn handle_unreadable(&mut self, id: JobId, output: MapOutput, error: &str, now: Instant) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.is_live()) else { return };
        if job.maps.get(output.map).and_then(|it| it.accepted)
            != Some((output.attempt, output.worker))
        {
            return;
        }
        let health = &mut job.health.entry(output.worker).or_default().shuffle;
        health.unreadable += 1;
        if health.unreadable >= self.config.worker_failures_max {
            self.discard_worker_outputs(id, output.worker, error, now);
        } else {
            self.discard_outputs(id, &[output.map], error, now);
        }
    }

    /// Returns whether a worker has missed a heartbeat.
    fn is_silent(&self, worker: WorkerId, now: Instant) -> bool {
        self.workers
            .get(&worker)
            .is_none_or(|it| it.lease_until.since(now) < self.config.lease * 85 / 100)
    }

    /// Returns whether neither reducers nor the coordinator hear from a worker. Its attempts then
    /// get backups, instead of holding up the job until their leases expire.
    pub(super) fn is_presumed_dead(&self, job: &Job, worker: WorkerId, now: Instant) -> bool {
        job.health.get(&worker).is_some_and(|it| it.shuffle.discarded_at.is_some())
            && self.is_silent(worker, now)
    }

    /// Blames either the reducer's worker, or the workers that it cannot reach.
    fn handle_unreachable(
        &mut self,
        worker: WorkerId,
        id: AttemptRef,
        report: &CopyReport,
        now: Instant,
    ) {
        let Some(job) = self.jobs.get(&id.job).filter(|job| job.is_live()) else { return };
        let is_overdue = |it: &&UnreachableWorker| {
            let Some(holder) = self.workers.get(&it.worker) else { return false };
            let discarded_at = job.health.get(&it.worker).and_then(|it| it.shuffle.discarded_at);
            // A live worker may be unreachable for three heartbeats.
            let outage_max = self.config.lease * 3 / 10;
            now.since(discarded_at.unwrap_or(holder.registered_at)) >= outage_max
                && (it.duration >= outage_max || self.is_silent(it.worker, now))
        };
        let overdue: Vec<_> = report.unreachable.iter().filter(is_overdue).collect();
        let Some(first) = overdue.first() else { return };
        let witnesses =
            report.unreachable.iter().filter(|it| !self.is_silent(it.worker, now)).count();
        // Between two workers the fault could be either's, so the one that was blamed first yields.
        let witnesses_min = if job.excludes(worker, Phase::Map, now) { 1 } else { 2 };
        let can_take_over =
            |other: &WorkerId| *other != worker && !job.excludes(*other, Phase::Reduce, now);
        let is_cut_off = report.reaches_nobody && witnesses >= witnesses_min;
        let is_at_fault = is_cut_off && self.workers.keys().any(can_take_over);

        let Some(job) = self.jobs.get_mut(&id.job) else { return };
        let health = &mut job.health.entry(worker).or_default().shuffle;
        if is_at_fault {
            health.cut_off_at = Some(now);
            let error =
                format!("its worker reaches no other worker: {}\n{ADDRESS_HINT}", first.error);
            self.handle_failure(worker, id, Failure { error, cause: Cause::Worker }, now);
            return self.durability.release_when_durable(Output::Cancel { worker, attempt: id });
        } else if is_cut_off {
            // No two workers reach each other, so this one runs the whole job.
            (health.discarded_at, health.cut_off_at) = (None, None);
        }
        for holder in overdue {
            let error = format!("it is unreachable: {}\n{ADDRESS_HINT}", holder.error);
            self.discard_worker_outputs(id.job, holder.worker, &error, now);
        }
    }

    /// Reruns all of a worker's maps, and excludes it from further ones.
    fn discard_worker_outputs(&mut self, id: JobId, worker: WorkerId, error: &str, now: Instant) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.is_live()) else { return };
        let health = &mut job.health.entry(worker).or_default().shuffle;
        (health.unreadable, health.discarded_at) = (0, Some(now));
        let held = job
            .maps
            .iter()
            .filter(|(_, task)| task.accepted.is_some_and(|(_, holder)| holder == worker));
        let maps: Vec<u32> = held.map(|(map, _)| map).collect();
        self.discard_outputs(
            id,
            &maps,
            &format!("all maps of its worker run again, because {error}"),
            now,
        );
    }

    /// Reruns some maps of one worker. The reducers are not charged, so the maps count the failure.
    fn discard_outputs(&mut self, id: JobId, maps: &[u32], error: &str, now: Instant) {
        let first = || {
            Some((
                TaskId::map(*maps.first()?),
                self.jobs.get(&id)?.maps.get(*maps.first()?)?.accepted?,
            ))
        };
        let Some((task, (attempt, worker))) = first() else { return };
        let error = self.name_worker(error, worker);
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.record_error(TaskError { task, attempt, worker, error: error.clone() });
        self.changed = true;
        for &map in maps {
            job.discard_output(map);
            let Some(task) = job.maps.get_mut(map) else { continue };
            task.undelivered += 1;
            if task.undelivered == UNDELIVERED_MAX {
                let error = format!(
                    "the output of map {map} could not be copied {UNDELIVERED_MAX} times, last error:\n{error}"
                );
                return self.end_job(id, Outcome::Failed(error), now);
            }
        }
    }
}
