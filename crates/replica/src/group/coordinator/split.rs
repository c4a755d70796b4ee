//! The coordinator's side of [execution at the participants](kontiki_commands::split).
//!
//! A split batch has no execution phase. Its prepares carry commands, and their votes carry replies.
//! The own commands get a dry run meanwhile, whose read set the commit validates.

use std::time::Duration;

use kontiki_commands::WriteRequest;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::vote::DryRun;
use kontiki_commands::split::{SplitBatch, SplitRequest};
use kontiki_types::{ClusterVersion, GroupId};
use kontiki_values::Reply;

use super::{Batch, Phase, Planned, Setback};
use crate::group::admission::decode;
use crate::group::{Group, GroupContext};
use crate::txn::messages::Purpose;
use crate::txn::queue::{ORDER_AFTER, QueuedRequest};

/// How long all requests are speculated after a split batch was declined. The next ones probably
/// resemble it, and each wasted attempt costs a consensus round.
const SPECULATE_FOR: Duration = Duration::from_millis(250);

impl Batch {
    fn splits(&self) -> Vec<&SplitRequest> {
        self.requests.iter().filter_map(|request| request.split.as_deref()).collect()
    }
}

impl Planned {
    /// Returns whether the votes carry replies, and have yet to be merged.
    pub(super) fn awaits_replies(&self) -> bool {
        self.split.as_ref().is_some_and(SplitBatch::needs_replies)
    }

    /// Records a group's answer to its dry run.
    pub(super) fn add_vote(&mut self, from: GroupId, answer: &Reply) -> Result<(), Setback> {
        let (Some(split), Reply::Bulk(vote)) = (&mut self.split, answer) else {
            return Err(if *answer == DryRun::DECLINED {
                Setback::Declined
            } else {
                Setback::Conflict
            });
        };
        split.add_vote(from, decode_field(vote).map_err(|_| Setback::Declined)?);
        Ok(())
    }
}

impl Group {
    /// Decides whether a request is split or speculated, and sets its footprint.
    pub(in crate::group) fn choose_execution(
        &self,
        queued: &mut QueuedRequest,
        (request, write): (&WriteRequest, &Write),
        node: &GroupContext<'_>,
    ) {
        // Only speculation checks `maxmemory` for each command, and answers with a refusal.
        let may_split = self.state.cluster_version >= ClusterVersion::SEVENTH
            && node.config.may_span
            && !node.is_store_full
            && queued.conflicts < ORDER_AFTER
            && node.now >= self.leading.coordinator.speculate_until;
        let split = node.configuration.filter(|_| may_split).and_then(|configuration| {
            SplitRequest::new(request, write, self.id, &|slot| configuration.owner(slot))
        });
        queued.footprint = match &split {
            Some(split) => split.footprint(),
            None => self.declared_footprint(write, node),
        };
        queued.footprint.in_group(self.id);
        queued.split = split.map(Box::new);
    }

    /// Decides again for the requests of an aborted split batch, whose slots may have migrated.
    pub(super) fn reconsider(
        &mut self,
        batch: &mut Batch,
        setback: Setback,
        node: &GroupContext<'_>,
    ) {
        if setback == Setback::Declined {
            self.leading.coordinator.speculate_until = node.now + SPECULATE_FOR;
        }
        for queued in batch.requests.iter_mut().filter(|it| it.split.is_some()) {
            if let Some((request, write)) = decode(&queued.write.proposal) {
                self.choose_execution(queued, (&request, &write), node);
            }
        }
    }

    /// Starts to commit a split batch.
    pub(super) fn begin_split_commit(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        self.leading.coordinator.reschedule();
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        let (split, plan) = SplitBatch::new(&batch.splits(), self.id, now);
        batch.phase = Phase::Executing;
        self.begin_commit(batch, plan, Vec::new(), Some(split), node);
    }

    /// Starts the dry run of the own part, if it needs one. Returns whether it does.
    pub(super) fn begin_dry_run(&self, planned: &mut Planned, node: &mut GroupContext<'_>) -> bool {
        let Some(part) = planned.split.as_mut().and_then(SplitBatch::take_own_part) else {
            return false;
        };
        let id = planned.txn.id;
        let read = DryRun { id, own_part: Some(part) }.into();
        self.send_read(self.id, read, Purpose::Batch(id.seq.0), node);
        true
    }

    /// Asks the participants for their replies at once, for
    /// [`VoteBeforePrepare`](kontiki_types::injection::InjectedBug::VoteBeforePrepare).
    pub(super) fn begin_early_dry_runs(
        &self,
        batch: &mut Batch,
        planned: &Planned,
        node: &mut GroupContext<'_>,
    ) {
        for (&group, part) in &planned.plan.participants {
            if batch.awaited.insert(group) {
                let read = DryRun { id: batch.id, own_part: Some(part.payload.clone()) }.into();
                self.send_read(group, read, Purpose::Batch(batch.id.seq.0), node);
            }
        }
    }

    /// Merges the votes of a prepared batch into its own part, and stages that if it is large.
    pub(super) fn merge_votes(
        &mut self,
        mut batch: Batch,
        mut planned: Box<Planned>,
        node: &mut GroupContext<'_>,
    ) {
        let split = planned.split.take();
        let is_merged =
            split.and_then(|it| it.finish(&batch.splits(), &mut planned.plan)).is_some();
        let is_deferred = is_merged && self.defer_overtaking(&mut batch, &planned.plan, node);
        if is_merged && !is_deferred && self.stage_next(&mut planned, self.id, node) {
            batch.awaited.insert(self.id);
        }
        batch.phase = Phase::Preparing(planned);
        if is_deferred {
            self.release(&batch, node);
            self.leading.coordinator.reschedule();
            return self.leading.coordinator.queue.requeue(batch.requests);
        }
        batch.setback = (!is_merged).then_some(Setback::Declined);
        self.advance(batch, node);
    }
}
