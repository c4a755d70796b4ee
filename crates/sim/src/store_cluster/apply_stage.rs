//! A node's simulated apply stage: the production stage and its background jobs, as an [`Executor`]
//! for the production scheduler.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kontiki_apply::scheduler::{self, Completion, Executor, Slice};
use kontiki_apply::{
    BackgroundJob, Event, ImportResult, LogRequest, Offloaded, Outputs, Stage, StageError,
    StageErrorKind, Task,
};
use kontiki_commands::KeyEvent;
use kontiki_commands::command::functions::LibraryCache;
use kontiki_commands::command::txn::fetch::Fetch;
use kontiki_commands::execute_batch;
use kontiki_driver::{ClientAction, ClientTables, Input, ScriptBatch, StageRequest};
use kontiki_kv::{Applied, Machine};
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_replica::ownership::owned_slots_of;
use kontiki_replica::{ScriptTrace, required_version};
use kontiki_routing::{Caller, PendingRead, Response};
use kontiki_script::Engine;
use kontiki_storage::engine::{GroupStore, MemoryEngine, MemoryStore, Persist};
use kontiki_types::{ClusterVersion, CollectBTree, GroupId, Index, LogId, LogTime};
use kontiki_values::Store as _;
use kontiki_wal::disk::SimDisk;

use super::execution::{Job, Lent, SimBase, SimGroups};
use super::job_times::JobFrequency;
use crate::random::{Random, mix};

pub(super) type Work = scheduler::Work<StageRequest>;

/// An entry's id and command.
type Payload = (LogId, Option<Bytes>);

/// Work that a real node runs on a thread other than the event loop and the apply thread.
pub(super) enum Background {
    Job(BackgroundJob<MemoryEngine, SimDisk>),
    /// The group's offloaded entry.
    LongWrite(GroupId),
    Scripts(Box<Job>),
}

/// The outputs of one run of the stage.
#[derive(Default)]
pub(super) struct StageOutput {
    /// The results for the driver, in order.
    pub(super) results: Vec<Input>,
    pub(super) clients: Vec<ClientAction>,
    /// The groups to flush.
    pub(super) flushes: Vec<GroupId>,
    /// The kind of the longest task that has run.
    pub(super) task: Option<JobFrequency>,
    pub(super) background: Vec<Background>,
    /// The blocked group whose job has finished.
    pub(super) finished: Option<GroupId>,
    pub(super) answers: Vec<(Caller, Response)>,
    pub(super) log: Vec<LogRequest>,
    /// The applied entries, each with its group and the entry applied before it.
    pub(super) applied: Vec<(GroupId, LogId, Payload)>,
    /// The batches that wait for an answer from another node.
    pub(super) suspended: Vec<(Job, GroupId, Fetch)>,
    /// The groups that have installed a snapshot, each with whether it has a migration in progress.
    pub(super) installs: Vec<(GroupId, bool)>,
    /// The messages and keyspace notifications of the applied entries.
    pub(super) key_events: Vec<(GroupId, KeyEvent)>,
}

pub(super) struct ApplyStage {
    pub(super) stage: Stage<MemoryEngine, SimDisk>,
    clients: Arc<ClientTables>,
    outputs: Outputs<MemoryEngine, SimDisk>,
    output: StageOutput,
    /// The offloaded entries. Each is applied when its state returns, so checks can read it until then.
    offloaded: BTreeMap<GroupId, (Offloaded<MemoryStore>, Payload, Option<Index>)>,
    imported: BTreeMap<GroupId, ImportResult<MemoryStore>>,
    /// How often, per mille, work takes the path of a large value or a slow disk, which simulated
    /// work rarely needs.
    slow_permille: u64,
    seed: u64,
    random: Random,
    is_inline: bool,
    /// Whether an entry was applied since the last housekeeping.
    is_busy: bool,
    /// The script engine, created on first use.
    scripts: Option<Engine>,
    libraries: Arc<LibraryCache>,
    /// The highest cluster version that the node supports.
    max_version: ClusterVersion,
    pub(super) snapshots_installed: u64,
    pub(super) snapshots_built: u64,
    /// The lowest cluster version at which a script has been executed.
    pub(super) lowest_script_version: Option<ClusterVersion>,
}

/// The size limit for an entry of script effects.
const ENTRY_BYTES_MAX: usize = 8 << 20;

impl ApplyStage {
    pub(super) fn new(
        stage: Stage<MemoryEngine, SimDisk>,
        clients: Arc<ClientTables>,
        newest: ClusterVersion,
        mut random: Random,
    ) -> Self {
        Self {
            stage,
            clients,
            outputs: Outputs::default(),
            output: StageOutput::default(),
            offloaded: BTreeMap::new(),
            imported: BTreeMap::new(),
            slow_permille: [0, 0, 20, 150][random.below(4) as usize],
            seed: random.number(),
            random,
            is_inline: false,
            is_busy: false,
            scripts: None,
            libraries: Arc::default(),
            max_version: newest,
            lowest_script_version: None,
            snapshots_installed: 0,
            snapshots_built: 0,
        }
    }

    /// Silently flips a bit in a key's row, simulating memory or disk corruption on this replica.
    pub(super) fn corrupt_row(&mut self, group: GroupId, key: &[u8]) -> Result<(), String> {
        if self.offloaded.contains_key(&group) {
            return Err("the state is offloaded".to_owned());
        }
        self.commit_all();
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

    /// Returns a group's state machine, even while it is offloaded.
    pub(super) fn machine(&self, group: GroupId) -> Option<&Machine<MemoryStore>> {
        let offloaded = || Some(self.offloaded.get(&group)?.0.machine());
        self.stage.machines().get(group).or_else(offloaded)
    }

    pub(super) fn run(
        &mut self,
        slice: Slice<StageRequest>,
    ) -> Result<(Completion<StageRequest>, StageOutput), StageError> {
        self.is_inline = slice.is_inline();
        Ok((slice.run(self)?, self.take_output()))
    }

    pub(super) fn run_background(&mut self, work: Background) -> Result<StageOutput, StageError> {
        match work {
            Background::Job(BackgroundJob::Build(build)) => {
                self.outputs.events.push(build.run(|_| {})?);
            }
            Background::Job(BackgroundJob::Fill(import)) => {
                self.output.finished = Some(import.group());
                self.imported.insert(import.group(), import.run());
            }
            Background::Job(BackgroundJob::Answer(read)) => match read.run()? {
                answered if answered.0.is_in_event_loop() => {
                    self.outputs.events.push(Event::Answered(vec![answered]));
                }
                answered => self.output.answers.push(answered),
            },
            Background::LongWrite(group) => self.output.finished = Some(group),
            Background::Scripts(job) if self.offloaded.is_empty() => self.execute_job(*job)?,
            // A script thread waits for the states to return.
            scripts @ Background::Scripts(_) => self.output.background.push(scripts),
        }
        Ok(self.take_output())
    }

    fn take_output(&mut self) -> StageOutput {
        let Outputs { events, log, errands } = std::mem::take(&mut self.outputs);
        let mut output = StageOutput { log, ..std::mem::take(&mut self.output) };
        output.background.extend(errands.into_iter().map(Background::Job));
        events.iter().for_each(|event| self.observe(event, &mut output));
        output.results.extend(events.into_iter().map(Input::Event));
        output
    }

    /// Garbage collects dead rows. Also commits all states, unless an entry was applied since the
    /// last call.
    pub(super) fn run_idle_work(&mut self) -> Result<(), String> {
        if !std::mem::take(&mut self.is_busy) {
            self.commit_all();
        }
        let mut machines = self.stage.machines_mut().iter_mut();
        machines
            .try_for_each(|(_, it)| it.run_gc_step().map(drop).map_err(|error| error.to_string()))
    }

    /// Commits the states that are not offloaded.
    pub(super) fn commit_all(&mut self) {
        // A failure poisons the machine, and so fails its next entry or read.
        self.stage.machines_mut().iter_mut().for_each(|(_, machine)| drop(machine.commit()));
    }

    /// Persists the group's state, and returns the event that reports the persisted position.
    pub(super) fn persist(&mut self, group: GroupId) -> Option<Event> {
        self.stage.commit(group).ok()?;
        let persister = self.machine(group)?.store().persister();
        let applied = persister.persist().ok()?;
        Some(Event::EnginePersisted { group, applied, of: persister.presence() })
    }

    /// Reports the entries after `before` to the clients and the checkers. A contradiction, which a
    /// real node only logs, fails the run.
    fn record_applied(
        &mut self,
        group: GroupId,
        (mut before, published_after): (LogId, Option<Index>),
        entries: impl IntoIterator<Item = Payload>,
        mut applied: Applied,
    ) -> Result<(), StageError> {
        for entry in entries {
            if entry.0.index > before.index {
                self.output.applied.push((group, std::mem::replace(&mut before, entry.0), entry));
            }
        }
        let Some(machine) = self.stage.machines_mut().get_mut(group) else { return Ok(()) };
        self.output.results.extend(Input::no_effect(group, &mut applied));
        let act = &mut |action| self.output.clients.push(action);
        let published = published_after.map(|after| (after, machine.applied().index));
        self.output.results.extend(self.clients.finish_batch(group, &mut applied, published, act));
        match applied.contradictions.pop() {
            Some(reason) => Err(StageError { group, reason, kind: StageErrorKind::Failure }),
            None => Ok(()),
        }
    }

    fn execute_job(&mut self, job: Job) -> Result<(), StageError> {
        let ScriptBatch { group, term, batch, log_time, writes, .. } = job.batch.clone();
        let machines = self.stage.machines_mut();
        let version = machines.get(group).map(|machine| machine.cluster_version());
        self.lowest_script_version = self.lowest_script_version.into_iter().chain(version).min();
        let groups: Vec<GroupId> = machines.iter_mut().map(|(group, _)| group).collect();
        let lent = groups.into_iter().filter_map(|group| Some((group, machines.remove(group)?)));
        let lent = Mutex::new(Lent { machines: lent.collect_btree(), ..Lent::default() });
        let base =
            SimBase(Arc::new(SimGroups { job, lent, libraries: Arc::clone(&self.libraries) }));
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
            Some(((remote, fetch), groups)) => {
                self.output.suspended.push((groups.job, remote, fetch))
            }
            None => {
                let (id, execution, trace) =
                    ((term, batch), Box::new(execution), ScriptTrace::default());
                self.output.results.push(Input::Executed { group, id, execution, trace });
            }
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

    fn observe(&mut self, event: &Event, output: &mut StageOutput) {
        match *event {
            Event::Applied { group, ref events, .. } => {
                output.key_events.extend(events.iter().map(|event| (group, event.clone())));
            }
            Event::SnapshotBuilt { built: Some(_), .. } => self.snapshots_built += 1,
            Event::SnapshotInstalled { group, state: Some(_), .. } => {
                self.snapshots_installed += 1;
                let ownership = self.stage.machines().get(group).and_then(Machine::ownership);
                let owned = ownership.and_then(|ownership| owned_slots_of(ownership).ok());
                let is_migrating =
                    owned.is_some_and(|it| it.exports().len() + it.imports().len() > 0);
                output.installs.push((group, is_migrating));
            }
            _ => {}
        }
    }
}

impl Executor<StageRequest> for ApplyStage {
    fn applies_quickly(&self, group: GroupId, entries: &Entries<Bytes>) -> bool {
        self.stage.applies_quickly(group, entries)
            && !entries.iter().any(|entry| self.is_slow(group, entry))
    }

    fn is_slow(&self, group: GroupId, entry: &Entry<Bytes>) -> bool {
        let EntryData::Command(command) = &entry.data else { return false };
        let is_new = |machine: &Machine<MemoryStore>| machine.applied().index < entry.id.index;
        Random::new(mix(self.seed, entry.id.index.0)).chance(self.slow_permille)
            && self.machine(group).is_some_and(is_new)
            || self.stage.is_slow_entry(group, entry.id, command)
    }

    fn apply(&mut self, group: GroupId, entries: &[Entries<Bytes>]) -> Result<usize, StageError> {
        let mut batch = Vec::new();
        entries.iter().for_each(|entries| self.stage.collect(group, entries, &mut batch));
        self.check_supported(group, &batch)?;
        let Some(before) = self.machine(group).map(Machine::applied) else {
            return Ok(batch.len());
        };
        self.is_busy = true;
        // Without write-back, a crash can leave the state of any batch.
        if let Some(machine) = self.stage.machines_mut().get_mut(group)
            && !self.seed.is_multiple_of(4)
        {
            machine.enable_write_back();
        }
        // As after large effects, which end a batch early.
        if self.random.chance(self.slow_permille) {
            batch.truncate(batch.partition_point(|(id, _)| id.index <= before.index) + 1);
        }
        let before = (before, self.clients.begin_batch(&mut self.stage, group));
        let applied = self.stage.apply_prefix(group, &batch, &mut self.outputs)?;
        let count = applied.count;
        self.record_applied(group, before, batch.into_iter().take(count), applied).map(|()| count)
    }

    fn offload(&mut self, group: GroupId, entry: &Entries<Bytes>) -> bool {
        let mut batch = Vec::new();
        self.stage.collect(group, entry, &mut batch);
        let Some(entry) = batch.pop() else { return false };
        let published_after = self.clients.begin_batch(&mut self.stage, group);
        let Some(offloaded) = self.stage.offload(group, entry.clone()) else { return false };
        self.offloaded.insert(group, (offloaded, entry, published_after));
        self.output.background.push(Background::LongWrite(group));
        true
    }

    fn finish_job(&mut self, group: GroupId) -> Result<(), StageError> {
        if let Some(import) = self.imported.remove(&group) {
            return self.stage.finish_install(import, &mut self.outputs);
        }
        let (offloaded, entry, published_after) =
            self.offloaded.remove(&group).expect("a blocked group has a job");
        self.check_supported(group, std::slice::from_ref(&entry))?;
        let before = offloaded.machine().applied();
        let applied = self.stage.finish_offload(offloaded.run(), &mut self.outputs)?;
        self.record_applied(group, (before, published_after), [entry], applied)
    }

    fn query(
        &mut self,
        group: GroupId,
        log_time: LogTime,
        mut reads: Vec<PendingRead>,
    ) -> Result<Vec<PendingRead>, StageError> {
        let is_late = self.is_inline && self.random.chance(self.slow_permille);
        let late = reads.split_off(if is_late { reads.len() / 2 } else { reads.len() });
        if let Some(machine) = self.stage.machines().get(group) {
            // No simulated connection is closed for its user.
            self.clients.adopt_record(machine.record(), &mut drop);
        }
        let answer = |caller, answer| self.output.answers.push((caller, answer));
        self.stage.query(group, log_time, reads.into_iter(), answer, &mut self.outputs)?;
        Ok(late)
    }

    fn run_task(&mut self, task: Task) -> Result<(), StageError> {
        self.output.task = self.output.task.max(match task {
            Task::ReadChunk { .. } | Task::WriteChunk { .. } => Some(JobFrequency::PerChunk),
            Task::Create { .. } | Task::Begin { .. } | Task::Remove { .. } => {
                Some(JobFrequency::Rare)
            }
            _ => None,
        });
        self.stage.execute(task, &mut self.outputs)
    }

    fn handle(&mut self, request: StageRequest) -> Result<(), StageError> {
        match request {
            StageRequest::Flush { group } => self.output.flushes.push(group),
            request => self.output.results.extend(request.execute(&mut self.stage)?),
        }
        Ok(())
    }
}
