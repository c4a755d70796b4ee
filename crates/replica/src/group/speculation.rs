//! Speculative script execution on the leader. Scripts are executed first, and then logged with
//! their effects ([`kontiki_kv::Speculation`]).
//!
//! Scripts run in batches. A batch must see the effects of the previous one, so it starts once that
//! one is applied. Scripts that arrive meanwhile form the next batch, so a hotter key makes for
//! larger entries.
//!
//! If a batch's read set has changed by the time its entry is applied, the entry has no effect and
//! the batch is rerun. The rerun is *urgent*: it starts once the whole log is applied, and nothing
//! else is proposed until its entry is in the log. Writes that arrive meanwhile are proposed right
//! after it.
//!
//! A slow script leaves its batch, and runs alone in the background. If it keeps conflicting with
//! other writes, it becomes urgent too, but with a time limit. Later writes of its connection wait
//! for it.
//!
//! None of this state needs to outlive the term, because gateways resend their writes to the next
//! leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::{Emitted, Entry, Proposal, SpeculationFailure};
use kontiki_raft::Reason;
use kontiki_types::{ClientId, Index, Instant, NodeId, Seq, Term};

use super::{Group, Node};
use crate::effect::{Effect, Pace, ScriptTrace};
use crate::peer::Refusal;

type Id = (ClientId, Seq);

/// Maximum writes and bytes per batch.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Maximum number of slow scripts that run concurrently.
const SLOW_MAX: usize = 4;

/// Number of attempts after which a slow script becomes urgent.
const SLOW_TRIES: u32 = 3;

/// Script timeout, measured from when the leader received the script.
pub(crate) const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of forwarded writes queued behind an urgent batch.
const HELD_MAX: usize = 4096;

/// The result of speculatively executing a batch.
#[derive(Debug)]
pub struct Speculation {
    /// The batch id from the request.
    pub batch: u64,
    /// The term from the request.
    pub term: Term,
    /// The entry to timestamp and propose, or `None` if no write was executed.
    pub entry: Option<Entry>,
    /// The outcome of each write, with the messages that it published if it was executed.
    pub fates: Vec<Result<Vec<Emitted>, SpeculationFailure>>,
}

/// A write that the leader has accepted for speculative execution.
#[derive(Debug)]
struct QueuedScript {
    id: Id,
    /// The node that forwarded it, or `None` if it is local.
    from: Option<NodeId>,
    proposal: Bytes,
    received_at: Instant,
    /// Number of conflicts so far.
    conflicts: u32,
}

#[derive(Debug)]
struct Batch {
    pace: Pace,
    writes: Vec<QueuedScript>,
    /// Index of the batch's entry, once proposed.
    entry: Option<Index>,
    /// Whether the store was full when the batch began.
    was_full: bool,
}

/// The leader's queues and batches of scripts.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    waiting: VecDeque<QueuedScript>,
    urgent: VecDeque<QueuedScript>,
    slow: VecDeque<QueuedScript>,
    /// The batches in progress, by id.
    batches: BTreeMap<u64, Batch>,
    last_batch: u64,
    /// Ids of all queued and batched writes, for deduplication.
    known: BTreeSet<Id>,
    /// Forwarded writes queued behind an urgent batch.
    held: Vec<(NodeId, Id, Bytes)>,
}

impl Scripts {
    /// Returns whether an urgent batch blocks all other proposals.
    pub(super) fn blocks_proposals(&self) -> bool {
        let is_blocking = |batch: &Batch| batch.pace == Pace::Urgent && batch.entry.is_none();
        !self.urgent.is_empty() || self.batches.values().any(is_blocking)
    }

    fn count_batches(&self, predicate: impl Fn(Pace) -> bool) -> usize {
        self.batches.values().filter(|batch| predicate(batch.pace)).count()
    }

    /// Requeues writes for another speculative execution.
    fn requeue(&mut self, writes: impl IntoIterator<Item = QueuedScript>, pace: Pace) {
        for mut script in writes {
            script.conflicts += 1;
            let is_slow = pace == Pace::Slow && script.conflicts < SLOW_TRIES;
            if is_slow { &mut self.slow } else { &mut self.urgent }.push_back(script);
        }
    }
}

impl QueuedScript {
    /// Returns the write that this one must follow.
    fn predecessor(&self) -> Option<Id> {
        Proposal::after(&self.proposal).map(|after| (self.id.0, after))
    }
}

/// Moves the next writes of a queue into a batch. A write whose predecessor is `unfinished` and not
/// in the batch keeps its place in the queue.
fn take_batch(
    queue: &mut VecDeque<QueuedScript>,
    batch: &mut Vec<QueuedScript>,
    unfinished: &BTreeSet<Id>,
) {
    let mut bytes: usize = batch.iter().map(|script| script.proposal.len()).sum();
    let mut blocked = Vec::new();
    while let Some(next) = queue.pop_front() {
        let is_in_batch = |id: &Id| batch.iter().rev().any(|script| script.id == *id);
        if next.predecessor().is_some_and(|id| unfinished.contains(&id) && !is_in_batch(&id)) {
            blocked.push(next);
            continue;
        }
        bytes += next.proposal.len();
        if batch.len() >= BATCH_MAX || bytes > BATCH_BYTES_MAX && !batch.is_empty() {
            queue.push_front(next);
            break;
        }
        batch.push(next);
    }
    blocked.into_iter().rev().for_each(|script| queue.push_front(script));
}

impl Group {
    /// Queues a write for speculative execution if it contains a script or follows a queued write.
    /// Returns whether it did.
    pub(super) fn enqueue_script(
        &mut self,
        id: Id,
        from: Option<NodeId>,
        proposal: &Bytes,
        received_at: Instant,
    ) -> bool {
        let follows = |after| self.scripts.known.contains(&(id.0, after));
        if !Proposal::needs_speculation(proposal) && !Proposal::after(proposal).is_some_and(follows)
        {
            return false;
        }
        if self.scripts.known.insert(id) {
            let script =
                QueuedScript { id, from, proposal: proposal.clone(), received_at, conflicts: 0 };
            self.scripts.waiting.push_back(script);
        }
        true
    }

    /// Queues a forwarded write until the urgent batch is in the log. Returns `false` if the queue
    /// is full.
    pub(super) fn hold(&mut self, from: NodeId, id: Id, proposal: &Bytes) -> bool {
        let has_room = self.scripts.held.len() < HELD_MAX;
        if has_room {
            self.scripts.held.push((from, id, proposal.clone()));
        }
        has_room
    }

    /// Starts the batches that are ready to run.
    pub(super) fn begin_scripts(&mut self, node: &mut Node<'_>) {
        if self.scripts.known.is_empty() || !self.is_leader() {
            return;
        }
        let scripts = &mut self.scripts;
        let is_free = scripts.count_batches(|pace| pace != Pace::Slow) == 0;
        let is_urgent = !scripts.urgent.is_empty();
        if is_free && (!is_urgent || self.applied.index >= self.raft.last().index) {
            let mut writes = Vec::new();
            // Urgent writes block all others, so they never wait for a predecessor.
            take_batch(&mut scripts.urgent, &mut writes, &BTreeSet::new());
            take_batch(&mut scripts.waiting, &mut writes, &scripts.known);
            let pace = if is_urgent { Pace::Urgent } else { Pace::Quick };
            self.begin_batch(writes, pace, node);
        }
        while self.scripts.count_batches(|pace| pace == Pace::Slow) < SLOW_MAX
            && let Some(script) = self.scripts.slow.pop_front()
        {
            self.begin_batch(vec![script], Pace::Slow, node);
        }
    }

    fn begin_batch(&mut self, writes: Vec<QueuedScript>, pace: Pace, node: &mut Node<'_>) {
        let Some(first) = writes.first().map(|script| script.received_at) else { return };
        let log_time = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        let scripts = &mut self.scripts;
        scripts.last_batch += 1;
        node.effects.push(Effect::Rehearse {
            group: self.id,
            batch: scripts.last_batch,
            term: self.term,
            log_time,
            pace,
            left: SCRIPT_TIMEOUT.saturating_sub(node.now.since(first)),
            writes: writes.iter().map(|script| script.proposal.clone()).collect(),
        });
        scripts.batches.insert(
            scripts.last_batch,
            Batch { pace, writes, entry: None, was_full: node.is_store_full },
        );
    }

    /// Handles the result of a speculative execution: proposes its entry, and requeues the writes
    /// that did not complete.
    pub(crate) fn on_speculation(
        &mut self,
        speculation: Speculation,
        trace: ScriptTrace,
        node: &mut Node<'_>,
    ) {
        if speculation.term != self.term || !self.is_leader() {
            return;
        }
        let Some(batch) = self.scripts.batches.remove(&speculation.batch) else { return };
        let Batch { pace, writes, was_full, .. } = batch;
        let mut executed = Vec::new();
        let mut side_effects = Vec::new();
        let (mut deferred, mut successors) = (BTreeSet::new(), Vec::new());
        if !trace.is_empty() {
            side_effects.push(Effect::Traced(Box::new(trace)));
        }
        for (mut script, outcome) in writes.into_iter().zip(speculation.fates) {
            match outcome {
                Ok(messages) => {
                    side_effects
                        .extend(messages.into_iter().map(|message| Effect::Said(message.into())));
                    executed.push(script);
                }
                Err(SpeculationFailure::Slow) => {
                    script.conflicts = 0;
                    deferred.insert(script.id);
                    match script.predecessor().is_some_and(|id| deferred.contains(&id)) {
                        true => successors.push(script),
                        false => self.scripts.slow.push_back(script),
                    }
                }
                Err(SpeculationFailure::Stale | SpeculationFailure::NotAlone) => {
                    self.scripts.requeue([script], pace)
                }
            }
        }
        successors.into_iter().rev().for_each(|script| self.scripts.waiting.push_front(script));
        if let Some(entry) = speculation.entry {
            // If the store was already full when the batch began, the execution rejected individual
            // commands instead.
            let has_memory = !entry.needs_memory || !was_full;
            match has_memory.then(|| self.propose(&entry.proposal, node)) {
                None => self.reject_scripts(executed, Refusal::OutOfMemory, node),
                Some(Ok(id)) => {
                    for from in executed.iter().filter_map(|script| script.from) {
                        self.raft.commit_is_awaited(from, id.index);
                    }
                    self.outbox.proposed(id, side_effects);
                    let batch = Batch { pace, writes: executed, entry: Some(id.index), was_full };
                    self.scripts.batches.insert(speculation.batch, batch);
                }
                Some(Err(Reason::StorageFull)) => {
                    self.reject_scripts(executed, Refusal::StorageFull, node);
                }
                // Temporary: the log will have room, or another leader will take over.
                Some(Err(_)) => self.scripts.requeue(executed, pace),
            }
        }
        // Release the writes that were queued behind an urgent batch.
        if !self.scripts.blocks_proposals() {
            for (from, id, proposal) in std::mem::take(&mut self.scripts.held) {
                self.on_forwarded_write(from, id, &proposal, node);
            }
            self.dispatch_pending(node);
        }
        self.begin_scripts(node);
    }

    fn reject_scripts(&mut self, writes: Vec<QueuedScript>, reason: Refusal, node: &mut Node<'_>) {
        for QueuedScript { id, from, .. } in writes {
            self.scripts.known.remove(&id);
            match from {
                Some(from) => {
                    node.frames.to(from).refused(self.id, id.0, id.1, reason);
                }
                None => self.on_refusal(node.id, id, reason, node),
            }
        }
    }

    /// Releases the side effects of script entries that have taken effect, if this node proposed
    /// them.
    pub(crate) fn scripts_took_effect(&mut self, entries: &[Index], node: &mut Node<'_>) {
        node.effects.extend(entries.iter().flat_map(|index| self.outbox.take(*index)));
    }

    /// Finishes the batches whose entries have been applied, and requeues the `stale` writes, whose
    /// read sets had changed.
    pub(super) fn finish_applied_scripts(&mut self, stale: &BTreeSet<Id>, node: &mut Node<'_>) {
        if self.scripts.known.is_empty() {
            return;
        }
        let applied = self.applied.index;
        let is_applied = |batch: &Batch| batch.entry.is_some_and(|entry| entry <= applied);
        let batches = self.scripts.batches.iter();
        let finished: Vec<u64> =
            batches.filter(|(_, batch)| is_applied(batch)).map(|(&number, _)| number).collect();
        for number in finished {
            let Some(Batch { pace, writes, .. }) = self.scripts.batches.remove(&number) else {
                continue;
            };
            let (conflicted, done): (Vec<_>, Vec<_>) =
                writes.into_iter().partition(|script| stale.contains(&script.id));
            for script in done {
                self.scripts.known.remove(&script.id);
            }
            self.scripts.requeue(conflicted, pace);
        }
        self.begin_scripts(node);
    }

    /// Drops all scripts after a term change. Their gateways resend them to the next leader.
    pub(super) fn clear_scripts(&mut self) {
        self.scripts = Scripts::default();
    }
}
