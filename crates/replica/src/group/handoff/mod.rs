//! Hand-offs of pushed elements to blocked clients.
//!
//! Redis serves blocked clients before it executes the next command. Here their pops are separate
//! entries, which come from their gateways ([`crate::blocking`]). A key's *hand-off* therefore lasts
//! from the proposal of a push until the clients that it wakes have popped. Meanwhile:
//!
//! - The leader holds other clients' writes on the key. Pushes pass unless another write is held,
//!   so that producers keep their batching and cannot starve it.
//! - Every replica holds the [reads] of the key.
//! - A speculative execution whose effects take from the key is repeated later.
//!
//! Hand-offs provide only fairness. They are soft state, and hold no request beyond [`HOLD_MAX`].

mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::keyspace::SwapDb;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::protocol::{Part, Payload};
use kontiki_commands::command::{QueueUse, Write};
use kontiki_commands::{Plan, Run, ScriptEffects};
use kontiki_types::{ClientId, CollectBTree, Index, Instant, Seq};

use super::{Group, GroupContext};
use crate::blocking::{WaitQueue, WakeTarget};
use crate::peer::Notice;
use crate::txn::locks::QueuedWrite;
use crate::txn::messages::TxnOutput;
pub(super) use reads::HeldReads;

type Id = (ClientId, Seq);

/// The longest that a request waits for blocked clients.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(250);

/// The longest that a round lasts, including the commit of its pushes.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// The hand-off of one key. It proceeds in rounds, each for the pushes before its start.
#[derive(Debug)]
struct Handoff {
    /// The last entry that may add elements.
    pushed: Index,
    /// The last entry of the previous round, and of the current one.
    served: Index,
    serving: Index,
    phase: Phase,
    expires: Instant,
}

#[derive(Debug)]
enum Phase {
    /// The round's entries are not applied yet.
    Applying,
    /// The wait queue is counting the key's elements.
    Querying,
    /// These clients have been woken.
    Popping(BTreeSet<WakeTarget>),
}

impl Handoff {
    fn new(pushed: Index, served: Index, now: Instant) -> Self {
        Self { pushed, served, serving: pushed, phase: Phase::Applying, expires: now + ROUND_MAX }
    }

    /// Follows the wake-ups of an applied round. Returns whether it is complete.
    fn poll(&mut self, key: &[u8], queue: &WaitQueue) -> bool {
        if let Phase::Popping(woken) = &self.phase {
            if queue.claimants(key).any(|target| woken.contains(&target)) {
                return false;
            }
            if self.pushed > self.serving {
                return true;
            }
            // A client may have left its element to the next one.
            self.phase = Phase::Querying;
        }
        if queue.is_querying(key) {
            return false;
        }
        self.phase = Phase::Popping(queue.claimants(key).collect_btree());
        queue.claimants(key).next().is_none()
    }
}

/// A request's uses of the keys that have blocked clients.
#[derive(Debug, Default)]
struct Uses {
    /// The keys that it may add elements to.
    adds: BTreeSet<Bytes>,
    /// The keys that it reads or takes from before it has added to them.
    takes: BTreeSet<Bytes>,
}

#[derive(Debug)]
struct HeldWrite {
    write: QueuedWrite,
    uses: Uses,
    until: Instant,
}

/// The leader's hand-offs, and the writes that wait for them.
#[derive(Debug, Default)]
pub(super) struct Handoffs {
    keys: BTreeMap<Bytes, Handoff>,
    held: Vec<HeldWrite>,
    held_ids: BTreeSet<Id>,
    /// The keys that held writes take from.
    contended: BTreeSet<Bytes>,
    /// The index of the last proposal in this term.
    pub(super) proposed: Index,
}

impl Handoffs {
    pub(super) fn is_idle(&self) -> bool {
        self.keys.is_empty() && self.held.is_empty()
    }

    pub(super) fn holds(&self, id: Id) -> bool {
        self.held_ids.contains(&id)
    }

    fn is_active(&self, key: &Bytes) -> bool {
        self.keys.contains_key(key)
    }

    fn conflicts(&self, uses: &Uses) -> bool {
        uses.takes.iter().any(|key| self.is_active(key)) || !uses.adds.is_disjoint(&self.contended)
    }

    fn hold(&mut self, held: HeldWrite) {
        let active = held.uses.takes.iter().filter(|key| self.keys.contains_key(*key));
        self.contended.extend(active.cloned());
        self.held_ids.insert(held.write.id);
        self.held.push(held);
    }
}

impl Group {
    /// Returns whether this replica leads, and any client may be blocked on a pop.
    pub(super) fn has_blocked_clients(&self, node: &GroupContext<'_>) -> bool {
        (self.has_handoffs() || node.wait_queues.get(self.id).is_some_and(|it| it.len() > 0))
            && self.is_leader()
    }

    pub(crate) fn has_handoffs(&self) -> bool {
        !self.leading.handoffs.is_idle()
    }

    /// Returns whether a client is blocked on a pop from `key`, or is being served from it. Only the
    /// leader knows.
    pub(super) fn is_awaited(&self, key: &Bytes, node: &GroupContext<'_>) -> bool {
        self.leading.handoffs.is_active(key)
            || node.wait_queues.get(self.id).is_some_and(|queue| queue.has_consumers(key))
    }

    fn is_woken(&self, client: ClientId, node: &GroupContext<'_>) -> bool {
        node.wait_queues.get(self.id).is_some_and(|queue| queue.is_woken(client))
    }

    fn uses<'a>(
        &self,
        writes: impl IntoIterator<Item = &'a Write>,
        node: &GroupContext<'_>,
    ) -> Uses {
        let mut uses = Uses::default();
        for write in writes {
            if write.covers_keyspace() {
                uses.takes.extend(self.leading.handoffs.keys.keys().cloned());
            }
            if write.data::<SwapDb>().is_some() {
                let keys = node.wait_queues.get(self.id).into_iter().flat_map(WaitQueue::keys);
                uses.adds.extend(keys.cloned());
            }
            write.each_queue_use(&mut |key, queue_use| {
                if self.is_awaited(key, node) && !uses.adds.contains(key) {
                    uses.takes.extend((queue_use != QueueUse::Push).then(|| key.clone()));
                    uses.adds.extend((queue_use != QueueUse::Take).then(|| key.clone()));
                }
            });
        }
        uses
    }

    /// Holds a write that would overtake a blocked client, and returns whether it has. Otherwise the
    /// write is expected to become the next entry.
    pub(super) fn hold_for_handoffs(
        &mut self,
        queued: &QueuedWrite,
        write: &Write,
        node: &mut GroupContext<'_>,
    ) -> bool {
        let (uses, client) = (self.uses([write], node), queued.id.0);
        let must_wait = self.leading.handoffs.conflicts(&uses) && !self.is_woken(client, node);
        if !must_wait || self.leading.handoffs.held.len() >= node.config.waiting_max {
            self.begin_handoffs(uses, node);
            return false;
        }
        let (write, until) = (queued.clone(), node.now + HOLD_MAX);
        self.leading.handoffs.hold(HeldWrite { write, uses, until });
        true
    }

    /// Returns whether a write overtakes no blocked client. If so, it is expected in the next entry.
    pub(super) fn passes_handoffs(&mut self, write: &Write, node: &mut GroupContext<'_>) -> bool {
        let uses = self.uses([write], node);
        let is_free = !self.leading.handoffs.conflicts(&uses);
        if is_free {
            self.begin_handoffs(uses, node);
        }
        is_free
    }

    /// Starts the hand-offs of the elements that the next entry adds.
    fn begin_handoffs(&mut self, uses: Uses, node: &mut GroupContext<'_>) {
        let last = self.last_proposed();
        for key in uses.adds {
            // Copied, since a slice would keep the whole request alive.
            let (key, pushed) = (Bytes::copy_from_slice(&key), last.next());
            let handoff = self.leading.handoffs.keys.entry(key.clone());
            let handoff = handoff.or_insert_with(|| Handoff::new(pushed, last, node.now));
            // A write that was queued instead of proposed has left its index to this one.
            if handoff.serving >= pushed {
                *handoff = Handoff::new(pushed, handoff.served.min(last), node.now);
            }
            handoff.pushed = pushed;
            let served = handoff.served;
            self.announce_handoff(key, (pushed, served), node);
        }
    }

    /// Returns the index of the last proposal. The Raft log includes it only after the next flush.
    pub(super) fn last_proposed(&self) -> Index {
        self.leading.handoffs.proposed.max(self.raft.last().index)
    }

    fn announce_handoff(
        &mut self,
        key: Bytes,
        progress: (Index, Index),
        node: &mut GroupContext<'_>,
    ) {
        let (pushed, served) = progress;
        self.notify_replicas(&Notice::Handoff { key: key.clone(), pushed, served }, node);
        self.on_handoff_progress(key, progress, node);
    }

    /// Advances the hand-offs, and releases the requests that no longer have to wait.
    pub(super) fn poll_handoffs(&mut self, node: &mut GroupContext<'_>) {
        if self.has_handoffs() {
            for (key, handoff) in std::mem::take(&mut self.leading.handoffs.keys) {
                let handoff = self.advance_handoff(&key, handoff, node);
                self.leading.handoffs.keys.extend(handoff.map(|handoff| (key, handoff)));
            }
            // Writes that add nothing go first. Each push among them would start a new hand-off.
            self.release_held_writes(|uses| uses.adds.is_empty(), node);
            self.release_held_writes(|_| true, node);
        }
        self.poll_held_reads(node);
    }

    /// Returns a hand-off's next state, or `None` if it has ended.
    fn advance_handoff(
        &mut self,
        key: &Bytes,
        mut handoff: Handoff,
        node: &mut GroupContext<'_>,
    ) -> Option<Handoff> {
        let is_applied = !matches!(handoff.phase, Phase::Applying);
        if is_applied && node.wait_queues.get(self.id).is_none_or(|queue| handoff.poll(key, queue))
            || handoff.expires <= node.now
        {
            let Handoff { pushed, serving, .. } = handoff;
            self.announce_handoff(key.clone(), (pushed, serving), node);
            handoff = (pushed > serving).then(|| Handoff::new(pushed, serving, node.now))?;
        }
        if matches!(handoff.phase, Phase::Applying)
            && handoff.serving.min(self.last_proposed()) <= self.state.applied.index
        {
            // If the entry was a prepare, the query waits for the transaction's decision.
            handoff.phase = Phase::Querying;
            node.txn_outputs.push_back(TxnOutput::QueryKey(self.id, key.clone()));
        }
        Some(handoff)
    }

    fn release_held_writes(&mut self, is_eligible: fn(&Uses) -> bool, node: &mut GroupContext<'_>) {
        self.leading.handoffs.contended.clear();
        for held in std::mem::take(&mut self.leading.handoffs.held) {
            let is_free = held.until <= node.now || !self.leading.handoffs.conflicts(&held.uses);
            if is_free && is_eligible(&held.uses) {
                self.leading.handoffs.held_ids.remove(&held.write.id);
                self.begin_handoffs(held.uses, node);
                self.leading.coordinator.reschedule();
                self.readmit(held.write, node);
            } else {
                self.leading.handoffs.hold(held);
            }
        }
    }
}

// Speculative executions, whose uses of keys show only in their effects.
impl Group {
    /// Returns the requests of an executed batch that take an element which a blocked client is
    /// about to get, possibly from an earlier request of the batch.
    pub(super) fn overtaking_requests(&self, plan: &Plan, node: &GroupContext<'_>) -> BTreeSet<Id> {
        let (mut overtaking, mut added) = (BTreeSet::new(), BTreeSet::new());
        for run in self.runs_of(plan, node) {
            let Uses { adds, takes } = self.uses(&run.commands, node);
            if takes.iter().any(|key| self.leading.handoffs.is_active(key) || added.contains(key))
                && !self.is_woken(run.client, node)
            {
                overtaking.insert((run.client, run.seq));
            }
            added.extend(adds);
        }
        overtaking
    }

    /// Starts the hand-offs of a commit that is about to be proposed.
    pub(super) fn hand_off_commit(&mut self, plan: &Plan, node: &mut GroupContext<'_>) {
        let runs = self.runs_of(plan, node);
        self.begin_handoffs(self.uses(runs.iter().flat_map(|run| &run.commands), node), node);
    }

    /// Decodes a plan's effects on this group, if they can concern a blocked client.
    fn runs_of(&self, plan: &Plan, node: &GroupContext<'_>) -> Vec<Run> {
        if !self.has_blocked_clients(node) {
            return Vec::new();
        }
        ScriptEffects::decode(&plan.own.payload).map(|effects| effects.runs).unwrap_or_default()
    }

    /// Starts the hand-offs of a prepare. Returns `false` instead if it would overtake a blocked
    /// client. It must not wait, since that client may need its locks in other groups.
    pub(super) fn hand_off_prepare(&mut self, part: &Payload, node: &mut GroupContext<'_>) -> bool {
        if part.staged > 0 || !self.has_blocked_clients(node) {
            return true;
        }
        let Ok(Part { writes, .. }) = decode_field(&part.tail) else { return true };
        let others = writes.iter().filter(|(client, _)| !self.is_woken(*client, node));
        let takes = self.uses(others.map(|(_, write)| write), node).takes;
        // A transaction that keeps failing takes a group-wide lock, which bounds its attempts.
        let has_group_lock = self.leading.locks.frozen_time().is_some();
        let may_prepare =
            has_group_lock || !takes.iter().any(|key| self.leading.handoffs.is_active(key));
        if may_prepare {
            self.begin_handoffs(self.uses(writes.iter().map(|(_, write)| write), node), node);
        }
        may_prepare
    }
}
