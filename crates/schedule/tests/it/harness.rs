//! A test harness that drives a scheduler step by step with well-behaved workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_schedule::{
    Assignment, AttemptRef, Cause, Config, Counters, Failure, Heartbeat, HeartbeatReply,
    HeldOutput, JobId, JobSpec, Journal, Outcome, Output, Record, Registration, Report,
    RunningAttempt, Scheduler, TaskId, UnknownWorker, Verdict, Work, WorkerEpoch, WorkerId,
    persist,
};
use kontiki_types::Instant;

/// An in-memory journal of the durable records.
#[derive(Clone, Default)]
pub struct MemoryJournal(pub Vec<Record>);

impl Journal for MemoryJournal {
    type Error = ();

    fn append(&mut self, records: &[Record]) -> Result<(), ()> {
        self.0.extend_from_slice(records);
        Ok(())
    }
}

pub struct Harness {
    pub scheduler: Scheduler,
    pub now: Instant,
    pub journal: MemoryJournal,
    pub assigned: Vec<(WorkerId, Assignment)>,
    pub verdicts: Vec<(WorkerId, AttemptRef, Verdict)>,
    pub cancelled: Vec<(WorkerId, AttemptRef)>,
    pub ended: Vec<(JobId, Outcome)>,
    pub config: Config,
    /// The address used by workers that register from now on.
    pub address: &'static str,
    epochs: BTreeMap<WorkerId, u64>,
    sequence: u64,
    checks: bool,
    /// The attempts that each worker got through `take` and has not finished.
    running: BTreeMap<u64, BTreeSet<AttemptRef>>,
}

pub fn worker(number: u64) -> WorkerId {
    WorkerId(number)
}

pub fn counters(amount: i64) -> Counters {
    let mut counters = Counters::new();
    counters.add("test", "records", amount);
    counters
}

pub fn user_failure(suspects: Option<std::ops::Range<u64>>) -> Report {
    Report::Failed(Failure { error: "boom".into(), cause: Cause::User { suspects } })
}

impl Harness {
    pub fn new() -> Self {
        Self::with(Config::default())
    }

    pub fn with(config: Config) -> Self {
        let now = Instant(1_000_000);
        Self {
            scheduler: Scheduler::new(config.clone(), 7, now),
            now,
            journal: MemoryJournal::default(),
            assigned: Vec::new(),
            verdicts: Vec::new(),
            cancelled: Vec::new(),
            ended: Vec::new(),
            config,
            address: "host:1",
            epochs: BTreeMap::new(),
            sequence: 0,
            checks: true,
            running: BTreeMap::new(),
        }
    }

    /// Creates a harness that skips the per-step invariant check, whose cost grows with the state.
    pub fn unchecked() -> Self {
        Self { checks: false, ..Self::new() }
    }

    /// Kills the coordinator and recovers it from the journal.
    pub fn restart(&mut self) {
        let records = self.journal.0.clone();
        self.scheduler =
            Scheduler::recover(self.config.clone(), 8, records, self.now).expect("valid journal");
        self.drain_outputs();
    }

    pub fn submit(&mut self, maps: u32, reduces: u32) -> JobId {
        self.submit_spec(JobSpec::new("test", maps, reduces))
    }

    pub fn submit_spec(&mut self, spec: JobSpec) -> JobId {
        let job = self.scheduler.submit(spec, self.now).expect("valid spec");
        self.drain_outputs();
        job
    }

    pub fn next_heartbeat(&mut self, id: WorkerId, running: &[AttemptRef]) -> Heartbeat {
        self.sequence += 1;
        let epoch = WorkerEpoch(*self.epochs.entry(id).or_insert(1));
        let running = running.iter().map(|attempt| RunningAttempt {
            attempt: *attempt,
            progress: self.sequence,
            permille: 0,
            status: String::new(),
            is_probe: false,
        });
        Heartbeat { worker: id, epoch, sequence: self.sequence, running: running.collect() }
    }

    pub fn register(&mut self, number: u64) -> HeartbeatReply {
        self.register_with(number, &[], &[])
    }

    pub fn register_with(
        &mut self,
        number: u64,
        running: &[AttemptRef],
        held: &[AttemptRef],
    ) -> HeartbeatReply {
        let message = self.next_heartbeat(worker(number), running);
        let held =
            held.iter().map(|attempt| HeldOutput { attempt: *attempt, counters: counters(1) });
        let registration = Registration {
            heartbeat: message,
            address: self.address.to_owned(),
            slots: 4,
            held: held.collect(),
        };
        let reply = self.scheduler.register(registration, self.now).expect("current epoch");
        self.drain_outputs();
        reply
    }

    /// Restarts a worker, which registers with the outputs that it still holds.
    pub fn restart_worker(&mut self, number: u64, held: &[AttemptRef]) -> HeartbeatReply {
        *self.epochs.entry(worker(number)).or_insert(1) += 1;
        self.running.remove(&number);
        self.register_with(number, &[], held)
    }

    pub fn heartbeat(
        &mut self,
        number: u64,
        running: &[AttemptRef],
    ) -> Result<HeartbeatReply, UnknownWorker> {
        let message = self.next_heartbeat(worker(number), running);
        let reply = self.scheduler.heartbeat(&message, self.now);
        self.drain_outputs();
        reply
    }

    /// Pulls up to `free` attempts, and returns those that are assigned immediately.
    pub fn pull(&mut self, number: u64, free: u32, running: &[AttemptRef]) -> Vec<Assignment> {
        let before = self.assigned.len();
        let message = self.next_heartbeat(worker(number), running);
        self.scheduler.pull(&message, free, self.now).expect("a registered worker");
        self.drain_outputs();
        let new = self.assigned[before..].iter().filter(|(id, _)| *id == worker(number));
        let new = new.map(|(_, assignment)| assignment.clone()).collect();
        self.scheduler.withdraw(worker(number), self.sequence);
        new
    }

    /// Pulls one attempt, which must be available.
    pub fn take(&mut self, number: u64) -> AttemptRef {
        self.take_while_running(number, &[])
    }

    pub fn take_while_running(&mut self, number: u64, running: &[AttemptRef]) -> AttemptRef {
        let mut attempts = self.running.get(&number).cloned().unwrap_or_default();
        attempts.extend(running);
        let attempts: Vec<_> = attempts.into_iter().collect();
        let mut assignments = self.pull(number, 1, &attempts);
        assert_eq!(assignments.len(), 1, "worker {number} gets one attempt");
        let assignment = assignments.remove(0);
        assert_eq!(assignment.work, Work::Run);
        self.running.entry(number).or_default().insert(assignment.attempt);
        assignment.attempt
    }

    pub fn report(&mut self, number: u64, attempt: AttemptRef, report: Report) -> Option<Verdict> {
        let before = self.verdicts.len();
        if !matches!(report, Report::Ready) {
            self.running.entry(number).or_default().remove(&attempt);
        }
        let epoch = WorkerEpoch(*self.epochs.entry(worker(number)).or_insert(1));
        self.scheduler.report(worker(number), epoch, attempt, report, self.now);
        self.drain_outputs();
        let mut new = self.verdicts[before..].iter();
        new.find(|(id, reported, _)| (*id, *reported) == (worker(number), attempt))
            .map(|(_, _, verdict)| *verdict)
    }

    pub fn map_done(&mut self, number: u64, attempt: AttemptRef) -> Option<Verdict> {
        self.report(number, attempt, Report::MapDone(counters(1)))
    }

    /// Requests the grant, expects to get it, and commits.
    pub fn commit(&mut self, number: u64, attempt: AttemptRef) {
        assert_eq!(self.report(number, attempt, Report::Ready), Some(Verdict::Granted));
        let verdict = self.report(number, attempt, Report::Committed(counters(1)));
        assert_eq!(verdict, Some(Verdict::Accepted));
    }

    /// Advances time. Only the workers in `alive` send heartbeats.
    pub fn advance(&mut self, time: Duration, alive: &[(u64, &[AttemptRef])]) {
        let end = self.now + time;
        while self.now < end {
            self.now = end.min(self.now + Duration::from_millis(500));
            for (number, running) in alive {
                let _ = self.heartbeat(*number, running);
            }
            self.scheduler.tick(self.now);
            self.drain_outputs();
        }
    }

    pub fn drain_outputs(&mut self) {
        while let Some(output) = self.scheduler.poll(self.now) {
            match output {
                Output::Write(batch) => {
                    let receipt = persist(&mut self.journal, batch).expect("persisted");
                    self.scheduler.persisted(receipt);
                }
                Output::Submitted { .. } => {}
                Output::Assign { worker, assignments, .. } => {
                    self.assigned
                        .extend(assignments.into_iter().map(|assignment| (worker, assignment)));
                }
                Output::Verdict { worker, attempt, verdict } => {
                    self.verdicts.push((worker, attempt, verdict));
                }
                Output::Cancel { worker, attempt } => self.cancelled.push((worker, attempt)),
                Output::Ended { job, outcome } => self.ended.push((job, outcome)),
            }
        }
        if self.checks {
            self.scheduler.check().expect("invariants hold");
        }
    }

    /// Runs all map tasks of the only job on one worker.
    pub fn run_maps(&mut self, number: u64, maps: u32) -> Vec<AttemptRef> {
        let attempts: Vec<_> = (0..maps).map(|_| self.take(number)).collect();
        for attempt in &attempts {
            assert_eq!(self.map_done(number, *attempt), Some(Verdict::Accepted));
        }
        attempts
    }
}

pub fn tasks(attempts: &[AttemptRef]) -> Vec<TaskId> {
    attempts.iter().map(|attempt| attempt.task).collect()
}
