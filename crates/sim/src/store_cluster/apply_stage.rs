//! A node's simulated apply thread: the production apply stage, with background jobs run inline.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kontiki_apply::{
    BackgroundJob, Event, LogRequest, Outputs, Stage, StageError, StageErrorKind, Task,
};
use kontiki_kv::{Execution, Fetch, Store as _, execute_batch};
use kontiki_raft::Entries;
use kontiki_replica::ownership::owned_slots_of;
use kontiki_replica::{
    Answer, Caller, Inspection, InspectionResult, PendingRead, required_version,
};
use kontiki_script::Engine;
use kontiki_storage::disk::SimDisk;
use kontiki_storage::engine::{GroupStore, MemoryEngine, Persist};
use kontiki_types::{ClusterVersion, GroupId, LogId, LogTime, Term};

use super::execution::{Job, Lent, SimBase, SimGroups};

/// A request to the apply stage. Requests for one group execute in order.
pub(super) enum Work {
    Apply { group: GroupId, entries: Entries<Bytes> },
    Query { group: GroupId, log_time: LogTime, reads: Vec<PendingRead> },
    Execute(Box<Job>),
    Inspect { ticket: u64, group: GroupId, look: Box<Inspection> },
    Task(Task),
}

/// The outputs of one run of the stage.
#[derive(Default)]
pub(super) struct StageOutput {
    pub(super) events: Vec<Event>,
    pub(super) answers: Vec<(Caller, Answer)>,
    pub(super) log: Vec<LogRequest>,
    /// The applied entries: group, id and payload.
    pub(super) applied: Vec<(GroupId, LogId, Option<Bytes>)>,
    /// The results of speculative script execution.
    pub(super) executions: Vec<(GroupId, (Term, u64), Execution)>,
    /// The batches that wait for an answer from another node.
    pub(super) suspended: Vec<(Job, GroupId, Fetch)>,
    /// The results of the migration driver's state reads, by ticket.
    pub(super) inspections: Vec<(u64, Option<InspectionResult>)>,
    /// The number of installed snapshots that contained a migration in progress.
    pub(super) installs_in_migration: u64,
}

pub(super) struct ApplyStage {
    pub(super) stage: Stage<MemoryEngine, SimDisk>,
    pub(super) queue: VecDeque<Work>,
    /// The script engine, created on first use.
    scripts: Option<Engine>,
    /// The highest cluster version that the node supports.
    max_version: ClusterVersion,
    pub(super) snapshots_installed: u64,
    pub(super) snapshots_built: u64,
}

/// The size limit for an entry of script effects.
const ENTRY_BYTES_MAX: usize = 8 << 20;

impl ApplyStage {
    pub(super) fn new(stage: Stage<MemoryEngine, SimDisk>, newest: ClusterVersion) -> Self {
        Self {
            stage,
            queue: VecDeque::new(),
            scripts: None,
            max_version: newest,
            snapshots_installed: 0,
            snapshots_built: 0,
        }
    }

    /// Silently flips a bit in a key's row, simulating memory or disk corruption on this replica.
    pub(super) fn corrupt_row(&mut self, group: GroupId, key: &[u8]) -> Result<(), String> {
        let Some(machine) = self.stage.machines_mut().remove(group) else { return Ok(()) };
        let mut store = machine.into_store();
        let rows = store.range(&[], &[0xff], usize::MAX).map_err(|error| error.to_string())?;
        let row = rows.into_iter().find(|(name, _)| name.ends_with(key));
        let (name, row) = row.ok_or("there is no such key")?;
        let mut bytes = row.into_bytes().to_vec();
        if let Some(last) = bytes.last_mut() {
            *last ^= 1;
        }
        let applied = store.applied();
        store
            .commit(&mut vec![(name, Some(bytes.into()))], applied)
            .map_err(|error| error.to_string())?;
        let machine = kontiki_apply::machine(store).map_err(|error| error.to_string())?;
        self.stage.machines_mut().insert(group, machine);
        Ok(())
    }

    /// Executes all queued work.
    pub(super) fn run(&mut self) -> Result<StageOutput, StageError> {
        let mut output = StageOutput::default();
        while let Some(work) = self.queue.pop_front() {
            let mut done = Outputs::default();
            self.execute(work, &mut done, &mut output)?;
            while let Some(job) = done.errands.pop() {
                match job {
                    BackgroundJob::Build(building) => done.events.push(building.run(|_| {})?),
                    BackgroundJob::Fill(filling) => {
                        self.stage.finish_install(filling.run(), &mut done)?
                    }
                    BackgroundJob::Answer(read) => match read.run()? {
                        answered if answered.0.is_internal() => {
                            done.events.push(Event::Answered(vec![answered]));
                        }
                        answered => output.answers.push(answered),
                    },
                }
            }
            self.count_snapshots(&done.events, &mut output);
            output.events.append(&mut done.events);
            output.log.append(&mut done.log);
        }
        Ok(output)
    }

    /// Returns whether a task is queued that opens a replica, removes one or replaces its state.
    pub(super) fn has_tasks(&self) -> bool {
        self.queue.iter().any(|work| matches!(work, Work::Task(_)))
    }

    /// Persists the group's state, and returns the event that reports the persisted position.
    pub(super) fn persist(&self, group: GroupId) -> Option<Event> {
        let persister = self.stage.machines().get(group)?.store().persister();
        let applied = persister.persist().ok()?;
        Some(Event::EnginePersisted { group, applied, of: persister.presence() })
    }

    fn execute(
        &mut self,
        work: Work,
        done: &mut Outputs<MemoryEngine, SimDisk>,
        output: &mut StageOutput,
    ) -> Result<(), StageError> {
        match work {
            Work::Apply { group, entries } => {
                let mut batch = Vec::new();
                self.stage.collect(group, &entries, &mut batch);
                self.check_supported(group, &batch)?;
                let new = self.stage.apply(group, &batch, done)?;
                output
                    .applied
                    .extend(new.iter().map(|(id, payload)| (group, *id, payload.clone())));
                Ok(())
            }
            Work::Query { group, log_time, reads } => {
                let answers = &mut output.answers;
                let answer = |caller, answer| answers.push((caller, answer));
                self.stage.query(group, log_time, reads.into_iter(), answer, done)
            }
            Work::Execute(job) => self.execute_job(*job, output),
            Work::Inspect { ticket, group, look } => {
                let machine = self.stage.machines_mut().get_mut(group);
                let found = machine.map(|machine| look.run(machine)).transpose();
                let found = found.map_err(|error| StageError::from_machine_error(group, &error))?;
                output.inspections.push((ticket, found.flatten()));
                Ok(())
            }
            Work::Task(task) => self.stage.execute(task, done),
        }
    }

    fn execute_job(&mut self, job: Job, output: &mut StageOutput) -> Result<(), StageError> {
        let (group, id, log_time, writes) = (job.group, job.id, job.log_time, job.writes.clone());
        let machines = self.stage.machines_mut();
        let groups: Vec<GroupId> = machines.iter_mut().map(|(group, _)| group).collect();
        let lent = groups.into_iter().filter_map(|group| Some((group, machines.remove(group)?)));
        let lent = Mutex::new(Lent { machines: lent.collect(), ..Lent::default() });
        let base = SimBase(Arc::new(SimGroups { job, lent }));
        let engine = match &mut self.scripts {
            Some(engine) => engine,
            none => none.insert(Engine::new(log_time.0, ()).expect("memory for scripts")),
        };
        let execution = execute_batch(&base, engine, log_time, ENTRY_BYTES_MAX, &writes);
        let Lent { machines, error, unanswered } = std::mem::take(&mut *base.0.lent());
        for (group, machine) in machines {
            self.stage.machines_mut().insert(group, machine);
        }
        match unanswered.zip(Arc::into_inner(base.0)) {
            Some(((remote, fetch), groups)) => output.suspended.push((groups.job, remote, fetch)),
            None => output.executions.push((group, id, execution)),
        }
        error.map_or(Ok(()), |error| Err(StageError::from_machine_error(group, &error)))
    }

    /// Simulates an old release, which stops at an entry that needs a higher cluster version.
    fn check_supported(
        &self,
        group: GroupId,
        batch: &[(LogId, Option<Bytes>)],
    ) -> Result<(), StageError> {
        let required_version =
            |payload: &Bytes| required_version(payload).unwrap_or(ClusterVersion::NEWEST);
        let is_unknown = |payload: &Bytes| {
            self.max_version < ClusterVersion::NEWEST
                && required_version(payload) > self.max_version
        };
        let unknown = batch.iter().find(|(_, payload)| payload.as_ref().is_some_and(is_unknown));
        let Some((id, _)) = unknown else { return Ok(()) };
        let reason =
            format!("a release with cluster version {} cannot apply entry {id}", self.max_version);
        Err(StageError { group, reason, kind: StageErrorKind::Failure })
    }

    fn count_snapshots(&mut self, events: &[Event], output: &mut StageOutput) {
        for event in events {
            match event {
                Event::SnapshotBuilt { built: Some(_), .. } => self.snapshots_built += 1,
                Event::SnapshotInstalled { group, state: Some(_), .. } => {
                    self.snapshots_installed += 1;
                    let machine = self.stage.machines().get(*group);
                    let ownership = machine.and_then(|machine| machine.ownership());
                    let owned_slots =
                        ownership.and_then(|ownership| owned_slots_of(ownership).ok());
                    let migrations = owned_slots
                        .map_or(0, |owned| owned.exports().len() + owned.imports().len());
                    output.installs_in_migration += u64::from(migrations > 0);
                }
                _ => {}
            }
        }
    }

    /// Garbage collects dead rows, as the stage does when idle.
    pub(super) fn collect_garbage(&mut self) -> Result<(), String> {
        for (_, machine) in self.stage.machines_mut().iter_mut() {
            machine.run_gc_step().map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}
