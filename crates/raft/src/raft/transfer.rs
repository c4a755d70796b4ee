//! Leadership transfer (thesis §3.10).
//!
//! The leader stops accepting proposals, waits for the target to catch up, gives up its lease, and
//! sends `TimeoutNow`. If it is still the leader after a timeout, it aborts the transfer.

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Instant, Member, NodeId};

use super::Raft;
use crate::{Body, Payload, Reason, Role, TransferError};

pub(crate) struct Transferring {
    to: Member,
    pub(crate) until: Instant,
    /// The time after which `until` is no longer postponed.
    postponed_until: Instant,
    timeout_now_sent: bool,
}

impl<P: Payload> Raft<P> {
    /// Transfers leadership to the voter on node `to`. Proposals are refused until the transfer
    /// completes or times out, after one election timeout and the time of two syncs. While earlier
    /// entries have yet to commit, the timeout is renewed, for up to the write deadline.
    ///
    /// # Errors
    /// Returns a [`TransferError`] if the transfer was refused. The call then had no effect.
    pub fn transfer(&mut self, now: Instant, to: NodeId) -> Result<(), TransferError> {
        self.check_leader().map_err(TransferError::Refused)?;
        if self.is_transferring() {
            return Err(TransferError::Refused(Reason::Transferring));
        }
        let target = self.membership().voters.iter().find(|member| member.node == to).copied();
        let Some(to) = target else { return Err(TransferError::NotVoter) };
        if to == self.config.me {
            return Ok(());
        }
        self.changed = true;
        self.unquiesce(now);
        let until = now + self.config.election_timeout + self.sync_allowance();
        let postponed_until = now + self.config.write_deadline;
        if let Some(lead) = &mut self.lead {
            lead.transfer =
                Some(Transferring { to, until, postponed_until, timeout_now_sent: false });
        }
        Ok(())
    }

    /// Returns whether a leadership transfer is in progress.
    pub fn is_transferring(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.transfer.is_some())
    }

    /// Sends `TimeoutNow` once the target has caught up.
    pub(crate) fn flush_transfer(&mut self) {
        let last = self.log.last().index;
        let Some(lead) = &mut self.lead else { return };
        let Some(transfer) = &lead.transfer else { return };
        let to = transfer.to;
        if transfer.timeout_now_sent || lead.peer(to).is_none_or(|peer| peer.matched < last) {
            return;
        }
        if let Some(transfer) = &mut lead.transfer {
            transfer.timeout_now_sent = true;
        }
        lead.lease_revoked = !injected(InjectedBug::LeaseKeptInTransfer);
        self.send(to, Body::TimeoutNow);
    }

    pub(crate) fn tick_transfer(&mut self, now: Instant) {
        let Some(lead) = &mut self.lead else { return };
        let Some(transfer) = lead.transfer.as_mut().filter(|it| now >= it.until) else { return };
        // If all followers sync more slowly than the leader, no target catches up within the timeout.
        if self.commit < self.log.last().index && now < transfer.postponed_until {
            transfer.until = now + self.config.election_timeout;
        } else {
            lead.transfer = None;
        }
    }

    /// Sets the nodes that succeed a leader that must step down only if no other voter can.
    #[doc(hidden)]
    pub fn set_avoided_successors(&mut self, nodes: &[NodeId]) {
        self.avoided_successors = nodes.to_vec();
    }

    /// Sends `TimeoutNow` to the responsive voter with the highest match index, without waiting for
    /// it to catch up. Used by a leader that must step down immediately. The target may lose the
    /// election.
    pub(crate) fn transfer_immediately(&mut self, now: Instant) {
        let timeout = self.config.election_timeout;
        let Some(lead) = &mut self.lead else { return };
        lead.lease_revoked = true;
        let best = lead
            .peers
            .iter()
            .filter(|peer| peer.voter && now.since(peer.acked_at) <= timeout)
            .max_by_key(|peer| (!self.avoided_successors.contains(&peer.member.node), peer.matched))
            .map(|peer| peer.member);
        if let Some(to) = best {
            self.send(to, Body::TimeoutNow);
        }
    }

    pub(crate) fn on_timeout_now(&mut self, now: Instant, from: Member) {
        if self.on_leader_contact(now, from)
            && self.role == Role::Follower
            && self.may_campaign()
            && !self.disk_is_stalled(now)
        {
            self.campaign(now, true);
        }
    }
}
