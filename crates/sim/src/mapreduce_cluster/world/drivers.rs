//! The runs of a simulation: their drivers, which make the production decisions, and their users.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use kontiki_schedule::driver::{Call, Cleanup, Driver, Ending, OutputState, Reply, Takeover};
use kontiki_schedule::{JobId, JobSpec, Outcome};
use kontiki_types::{Instant, NodeId};

use super::{COORDINATOR, Event, World};
use crate::invariants::{Checked, Violation};
use crate::mapreduce_cluster::directory::Directory;
use crate::mapreduce_cluster::message::Request;
use crate::mapreduce_cluster::toy::Toy;
use crate::network::Kind;

const DRIVERS: NodeId = NodeId(0);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One `mr run`, and its job.
pub(super) struct Run {
    pub(super) toy: Rc<Toy>,
    pub(super) directory: usize,
    token: u64,
    is_detached: bool,
    /// The driver, while its process lives.
    driver: Option<Driver>,
    /// The earlier run whose job this one must end before it claims the directory.
    predecessor: Option<usize>,
    suspended_until: Instant,
    /// The job, once its submission is durable.
    pub(super) job: Option<JobId>,
    /// The job's id in the lock file.
    recorded_job: Option<JobId>,
    /// The job's durable outcome.
    pub(super) outcome: Option<Outcome>,
    /// Whether a user or a driver has cancelled the job or taken its output away.
    pub(super) is_abandoned: bool,
    pub(super) is_marked_complete: bool,
    /// Whether an attempt has found the output sealed, so that its counters are not those of its part.
    pub(super) has_skipped_commit: bool,
    /// The outputs whose commit was acknowledged to their workers.
    pub(super) acknowledged: BTreeSet<u32>,
}

impl Run {
    pub(super) fn has_ended(&self) -> bool {
        self.driver.is_none() && self.job.is_some() == self.outcome.is_some()
    }
}

impl World {
    /// Starts a run, which takes over `directory` if its driver is gone, and gives up if it is in use.
    pub(super) fn start_run(&mut self, toy: Toy, directory: usize, is_detached: bool) -> Checked {
        let number = self.runs.len();
        let (maps, reduces) = (toy.maps(), toy.reduces);
        self.trace
            .add(self.now, format_args!("run {number} has {maps} maps and {reduces} reduces"));
        self.runs.push(Run {
            toy: Rc::new(toy),
            directory,
            token: self.random.number() | 1,
            is_detached,
            driver: None,
            predecessor: None,
            suspended_until: Instant(0),
            job: None,
            recorded_job: None,
            outcome: None,
            is_abandoned: false,
            is_marked_complete: false,
            has_skipped_commit: false,
            acknowledged: BTreeSet::new(),
        });
        self.events.add(self.now, Event::Drive(number));
        let Some(earlier) = self.directories.entry(directory).or_default().lock else {
            self.claim(number);
            return Ok(());
        };
        if self
            .runs
            .iter()
            .take(number)
            .any(|it| it.directory == directory && it.predecessor.is_some())
            || self.runs[earlier].driver.is_some()
        {
            // The lock is held.
            return Ok(());
        }
        self.runs[number].predecessor = Some(earlier);
        let Some(job) = self.runs[earlier].recorded_job else {
            return self.take_over(number, Ending::Forgotten);
        };
        self.runs[number].driver = Some(Driver::succeeding(job, self.runs[earlier].is_detached));
        Ok(())
    }

    fn claim(&mut self, number: usize) {
        let run = &mut self.runs[number];
        let directory = self.directories.entry(run.directory).or_default();
        if directory.is_empty() {
            (directory.lock, directory.fence) = (Some(number), Some(number));
            run.driver = Some(Driver::new(run.is_detached));
            self.trace.add(self.now, format_args!("run {number} claims output {}", run.directory));
        }
    }

    fn take_over(&mut self, number: usize, ending: Ending) -> Checked {
        let run = &mut self.runs[number];
        let directory = self.directories.entry(run.directory).or_default();
        let earlier = run.predecessor.take().filter(|earlier| directory.lock == Some(*earlier));
        if let Some(earlier) = earlier {
            let takeover = ending.takeover(directory.sealed_by.is_some());
            self.trace
                .add(self.now, format_args!("run {number} finds run {earlier}: {takeover:?}"));
            match takeover {
                Takeover::Refuse => return Ok(()),
                Takeover::Complete => self.complete(earlier)?,
                Takeover::Clear => self.delete(earlier)?,
            }
        }
        self.claim(number);
        Ok(())
    }

    /// Sends the driver's next call.
    pub(super) fn drive(&mut self, number: usize) {
        let run = &self.runs[number];
        let Some(driver) = run.driver else { return };
        self.events.add(run.suspended_until.max(self.now + POLL_INTERVAL), Event::Drive(number));
        if run.suspended_until <= self.now {
            self.send_request(DRIVERS, Request::Call(number, driver.call()));
        }
    }

    /// Handles a driver's call at the coordinator, which reports only durable decisions.
    pub(super) fn on_call(&mut self, number: usize, call: Call) {
        let (now, limits) = (self.now, self.limits());
        let Some(scheduler) = &mut self.scheduler else { return };
        let job = match call {
            // A retry can only move to a worker that has registered.
            Call::Submit
                if self.faults.broken_workers > 0
                    && scheduler.workers(now).count() < self.workers.len() =>
            {
                return;
            }
            Call::Submit => {
                let run = &self.runs[number];
                let mut spec = JobSpec::new("toy", run.toy.maps(), run.toy.reduces);
                (spec.token, spec.failures_max) = (run.token, 20);
                // A retry this late would be a second job, which finds its fence gone.
                let is_evicted = run.job.is_some_and(|job| scheduler.job(job, now).is_none());
                if let Some(job) = run.job.filter(|_| is_evicted) {
                    return self.send_reply(number, call, Reply::Submitted(job));
                }
                if let Ok(job) = scheduler.submit(spec, now) {
                    scheduler.set_limits(job, limits);
                    self.run_of_job.insert(job, number);
                    self.toys.insert(job, Rc::clone(&run.toy));
                }
                return;
            }
            Call::Wait(job) => job,
            Call::Cancel(job) => {
                scheduler.cancel(job, now);
                self.runs[self.run_of_job[&job]].is_abandoned = true;
                job
            }
        };
        let reply = match (scheduler.job(job, now), &self.runs[self.run_of_job[&job]].outcome) {
            (None, _) => Reply::UnknownJob,
            (_, Some(Outcome::Done)) => Reply::Done,
            (_, Some(_)) => Reply::Failed,
            (Some(_), None) if scheduler.is_live(job) => Reply::Running,
            // The driver calls again.
            (Some(_), None) => return,
        };
        self.send_reply(number, call, reply);
    }

    pub(super) fn on_submitted(&mut self, job: JobId) -> Checked {
        let number = self.run_of_job[&job];
        if let Some(earlier) = self.runs[number].job.replace(job).filter(|earlier| *earlier != job)
        {
            let message = format!("{job:?} after {earlier:?}");
            return Err(Violation::new("Job submission is idempotent", message));
        }
        self.send_reply(number, Call::Submit, Reply::Submitted(job));
        Ok(())
    }

    fn send_reply(&mut self, number: usize, call: Call, reply: Reply) {
        for at in self.network.send(self.now, COORDINATOR, DRIVERS, Kind::Answer, 100) {
            self.events.add(at, Event::Reply(number, call, reply));
        }
    }

    pub(super) fn on_reply(&mut self, number: usize, call: Call, reply: Reply) -> Checked {
        let run = &mut self.runs[number];
        let is_awaited =
            |driver: &&mut Driver| driver.call() == call && run.suspended_until <= self.now;
        let Some(driver) = run.driver.as_mut().filter(is_awaited) else { return Ok(()) };
        if let Reply::Submitted(job) = reply {
            run.recorded_job = Some(job);
        }
        let Some(ending) = driver.on_reply(reply) else { return Ok(()) };
        run.driver = None;
        if run.predecessor.is_some() {
            self.take_over(number, ending)
        } else {
            self.settle(number, ending)
        }
    }

    /// Takes a driver's last step.
    fn settle(&mut self, number: usize, ending: Ending) -> Checked {
        let directory = &self.directories[&self.runs[number].directory];
        let state = match directory.fence {
            _ if directory.sealed_by == Some(number) => OutputState::Sealed,
            Some(owner) if owner == number => OutputState::Open,
            _ => OutputState::Foreign,
        };
        let cleanup = ending.cleanup(state);
        self.trace.add(self.now, format_args!("run {number} ends as {ending:?}: {cleanup:?}"));
        match cleanup {
            Cleanup::Complete => self.complete(number),
            Cleanup::Delete
                if self.runs[number].outcome.as_ref().is_none_or(|it| *it == Outcome::Done) =>
            {
                Err(Violation::new(
                    "Only a failed job's output is deleted",
                    format!("run {number}"),
                ))
            }
            Cleanup::Delete => self.delete(number),
            Cleanup::Withdraw if directory.parts.is_empty() => self.delete(number),
            Cleanup::Withdraw => {
                self.revoke(number);
                Ok(())
            }
            Cleanup::Keep => Ok(()),
        }
    }

    /// Fences off a run's workers. Returns its directory.
    fn revoke(&mut self, number: usize) -> &mut Directory {
        let run = &mut self.runs[number];
        run.is_abandoned |= run.outcome.is_none();
        let directory = self.directories.entry(run.directory).or_default();
        directory.fence = None;
        directory
    }

    fn complete(&mut self, number: usize) -> Checked {
        let directory = self.revoke(number);
        (directory.lock, directory.sealed_by) = (None, Some(number));
        self.check_output(number)
    }

    fn delete(&mut self, number: usize) -> Checked {
        let directory = std::mem::take(self.revoke(number));
        if directory.sealed_by.is_some() || directory.lock != Some(number) {
            let message = format!(
                "run {number} deletes that of {:?}",
                directory.sealed_by.or(directory.lock)
            );
            return Err(Violation::new("A complete or foreign output is never deleted", message));
        }
        Ok(())
    }

    /// Lets a user interfere with the runs on the first directory, and start another there.
    pub(super) fn meddle(&mut self) -> Checked {
        let running: Vec<usize> =
            (0..self.runs.len()).filter(|it| self.runs[*it].driver.is_some()).collect();
        let chosen = self.random.pick(&running).copied();
        let driver = chosen.and_then(|number| Some((number, self.runs[number].driver.as_mut()?)));
        match (self.random.below(6), driver) {
            (0, Some((number, driver))) => {
                driver.cancel();
                self.trace.add(self.now, format_args!("run {number} is interrupted"));
            }
            (1, Some((number, _))) => {
                (self.runs[number].driver, self.runs[number].predecessor) = (None, None);
                self.trace.add(self.now, format_args!("run {number} is killed"));
            }
            // As after a change of the coordinator's password.
            (2, Some((number, driver))) => {
                let call = driver.call();
                self.on_reply(number, call, Reply::Unavailable)?;
            }
            (3 | 4, _) => {
                let removed = self.directories.insert(0, Directory::default());
                if let Some(owner) = removed.and_then(|directory| directory.fence) {
                    self.runs[owner].is_abandoned = true;
                }
                self.trace.add(self.now, format_args!("a user removes output 0"));
            }
            _ => {}
        }
        let (maps, reduces) = (self.random.between(1, 4), self.random.between(0, 3));
        let toy = Toy::new(maps as u32, reduces as u32, &mut self.random);
        let is_detached = self.random.chance(400);
        self.start_run(toy, 0, is_detached)
    }

    /// Starts a job of one map on a directory of its own, and may suspend the first run's driver.
    pub(super) fn start_short_run(&mut self) -> Checked {
        if self.random.chance(20) {
            self.runs[0].suspended_until = self.now + Duration::from_secs(60);
            self.trace.add(self.now, format_args!("run 0 is suspended for a minute"));
        }
        let toy = Toy::new(1, 1, &mut self.random);
        self.start_run(toy, self.runs.len(), false)
    }
}
