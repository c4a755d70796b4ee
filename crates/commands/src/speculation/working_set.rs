//! Memory limits of a speculative execution.
//!
//! A write's [budget](crate::budget) covers what the write would build in a single group. An
//! execution holds more: the effects and the read set that it will log, and its own copies of the
//! pages that it has loaded. Only the leader enforces these limits, so they follow its `memory`
//! setting, and never affect how an entry is applied.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::{Groups, Speculation, SpeculationFailure};
use crate::budget::Resource;
use crate::command::Parsed;

/// The charge for an effect or a key of the read set, excluding its content.
const ITEM_BYTES: u64 = 64;

/// The memory that an execution may use without a [reservation](Groups::reserve).
const UNRESERVED_BYTES: u64 = 8 << 20;

/// The granularity of reservations.
const RESERVATION_STEP: u64 = 1 << 20;

/// The reason why an execution may not grow.
#[derive(Clone, Copy, Debug)]
enum Shortage {
    /// The write exceeds a limit.
    Exceeded(Resource),
    /// Other executions use the node's memory.
    Busy,
}

/// The memory usage of a batch, shared with its page loaders.
pub(super) struct WorkingSet {
    groups: Option<Arc<dyn Groups>>,
    /// See [`Groups::memory`].
    memory: u64,
    /// The memory of the loaded pages that are still referenced.
    pages: AtomicU64,
    /// The size of the batch's effects and read set.
    logged: AtomicU64,
    reserved: AtomicU64,
    /// The shortage that has cancelled the running command.
    shortage: Mutex<Option<Shortage>>,
}

impl WorkingSet {
    pub(super) fn new(groups: Option<Arc<dyn Groups>>) -> Self {
        Self {
            memory: groups.as_ref().and_then(|groups| groups.memory()).unwrap_or(u64::MAX),
            groups,
            pages: AtomicU64::new(0),
            logged: AtomicU64::new(0),
            reserved: AtomicU64::new(UNRESERVED_BYTES),
            shortage: Mutex::new(None),
        }
    }

    /// Returns `effects-bytes-max`. A node may hold effects three times: as built, in the plan, and
    /// joined from the staged chunks. Beside full caches, that must stay below twice `memory`.
    fn effects_bytes_max(&self) -> u64 {
        self.memory / 4
    }

    /// Returns `execution-bytes-max`, which leaves room for the caches below twice `memory`.
    fn execution_bytes_max(&self) -> u64 {
        (self.memory / 4).saturating_mul(5)
    }

    /// Returns whether the pages of earlier commands should be evicted.
    fn is_cache_full(&self) -> bool {
        self.pages.load(Relaxed) > self.memory / 4
    }

    /// Checks the usage against the limit, and reserves it.
    fn check(&self) -> Result<(), Shortage> {
        let (pages, logged) = (self.pages.load(Relaxed), self.logged.load(Relaxed));
        if pages + logged > self.execution_bytes_max() {
            return Err(Shortage::Exceeded(Resource::Execution(self.execution_bytes_max())));
        }
        // Encoding the plan copies the effects.
        let needed = pages + 2 * logged;
        if needed > self.reserved.load(Relaxed) {
            let bytes = needed.next_multiple_of(RESERVATION_STEP);
            if self.groups.as_ref().is_some_and(|groups| !groups.reserve(bytes)) {
                return Err(Shortage::Busy);
            }
            self.reserved.store(bytes, Relaxed);
        }
        Ok(())
    }

    fn replace_shortage(&self, shortage: Option<Shortage>) -> Option<Shortage> {
        let mut current = self.shortage.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut current, shortage)
    }
}

/// The charge for one collection's pages, refunded on drop.
pub(super) struct PageCharge {
    working_set: Arc<WorkingSet>,
    bytes: u64,
}

impl PageCharge {
    pub(super) fn new(working_set: &Arc<WorkingSet>) -> Self {
        Self { working_set: Arc::clone(working_set), bytes: 0 }
    }

    /// Adds to the charge, without checking the limit.
    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.working_set.pages.fetch_add(bytes, Relaxed);
    }

    /// Returns whether the working set fits. If not, the running command must be cancelled.
    pub(super) fn fits(&self) -> bool {
        let Err(shortage) = self.working_set.check() else { return true };
        self.working_set.replace_shortage(Some(shortage));
        false
    }
}

impl Drop for PageCharge {
    fn drop(&mut self) {
        self.working_set.pages.fetch_sub(self.bytes, Relaxed);
    }
}

/// The charges for what a batch will log, and the keys whose pages it caches.
#[derive(Debug, Default)]
pub(super) struct Charges {
    /// The effects and read sets of the earlier writes.
    earlier: u64,
    /// The current write's effects.
    effects: Cell<u64>,
    /// The current write's read set.
    reads: Cell<u64>,
    /// Whether the current write has exceeded `execution-bytes-max`, which the batch shares.
    pub(super) has_overflowed: Cell<bool>,
    /// The keys whose records in the read set load their pages on demand.
    pub(super) paged_keys: RefCell<BTreeSet<Bytes>>,
}

impl Charges {
    /// Returns the size of the current write's effects and read set.
    pub(super) fn logged(&self) -> u64 {
        self.effects.get() + self.reads.get()
    }

    pub(super) fn begin_write(&mut self) {
        (self.effects, self.reads, self.has_overflowed) = Default::default();
    }

    /// Keeps the current write's charges for the rest of the batch.
    pub(super) fn keep_write(&mut self) {
        self.earlier += self.logged();
    }

    /// Refunds part of an effect.
    pub(super) fn refund_effect(&self, bytes: u64) {
        self.effects.set(self.effects.get() - bytes);
    }

    /// Refunds all effects of the current write.
    pub(super) fn refund_effects(&self) {
        self.effects.set(0);
    }
}

impl Speculation<'_> {
    /// Charges an effect before it is built. Returns whether the write may continue.
    pub(super) fn charge_effect(&self, bytes: u64) -> bool {
        self.charges.effects.update(|total| total + ITEM_BYTES + bytes);
        self.check_charges()
    }

    /// Charges a key that is added to the read set.
    pub(super) fn charge_read(&self, key: &[u8]) {
        self.charges.reads.update(|total| total + ITEM_BYTES + key.len() as u64);
        self.check_charges();
    }

    /// Returns whether the current write's read set is too large to be logged for an error reply.
    pub(super) fn has_oversized_read_set(&self) -> bool {
        self.charges.reads.get() > self.source.working_set.effects_bytes_max() / 2
    }

    /// Returns whether the current write is aborted or deferred, and so must not grow any further.
    pub(super) fn is_stopped(&self) -> bool {
        self.usage.meter().is_aborted() || self.failure.get() == Some(SpeculationFailure::Slow)
    }

    /// Publishes the charges to the working set.
    pub(super) fn update_working_set(&self) {
        let logged = self.charges.earlier + self.charges.logged();
        self.source.working_set.logged.store(logged, Relaxed);
    }

    /// Stops the write if its charges do not fit. Returns whether it may continue.
    fn check_charges(&self) -> bool {
        if self.is_stopped() {
            return false;
        }
        self.update_working_set();
        let working_set = &self.source.working_set;
        let bytes_max = working_set.effects_bytes_max();
        let checked = match self.charges.logged() > bytes_max {
            true => Err(Shortage::Exceeded(Resource::Effects(bytes_max))),
            false => working_set.check(),
        };
        checked.map_err(|shortage| self.stop(shortage)).is_ok()
    }

    /// Stops the write if a shortage has cancelled its command. Returns whether one has.
    pub(super) fn stop_on_shortage(&self) -> bool {
        self.source.working_set.replace_shortage(None).map(|shortage| self.stop(shortage)).is_some()
    }

    fn stop(&self, shortage: Shortage) {
        match shortage {
            Shortage::Busy => self.defer(),
            Shortage::Exceeded(resource) => {
                self.charges.has_overflowed.set(matches!(resource, Resource::Execution(_)));
                self.usage.meter().exceed(resource);
            }
        }
    }

    /// Evicts the pages of earlier commands if they fill the cache, except those that `next` names.
    /// The read set keeps the keys' versions. A modified collection stays, since it is in the overlay.
    pub(super) fn evict_pages(&mut self, next: &Parsed) {
        if !self.source.working_set.is_cache_full() {
            return;
        }
        let mut evicted = self.charges.paged_keys.take();
        next.each_key(&mut |key| self.charges.paged_keys.get_mut().extend(evicted.take(key)));
        evicted.retain(|key| self.pending_change(key).flatten().is_none());
        for key in &evicted {
            self.reads.get_mut().evict(key);
            self.batch.reads.evict(key);
        }
    }
}
