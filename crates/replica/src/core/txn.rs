//! The transport between coordinators and their participants.

use kontiki_commands::Execution;
use kontiki_routing::{Coordination, PendingRead, Target};
use kontiki_types::{GroupId, NodeId, Term};

use super::Core;
use super::internal::InternalCaller;
use crate::effect::ScriptTrace;
use crate::peer::ForwardedAnswer;
use crate::routed_request::Routed;
use crate::routing::Change;
use crate::txn::messages::{LockMessage, LockMessageKind, StepResult, StepTicket, TxnOutput};

impl Core {
    /// Reports that a group's locks or commit records have changed.
    pub fn txns_changed(&mut self, group: GroupId) {
        self.probe_again(group, Change::Transactions);
        self.with_group(group, |group, node| {
            group.retry_locked_reads(node);
            group.schedule_recovery(node);
        });
    }

    /// Completes an [`Effect::Speculate`](crate::Effect::Speculate) with the result of
    /// [`kontiki_commands::execute_batch`]. If the batch takes effect, `trace` is emitted as
    /// [`Effect::Traced`](crate::Effect::Traced).
    pub fn batch_executed(
        &mut self,
        group: GroupId,
        (term, batch): (Term, u64),
        execution: Execution,
        trace: ScriptTrace,
    ) {
        if Self::is_probe(batch) {
            return self.on_probe_executed(group, batch, execution, trace);
        }
        self.with_group(group, |group, node| {
            group.on_execution(term, batch, execution, trace, node)
        });
    }

    /// Returns the policy for the cross-group writes of this node's clients.
    pub fn coordination(&self) -> Coordination {
        self.contention.coordination(self.context.now)
    }

    /// Holds reads that have found a key locked, until a transaction of the group is resolved.
    pub fn wait_for_unlock(&mut self, group: GroupId, reads: Vec<PendingRead>) {
        if self.context.replicas.get(group).is_none() {
            return reads.into_iter().for_each(|question| self.route(question.into()));
        }
        self.with_group(group, |group, _| group.hold_locked_reads(reads));
    }

    pub(super) fn on_txn_output(&mut self, output: TxnOutput) {
        match output {
            TxnOutput::Request { from, ticket, body, timeout } => {
                let caller = self.internal.register(InternalCaller::Coordinator(from, ticket));
                let (to, deadline) = (Target::Group(ticket.to), self.context.now + timeout);
                self.route(Routed { caller, to, request: body, deadline, attempts: 0 });
            }
            TxnOutput::ToLeader(message) => {
                let local = self.leader(message.group).map(|leader| leader.node);
                let gossiped =
                    || self.context.gossip.remote_leader(message.group).map(|(node, _)| node);
                if let Some(leader) = local.or_else(gossiped) {
                    self.send_lock_message(leader, message);
                }
            }
            TxnOutput::ToNode(node, message) => self.send_lock_message(node, message),
            TxnOutput::QueryKey(group, key) => self.blocked_keys_changed(group, vec![key]),
            TxnOutput::Answer { groups, caller, answer } => {
                self.answer_after_resolve(&groups, caller, answer);
            }
            TxnOutput::Queued(caller) => {
                if let Some(&InternalCaller::Peer(node, forwarded_id, _)) =
                    self.internal.get(caller.ticket)
                {
                    self.context.frames.to(node).answer(forwarded_id, &ForwardedAnswer::Queued);
                }
            }
        }
    }

    fn send_lock_message(&mut self, to: NodeId, message: LockMessage) {
        match to == self.context.nodes.id() {
            true => self.on_lock_message(to, message),
            false => self.context.frames.to(to).lock(&message),
        }
    }

    pub(super) fn on_lock_message(&mut self, from: NodeId, message: LockMessage) {
        match message.kind {
            LockMessageKind::Acquire(_)
            | LockMessageKind::TryAcquire { .. }
            | LockMessageKind::Release => self.with_group(message.group, |group, node| {
                group.on_lock_request(from, message, node)
            }),
            LockMessageKind::Waiting | LockMessageKind::Granted(_) => self
                .with_group(message.coordinator, |group, node| group.on_lock_reply(message, node)),
        };
    }

    pub(super) fn on_step_result(
        &mut self,
        group: GroupId,
        ticket: StepTicket,
        result: StepResult,
    ) {
        if matches!(result, StepResult::Returned) {
            self.request_configuration();
        }
        self.with_group(group, |group, node| group.on_step_result(ticket, result, node));
    }
}
