//! The delivery barrier behind entries that publish messages.
//!
//! Every replica delivers an entry's messages as it applies the entry, so a group's messages arrive
//! in commit order. But a later message may come from another group, or directly from a node, and
//! overtake them at a replica that lags. Replicas therefore report their deliveries to each other,
//! and whatever could lead to such a message waits for all voters: the entry's replies, the decision
//! for its participants, and the votes for later transactions.
//!
//! A voter that is sick or misses [`DELIVERY_TIMEOUT`] is not awaited again until it has caught up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kontiki_commands::command::txn::publish::Publication;
use kontiki_raft::Membership;
use kontiki_routing::{Caller, Response};
use kontiki_types::{ClientId, Index, Instant, Member, NodeId, Term};

use super::coordinator::STEP_CONNECTION;
use super::{Group, GroupContext};
use crate::peer::Notice;

const DELIVERY_TIMEOUT: Duration = Duration::from_millis(250);

/// The number of its own terms that a leader remembers.
const TERMS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    delivered: Index,
    /// The index that it must reach to be awaited again after a timeout.
    awaited_from: Index,
}

#[derive(Debug, Default)]
pub(super) struct Publications {
    /// The end of the log when the replica was opened.
    recovered: Index,
    led_terms: VecDeque<Term>,
    /// The last entry with messages that this replica has applied, and that any replica has.
    delivered: Index,
    pub(super) announced: Index,
    /// The configuration at `delivered`, whose members deliver that entry themselves.
    delivered_by: Option<Arc<Membership>>,
    /// Whether the group has left the store, and so has no further events.
    has_ended: bool,
    peers: BTreeMap<NodeId, Peer>,
    /// The applied entries that a voter has yet to deliver, each with its deadline.
    pending: BTreeMap<Index, Instant>,
    /// The answers that wait for the pending entries up to their own.
    held: VecDeque<(Index, Caller, Response)>,
}

impl Publications {
    pub(super) fn new(recovered: Index) -> Self {
        Self { recovered, ..Self::default() }
    }

    pub(super) fn record_leadership(&mut self, term: Term) {
        self.led_terms.push_front(term);
        self.led_terms.truncate(TERMS_MAX);
    }

    pub(super) fn holds_answers(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether the voters have delivered the messages of all applied entries up to `index`.
    pub(super) fn is_delivered(&self, index: Index) -> bool {
        self.pending.first_key_value().is_none_or(|(first, _)| *first > index)
    }

    pub(super) fn on_report(&mut self, from: NodeId, index: Index) {
        let peer = self.peers.entry(from).or_default();
        peer.delivered = peer.delivered.max(index);
        self.announced = self.announced.max(index);
    }
}

impl Group {
    /// Returns whether a message was published before this node's subscribers connected.
    pub(crate) fn is_replay(&self, publication: &Publication) -> bool {
        publication.index <= self.publications.recovered || publication.is_old && self.is_starting
    }

    /// Returns the configuration at the next entry to apply, and whether this replica has proposed it.
    pub(crate) fn next_entry_origin(&self) -> Option<(&Arc<Membership>, bool)> {
        let (_, configuration) = self.raft.membership_at(self.state.applied.index)?;
        let term = self.raft.term_at(self.state.applied.index.next());
        Some((configuration, term.is_some_and(|term| self.publications.led_terms.contains(&term))))
    }

    /// Returns whether this replica has led a term that it has not applied to its end.
    pub(crate) fn may_have_unapplied_proposals(&self) -> bool {
        self.publications.led_terms.front().is_some_and(|term| *term >= self.state.applied.term)
    }

    /// Returns whether this replica has yet to apply its removal, and so may owe its node events.
    pub(crate) fn owes_events(&self) -> bool {
        let is_member =
            |(configuration, _): (&Arc<Membership>, _)| configuration.contains(self.member());
        !self.publications.has_ended && self.next_entry_origin().is_none_or(is_member)
    }

    pub(crate) fn end_events(&mut self) {
        self.publications.has_ended = true;
    }

    pub(crate) fn has_published(&self) -> bool {
        self.publications.delivered > Index(0)
    }

    /// Returns whether an entry that is not applied here is known to have messages.
    pub(crate) fn has_undelivered_messages(&self) -> bool {
        self.publications.announced > self.state.applied.index
    }

    /// Reports the last entry with messages to a member whose snapshot may skip it. One that has
    /// joined since then has received the messages from their proposers.
    pub(super) fn announce_messages(&self, to: Member, node: &mut GroupContext<'_>) {
        if self.publications.delivered_by.as_ref().is_some_and(|it| it.contains(to)) {
            let index = self.publications.delivered;
            node.frames.to(to.node).notice(self.id, &Notice::Delivered { index });
        }
    }

    /// Starts the barrier of entries whose messages this replica has delivered.
    pub(crate) fn messages_delivered(&mut self, entries: &[Index], node: &mut GroupContext<'_>) {
        let Some(&index) = entries.last() else { return };
        self.publications.delivered = index;
        self.publications.delivered_by =
            self.raft.membership_at(index).map(|(_, it)| Arc::clone(it));
        let deadline = node.now + DELIVERY_TIMEOUT;
        self.publications.pending.extend(entries.iter().map(|entry| (*entry, deadline)));
        self.notify_replicas(&Notice::Delivered { index }, node);
        // Otherwise followers would learn of the commit only with the next heartbeat.
        for &voter in &self.voters {
            self.raft.commit_is_awaited(voter, index);
        }
    }

    /// Answers a client's write in the entry `index`, after the barrier if it has to wait for one.
    pub(super) fn answer_after_delivery(
        &mut self,
        client: ClientId,
        index: Index,
        caller: Caller,
        answer: Response,
        node: &mut GroupContext<'_>,
    ) {
        let publications = &mut self.publications;
        if !publications.is_delivered(index)
            && (publications.pending.contains_key(&index) || client.connection == STEP_CONNECTION)
            && publications.held.len() < node.config.waiting_max
        {
            return publications.held.push_back((index, caller, answer));
        }
        self.answer_write(index, caller, answer, node);
    }

    /// Ends the barriers that are complete, or that time out by `now`.
    pub(super) fn poll_publications(&mut self, now: Instant, node: &mut GroupContext<'_>) {
        let Publications { pending, peers, delivered, .. } = &mut self.publications;
        let before = pending.len();
        'entries: while let Some(entry) = pending.first_entry() {
            for voter in self.voters.iter().filter(|voter| **voter != node.id) {
                let peer = peers.entry(*voter).or_default();
                if (peer.awaited_from..*entry.key()).contains(&peer.delivered) {
                    if now < *entry.get() && !node.health.should_avoid(*voter) {
                        break 'entries;
                    }
                    peer.awaited_from = *delivered;
                }
            }
            entry.remove();
        }
        if pending.len() == before {
            return;
        }
        peers.retain(|peer, _| self.voters.contains(peer));
        while self.publications.held.front().is_some_and(|it| self.publications.is_delivered(it.0))
            && let Some((index, caller, answer)) = self.publications.held.pop_front()
        {
            self.answer_write(index, caller, answer, node);
        }
        self.finish_applied_batches(&BTreeSet::new(), node);
    }
}
