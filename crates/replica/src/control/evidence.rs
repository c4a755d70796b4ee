//! The exchange of [evidence](crate::membership::evidence) about data directories.

use std::time::Duration;

use kontiki_types::{Incarnation, Index, NodeId};

use super::ControlPlane;
use crate::context::CoreContext;
use crate::membership::MembershipEvent;
use crate::membership::evidence::{Attestation, DurablePosition};
use crate::membership::message::MembershipMessage;

/// The interval at which an unchanged attestation is repeated, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

// The node under scrutiny.
impl ControlPlane {
    /// Requests a peer's evidence, unless it has been checked.
    pub(crate) fn request_evidence(&mut self, peer: NodeId, context: &mut CoreContext) {
        if let Some(token) = self.fence.token()
            && self.fence.try_request(peer, &context.nodes, context.now)
        {
            let incarnation = context.nodes.me().incarnation;
            context
                .send_membership(peer, &MembershipMessage::EvidenceRequest { incarnation, token });
        }
    }

    pub(super) fn check_evidence(
        &mut self,
        witness: (NodeId, Incarnation),
        attestation: Option<&Attestation>,
        acknowledged: &[DurablePosition],
        context: &mut CoreContext,
    ) {
        match self.fence.check(witness, attestation, acknowledged, &context.replicas) {
            Ok(()) => self.attest(Some(witness.0), context),
            Err(proof) => context.report(MembershipEvent::Stale(proof)),
        }
    }

    /// Sends the current attestation to `requester`, and to all peers if it is due.
    pub(super) fn attest(&mut self, requester: Option<NodeId>, context: &mut CoreContext) {
        let Some(token) = self.fence.token() else { return };
        // The token of a stale copy would make the true directory look stale if that returned.
        let groups = context.replicas.ids();
        let is_admitted = |id: &_| self.fence.admits_group(*id, &context.replicas, &context.nodes);
        if !groups.is_empty() && !groups.iter().any(is_admitted) {
            return;
        }
        let positions = context.replicas.iter().filter_map(|(id, group)| {
            let (replica, index) = (group.member().replica, group.applied_index());
            (index > Index(0)).then_some(DurablePosition { group: id, replica, index })
        });
        let (positions, me): (Vec<_>, _) = (positions.collect(), context.nodes.me());
        let (last, sent_at) = &mut self.membership.attestation;
        let is_new = last.sequence == 0 || last.positions != positions;
        if is_new {
            let (incarnation, boot, sequence) = (me.incarnation, me.boot, last.sequence + 1);
            *last = Attestation { incarnation, boot, token, sequence, positions };
        }
        let is_due = is_new || context.now.since(*sent_at) >= REPEAT_INTERVAL;
        if is_due {
            *sent_at = context.now;
        }
        let message = MembershipMessage::Attest { attestation: last.clone() };
        for peer in context.nodes.peer_ids().filter(|peer| is_due || requester == Some(*peer)) {
            // The attestation replaces the peer's evidence, so that must have been checked.
            if self.fence.has_checked(peer, &context.nodes) {
                context.frames.to(peer).membership(&message);
            }
        }
    }
}

// The witness.
impl ControlPlane {
    pub(super) fn send_evidence(
        &mut self,
        to: NodeId,
        incarnation: Incarnation,
        token: u64,
        context: &mut CoreContext,
    ) {
        let acknowledged = context.replicas.led().filter_map(|(id, group)| {
            let status = group.consensus().status();
            let mut peers = status.peers.iter();
            let peer =
                peers.find(|it| (it.member.node, it.member.incarnation) == (to, incarnation))?;
            let (replica, index) = (peer.member.replica, peer.matched.min(status.commit));
            (index > Index(0)).then_some(DurablePosition { group: id, replica, index })
        });
        let reply = MembershipMessage::Evidence {
            token,
            witness: context.nodes.me().incarnation,
            attestation: self.membership.evidence.get(to, incarnation).cloned(),
            acknowledged: acknowledged.collect(),
        };
        context.frames.to(to).membership(&reply);
        // The peer has just started, so it has missed attestations.
        self.attest(Some(to), context);
    }

    pub(super) fn record_attestation(
        &mut self,
        from: NodeId,
        attestation: Attestation,
        context: &mut CoreContext,
    ) {
        let evidence = &mut self.membership.evidence;
        let known = evidence.get(from, attestation.incarnation);
        let is_new_start = known.is_none_or(|known| known.token != attestation.token);
        match evidence.record(from, attestation) {
            true if is_new_start => self.save_membership(context),
            is_recorded => self.membership.has_unsaved_evidence |= is_recorded,
        }
    }
}
