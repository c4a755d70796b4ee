//! The exchange of [evidence](crate::membership::evidence) about data directories.

use std::time::Duration;

use kontiki_types::{Incarnation, Index, NodeId};

use super::Core;
use crate::membership::MembershipEvent;
use crate::membership::evidence::{Attestation, DurablePosition};
use crate::membership::message::MembershipMessage;

/// The interval at which an unchanged attestation is repeated, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

// The node under scrutiny.
impl Core {
    /// Requests a peer's evidence, unless it has been checked.
    pub(super) fn request_evidence(&mut self, peer: NodeId) {
        if let Some(token) = self.fence.token()
            && self.fence.try_request(peer, &self.nodes, self.now)
        {
            let incarnation = self.nodes.me().incarnation;
            self.send_membership(peer, &MembershipMessage::EvidenceRequest { incarnation, token });
        }
    }

    pub(super) fn check_evidence(
        &mut self,
        witness: (NodeId, Incarnation),
        attestation: Option<&Attestation>,
        acknowledged: &[DurablePosition],
    ) {
        match self.fence.check(witness, attestation, acknowledged, &self.replicas) {
            Ok(()) => self.attest(Some(witness.0)),
            Err(proof) => self.report(MembershipEvent::Stale(proof)),
        }
    }

    /// Sends the current attestation to `requester`, and to all peers if it is due.
    pub(super) fn attest(&mut self, requester: Option<NodeId>) {
        let Some(token) = self.fence.token() else { return };
        // The token of a stale copy would make the true directory look stale if that returned.
        let groups = self.replicas.ids();
        let is_admitted = |id: &_| self.fence.admits_group(*id, &self.replicas, &self.nodes);
        if !groups.is_empty() && !groups.iter().any(is_admitted) {
            return;
        }
        let positions = self.replicas.iter().filter_map(|(id, group)| {
            let (replica, index) = (group.member().replica, group.applied_index());
            (index > Index(0)).then_some(DurablePosition { group: id, replica, index })
        });
        let (positions, me): (Vec<_>, _) = (positions.collect(), self.nodes.me());
        let (last, sent_at) = &mut self.membership.attestation;
        let is_new = last.sequence == 0 || last.positions != positions;
        if is_new {
            let (incarnation, boot, sequence) = (me.incarnation, me.boot, last.sequence + 1);
            *last = Attestation { incarnation, boot, token, sequence, positions };
        }
        let is_due = is_new || self.now.since(*sent_at) >= REPEAT_INTERVAL;
        if is_due {
            *sent_at = self.now;
        }
        let message = MembershipMessage::Attest { attestation: last.clone() };
        for peer in self.nodes.peer_ids().filter(|peer| is_due || requester == Some(*peer)) {
            // The attestation replaces the peer's evidence, so that must have been checked.
            if self.fence.has_checked(peer, &self.nodes) {
                self.frames.to(peer).membership(&message);
            }
        }
    }
}

// The witness.
impl Core {
    pub(super) fn send_evidence(&mut self, to: NodeId, incarnation: Incarnation, token: u64) {
        let acknowledged = self.replicas.led().filter_map(|(id, group)| {
            let status = group.consensus().status();
            let mut peers = status.peers.iter();
            let peer =
                peers.find(|it| (it.member.node, it.member.incarnation) == (to, incarnation))?;
            let (replica, index) = (peer.member.replica, peer.matched.min(status.commit));
            (index > Index(0)).then_some(DurablePosition { group: id, replica, index })
        });
        let reply = MembershipMessage::Evidence {
            token,
            witness: self.nodes.me().incarnation,
            attestation: self.membership.evidence.get(to, incarnation).cloned(),
            acknowledged: acknowledged.collect(),
        };
        self.frames.to(to).membership(&reply);
        // The peer has just started, so it has missed attestations.
        self.attest(Some(to));
    }

    pub(super) fn record_attestation(&mut self, from: NodeId, attestation: Attestation) {
        let evidence = &mut self.membership.evidence;
        let known = evidence.get(from, attestation.incarnation);
        let is_new_start = known.is_none_or(|known| known.token != attestation.token);
        match evidence.record(from, attestation) {
            true if is_new_start => self.save_membership(),
            is_recorded => self.membership.has_unsaved_evidence |= is_recorded,
        }
    }
}
