//! Membership changes by joint consensus (§6, thesis §4.3), and replica removal.
//!
//! - A configuration takes effect when it is appended, and is rolled back if its entry is
//!   truncated. The log tracks this.
//! - A change of voters goes through a joint configuration. Once that is committed, the leader or
//!   its successor leaves it automatically. A change that only affects learners needs no joint
//!   configuration.
//! - Only one change may be in progress, and none before the leader has committed an entry in its
//!   term.
//! - A leader accepts no proposals after the configuration that removes it, since it would never
//!   apply them.
//! - Changes are compare-and-swap: each names the log id of the configuration that it replaces.

use alloc::sync::Arc;
use alloc::vec::Vec;

use kontiki_types::{Index, Instant, LogId, Member};

use super::Raft;
use crate::{ChangeError, EntryData, Membership, Output, Payload, Reason, Role};

impl<P: Payload> Raft<P> {
    /// Replaces the configuration with log id `replaces` by the given voters and learners. Returns
    /// the id of the change's first entry. The change is complete when [`Status`](crate::Status)
    /// shows these members in a committed, non-joint configuration.
    ///
    /// Let a new voter catch up as a learner first: as soon as the change is appended, every commit
    /// needs a majority of the new voters.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] if the change was refused. The call then had no effect.
    pub fn change_membership(
        &mut self,
        now: Instant,
        voters: Vec<Member>,
        learners: Vec<Member>,
        replaces: LogId,
    ) -> Result<LogId, ChangeError> {
        self.check_leader().map_err(ChangeError::Refused)?;
        if self.is_transferring() {
            return Err(ChangeError::Refused(Reason::Transferring));
        }
        if !self.has_committed_in_term() {
            return Err(ChangeError::NotReady);
        }
        let (current_id, current) = self.log.membership();
        if current_id.index > self.commit || current.is_joint() {
            return Err(ChangeError::InProgress);
        }
        if current_id != replaces {
            return Err(ChangeError::Replaced { current: current_id });
        }
        let mut target = Membership::new(voters, learners);
        if target.voters != current.voters {
            target.outgoing = current.voters.clone();
        }
        if target.voters.is_empty() || !target.is_well_formed() {
            return Err(ChangeError::Malformed);
        }
        self.unquiesce(now);
        Ok(self.append_membership(now, target))
    }

    /// Appends the final configuration once the joint configuration is committed.
    pub(crate) fn leave_joint(&mut self, now: Instant) {
        let (id, membership) = self.log.membership();
        if !membership.is_joint()
            || id.index > self.commit
            || !self.has_committed_in_term()
            || self.is_transferring()
        {
            return;
        }
        let next = Membership { outgoing: Vec::new(), ..Membership::clone(membership) };
        self.append_membership(now, next);
    }

    fn append_membership(&mut self, now: Instant, membership: Membership) -> LogId {
        self.changed = true;
        let id = self.append_own(EntryData::Membership(Arc::new(membership)));
        self.apply_membership(now);
        id
    }

    /// Returns whether this leader has committed an entry in its term.
    fn has_committed_in_term(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| self.commit >= lead.term_start)
    }

    /// Marks this replica as removed if a configuration committed after `before`, up to `upto`,
    /// drops it. Configurations from before it joined are ignored.
    pub(crate) fn detect_removal(&mut self, before: Index, upto: Index) {
        let me = self.config.me;
        let was_removed = self.log.memberships(before, upto).any(|(id, membership)| {
            !membership.contains(me) && self.log.membership_at(id.index.prev()).1.contains(me)
        });
        if was_removed && !self.removed {
            (self.removed, self.removed_after) = (true, upto);
        }
    }

    /// Removes this replica, as if by a committed configuration
    /// ([`Output::Removed`](crate::Output::Removed)). Call it after learning out of band that the
    /// replica was removed or that its group was deleted.
    pub fn leave(&mut self) {
        (self.removed, self.removed_after) = (true, Index(0));
        self.changed = true;
    }

    /// Stops this replica permanently, after its final messages are queued. A leader first asks a
    /// follower to campaign.
    pub(crate) fn stop_removed(&mut self, now: Instant) {
        self.transfer_immediately(now);
        self.become_follower(now, self.term(), None);
        self.fail_forwarded();
        self.role = Role::Removed;
        self.emit_role_change();
        self.outbox.push_back(Output::Removed);
    }
}
