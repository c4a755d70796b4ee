//! Recovery from the journal, and checkpoints.
//!
//! After a restart, workers reconnect and report their running attempts and their outputs, which
//! remain valid. Any that are unclaimed after one lease are considered lost, as if their workers
//! had died.

use std::collections::BTreeSet;
use std::fmt;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, Instant};

use crate::job::Job;
use crate::restarts::Restarts;
use crate::{
    AttemptRef, Config, Counters, JobId, MapDigest, Output, Phase, Record, Scheduler, Task, TaskId,
    WorkerId,
};

/// An inconsistent journal, which is corrupt or was written by another program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoverError {
    /// A record refers to a job that was never submitted.
    UnknownJob(JobId),
    /// A record refers to a task that its job does not have.
    UnknownTask(JobId, TaskId),
    /// A job was submitted twice.
    Twice(JobId),
}

impl fmt::Display for RecoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownJob(job) => write!(f, "the journal refers to unknown {job:?}"),
            Self::UnknownTask(job, task) => write!(f, "{job:?} in the journal has no {task}"),
            Self::Twice(job) => write!(f, "the journal submits {job:?} twice"),
        }
    }
}

impl std::error::Error for RecoverError {}

impl Scheduler {
    /// Recovers a scheduler from the journal's `records`. `seed` is arbitrary, but should differ
    /// for each start.
    ///
    /// The outcomes of ended jobs are emitted again as [`Output::Ended`].
    ///
    /// # Errors
    /// Fails if the records are inconsistent.
    pub fn recover(
        config: Config,
        seed: u64,
        records: impl IntoIterator<Item = Record>,
        now: Instant,
    ) -> Result<Self, RecoverError> {
        let mut scheduler = Self::empty(config, seed, now);
        let mut has_history = false;
        for record in records {
            scheduler.replay(record, now)?;
            has_history = true;
        }
        scheduler.start();
        if has_history {
            scheduler.await_workers(now);
        }
        scheduler.changed = true;
        Ok(scheduler)
    }

    fn replay(&mut self, record: Record, now: Instant) -> Result<(), RecoverError> {
        match record {
            Record::Started { epoch } => self.epoch = self.epoch.max(epoch),
            Record::Submitted { job, spec } => {
                if self.jobs.contains_key(&job) {
                    return Err(RecoverError::Twice(job));
                }
                self.insert(Job::new(job, spec, now));
            }
            Record::Accepted { attempt, worker, counters } => {
                let job = self.replay_done(attempt, worker, &counters)?;
                job.outputs.push((attempt.task.number, 0));
            }
            Record::Granted { .. } if injected(InjectedBug::GrantForgotten) => {}
            Record::Granted { attempt } => {
                // The holder may still commit for up to one lease, so keep the grant that long.
                let until = now + self.config.lease;
                let job = self.job_of_attempt(attempt)?;
                job.restarts.has_granted = true;
                job.old_grants.insert(attempt.task, (attempt.attempt, until));
            }
            Record::Committed { attempt, counters } => {
                let job = self.replay_done(attempt, WorkerId::default(), &counters)?;
                job.restarts.has_granted = true;
                job.old_grants.remove(&attempt.task);
            }
            Record::Ended { job, outcome } => {
                self.live.remove(&job);
                let state = self.jobs.get_mut(&job).ok_or(RecoverError::UnknownJob(job))?;
                state.end(outcome, now);
                self.retain_ended(job);
            }
            Record::Counted { job, counters, lost } => {
                let state = self.jobs.get_mut(&job).ok_or(RecoverError::UnknownJob(job))?;
                let mut digest = Counters::new();
                if let Some(restarts) = Restarts::of(&counters) {
                    state.restarts = restarts;
                    state.reset_reduces();
                } else if MapDigest::of(&counters).is_some() {
                    digest = counters;
                } else {
                    state.map_counters.merge(&counters);
                }
                for task in lost {
                    state.task(task).ok_or(RecoverError::UnknownTask(job, task))?;
                    state.add_counters(task, &digest);
                }
            }
        }
        Ok(())
    }

    fn job_of_attempt(&mut self, attempt: AttemptRef) -> Result<&mut Job, RecoverError> {
        let AttemptRef { job, task, .. } = attempt;
        let state = self.jobs.get_mut(&job).ok_or(RecoverError::UnknownJob(job))?;
        state.task(task).ok_or(RecoverError::UnknownTask(job, task))?;
        Ok(state)
    }

    fn replay_done(
        &mut self,
        attempt: AttemptRef,
        worker: WorkerId,
        counters: &Counters,
    ) -> Result<&mut Job, RecoverError> {
        let job = self.job_of_attempt(attempt)?;
        job.add_counters(attempt.task, counters);
        job.tasks_mut(attempt.task.phase).accept(attempt.task.number, attempt.attempt, worker);
        Ok(job)
    }

    /// Gives the workers that hold map outputs one lease to reconnect, and re-emits job outcomes.
    fn await_workers(&mut self, now: Instant) {
        let mut holders = BTreeSet::new();
        for job in self.live.iter().filter_map(|id| self.jobs.get(id)) {
            if !job.commits(Phase::Map) {
                let accepted = job.maps.iter().filter_map(|(_, task)| task.accepted);
                holders.extend(accepted.map(|(_, worker)| worker));
            }
        }
        let until = now + self.config.lease;
        self.absent = holders.into_iter().map(|worker| (worker, until)).collect_btree();
        if !self.live.is_empty() {
            self.hold_until = now + self.config.reattach;
        }
        let ended: Vec<_> = self
            .jobs
            .values()
            .filter_map(|job| Some((job.id, job.ended.as_ref()?.0.clone())))
            .collect();
        for (job, outcome) in ended {
            self.durability.release_when_durable(Output::Ended { job, outcome });
        }
        // The previous coordinator may have crashed just before journaling the end of a complete
        // job.
        for job in self.live.clone() {
            self.end_if_complete(job, now);
        }
    }

    /// Returns a checkpoint: records from which [`Scheduler::recover`] rebuilds the current state.
    /// Once durable, they replace the whole journal so far. They include decisions that are not yet
    /// durable.
    pub fn checkpoint(&self) -> Vec<Record> {
        let mut records = vec![Record::Started { epoch: self.epoch }];
        for job in self.ended.iter().chain(&self.live).filter_map(|id| self.jobs.get(id)) {
            checkpoint(job, &mut records);
        }
        records
    }
}

fn checkpoint(job: &Job, records: &mut Vec<Record>) {
    let id = job.id;
    records.push(Record::Submitted { job: id, spec: job.spec.clone() });
    let counted = |counters, lost| Record::Counted { job: id, counters, lost };
    let digest_of = |task: &Task| {
        let mut counters = Counters::new();
        task.digest.known().filter(|_| job.is_live()).inspect(|it| it.add_to(&mut counters));
        counters
    };
    records.push(counted(job.map_counters.clone(), Vec::new()));
    for (number, task) in job.maps.iter().filter(|(_, task)| task.counted && !task.is_done()) {
        records.push(counted(digest_of(task), vec![TaskId::map(number)]));
    }
    // A commit implies a grant.
    let has_unrecorded_grant =
        job.restarts.has_granted && job.spec.reduces > 0 && job.reduces.done() == 0;
    if job.is_live() && (job.restarts.is_nondeterministic() || has_unrecorded_grant) {
        records.push(counted(job.restarts.to_counters(), Vec::new()));
    }
    // The first commit carries the counters of all.
    let mut reduce_counters = job.reduce_counters.clone();
    for phase in [Phase::Map, Phase::Reduce] {
        for (number, task) in job.tasks(phase).iter() {
            let attempt_ref =
                |attempt| AttemptRef { job: id, task: TaskId { phase, number }, attempt };
            let counters = match phase {
                Phase::Reduce if task.is_done() => std::mem::take(&mut reduce_counters),
                _ => digest_of(task),
            };
            match (task.accepted, task.granted) {
                (Some((attempt, _)), _) if job.commits(phase) => {
                    records.push(Record::Committed { attempt: attempt_ref(attempt), counters });
                }
                (Some((attempt, worker)), _) => {
                    records.push(Record::Accepted {
                        attempt: attempt_ref(attempt),
                        worker,
                        counters,
                    });
                }
                (None, Some(attempt)) => {
                    records.push(Record::Granted { attempt: attempt_ref(attempt) })
                }
                (None, None) => {}
            }
        }
    }
    for (task, (attempt, _)) in &job.old_grants {
        records.push(Record::Granted {
            attempt: AttemptRef { job: id, task: *task, attempt: *attempt },
        });
    }
    if let Some((outcome, _)) = &job.ended {
        records.push(Record::Ended { job: id, outcome: outcome.clone() });
    }
}
