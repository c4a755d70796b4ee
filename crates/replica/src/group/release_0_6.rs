//! The state of a replica for the delivery of events as in 0.6.0, at cluster version 6.

use std::collections::VecDeque;
use std::sync::Arc;

use kontiki_commands::EventOrigin;
use kontiki_raft::Membership;
use kontiki_types::{ClusterVersion, Index, Member, Term};

use super::{Group, GroupContext};
use crate::peer::Notice;

/// The number of its own terms that a leader remembers.
const TERMS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ProposerDelivery {
    led_terms: VecDeque<Term>,
    /// The last applied entry with messages, and its configuration, whose members deliver it.
    delivered: Option<(Index, Arc<Membership>)>,
    /// Whether the group has left the store, and so has no further events.
    has_ended: bool,
    /// Whether the last snapshot has replaced a state at cluster version 6.
    pub(super) was_at_version_6: bool,
}

impl ProposerDelivery {
    pub(super) fn record_leadership(&mut self, term: Term) {
        self.led_terms.push_front(term);
        self.led_terms.truncate(TERMS_MAX);
    }
}

impl Group {
    /// Returns whether the next entries, or those that a snapshot is skipping, may predate the feed.
    pub(crate) fn lacks_feed(&self) -> bool {
        self.state.cluster_version < ClusterVersion::SEVENTH || self.release_0_6.was_at_version_6
    }

    /// Returns whether a message was published before this node's subscribers connected.
    pub(crate) fn is_replay(&self, origin: EventOrigin) -> bool {
        origin.index <= self.recovered_index() || origin.is_old && self.is_starting
    }

    /// Returns the configuration at the next entry to apply, and whether this replica has proposed it.
    pub(crate) fn next_entry_origin(&self) -> Option<(&Arc<Membership>, bool)> {
        let (_, configuration) = self.raft.membership_at(self.state.applied.index)?;
        let term = self.raft.term_at(self.state.applied.index.next());
        Some((configuration, term.is_some_and(|term| self.release_0_6.led_terms.contains(&term))))
    }

    /// Returns whether this replica has led a term that it has not applied to its end.
    pub(crate) fn may_have_unapplied_proposals(&self) -> bool {
        let last = self.release_0_6.led_terms.front();
        self.lacks_feed() && last.is_some_and(|term| *term >= self.state.applied.term)
    }

    /// Returns whether this replica has yet to apply its removal, and so may owe its node events.
    pub(crate) fn owes_events(&self) -> bool {
        let is_member =
            |(configuration, _): (&Arc<Membership>, _)| configuration.contains(self.member());
        !self.release_0_6.has_ended && self.next_entry_origin().is_none_or(is_member)
    }

    pub(crate) fn end_events(&mut self) {
        self.release_0_6.has_ended = true;
    }

    pub(crate) fn record_published(&mut self, index: Index) {
        self.release_0_6.delivered =
            self.raft.membership_at(index).map(|(_, members)| (index, Arc::clone(members)));
    }

    pub(crate) fn has_published(&self) -> bool {
        self.release_0_6.delivered.is_some()
    }

    /// Returns whether an entry that is not applied here is known to have messages.
    pub(crate) fn has_undelivered_messages(&self) -> bool {
        self.publications.announced > self.state.applied.index
    }

    /// Reports the last entry with messages to a member whose snapshot may skip it. One that has
    /// joined since then has received the messages from their proposers.
    pub(super) fn announce_messages(&self, to: Member, node: &mut GroupContext<'_>) {
        if let Some((index, members)) = &self.release_0_6.delivered
            && members.contains(to)
        {
            node.frames.to(to.node).notice(self.id, &Notice::Delivered { index: *index });
        }
    }
}
