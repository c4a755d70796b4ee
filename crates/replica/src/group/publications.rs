//! The delivery barrier behind entries that publish messages.
//!
//! A group's [feed](crate::event_feed) has its messages in commit order. But a later message may come
//! from another group, or directly from a node, and overtake them at a node that lags. Nodes therefore
//! report their deliveries to the replicas, and whatever could lead to such a message waits for all
//! voters and readers: the entry's replies, the decision for its participants, and the votes for later
//! transactions.
//!
//! A node that is sick or misses [`DELIVERY_TIMEOUT`] is not awaited again until it has caught up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_commands::command::txn::locks::Footprint;
use kontiki_commands::command::txn::protocol::CommitRecord;
use kontiki_routing::{Caller, PendingRead, Response};
use kontiki_types::{ClientId, ClusterVersion, Index, Instant, NodeId};

use super::{Group, GroupContext};
use crate::peer::Notice;
use crate::txn::messages::STEP_CONNECTION;

const DELIVERY_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    delivered: Index,
    /// The index that it must reach to be awaited again after a timeout.
    awaited_from: Index,
}

/// A step that could lead to a later message.
#[derive(Debug)]
pub(super) enum HeldStep {
    Answer(Caller, Response),
    /// The read that yields the vote of a split transaction.
    DryRun(PendingRead),
    /// The delivery of a commit that the leader has found by a scan.
    Decision(CommitRecord),
}

#[derive(Debug, Default)]
pub(super) struct Publications {
    /// The end of the log when the replica was opened.
    recovered: Index,
    /// The last entry with messages that this replica has applied, and that any replica has.
    delivered: Index,
    pub(super) announced: Index,
    peers: BTreeMap<NodeId, Peer>,
    /// The applied entries that a node has yet to deliver, each with its deadline.
    pending: BTreeMap<Index, Instant>,
    /// The steps that wait for the pending entries up to an index. It needs no limit of its own,
    /// since none waits for longer than [`DELIVERY_TIMEOUT`].
    held: VecDeque<(Index, HeldStep)>,
}

impl Publications {
    pub(super) fn new(recovered: Index) -> Self {
        Self { recovered, ..Self::default() }
    }

    pub(super) fn holds_steps(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether the nodes have delivered the messages of all applied entries up to `index`.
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
    /// Returns the end of the log when the replica was opened.
    pub(crate) fn recovered_index(&self) -> Index {
        self.publications.recovered
    }

    /// Returns the commit index, if it is of the current term and the leader's last known one.
    pub(crate) fn current_commit(&self) -> Option<Index> {
        let (raft, commit) = (&self.raft, self.raft.commit());
        let is_current = raft.commit_lag() == 0 && raft.term_at(commit) == Some(raft.term());
        (is_current && raft.leader().is_some() && !self.is_removed()).then_some(commit)
    }

    /// Starts the barrier of entries whose messages this replica has delivered.
    pub(crate) fn messages_delivered(&mut self, entries: &[Index], node: &mut GroupContext<'_>) {
        let Some(&index) = entries.last() else { return };
        self.publications.delivered = index;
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
        if self.publications.pending.contains_key(&index) || client.connection == STEP_CONNECTION {
            return self.after_delivery(index, HeldStep::Answer(caller, answer), node);
        }
        self.answer_write(index, caller, answer, node);
    }

    /// Takes a step once the messages of all entries up to `index` are delivered.
    pub(super) fn after_delivery(
        &mut self,
        index: Index,
        step: HeldStep,
        node: &mut GroupContext<'_>,
    ) {
        if !self.publications.is_delivered(index) {
            return self.publications.held.push_back((index, step));
        }
        match step {
            HeldStep::Answer(caller, answer) => self.answer_write(index, caller, answer, node),
            HeldStep::DryRun(read) => self.read(read, node),
            HeldStep::Decision(record) if self.is_leader() => {
                self.deliver(record, Footprint::default(), node);
            }
            // The next leader finds the record too.
            HeldStep::Decision(_) => {}
        }
    }

    /// Ends the barriers that are complete, or that time out by `now`.
    pub(super) fn poll_publications(&mut self, now: Instant, node: &mut GroupContext<'_>) {
        if self.publications.pending.is_empty() {
            return;
        }
        let has_feed = self.cluster_version() >= ClusterVersion::SEVENTH;
        let readers = node.event_readers.positions(self.group_ref()).filter(|_| has_feed);
        let Publications { pending, peers, delivered, .. } = &mut self.publications;
        let mut awaited: Vec<NodeId> =
            self.voters.iter().copied().filter(|it| *it != node.id).collect();
        for (reader, position) in readers {
            let peer = peers.entry(reader).or_default();
            peer.delivered = peer.delivered.max(position);
            awaited.push(reader);
        }
        let before = pending.len();
        'entries: while let Some(entry) = pending.first_entry() {
            for &id in &awaited {
                let peer = peers.entry(id).or_default();
                if (peer.awaited_from..*entry.key()).contains(&peer.delivered) {
                    if now < *entry.get() && !node.health.should_avoid(id) {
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
        peers.retain(|peer, _| awaited.contains(peer));
        while self.publications.held.front().is_some_and(|it| self.publications.is_delivered(it.0))
            && let Some((index, step)) = self.publications.held.pop_front()
        {
            self.after_delivery(index, step, node);
        }
        self.finish_applied_batches(&BTreeSet::new(), node);
    }
}
