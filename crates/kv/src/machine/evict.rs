//! Eviction: keeps the keys of a group within its quota of `maxmemory`.
//!
//! Every replica tracks the [size](Machine::size) of its keys. The leader picks the victims and
//! deletes them with a log entry, so that all replicas keep the same keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::SYSTEM_KEYS;
use kontiki_commands::command::staging::is_staging_key;
use kontiki_commands::key_usage::AccessTable;
use kontiki_commands::{AccessMut, EventClass};
use kontiki_types::Slot;
use kontiki_values::checksum::hash64;
use kontiki_values::layout::{self, read_expiry_key};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Row, Store, sizes};

use super::Machine;
use crate::MachineError;
use crate::batch::Batch;
use crate::eviction::{Limit, Order, Policy};
use crate::state::field_index::is_field_row;
use crate::state::overlay::Rows;
use crate::state::scan::{LiveRow, LiveRows};

/// The approximate maximum number of keys that one entry evicts.
const VICTIMS_MAX: usize = 1024;

/// The number of keys per sample. One in `SAMPLES_PER_VICTIM` of them is evicted.
const SAMPLES: usize = 64;
const SAMPLES_PER_VICTIM: usize = 4;

/// The number of samples per entry, enough to find `VICTIMS_MAX` victims.
const ATTEMPTS: u64 = (VICTIMS_MAX * SAMPLES_PER_VICTIM / SAMPLES) as u64;

/// The memory limit, and the statistics needed to enforce it.
#[derive(Debug, Default)]
pub(super) struct EvictionState {
    limit: Limit,
    /// Access statistics, for the LRU and LFU policies.
    pub(super) key_usage: Option<AccessTable>,
    /// The group's share of the limit, or `None` for all of it.
    quota: Option<u64>,
    /// The number of keys evicted since the machine was opened.
    evicted: u64,
}

/// An eviction candidate.
struct Candidate {
    /// The eviction priority. The lowest rank is evicted first.
    rank: u64,
    size: u64,
    key: Bytes,
    version: u64,
}

/// The result of sampling.
#[derive(Default)]
struct Sample {
    candidates: Vec<Candidate>,
    /// The flushed or frozen keys that were read instead of candidates, with their versions.
    departing: Vec<(Bytes, u64)>,
}

impl<S: Store> Machine<S> {
    /// Sets the store-wide memory limit and the eviction policy.
    pub fn set_limit(&mut self, limit: Limit) {
        if limit == self.eviction.limit {
            return;
        }
        self.eviction.limit = limit;
        self.eviction.quota = None;
        self.state.tables.slots.track_sizes(limit.bytes > 0);
        match (limit.policy.counts_uses(), &mut self.eviction.key_usage) {
            (Some(is_lfu), Some(uses)) => uses.is_lfu = is_lfu,
            (is_lfu, uses) => {
                *uses = is_lfu.map(|is_lfu| AccessTable::new(is_lfu, self.state.tables.log_time))
            }
        }
    }

    /// Returns the number of keys evicted since the machine was opened.
    pub fn evicted(&self) -> u64 {
        self.eviction.evicted
    }

    /// Sets the group's share of the limit, which depends on the sizes of the other groups.
    /// Changing the limit resets it.
    pub fn set_quota(&mut self, bytes: u64) {
        self.eviction.quota = Some(bytes);
    }

    /// Returns by how many bytes the keys exceed the group's [quota](Machine::set_quota), or the
    /// whole limit if no quota is set.
    pub fn excess(&mut self) -> u64 {
        let quota = self.eviction.quota.unwrap_or(self.eviction.limit.bytes);
        self.size_to_report().map_or(0, |size| size.saturating_sub(quota))
    }

    /// Picks the next batch of keys to evict to get within the quota, with their versions. The
    /// result is empty if the policy finds no candidates.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn victims(&mut self) -> Result<Vec<(Bytes, u64)>, MachineError> {
        let mut excess = if self.state.tables.import.is_following() { 0 } else { self.excess() };
        let mut victims = BTreeMap::new();
        let Policy::Evict { order, only_expiring } = self.eviction.limit.policy else {
            return Ok(Vec::new());
        };
        let mut sample = Sample::default();
        for attempt in 0..ATTEMPTS {
            if excess == 0 || victims.len() >= VICTIMS_MAX {
                break;
            }
            sample.departing.clear();
            if order != Order::Expiry {
                self.sample(attempt, order, only_expiring, &mut sample)?;
            }
            // A sample that departing keys have thinned out would leave the policy no choice.
            let is_thin = !sample.departing.is_empty() && sample.candidates.len() < SAMPLES / 2;
            if is_thin && attempt + 1 < ATTEMPTS {
                continue;
            }
            let mut candidates = std::mem::take(&mut sample.candidates);
            let mut victim_count = candidates.len().div_ceil(SAMPLES_PER_VICTIM);
            let is_last = candidates.is_empty() && only_expiring;
            if is_last {
                // Use the expiry index: either the policy is `volatile-ttl`, or too few keys have
                // an expiry for sampling to find them.
                self.next_to_expire(order, excess, &mut candidates)?;
                victim_count = candidates.len();
            }
            candidates.sort_by(|a, b| (a.rank, &a.key).cmp(&(b.rank, &b.key)));
            for Candidate { key, version, size, .. } in candidates.into_iter().take(victim_count) {
                if excess > 0 && victims.insert(key, version).is_none() {
                    excess = excess.saturating_sub(size);
                }
            }
            if is_last {
                break;
            }
        }
        // An empty result means that nothing can be evicted, which fails writes with `OOM`. That is
        // unknown while departing keys crowd out the others. Evicting those harms nothing.
        if victims.is_empty() && !only_expiring {
            victims.extend(sample.departing);
        }
        Ok(victims.into_iter().collect())
    }

    /// Samples a run of adjacent keys. Rows are ordered by hash, so neighbours are unrelated.
    fn sample(
        &self,
        attempt: u64,
        order: Order,
        only_expiring: bool,
        sample: &mut Sample,
    ) -> Result<(), MachineError> {
        let slots = &self.state.tables.slots;
        let choice = hash64(self.applied().index.0, &attempt.to_be_bytes());
        // Pick a slot with a probability proportional to its key count.
        let Some(mut nth) = choice.checked_rem(slots.keys()) else { return Ok(()) };
        let mut with_keys = slots.used().filter(|(_, state)| state.keys > 0);
        let slot = with_keys.find(|(_, state)| {
            let is_chosen = nth < state.keys;
            nth = nth.saturating_sub(state.keys);
            is_chosen
        });
        let Some((slot, _)) = slot else { return Ok(()) };
        let rows = self.merged();
        let start = ScanPosition::hashed(slot, choice);
        let mut remaining = SAMPLES;
        // Without wrapping around, the last slots would be in most samples, and alone in some.
        for from in [start, ScanPosition::START] {
            let mut live = LiveRows::from(from, slots).without_pages();
            while remaining > 0
                && let Some(chunk) = live.chunk(&rows, slots, remaining)?
            {
                remaining = remaining.saturating_sub(chunk.len().max(1));
                for LiveRow { slot, key, row, .. } in chunk {
                    let version = row.header()?.version;
                    if slots.flushed().hides(&key, version) || !self.state.is_open(slot) {
                        sample.departing.push((key, version));
                    } else {
                        sample.candidates.extend(self.candidate(
                            key,
                            &row,
                            order,
                            only_expiring,
                        )?);
                    }
                }
            }
        }
        Ok(())
    }

    /// Collects the keys that expire next, until their sizes add up to `excess` bytes.
    fn next_to_expire(
        &self,
        order: Order,
        excess: u64,
        candidates: &mut Vec<Candidate>,
    ) -> Result<(), MachineError> {
        let now = self.state.tables.log_time.0;
        let (mut from, to) = layout::expiry_range(self.state.tables.generation, now + 1, u64::MAX);
        let mut size = 0;
        while size < excess && candidates.len() < VICTIMS_MAX {
            let rows = self.merged().range(&from, &to, SAMPLES)?;
            for (row, _) in rows.iter().filter(|(_, value)| !is_field_row(value)) {
                let due = read_expiry_key(row)?;
                let is_live = self.state.tables.slots.get(due.slot).incarnation == due.incarnation;
                let position = ScanPosition::of(&due.key);
                let row_key = layout::data(position, due.incarnation, &due.key);
                if size < excess
                    && is_live
                    && let Some(row) = self.merged().get(&row_key)?
                    && let Some(candidate) = self.candidate(due.key, &row, order, true)?
                {
                    size += candidate.size;
                    candidates.push(candidate);
                }
            }
            match rows.last() {
                Some((last, _)) if rows.len() == SAMPLES => from = layout::successor(last),
                _ => break,
            }
        }
        Ok(())
    }

    fn candidate(
        &self,
        key: Bytes,
        row: &Row,
        order: Order,
        only_expiring: bool,
    ) -> Result<Option<Candidate>, MachineError> {
        let header = row.meta()?;
        let position = ScanPosition::of(&key);
        if only_expiring && header.expires.is_none()
            || header.is_expired(self.state.tables.log_time)
            || PageKey::is_page_key(&key)
            || self.state.tables.slots.flushed().hides(&key, header.version)
            || SYSTEM_KEYS.iter().any(|system_key| **system_key == key)
            || is_staging_key(&key)
            || !self.state.locks.may_evict(&key, position.slot())
            || !self.state.is_open(position.slot())
        {
            return Ok(None);
        }
        let usage = self
            .eviction
            .key_usage
            .as_ref()
            .map(|uses| uses.stats(position, self.state.tables.log_time));
        let rank = match order {
            Order::Idle => usage.map_or(0, |usage| u64::MAX - usage.idle),
            Order::Rare => usage.map_or(0, |usage| u64::from(usage.frequency)),
            Order::Random => hash64(header.version, &key),
            Order::Expiry => header.expires.map_or(u64::MAX, |at| at.0),
        };
        let size = sizes::key_size(&key, row)?;
        Ok(Some(Candidate { rank, size, key, version: header.version }))
    }

    /// Applies an eviction entry. Skips victims whose slot is not served or has locked keys, and all
    /// during a live import or under a snapshot barrier.
    pub(super) fn evict(&mut self, victims: &[(Bytes, u64)]) -> Result<(), MachineError> {
        let open = |key: &[u8]| {
            let slot = Slot::of(key);
            self.state.is_open(slot)
                && !self.state.tables.import.is_following()
                && self.state.write_barrier().is_none()
                && self.state.locks.may_evict(key, slot)
        };
        let eligible: Vec<_> = victims.iter().filter(|(key, _)| open(key)).collect();
        let mut batch = self.batch();
        let mut evicted = 0;
        for (key, version) in eligible {
            evicted += u64::from(batch.evict(key, *version));
        }
        let error = batch.error.take();
        self.eviction.evicted += evicted;
        error.map_or(Ok(()), Err)
    }
}

impl<S: Store> Batch<'_, S> {
    /// Deletes a key if it still has this version. A flushed key is reclaimed, and does not count
    /// as evicted.
    fn evict(&mut self, key: &Bytes, version: u64) -> bool {
        if self.rules.eviction_reclaims_flushed() && self.reclaim_if_flushed(key) {
            return false;
        }
        let Some(header) = self.header(ScanPosition::of(key), key) else { return false };
        if header.version != version || header.is_expired(self.now) {
            return false;
        }
        self.remove_key(key, &header);
        self.notify(EventClass::Evicted, "evicted", key);
        true
    }
}
