//! The driver of the apply stage, which owns the state machines. [`kontiki_apply::scheduler`] decides
//! where it runs.
//!
//! It consumes committed entries in order, and produces outcomes and replies. Reads run here too,
//! between batches of entries, so each sees a single state (rule "one state per read"). Large work
//! never delays replication: it runs off the event loop, which is notified on completion.

mod flush;
mod request;
mod thread;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_apply::scheduler::{Completion, Executor, Slice};
use kontiki_apply::{
    BackgroundJob, Event, Offloaded, Outputs, SnapshotBuild, SnapshotImport, Stage, StageError,
    Task,
};
use kontiki_commands::Access;
use kontiki_commands::command::Read;
use kontiki_kv::{Applied, KeyCounts, LookupCounts, TxnCounts};
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_routing::PendingRead;
use kontiki_storage::engine::{Engine, EngineMeter, GroupStore};
use kontiki_types::{GroupId, GroupMap, Index, LogId, LogTime};
use kontiki_values::StoreView;
use kontiki_wal::disk::RealDisk;
use tracing::warn;

use crate::clients::outbox;
use crate::cluster::peers_file::Peers;
use crate::input::{DATA_GROUP, Input};
use crate::metrics::statistics::Removals;
use crate::pipeline::log_writer::LogJob;
use crate::pipeline::long_reads::LongReads;
use crate::pipeline::offload::JobThread;
use crate::pipeline::persist::{FlushReason, PersistJob};
use crate::runtime::mailbox::Sender;
use crate::runtime::priority::lower_priority;
use crate::runtime::spawn::spawn_thread;
use crate::shared::ClientServices;
pub(crate) use request::StageRequest;
use thread::AnyStage;
pub(crate) use thread::{ApplyHandle, SharedScheduler};

/// The time after which inline reads go to the thread, since they may have to wait for the disk.
const INLINE_READ_TIME_MAX: Duration = Duration::from_millis(4);
/// The duration of a batch after which later ones go to the thread, and for how long. An entry's size
/// only hints at its cost, and slow inline batches delay heartbeats.
const SLOW_BATCH: Duration = Duration::from_millis(40);
const SLOW_BATCH_BACKOFF: Duration = Duration::from_secs(1);
/// The number of inline reads per check of that time.
const READS_PER_CHECK: usize = 64;

/// The reply bytes buffered before delivery.
const ANSWER_BYTES: usize = 1 << 20;

/// The same on the apply thread, whose next reads can run while the connections send these replies.
const OFFLOADED_ANSWER_BYTES: usize = 4 << 10;

/// The apply stage with its helper threads. `E` is the state engine.
pub(crate) struct ApplyStage<E: Engine> {
    pub(crate) stage: Stage<E, RealDisk>,
    pub(crate) node: Arc<ClientServices>,
    pub(crate) meter: EngineMeter,
    pub(crate) log: Sender<LogJob>,
    pub(crate) persist: Sender<PersistJob<<E::Store as GroupStore>::Persister>>,
    pub(crate) installer: JobThread<SnapshotImport<E::Store, RealDisk>>,
    pub(crate) long_writes: JobThread<Offloaded<E::Store>>,
    /// The groups whose state machines are offloaded to `long_writes`, each with the batch to
    /// report afterwards.
    pub(crate) offloaded: BTreeMap<GroupId, BatchStart>,
    /// Notified when an offloaded state machine returns.
    pub(crate) returned: Arc<Condvar>,
    pub(crate) long_reads: LongReads,
    pub(crate) peers: Peers,
    /// The last published statistics of each group.
    pub(crate) published: GroupMap<PublishedStats>,
    pub(crate) scratch: Vec<(LogId, Option<Bytes>)>,
    /// The time limit for reads, while the event loop runs the stage inline.
    pub(crate) inline_until: Option<Instant>,
    /// The end of the last [slow batch](SLOW_BATCH).
    pub(crate) slow_batch_at: Option<Instant>,
    /// The last time that quiet groups were committed.
    pub(crate) committed_at: Instant,
    /// Outputs that are yet to be dispatched.
    pub(crate) outputs: Outputs<E, RealDisk>,
    /// Pending inputs for the event loop.
    pub(crate) pending_inputs: Vec<Input>,
}

/// A batch being applied, for metrics and throttling.
pub(crate) struct BatchStart {
    started_at: Instant,
    entries: usize,
    bytes: usize,
    /// The garbage counts before the batch.
    garbage: (usize, u64),
    /// The size of the state's changes before the batch.
    changed_bytes: u64,
    /// The applied index before the batch, if peers subscribe to its changes.
    published_after: Option<Index>,
}

/// A group's last published statistics. Most entries leave them unchanged.
#[derive(Debug, Default)]
pub(crate) struct PublishedStats {
    /// The cross-group transaction counts.
    txns: TxnCounts,
    keys: Option<KeyCounts>,
    /// The counts of expired and evicted keys.
    removals: Removals,
    /// The lookup counts of queries and of entries.
    lookups: (LookupCounts, LookupCounts),
}

/// Brief read access to the node's states from other threads.
pub(crate) trait StateAccess: Send + Sync {
    /// Calls `look` with a group's state at `now` and its applied index, and returns whether the state was
    /// available. If `waits` is set, first waits for an offloaded state to return.
    fn read_state(
        &self,
        group: GroupId,
        now: LogTime,
        waits: bool,
        look: &mut dyn FnMut(&dyn Access, Index),
    ) -> bool;
}

impl<E: Engine> StateAccess for Mutex<ApplyStage<E>> {
    fn read_state(
        &self,
        group: GroupId,
        now: LogTime,
        may_wait: bool,
        read: &mut dyn FnMut(&dyn Access, Index),
    ) -> bool {
        let mut stage = self.lock().unwrap_or_else(PoisonError::into_inner);
        while may_wait && stage.offloaded.contains_key(&group) {
            let returned = Arc::clone(&stage.returned);
            stage = returned.wait(stage).unwrap_or_else(PoisonError::into_inner);
        }
        let Some(machine) = stage.stage.machines().get(group) else { return false };
        match machine.inspect_at(now, read) {
            Ok(()) => true,
            Err(error) => {
                stage
                    .node
                    .local
                    .events
                    .send(Input::StageFailed(StageError::from_machine_error(group, &error)));
                false
            }
        }
    }
}

impl<E: Engine> AnyStage for ApplyStage<E>
where
    Self: Send,
{
    fn run(&mut self, slice: Slice<StageRequest>) -> Result<Completion<StageRequest>, StageError> {
        self.inline_until = slice.is_inline().then(|| Instant::now() + INLINE_READ_TIME_MAX);
        if !slice.is_inline() {
            self.commit_quiet_groups()?;
        }
        let completion = slice.run(self);
        self.dispatch();
        completion
    }

    fn run_idle_work(&mut self) -> bool {
        self.collect_garbage().unwrap_or_else(|error| {
            self.node.local.events.send(Input::StageFailed(error));
            false
        })
    }

    fn results(&mut self) -> &mut Vec<Input> {
        &mut self.pending_inputs
    }

    fn needs_wakeup(&self) -> bool {
        let is_awaited = self.node.local.published.pending.load(Ordering::Acquire) > 0;
        self.pending_inputs.iter().any(|input| is_awaited || !input.can_wait())
    }
}

/// Starts the apply thread.
pub(crate) fn start<E: Engine>(
    mut stage: ApplyStage<E>,
    scheduler: SharedScheduler,
) -> std::io::Result<(ApplyHandle, Arc<dyn StateAccess>)>
where
    <E::Store as GroupStore>::Persister: Send,
{
    let events = stage.node.local.events.clone();
    if let Err(error) = stage.publish_key_counts() {
        events.send(Input::StageFailed(error));
    }
    let stage = Arc::new(Mutex::new(stage));
    Ok((ApplyHandle::start(Arc::clone(&stage) as _, scheduler, events)?, stage))
}

impl<E: Engine> Executor<StageRequest> for ApplyStage<E> {
    fn applies_quickly(&self, group: GroupId, entries: &Entries<Bytes>) -> bool {
        self.slow_batch_at.is_none_or(|at| at.elapsed() >= SLOW_BATCH_BACKOFF)
            && self.stage.applies_quickly(group, entries)
    }

    fn reads_quickly(&self, group: GroupId) -> bool {
        self.stage.reads_quickly(group)
    }

    fn is_slow(&self, group: GroupId, entry: &Entry<Bytes>) -> bool {
        let EntryData::Command(command) = &entry.data else { return false };
        self.stage.is_slow_entry(group, entry.id, command)
    }

    fn apply(&mut self, group: GroupId, entries: &[Entries<Bytes>]) -> Result<usize, StageError> {
        let mut batch = std::mem::take(&mut self.scratch);
        entries.iter().for_each(|entries| self.stage.collect(group, entries, &mut batch));
        let applied = self.apply_batch(group, &batch);
        batch.clear();
        self.scratch = batch;
        applied
    }

    fn offload(&mut self, group: GroupId, entry: &Entries<Bytes>) -> bool {
        let mut batch = Vec::new();
        self.stage.collect(group, entry, &mut batch);
        let start = self.begin_batch(group, &batch);
        let Some(offloaded) = batch.pop().and_then(|entry| self.stage.offload(group, entry)) else {
            return false;
        };
        self.offloaded.insert(group, start);
        self.long_writes.submit(offloaded);
        true
    }

    fn finish_job(&mut self, group: GroupId) -> Result<(), StageError> {
        if let Some(start) = self.offloaded.remove(&group) {
            self.returned.notify_all();
            let applied =
                self.stage.finish_offload(self.long_writes.result(group), &mut self.outputs)?;
            return self.publish_stats(group, &start, applied);
        }
        self.published.remove(group);
        self.stage.finish_install(self.installer.result(group), &mut self.outputs)?;
        self.publish_key_counts()
    }

    fn query(
        &mut self,
        group: GroupId,
        log_time: LogTime,
        reads: Vec<PendingRead>,
    ) -> Result<Vec<PendingRead>, StageError> {
        if let Some(machine) = self.stage.machines_mut().get_mut(group) {
            machine.allow_read_replies(self.node.local.settings.output_bytes_max);
            self.node
                .pubsub
                .adopt_record(machine.record(), &mut |action| self.node.execute(action));
        }
        let (registry, deadline) = (&self.node.local.registry, self.inline_until);
        let mut answers = Vec::with_capacity(reads.len());
        let bytes_max = if deadline.is_some() { ANSWER_BYTES } else { OFFLOADED_ANSWER_BYTES };
        let mut bytes = 0;
        let (count, mut rest) = (reads.len(), reads.into_iter());
        let reads = std::iter::from_fn(|| {
            let is_late = rest.len().is_multiple_of(READS_PER_CHECK)
                && deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if is_late { None } else { rest.next() }
        });
        let reads = reads.filter_map(|question| registry.defer_if_full(question));
        let answer = |caller, answer| {
            bytes += outbox::answer_bytes(&answer);
            answers.push((caller, answer));
            // Deliver large replies right away, so that full outboxes defer the remaining reads.
            if bytes > bytes_max {
                registry.deliver(answers.drain(..));
                bytes = 0;
            }
        };
        self.stage.query(group, log_time, reads, answer, &mut self.outputs)?;
        if let Some(machine) = self.stage.machines_mut().get_mut(group) {
            machine.report_usage();
            let (lookups, _) = machine.lookups();
            let before =
                std::mem::replace(&mut self.published.get_or_default(group).lookups.0, lookups);
            self.node.local.metrics.statistics.count_lookups(before, lookups);
        }
        self.node.local.metrics.queries.inc_by((count - rest.len()) as u64);
        registry.deliver(answers);
        // The pages that reads load into an uncommitted collection stay until its commit.
        self.relieve_write_buffer()?;
        Ok(rest.collect())
    }

    fn prefetch(&mut self, group: GroupId, reads: &[Read]) {
        if let Some(machine) = self.stage.machines().get(group) {
            reads.iter().for_each(|read| machine.prefetch(read));
        }
    }

    fn handle(&mut self, request: StageRequest) -> Result<(), StageError> {
        match request {
            StageRequest::Driver(kontiki_driver::StageRequest::Flush { group }) => {
                self.flush(group, FlushReason::Log)?
            }
            StageRequest::Driver(request) => {
                self.pending_inputs.extend(request.execute(&mut self.stage)?)
            }
            StageRequest::RememberPeer(peer) => {
                if let Err(error) = self.peers.insert(*peer) {
                    warn!(%error, "cannot save a peer's address to peers.json");
                }
            }
            StageRequest::ForgetPeer(peer) => {
                if let Err(error) = self.peers.remove(peer) {
                    warn!(%error, "cannot remove a peer from peers.json");
                }
            }
            StageRequest::ReadState(read) => read.execute(self.stage.transfers_mut()),
            StageRequest::TableFiles(reply) => {
                // The requester may be gone.
                drop(reply.send(self.stage.engine().table_files()));
            }
        }
        Ok(())
    }

    fn run_task(&mut self, task: Task) -> Result<(), StageError> {
        if let Task::Remove { group, .. } = task {
            self.published.remove(group);
            self.node.local.set_keys(group, None);
            self.node.local.metrics.remove_group(group);
        }
        let is_limit = matches!(task, Task::Limit(_));
        let result = self.stage.execute(task, &mut self.outputs);
        if is_limit {
            self.publish_key_counts()?;
        }
        let counts = self.stage.transfers_mut().take_counts();
        let metrics = &self.node.local.metrics;
        metrics.snapshot_bytes_sent.inc_by(counts.sent);
        metrics.snapshot_bytes_resumed.inc_by(counts.resumed);
        metrics.snapshot_bytes_received.inc_by(counts.received);
        metrics.snapshot_bytes_written.inc_by(counts.received);
        result
    }
}

impl<E: Engine> ApplyStage<E> {
    /// Publishes every group's key counts, for the changes that no batch makes: a state that is
    /// opened or installed, and a new limit. An idle group would otherwise never be counted.
    fn publish_key_counts(&mut self) -> Result<(), StageError> {
        for (group, machine) in self.stage.machines().iter() {
            let keys = machine
                .key_counts()
                .map_err(|error| StageError::from_machine_error(group, &error))?;
            self.published.get_or_default(group).keys = Some(keys);
            self.node.local.set_keys(group, Some(keys));
        }
        Ok(())
    }

    /// Dispatches the stage's outputs to the event loop, the log and the helper threads.
    fn dispatch(&mut self) {
        self.pending_inputs.extend(self.outputs.events.drain(..).map(Input::Event));
        if !self.outputs.log.is_empty() {
            self.log.send_all(self.outputs.log.drain(..).map(LogJob::Work));
        }
        for job in self.outputs.errands.drain(..) {
            match job {
                BackgroundJob::Build(snapshot_build) => {
                    spawn_snapshot_build(*snapshot_build, &self.node)
                }
                BackgroundJob::Fill(import) => self.installer.submit(*import),
                BackgroundJob::Answer(read) => self.long_reads.submit(*read),
            }
        }
    }

    /// Applies as much of a batch as fits into the budget, and returns the number of entries.
    fn apply_batch(
        &mut self,
        group: GroupId,
        batch: &[(LogId, Option<Bytes>)],
    ) -> Result<usize, StageError> {
        if batch.is_empty() {
            return Ok(0);
        }
        let mut start = self.begin_batch(group, batch);
        let applied = self.stage.apply_prefix(group, batch, &mut self.outputs)?;
        let count = applied.count;
        if count < batch.len() {
            (start.entries, start.bytes) = (count, payload_bytes(&batch[..count]));
        }
        self.publish_stats(group, &start, applied).map(|()| count)
    }

    /// Prepares a state machine to apply a batch.
    fn begin_batch(&mut self, group: GroupId, batch: &[(LogId, Option<Bytes>)]) -> BatchStart {
        let at = Instant::now();
        self.stage.set_waits_for_disk(self.meter.waits_for_disk());
        let published_after = self.node.pubsub.begin_batch(&mut self.stage, group);
        let (mut garbage, mut changed_bytes) = Default::default();
        if let Some(machine) = self.stage.machines_mut().get_mut(group) {
            (garbage, changed_bytes) = (machine.gc_stats(), machine.changed_bytes());
            machine.enable_write_back();
            // When inline, leave garbage collection to the apply thread's idle time.
            machine.defer_gc(self.inline_until.is_some());
        }
        let (entries, bytes) = (batch.len(), payload_bytes(batch));
        BatchStart { started_at: at, entries, bytes, garbage, changed_bytes, published_after }
    }

    /// Publishes a group's statistics after a batch, and schedules a flush if needed.
    fn publish_stats(
        &mut self,
        group: GroupId,
        start: &BatchStart,
        mut applied: Applied,
    ) -> Result<(), StageError> {
        let Some(machine) = self.stage.machines_mut().get_mut(group) else { return Ok(()) };
        let garbage_before = start.garbage;
        for contradiction in &applied.contradictions {
            self.node.local.metrics.record_contradiction(group, contradiction);
        }
        // The reports precede the batch's results, which are still among the stage's outputs.
        self.pending_inputs.extend(Input::no_effect(group, &mut applied));
        let act = &mut |action| self.node.execute(action);
        let published = start.published_after.map(|after| (after, machine.applied().index));
        self.pending_inputs.extend(self.node.pubsub.finish_batch(
            group,
            &mut applied,
            published,
            act,
        ));
        let keys =
            machine.key_counts().map_err(|error| StageError::from_machine_error(group, &error))?;
        let removals = Removals {
            expired: machine.expired(),
            expired_fields: machine.expired_fields(),
            evicted: machine.evicted(),
        };
        let (_, lookups) = machine.lookups();
        let (garbage, txns) = (machine.gc_stats(), machine.txn_counts());
        let metrics = &self.node.local.metrics;
        metrics.entries_applied.inc_by(start.entries as u64);
        metrics.command_bytes_applied.inc_by(start.bytes as u64);
        let duration = start.started_at.elapsed();
        metrics.apply_seconds.observe(duration.as_secs_f64());
        if duration >= SLOW_BATCH {
            self.slow_batch_at = Some(start.started_at + duration);
        }
        if group == DATA_GROUP {
            self.node.local.published.applied.store(machine.applied().index.0, Ordering::Relaxed);
        }
        self.node.local.note_import_epoch(machine.import_epoch());
        let published = self.published.get_or_default(group);
        let removals = removals.since(std::mem::replace(&mut published.removals, removals));
        let previous_lookups = std::mem::replace(&mut published.lookups.1, lookups);
        self.node.local.count_applied(group, removals, previous_lookups, lookups);
        // After the evictions, so that a reader of the smaller size also finds its cause.
        if published.keys.replace(keys) != Some(keys) {
            self.node.local.set_keys(group, Some(keys));
        }
        if std::mem::replace(&mut published.txns, txns) != txns {
            metrics.update_transactions(group, txns);
        }
        if garbage != garbage_before {
            metrics.update_garbage(group, garbage);
        }
        // Deleted rows occupy disk space until the deletions are flushed.
        let has_cleaned = garbage.0 == 0 && garbage_before.0 > 0;
        if has_cleaned || self.meter.is_space_scarce() {
            self.flush(group, FlushReason::Deleted)?;
        }
        self.flush_if_due(group);
        self.throttle_if_due(group, start);
        self.relieve_write_buffer()
    }

    /// Runs one step of idle work: garbage collection after `FLUSHALL` and migrations, and counting
    /// expiring keys after startup. Returns whether more remains.
    fn collect_garbage(&mut self) -> Result<bool, StageError> {
        if self.meter.is_background_io_paused() {
            return Ok(true);
        }
        let mut has_garbage = false;
        let mut cleaned = Vec::new();
        for (group, machine) in self.stage.machines_mut().iter_mut() {
            has_garbage |= machine.trim_key_table();
            let before = machine.gc_stats();
            match machine.run_gc_step() {
                Ok(more) => {
                    has_garbage |= more;
                    if machine.gc_stats() != before {
                        self.node.local.metrics.update_garbage(group, machine.gc_stats());
                        cleaned.extend((!more).then_some(group));
                    }
                }
                Err(error) => warn!(%group, %error, "garbage collection failed"),
            }
            let published = self.published.get_or_default(group);
            // A restart or a snapshot changes the epoch without a batch.
            self.node.local.note_import_epoch(machine.import_epoch());
            if machine.is_counted() {
                continue;
            }
            match machine.count_expiring().and_then(|more| Ok((more, machine.key_counts()?))) {
                Ok((more, keys)) => {
                    has_garbage |= more;
                    published.keys = Some(keys);
                    self.node.local.set_keys(group, Some(keys));
                    // An idle group would otherwise never count towards `maxmemory`.
                    if let Some(size) = machine.size() {
                        self.pending_inputs.push(Input::Event(Event::Sized { group, size }));
                    }
                }
                Err(error) => warn!(%group, %error, "cannot count keys with an expiry"),
            }
        }
        // Deleted rows occupy disk space until the deletions are flushed.
        cleaned.into_iter().try_for_each(|group| self.flush(group, FlushReason::Deleted))?;
        Ok(has_garbage)
    }
}

/// Builds a snapshot on a new thread, and reports the result to the event loop.
fn spawn_snapshot_build<V: StoreView + 'static>(
    snapshot_build: SnapshotBuild<V, RealDisk>,
    node: &Arc<ClientServices>,
) {
    let (group, thread_node) = (snapshot_build.group(), Arc::clone(node));
    let run = move || {
        lower_priority();
        let written = &thread_node.local.metrics.snapshot_bytes_written;
        let built = snapshot_build.run(|bytes| {
            written.inc_by(bytes);
        });
        thread_node.local.events.send(built.map_or_else(Input::StageFailed, Input::Event));
    };
    if let Err(error) = spawn_thread("snapshot", run) {
        warn!(%group, %error, "cannot start a thread to build a snapshot");
        node.local.events.send(Input::Event(Event::SnapshotBuilt { group, built: None }));
    }
}

fn payload_bytes(batch: &[(LogId, Option<Bytes>)]) -> usize {
    batch.iter().filter_map(|(_, command)| Some(command.as_ref()?.len())).sum()
}
