//! Linearizable reads with batched read index requests.
//!
//! A read passes through three queues: waiting for a round to start, waiting for that round's read
//! index, and waiting for the index to be sent to the apply stage. A round covers all reads that
//! arrived before it started. While [`ROUNDS_MAX`] rounds are in flight, new reads accumulate for
//! the next one, so load makes rounds larger rather than more frequent.

use std::collections::BTreeMap;

use kontiki_commands::command::probe::{ValidateReads, WriteProbe};
use kontiki_commands::command::txn::vote::DryRun;
use kontiki_routing::{Caller, Failure, PendingRead, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogTime};

use super::handoff::HeldReads;
use super::{Group, GroupContext};
use crate::effect::Effect;
use crate::routed_request::{ReturnReason, Returned, is_ordered};

/// Maximum read index requests in flight. Two keep the pipeline full: one is in transit while the
/// other is being confirmed.
const ROUNDS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The reads that wait for a hand-off before they are queued.
    pub(super) held: HeldReads,
    queued: Vec<PendingRead>,
    in_flight: BTreeMap<u64, Vec<PendingRead>>,
    confirmed: BTreeMap<Index, Vec<PendingRead>>,
    /// The reads that wait for a prepared transaction to be resolved.
    locked: Vec<PendingRead>,
    /// The clock at which each read first waited for a tick, by deadline and caller. Its retries keep
    /// that clock, or a steady stream of expiries would starve it. Entries stay until their deadline.
    pinned_clocks: BTreeMap<(Instant, Caller), LogTime>,
    next_token: u64,
    count: usize,
    /// When an [ordered](is_ordered) read was last sent to the apply stage.
    served_at: Option<Instant>,
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn check_invariants(&mut self) {
        let waiting: usize = self.lists().map(|list| list.len()).sum();
        assert_eq!(self.count, waiting, "a read was lost or counted twice");
        assert!(self.in_flight.len() <= ROUNDS_MAX, "too many read rounds are in flight");
        assert!(
            self.in_flight.keys().all(|token| *token < self.next_token),
            "a read round's token was not issued"
        );
    }

    /// Groups reads by their pinned clock, or else by `clock`.
    fn by_clock(
        &self,
        mut reads: Vec<PendingRead>,
        clock: LogTime,
    ) -> impl Iterator<Item = (LogTime, Vec<PendingRead>)> {
        let mut retries: BTreeMap<_, Vec<_>> = BTreeMap::new();
        if !self.pinned_clocks.is_empty() {
            let pinned = |read: &PendingRead| self.pinned_clocks.get(&(read.deadline, read.caller));
            for read in reads.extract_if(.., |read| pinned(read).is_some()) {
                retries.entry(*pinned(&read).unwrap_or(&clock)).or_default().push(read);
            }
        }
        retries.into_iter().chain((!reads.is_empty()).then_some((clock, reads)))
    }

    fn lists(&mut self) -> impl Iterator<Item = &mut Vec<PendingRead>> {
        let (asked, confirmed) = (self.in_flight.values_mut(), self.confirmed.values_mut());
        [&mut self.locked, &mut self.queued].into_iter().chain(asked).chain(confirmed)
    }
}

impl Group {
    /// Queues a read for the next round.
    pub(super) fn read(&mut self, question: PendingRead, node: &mut GroupContext<'_>) {
        if self.reads.count >= node.config.waiting_max {
            return node.fail(question.caller, Failure::Overloaded);
        }
        self.reads.count += 1;
        #[cfg(feature = "plants")]
        if let Some(index) = self.writes.last_index_of(question.caller) {
            self.reads.confirmed.entry(index).or_default().push(question);
            return self.release_reads(node);
        }
        if injected(InjectedBug::ProbeWithoutReadRound)
            && (question.read.data::<WriteProbe>().is_some()
                || question.read.data::<ValidateReads>().is_some())
        {
            return self.reads.confirmed.entry(Index(0)).or_default().push(question);
        }
        if let Some(DryRun { own_part, .. }) = question.read.data() {
            // The commit of the own part would conflict with any earlier entry on its keys.
            let after = if own_part.is_some() { self.last_proposed() } else { Index(0) };
            self.reads.confirmed.entry(after).or_default().push(question);
            return self.release_reads(node);
        }
        // Disk-bound reads are better off in a round, during which their rows are prefetched.
        if question.read.allows_stale() && !node.reads_are_slow && self.is_served() {
            return self.reads.confirmed.entry(Index(0)).or_default().push(question);
        }
        self.reads.queued.push(question);
    }

    /// Requeues reads of a key that has expired by the clock but not yet in log time, so that they
    /// wait for the tick.
    pub(crate) fn requeue_reads(&mut self, reads: Vec<PendingRead>, node: &mut GroupContext<'_>) {
        let (clock, pinned) = (self.clock.estimate(node.now), &mut self.reads.pinned_clocks);
        for read in &reads {
            pinned.entry((read.deadline, read.caller)).or_insert(clock);
            if pinned.len() > node.config.waiting_max {
                pinned.pop_first();
            }
        }
        if !self.is_leader() {
            // A new read index also brings the tick's commit.
            return reads.into_iter().for_each(|question| self.read(question, node));
        }
        // A sole voter or a lease holder confirms a read at once, so asking again would spin. Only
        // another entry can change the result.
        self.reads.count += reads.len();
        self.reads.confirmed.entry(self.state.applied.index.next()).or_default().extend(reads);
        self.release_reads(node);
    }

    /// Executes reads once all committed entries are applied, without confirming leadership. A leader
    /// with a slow disk applies an entry after its followers have acknowledged it to their clients.
    pub(crate) fn read_committed(&mut self, reads: Vec<PendingRead>, node: &mut GroupContext<'_>) {
        self.reads.count += reads.len();
        self.reads.confirmed.entry(self.raft.commit()).or_default().extend(reads);
        self.release_reads(node);
    }

    /// Holds reads that have found a key locked.
    pub(crate) fn hold_locked_reads(&mut self, reads: Vec<PendingRead>) {
        self.reads.count += reads.len();
        self.reads.locked.extend(reads);
    }

    /// Executes the held reads again. Their read index is still valid.
    pub(crate) fn retry_locked_reads(&mut self, node: &mut GroupContext<'_>) {
        if !self.reads.locked.is_empty() {
            let locked = std::mem::take(&mut self.reads.locked);
            self.reads.confirmed.entry(Index(0)).or_default().extend(locked);
            self.release_reads(node);
        }
    }

    /// Requests a read index for all accumulated reads, and emits those that need none.
    pub(super) fn begin_reads(&mut self, node: &mut GroupContext<'_>) {
        if !self.is_served() {
            return;
        }
        if self.reads.confirmed.contains_key(&Index(0)) {
            self.release_reads(node);
        }
        if self.reads.queued.is_empty() || self.reads.in_flight.len() >= ROUNDS_MAX {
            return;
        }
        let token = self.reads.next_token;
        if self.raft.read(node.now, token).is_ok() {
            self.reads.next_token += 1;
            let queued = std::mem::take(&mut self.reads.queued);
            if node.reads_are_slow {
                let reads = queued.iter().map(|question| question.read.clone()).collect();
                node.effects.push(Effect::Prefetch { group: self.id, reads });
            }
            self.reads.in_flight.insert(token, queued);
        }
    }

    pub(super) fn read_ready(&mut self, token: u64, index: Index, node: &mut GroupContext<'_>) {
        let Some(reads) = self.reads.in_flight.remove(&token) else { return };
        self.reads.confirmed.entry(index).or_default().extend(reads);
        self.release_reads(node);
        self.begin_reads(node);
    }

    /// Requeues the reads of a round whose request or leader was lost. They are retried at the next
    /// flush, or when a new leader is known.
    pub(super) fn read_failed(&mut self, token: u64) {
        if let Some(mut reads) = self.reads.in_flight.remove(&token) {
            reads.append(&mut self.reads.queued);
            self.reads.queued = reads;
        }
    }

    /// Emits the reads whose index has been sent to the apply stage. The stage works in order, so
    /// it will have applied that index before it executes them.
    pub(super) fn release_reads(&mut self, node: &mut GroupContext<'_>) {
        let mut last_emitted = self.lag.last_emitted;
        if injected(InjectedBug::ReadBeforeApply) {
            last_emitted = Index(u64::MAX - 1);
        }
        let later = self.reads.confirmed.split_off(&last_emitted.next());
        let ready = std::mem::replace(&mut self.reads.confirmed, later);
        for reads in ready.into_values() {
            self.reads.count -= reads.len();
            if reads.iter().any(|read| is_ordered_at(read, node)) {
                self.reads.served_at = Some(node.now);
            }
            let clock = if injected(InjectedBug::ExpiryByLocalClock) {
                node.wall
            } else {
                self.clock.estimate(node.now)
            };
            for (log_time, reads) in self.reads.by_clock(reads, clock) {
                node.effects.push(Effect::Query { group: self.id, log_time, reads });
            }
        }
    }

    /// Returns when this replica last served an [ordered](is_ordered) read.
    pub(crate) fn last_read_at(&self) -> Option<Instant> {
        self.reads.served_at
    }

    /// Removes the pending [ordered](is_ordered) reads.
    pub(crate) fn take_ordered_reads(&mut self, node: &GroupContext<'_>) -> Vec<PendingRead> {
        let mut taken = Vec::new();
        for list in self.reads.lists() {
            taken.extend(list.extract_if(.., |read| is_ordered_at(read, node)));
        }
        self.reads.count -= taken.len();
        taken
    }

    /// Returns to the router the reads whose target matches `predicate`.
    pub(super) fn return_reads(
        &mut self,
        reason: ReturnReason,
        predicate: &mut dyn FnMut(Target) -> bool,
        node: &mut GroupContext<'_>,
    ) {
        let (group, before) = (self.id, node.returned.len());
        for list in self.reads.lists() {
            for question in list.extract_if(.., |question| predicate(question.to)) {
                node.returned.push_back(Returned { group, routed: question.into(), reason });
            }
        }
        self.reads.count -= node.returned.len() - before;
    }

    /// Fails the reads that have timed out.
    pub(super) fn expire_reads(&mut self, node: &mut GroupContext<'_>) {
        let (now, mut expired) = (node.now, 0);
        for list in self.reads.lists() {
            for question in list.extract_if(.., |question| question.deadline <= now) {
                expired += 1;
                node.fail(question.caller, Failure::Unavailable);
            }
        }
        self.reads.count -= expired;
        self.reads.pinned_clocks.retain(|(deadline, _), _| *deadline > now);
        // An unlock may have been reported before the reads that waited for it.
        self.retry_locked_reads(node);
    }
}

fn is_ordered_at(read: &PendingRead, node: &GroupContext<'_>) -> bool {
    is_ordered(read.caller, read.to, &read.read, node.configuration.is_some())
}
