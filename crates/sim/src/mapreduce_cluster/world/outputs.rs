//! Commits to the simulated output directories, and the checks of a job's result.

use kontiki_schedule::{AttemptRef, JobId, Outcome, WorkerEpoch, WorkerId};
use kontiki_types::Instant;

use super::World;
use crate::invariants::{Checked, Violation};
use crate::mapreduce_cluster::directory::Part;
use crate::mapreduce_cluster::toy::{Counts, Determinism};
use crate::mapreduce_cluster::worker::TaskOutput;

const OUTPUT: &str = "The output is that of a sequential run";
const JOB_COMMIT: &str = "The output is marked as complete between its last part and the job's end";

impl World {
    /// Commits a task's output, unless its directory is sealed or belongs to another run.
    pub(super) fn rename(
        &mut self,
        worker: WorkerId,
        by: AttemptRef,
        counts: TaskOutput,
        valid_until: Instant,
    ) -> Checked {
        let number = self.run_of_job[&by.job];
        let run = &mut self.runs[number];
        if run.outcome == Some(Outcome::Done) {
            let message = format!("{by:?} replaced an output");
            return Err(Violation::new("Output is final when a job is done", message));
        }
        let directory = self.directories.entry(run.directory).or_default();
        if directory.fence != Some(number) {
            self.workers
                .entry(worker)
                .and_modify(|it| it.fail(by, "the output was removed", self.now));
            return Ok(());
        }
        let output = by.task.number;
        // Grants end with their job.
        let earlier =
            directory.parts.get(&output).filter(|it| it.by != by && run.outcome.is_none());
        if let Some(earlier) = earlier {
            let holder = self.workers.get(&earlier.worker);
            let is_alive = holder.is_some_and(|it| it.is_up && it.epoch == earlier.epoch);
            // A restart of the reduce phase repeats even an attempt that has ended.
            let may_restart = run.toy.determinism != Determinism::Exact;
            if is_alive && self.now < earlier.valid_until && !may_restart {
                let message = format!("{by:?} while {:?} had the grant", earlier.by);
                return Err(Violation::new("One attempt at a time is granted", message));
            }
        }
        if directory.sealed_by.is_some() {
            run.has_skipped_commit = true;
            return Ok(());
        }
        let epoch = self.workers.get(&worker).map_or(WorkerEpoch(0), |worker| worker.epoch);
        if let Some(earlier) = directory.parts.get_mut(&output).filter(|_| self.faults.store) {
            // Keys of an earlier attempt remain.
            earlier.counts.iter_mut().for_each(|keys| keys.extend(counts.iter().flatten()));
            return Ok(());
        }
        directory.parts.insert(output, Part { by, worker, epoch, valid_until, counts });
        Ok(())
    }

    /// Runs a worker's job commit.
    pub(super) fn commit_job(&mut self, attempt: AttemptRef) -> Checked {
        let number = self.run_of_job[&attempt.job];
        let run = &mut self.runs[number];
        let directory = self.directories.entry(run.directory).or_default();
        if directory.fence != Some(number) {
            return Ok(());
        }
        if directory.parts.len() < run.toy.outputs() as usize {
            return Err(Violation::new(JOB_COMMIT, format!("{attempt:?} is not the last")));
        }
        (directory.lock, directory.sealed_by) = (None, Some(number));
        run.is_marked_complete = true;
        self.check_output(number)
    }

    /// Checks that a run's directory has its exact result, but for the items that were set aside.
    pub(super) fn check_output(&self, number: usize) -> Checked {
        let run = &self.runs[number];
        let parts = &self.directories[&run.directory].parts;
        let (mut found, mut expected) = (Counts::new(), Counts::new());
        for output in 0..run.toy.outputs() {
            let part = parts.get(&output).filter(|part| self.run_of_job[&part.by.job] == number);
            let Some(part) = part else {
                return Err(Violation::new(OUTPUT, format!("run {number} lacks output {output}")));
            };
            let Some(counts) = &part.counts else { continue };
            for (sum, counts) in [(&mut found, counts), (&mut expected, &run.toy.expected(output))]
            {
                counts.iter().for_each(|(key, count)| *sum.entry(*key).or_default() += count);
            }
            // With random keys, a record may be in any one part.
            let is_due =
                run.toy.determinism != Determinism::RandomKeys || output + 1 == run.toy.outputs();
            if is_due && found != expected {
                let message = format!("outputs 0 to {output} have {found:?} and not {expected:?}");
                return Err(Violation::new(OUTPUT, message));
            }
        }
        Ok(())
    }

    pub(super) fn on_job_ended(&mut self, job: JobId, outcome: Outcome) -> Checked {
        let number = self.run_of_job[&job];
        let run = &mut self.runs[number];
        // A coordinator repeats the outcomes when it starts.
        run.job = Some(job);
        if run.outcome.replace(outcome.clone()).is_some() || run.is_abandoned {
            return Ok(());
        }
        if let Some(poison) = self.poison.filter(|_| self.faults.item_retries.is_none()) {
            let blame = format!("{poison} was lost with its worker");
            return match outcome {
                Outcome::Failed(message) if message.starts_with(&blame) => Ok(()),
                _ => Err(Violation::new("A poison task fails its job", format!("{outcome:?}"))),
            };
        }
        match outcome {
            Outcome::Done => {}
            Outcome::Failed(message)
                if run.toy.determinism == Determinism::RandomKeys
                    && message.contains("emitted other keys")
                    && (self.faults.store || message.contains("restarted")) =>
            {
                return Ok(());
            }
            _ => return Err(Violation::new("Faults do not fail a job", format!("{outcome:?}"))),
        }
        let has_job_commit = self.faults.item_retries.is_none() && run.toy.outputs() > 0;
        if has_job_commit && !run.is_marked_complete {
            return Err(Violation::new(JOB_COMMIT, "the job is done without the mark".to_owned()));
        }
        self.check_output(number)?;
        self.check_counters(number, job)
    }

    fn check_counters(&self, number: usize, job: JobId) -> Checked {
        let run = &self.runs[number];
        let Some(scheduler) = &self.scheduler else { return Ok(()) };
        let Some(status) = scheduler.job(job, self.now) else {
            return Err(Violation::new("A job is retained after its end", format!("{job:?}")));
        };
        let directory = &self.directories[&run.directory];
        let counter = |name| status.counters.get("toy", name);
        let lengths =
            directory.parts.values().filter_map(|part| part.counts.as_ref()).map(Counts::len);
        let keys = match run.has_skipped_commit && run.toy.determinism == Determinism::RandomKeys {
            true => counter("keys"),
            false => lengths.sum::<usize>() as i64,
        };
        let set_aside = directory.parts.iter().filter(|(_, part)| part.counts.is_none());
        let unread: i64 = set_aside.map(|(item, _)| run.toy.records(*item)).sum();
        let expected = (run.toy.total_records() - unread, keys, directory.set_aside());
        let found = (counter("records"), counter("keys"), status.failed_items());
        if found != expected {
            let message =
                format!("records, keys and failed items are {found:?} and not {expected:?}");
            return Err(Violation::new("Each task is counted once", message));
        }
        Ok(())
    }
}
