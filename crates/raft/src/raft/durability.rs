//! Tracking of in-flight writes and the messages that wait for them.
//!
//! Invariants
//! - Batches are numbered. A receipt takes effect only once all earlier batches have receipts.
//! - `durable` is the last index up to which stable storage matches the in-memory log. A truncation
//!   lowers it. A receipt covers only those entries of its batch that are still in the log.
//! - A held message asserts a term, a vote or entries. It is released once the last batch that it
//!   depends on has a receipt.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::take;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, Member, Term};

use crate::log::Log;
use crate::persist::BatchExtras;
use crate::{Entries, HardState, Message, Payload, Receipt, Session, WriteBatch};

pub(crate) struct Durability<P> {
    /// A nonce that identifies this instance's receipts, as opposed to those of other replicas or
    /// from before a restart.
    owner: u64,
    issued: u64,
    completed: u64,
    inflight_batches: VecDeque<InflightBatch>,
    /// Held messages, each with the sequence number of the last batch that it depends on.
    held: VecDeque<(u64, HeldOutput<P>)>,
    /// The number of messages at the end of `held` that have no batch assigned yet.
    unassigned: usize,
    hard_state_changed: bool,
    /// The sequence number of the batch with the latest hard state.
    hard_state_sequence: u64,
    base_changed: bool,
    truncate_from: Option<Index>,
    /// The first index not yet in any batch.
    unwritten: Index,
    durable: Index,
}

struct InflightBatch {
    sequence: u64,
    /// The last index that the receipt will make durable. 0 if the batch covers no entries.
    last: Index,
    since: Instant,
    done: bool,
}

/// A message or action that is held back until the state it asserts is durable.
pub(crate) enum HeldOutput<P> {
    /// An acknowledgement to the leader `to` of `term`, up to `matched`. This is the only frequent
    /// case, so it is stored inline instead of as a boxed message.
    Acknowledgement {
        to: Member,
        session: Session,
        term: Term,
        matched: Index,
    },
    Send(Box<Message<P>>),
    /// A candidate's vote for itself.
    OwnVote(Term),
}

impl<P: Payload> Durability<P> {
    pub(crate) fn new(owner: u64, last: Index) -> Self {
        Self {
            owner,
            issued: 0,
            completed: 0,
            inflight_batches: VecDeque::new(),
            held: VecDeque::new(),
            unassigned: 0,
            hard_state_changed: false,
            hard_state_sequence: 0,
            base_changed: false,
            truncate_from: None,
            unwritten: last.next(),
            durable: last,
        }
    }

    /// Returns the last durable index.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Returns when the oldest in-flight batch was emitted.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.inflight_batches.front().map(|batch| batch.since)
    }

    pub(crate) fn hard_state_changed(&mut self) {
        self.hard_state_changed = true;
    }

    pub(crate) fn base_changed(&mut self) {
        self.base_changed = true;
    }

    /// Records that the log was truncated at and after `from`.
    pub(crate) fn truncated(&mut self, from: Index) {
        if from < self.unwritten {
            self.truncate_from = Some(self.truncate_from.map_or(from, |earlier| earlier.min(from)));
            self.unwritten = from;
        }
        self.limit(from.prev());
    }

    /// Records that a snapshot replaced the whole log. The old log matches the snapshot only up to
    /// `committed`.
    pub(crate) fn replaced(&mut self, base: Index, committed: Index) {
        self.base_changed = true;
        self.truncate_from = Some(base.next());
        self.unwritten = base.next();
        self.limit(committed);
    }

    /// Records that a snapshot replaced a matching prefix of the log, up to `base`.
    pub(crate) fn superseded(&mut self, base: Index) {
        self.base_changed = true;
        self.unwritten = self.unwritten.max(base.next());
    }

    fn limit(&mut self, last: Index) {
        self.durable = self.durable.min(last);
        for batch in &mut self.inflight_batches {
            batch.last = batch.last.min(last);
        }
    }

    /// Holds a message until all changes made so far are durable.
    pub(crate) fn hold(&mut self, held: HeldOutput<P>) {
        self.held.push_back((u64::MAX, held));
        self.unassigned += 1;
    }

    /// Returns whether the latest hard state is durable.
    pub(crate) fn has_hard_state(&self) -> bool {
        !self.hard_state_changed && self.hard_state_sequence <= self.completed
    }

    /// Returns whether the latest hard state and the log up to `index` are durable.
    pub(crate) fn covers(&self, index: Index) -> bool {
        self.has_hard_state() && index <= self.durable
    }

    /// Returns whether there are changes not yet in any batch.
    pub(crate) fn has_unwritten(&self, log: &Log<P>) -> bool {
        self.unwritten <= log.last().index
            || self.hard_state_changed
            || self.base_changed
            || self.truncate_from.is_some()
    }

    /// Returns whether all changes are durable and no messages are held.
    pub(crate) fn is_idle(&self, log: &Log<P>) -> bool {
        self.inflight_batches.is_empty() && self.held.is_empty() && !self.has_unwritten(log)
    }

    /// Makes the newly held messages depend on the latest batch.
    pub(crate) fn assign_held(&mut self) {
        if self.unassigned > 0 {
            for (sequence, _) in self.held.iter_mut().rev().take(take(&mut self.unassigned)) {
                *sequence = self.issued;
            }
        }
    }

    /// Returns a batch with all unwritten changes.
    pub(crate) fn next_batch(
        &mut self,
        log: &Log<P>,
        hard_state: HardState,
        now: Instant,
    ) -> WriteBatch<P> {
        self.issued += 1;
        let mut last_covered = Index(0);
        let (mut first, mut rest) = (Entries::new(), Vec::new());
        let last = log.last().index;
        if self.unwritten <= last {
            last_covered = last;
            match log.single_range(self.unwritten, last) {
                Some(entries) => first = entries,
                None => {
                    let mut ranges = log.ranges(self.unwritten, last);
                    first = ranges.next().unwrap_or_default();
                    rest = ranges.collect();
                }
            }
            self.unwritten = last.next();
        }
        let simple = !self.hard_state_changed
            && !self.base_changed
            && self.truncate_from.is_none()
            && rest.is_empty();
        let extras = (!simple).then(|| {
            if self.base_changed {
                last_covered = last_covered.max(log.base().id.index);
            }
            if self.hard_state_changed {
                self.hard_state_sequence = self.issued;
            }
            Box::new(BatchExtras {
                hard_state: take(&mut self.hard_state_changed).then_some(hard_state),
                base: take(&mut self.base_changed).then(|| log.base().clone()),
                truncate_from: self.truncate_from.take(),
                rest,
            })
        });
        let sequence = self.issued;
        self.inflight_batches.push_back(InflightBatch {
            sequence,
            last: last_covered,
            since: now,
            done: false,
        });
        WriteBatch { first, extras, receipt: Receipt { owner: self.owner, sequence } }
    }

    /// Processes a receipt. Returns `false` if it does not belong to an in-flight batch of this
    /// replica.
    pub(crate) fn persisted(&mut self, receipt: Receipt) -> bool {
        if receipt.owner != self.owner {
            return false;
        }
        let expected =
            self.inflight_batches.iter_mut().find(|batch| batch.sequence == receipt.sequence);
        let Some(batch) = expected else { return false };
        batch.done = true;
        // Receipts may arrive out of order. Only a gapless prefix of batches counts as durable.
        while let Some(batch) = self.inflight_batches.front() {
            if !batch.done && !injected(InjectedBug::CompletionsOutOfOrder) {
                break;
            }
            self.completed = batch.sequence;
            self.durable = self.durable.max(batch.last);
            self.inflight_batches.pop_front();
        }
        true
    }

    /// Returns whether a held message can be released.
    pub(crate) fn may_release(&self) -> bool {
        self.held.front().is_some_and(|(sequence, _)| *sequence <= self.completed)
    }

    /// Pops the next held message whose writes are durable.
    pub(crate) fn release(&mut self) -> Option<HeldOutput<P>> {
        let (sequence, _) = self.held.front()?;
        if *sequence > self.completed {
            return None;
        }
        self.held.pop_front().map(|(_, held)| held)
    }

    /// Discards all in-flight batches and held messages.
    pub(crate) fn abandon(&mut self) {
        self.held.clear();
        self.unassigned = 0;
        self.inflight_batches.clear();
    }
}
