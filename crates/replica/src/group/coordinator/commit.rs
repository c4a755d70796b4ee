//! The commit of an executed batch: staging, preparing, and the entry that decides.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Commit, CommitRecord, Payload, Step, Txn};
use kontiki_commands::split::SplitBatch;
use kontiki_commands::{Body, Plan, PlannedPart, Proposal};
use kontiki_raft::Reason;
use kontiki_routing::Failure;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Index, Seq};
use kontiki_values::Reply;

use super::linger::Linger;
use super::locking::Locking;
use super::{Batch, Decision, Phase, Planned, Setback};
use crate::effect::Effect;
use crate::group::handoff::HOLD_MAX;
use crate::group::{Group, GroupContext};
use crate::peer::Refusal;
use crate::txn::messages::{LockMessageKind, Purpose, StepResult};
use crate::txn::queue::Lane;

/// The size up to which the own payload is never staged, however small the chunks. Staging needs the
/// request's slot, and a failure must be logged even if that has migrated.
const ANSWER_BYTES_MAX: usize = 1 << 10;

impl Planned {
    fn part(&self, group: GroupId) -> &PlannedPart {
        self.plan.participants.get(&group).unwrap_or(&self.plan.own)
    }

    /// Returns a group's payload, given the chunks staged so far.
    fn payload(&self, group: GroupId, chunk_bytes: usize) -> Payload {
        let staged = self.staged.get(&group).copied().unwrap_or(0);
        Payload { staged, tail: self.part(group).payload.slice(staged as usize * chunk_bytes..) }
    }
}

impl Group {
    /// Starts to commit an executed batch.
    pub(super) fn begin_commit(
        &mut self,
        mut batch: Batch,
        plan: Plan,
        side_effects: Vec<Effect>,
        split: Option<SplitBatch>,
        node: &mut GroupContext<'_>,
    ) {
        // If the store was already full when the execution began, it rejected individual commands.
        if plan.needs_memory && batch.was_full {
            return self.refuse_batch(batch, Refusal::OutOfMemory, node);
        }
        if self.defer_overtaking(&mut batch, &plan, node) {
            self.release(&batch, node);
            return self.leading.coordinator.queue.requeue(batch.requests);
        }
        if batch.lane != Lane::Slow && !plan.participants.is_empty() {
            batch.lane = Lane::Distributed;
        }
        let txn = Txn {
            id: batch.id,
            coordinator_slot: plan.own.slot,
            deadline: self.retry_deadline(node),
        };
        let groups: Vec<GroupId> = plan.participants.keys().copied().chain([self.id]).collect();
        let (staged, involved) = (BTreeMap::new(), BTreeSet::new());
        let mut planned = Box::new(Planned { txn, plan, staged, involved, side_effects, split });
        batch
            .awaited
            .extend(groups.into_iter().filter(|it| self.stage_next(&mut planned, *it, node)));
        if injected(InjectedBug::VoteBeforePrepare) && planned.awaits_replies() {
            self.begin_early_dry_runs(&mut batch, &planned, node);
        }
        batch.phase = Phase::Staging(planned);
        self.advance(batch, node);
    }

    /// Delays the requests that would overtake a blocked client. Returns whether there are any, in
    /// which case the others must be executed again without them.
    pub(super) fn defer_overtaking(
        &self,
        batch: &mut Batch,
        plan: &Plan,
        node: &GroupContext<'_>,
    ) -> bool {
        let (overtaking, mut has_deferred) = (self.overtaking_requests(plan, node), false);
        for request in &mut batch.requests {
            if overtaking.contains(&request.write.id) && node.now < request.received_at + HOLD_MAX {
                request.back_off(node.now);
                has_deferred = true;
            }
        }
        has_deferred
    }

    /// Sends a group the next chunk of its payload, unless the rest fits into one entry. Returns
    /// whether it has sent one.
    pub(super) fn stage_next(
        &mut self,
        planned: &mut Planned,
        group: GroupId,
        node: &mut GroupContext<'_>,
    ) -> bool {
        let Payload { staged: number, tail } = planned.payload(group, node.chunk_bytes);
        let is_answer = group == self.id && number == 0 && tail.len() <= ANSWER_BYTES_MAX;
        if is_answer || tail.len() <= node.chunk_bytes {
            return false;
        }
        let &PlannedPart { slot, frees, .. } = planned.part(group);
        let chunk = tail.slice(..node.chunk_bytes);
        let step = Step::Stage { txn: planned.txn, number, chunk, frees };
        planned.staged.insert(group, number + 1);
        planned.involved.insert(group);
        self.send_write(group, slot, &step.into(), Purpose::Batch(planned.txn.id.seq.0), node);
        true
    }

    fn prepare(
        &mut self,
        mut batch: Batch,
        mut planned: Box<Planned>,
        node: &mut GroupContext<'_>,
    ) {
        let Planned { txn, plan: Plan { timestamp, .. }, .. } = *planned;
        planned.involved.extend(planned.plan.participants.keys());
        for (&group, PlannedPart { locks, slot, frees, .. }) in &planned.plan.participants {
            let (locks, part) = (locks.clone(), planned.payload(group, node.chunk_bytes));
            let step = match planned.awaits_replies() && !injected(InjectedBug::VoteBeforePrepare) {
                true => Step::Execute { txn, timestamp, locks, frees: *frees, part },
                false => Step::Prepare { txn, timestamp, locks, frees: *frees, part },
            };
            batch.awaited.insert(group);
            batch.leased.remove(&group);
            self.send_write(group, *slot, &step.into(), Purpose::Batch(txn.id.seq.0), node);
        }
        batch.awaited.extend(self.begin_dry_run(&mut planned, node).then_some(self.id));
        batch.phase = Phase::Preparing(planned);
        self.advance(batch, node);
    }

    /// Handles a group's answer to the current phase of a batch.
    pub(super) fn on_batch_result(
        &mut self,
        number: u64,
        from: GroupId,
        result: StepResult,
        node: &mut GroupContext<'_>,
    ) {
        let batch = self.leading.coordinator.batches.remove(&number);
        let mut batch = batch.expect("a leader keeps a batch until its steps have their results");
        assert!(batch.awaited.remove(&from), "batch {number} has sent no step to group {from}");
        let setback = match result {
            StepResult::Reply(_) if matches!(batch.phase, Phase::Syncing) => None,
            StepResult::Reply(reply)
                if let Phase::Staging(planned) | Phase::Preparing(planned) = &mut batch.phase
                    && planned.awaits_replies()
                    && reply != Reply::Ok =>
            {
                planned.add_vote(from, &reply).err()
            }
            StepResult::Reply(Reply::Ok) => None,
            StepResult::Reply(_) | StepResult::Returned => Some(Setback::Conflict),
            StepResult::Failed(Failure::NumberReused) => Some(Setback::Conflict),
            StepResult::Failed(failure @ (Failure::StorageFull | Failure::TooLarge)) => {
                Some(Setback::Refused(failure))
            }
            StepResult::Failed(_) => {
                self.leading.coordinator.queue.suspect(from);
                Some(Setback::Unavailable)
            }
        };
        let is_outvoted = injected(InjectedBug::CommitOnFirstVote) && !batch.awaited.is_empty();
        batch.setback = batch.setback.or(setback.filter(|_| !is_outvoted));
        // A split batch stages its own part last, since that has the replies.
        if let (Phase::Staging(planned) | Phase::Preparing(planned), None) =
            (&mut batch.phase, batch.setback)
            && self.stage_next(planned, from, node)
        {
            batch.awaited.insert(from);
        }
        self.advance(batch, node);
    }

    /// Moves a batch to its next phase once all groups have answered. Aborting earlier could
    /// overtake a prepare, whose locks would then stay until they are recovered.
    pub(super) fn advance(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        if !batch.awaited.is_empty() {
            return self.keep(batch);
        }
        if let Some(setback) = batch.setback {
            return self.abort(batch, setback, node);
        }
        match std::mem::replace(&mut batch.phase, Phase::Executing) {
            Phase::Syncing => self.execute(batch, node),
            Phase::Staging(planned) => self.prepare(batch, planned, node),
            Phase::Preparing(planned) if planned.split.is_some() => {
                self.merge_votes(batch, planned, node)
            }
            Phase::Preparing(planned) => self.propose_commit(batch, planned, node),
            Phase::Locking { .. }
            | Phase::Trying { .. }
            | Phase::Executing
            | Phase::Committing { .. } => {
                unreachable!("batch {} is not in a phase that awaits groups", batch.id.seq)
            }
        }
    }

    fn propose_commit(
        &mut self,
        mut batch: Batch,
        mut planned: Box<Planned>,
        node: &mut GroupContext<'_>,
    ) {
        let Plan { own, keyspace, participants, .. } = &planned.plan;
        // The atomic commit rule: every participant has voted to commit.
        assert!(
            batch.awaited.is_empty() && batch.setback.is_none(),
            "batch {} commits without all votes",
            batch.id.seq
        );
        debug_assert!(
            !participants.contains_key(&self.id),
            "group {} is its own participant",
            self.id
        );
        let is_distributed = !participants.is_empty();
        if !self.leading.locks.may_log(batch.id, &own.locks, is_distributed) {
            batch.phase = Phase::Preparing(planned);
            return self.abort(batch, Setback::Conflict, node);
        }
        self.hand_off_commit(&planned.plan, node);
        let effects = planned.payload(self.id, node.chunk_bytes);
        let record = self.commit_record(&planned, node);
        let PlannedPart { valid_until, frees, .. } = *own;
        let commit = Commit { record, keyspace: *keyspace, valid_until, frees, effects };
        let timestamp = self.leading.locks.timestamp(&own.locks, planned.plan.timestamp);
        let proposal = Proposal { timestamp, body: Body::Commit(Box::new(commit)) }.to_bytes();
        let entry = match self.propose_at(&proposal, Some(timestamp), node) {
            Ok(entry) => entry,
            Err(reason) => {
                batch.phase = Phase::Preparing(planned);
                return match reason {
                    Reason::StorageFull => self.refuse_batch(batch, Refusal::StorageFull, node),
                    Reason::TooLarge => {
                        self.abort(batch, Setback::Refused(Failure::TooLarge), node)
                    }
                    // The log will have room, or another leader will take over.
                    _ => self.abort(batch, Setback::Unavailable, node),
                };
            }
        };
        for from in batch.requests.iter().filter_map(|request| request.write.from) {
            self.raft.commit_is_awaited(from, entry.index);
        }
        self.outbox.proposed(entry, std::mem::take(&mut planned.side_effects));
        // Later entries follow the commit, so the own keys are free at once.
        batch.leased.remove(&self.id);
        match is_distributed {
            true => self.leading.locks.logged(batch.id, LockSet::default(), node.now),
            false => self.leading.locks.release(batch.id),
        }
        for group in std::mem::take(&mut batch.leased) {
            self.send_lock_message(batch.id, group, LockMessageKind::Release, node);
        }
        batch.phase =
            Phase::Committing { planned, index: entry.index, decision: Decision::Unknown };
        self.keep(batch);
    }

    fn commit_record(&self, planned: &Planned, node: &GroupContext<'_>) -> CommitRecord {
        CommitRecord {
            txn: planned.txn,
            participants: planned.plan.participants.keys().copied().collect(),
            epoch: node.configuration.map_or(0, |known| known.epoch().0),
        }
    }

    /// Releases the side effects of commits that have taken effect, if this node proposed them.
    pub(crate) fn scripts_took_effect(&mut self, entries: &[Index], node: &mut GroupContext<'_>) {
        node.effects.extend(entries.iter().flat_map(|index| self.outbox.take(*index)));
        entries.iter().for_each(|entry| self.record_decision(*entry, Decision::Committed));
    }

    /// Records that the entry at `index` has rejected a request. A commit is all-or-nothing, so none
    /// of it took effect.
    pub(in crate::group) fn request_rejected(&mut self, index: Index) {
        self.record_decision(index, Decision::Rejected);
    }

    fn record_decision(&mut self, entry: Index, verdict: Decision) {
        for batch in self.leading.coordinator.batches.values_mut() {
            if let Phase::Committing { index, decision, .. } = &mut batch.phase
                && *index == entry
            {
                debug_assert!(
                    [Decision::Unknown, verdict].contains(decision),
                    "entry {entry} has both committed and aborted"
                );
                *decision = verdict;
            }
        }
    }

    /// Finishes the batches whose commit has been applied. Unless it took effect, the requests that
    /// are not `answered` are retried, which their completion records make safe.
    pub(in crate::group) fn finish_applied_batches(
        &mut self,
        answered: &BTreeSet<(ClientId, Seq)>,
        node: &mut GroupContext<'_>,
    ) {
        let applied = self.state.applied.index;
        let is_applied = |(_, batch): &(u64, Batch)| match &batch.phase {
            // The participants' next messages must not overtake those of this group.
            Phase::Committing { planned, index, decision: Decision::Committed }
                if !planned.plan.participants.is_empty() =>
            {
                *index <= applied && self.publications.is_delivered(*index)
            }
            phase => matches!(phase, Phase::Committing { index, .. } if *index <= applied),
        };
        let finished: BTreeMap<_, _>;
        (finished, self.leading.coordinator.batches) =
            std::mem::take(&mut self.leading.coordinator.batches).into_iter().partition(is_applied);
        for mut batch in finished.into_values() {
            self.leading.coordinator.reschedule();
            let took_effect =
                matches!(batch.phase, Phase::Committing { decision: Decision::Committed, .. });
            if took_effect && batch.lane == Lane::Local {
                self.leading.coordinator.linger = Linger::after(batch.requests.len(), node.now);
            }
            let queue = &mut self.leading.coordinator.queue;
            batch.requests.retain(|request| {
                let is_done = took_effect || answered.contains(&request.write.id);
                is_done.then(|| queue.finish(request.write.id)).is_none()
            });
            match &batch.phase {
                Phase::Committing { planned, decision: Decision::Committed, .. } => {
                    if !planned.plan.participants.is_empty() {
                        if batch.locking != Locking::Ordered && !batch.is_contended {
                            node.contention.record_commit(node.now);
                        }
                        let record = self.commit_record(planned, node);
                        batch.footprint.0.remove(&self.id);
                        self.deliver(record, batch.footprint, node);
                    }
                }
                _ => self.abort(batch, Setback::Conflict, node),
            }
        }
    }

    /// Releases a batch that is not known to have committed, and retries its requests.
    pub(super) fn abort(
        &mut self,
        mut batch: Batch,
        setback: Setback,
        node: &mut GroupContext<'_>,
    ) {
        assert!(
            !matches!(batch.phase, Phase::Committing { decision: Decision::Committed, .. }),
            "batch {} is aborted after its commit",
            batch.id.seq
        );
        self.release(&batch, node);
        self.leading.coordinator.reschedule();
        let is_alone = batch.requests.len() == 1;
        // A barrier aborts batches that have no rival, so it must not slow down the later ones.
        let has_met_barrier = node.now < self.leading.coordinator.barrier_aborts_until;
        if setback == Setback::Conflict && batch.lane == Lane::Distributed && !has_met_barrier {
            self.leading.coordinator.record_rival(node.now);
            match batch.locking {
                // One key aborts such a batch, which says nothing about its other commands.
                Locking::None => node.contention.record_conflict(1, node.now),
                Locking::Try => node.contention.record_conflict(batch.command_count(), node.now),
                Locking::Ordered => {}
            }
        }
        for request in &mut batch.requests {
            match setback {
                Setback::Conflict => request.lose(node.now),
                Setback::Declined => {}
                Setback::Unavailable => request.back_off(node.now),
                // Find the request that is the cause.
                Setback::Refused(_) => request.is_isolated = true,
            }
        }
        self.reconsider(&mut batch, setback, node);
        match (setback, batch.requests.pop_if(|_| is_alone)) {
            (Setback::Refused(Failure::StorageFull), Some(request)) => {
                self.leading.coordinator.queue.finish(request.write.id);
                self.refuse(&request.write, Refusal::StorageFull, node);
            }
            (Setback::Refused(failure), Some(request)) => self.fail_request(request, failure, node),
            (_, alone) => {
                batch.requests.extend(alone);
                self.leading.coordinator.queue.requeue(batch.requests);
            }
        }
    }

    /// Aborts a batch that the own log does not accept, and returns its requests to their gateways.
    fn refuse_batch(&mut self, batch: Batch, reason: Refusal, node: &mut GroupContext<'_>) {
        self.release(&batch, node);
        self.leading.coordinator.reschedule();
        for request in batch.requests {
            self.leading.coordinator.queue.finish(request.write.id);
            self.refuse(&request.write, reason, node);
        }
    }

    /// Releases everything that a batch holds in any group. This is the only place that aborts
    /// participants without asking the log.
    pub(super) fn release(&mut self, batch: &Batch, node: &mut GroupContext<'_>) {
        self.leading.locks.release(batch.id);
        match &batch.phase {
            Phase::Locking { .. } | Phase::Trying { .. } | Phase::Syncing | Phase::Executing => {}
            Phase::Committing {
                planned,
                decision: Decision::Unknown | Decision::Committed,
                ..
            } if !injected(InjectedBug::InlineOvertakes) => {
                self.query_coordinator(planned.txn, planned.involved.clone(), node);
            }
            Phase::Staging(planned)
            | Phase::Preparing(planned)
            | Phase::Committing { planned, .. } => {
                self.resolve(planned.txn.id, &planned.involved, false, node);
            }
        }
        for &group in &batch.leased {
            self.send_lock_message(batch.id, group, LockMessageKind::Release, node);
        }
    }
}
