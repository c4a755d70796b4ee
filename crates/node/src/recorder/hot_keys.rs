//! Request rates by key and by slot, estimated from a sample of the Redis commands.
//!
//! Sampling runs only while somebody reads the rates. Otherwise a command costs one atomic load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kontiki_commands::table;
use kontiki_types::{IndirectSort, Slot, SplitMix64};

/// The number of commands to sample per second.
const SAMPLES_PER_SECOND: u64 = 1000;

/// The maximum number of keys in one interval. Reaching it halves the sampling rate.
const SAMPLES_MAX: usize = 8192;

/// The number of keys taken from one command, and the length to which each is truncated.
const KEYS_PER_COMMAND_MAX: usize = 8;
const KEY_BYTES_MAX: usize = 256;

/// The numbers of keys and of slots whose rates are kept.
const KEYS_KEPT: usize = 64;
const SLOTS_KEPT: usize = 2048;

/// The number of intervals for which sampling continues after the last read.
const LINGER_INTERVALS: u32 = 5;

/// A key's database, slot and truncated name.
pub(crate) type SampledKey = (u8, Slot, Bytes);

/// Smoothed requests per second, highest first.
#[derive(Clone, Default)]
pub(crate) struct Rates {
    pub(crate) keys: Vec<(SampledKey, f64)>,
    pub(crate) slots: Vec<(Slot, f64)>,
}

#[derive(Default)]
pub(crate) struct HotKeys {
    /// The mean number of commands per sample. 0 turns sampling off.
    stride: AtomicU64,
    random: AtomicU64,
    state: Mutex<SamplingState>,
}

#[derive(Default)]
struct SamplingState {
    /// The samples of this interval, each with the number of commands that it stands for.
    samples: Vec<(SampledKey, u64)>,
    rates: Rates,
    intervals_left: u32,
}

impl HotKeys {
    #[inline]
    pub(crate) fn is_sampling(&self) -> bool {
        self.stride.load(Ordering::Relaxed) > 0
    }

    /// Considers a command for the sample. A fixed stride would alias with periodic workloads.
    pub(crate) fn observe(&self, database: u8, args: &[Bytes]) {
        let stride = self.stride.load(Ordering::Relaxed);
        let seed = self.random.fetch_add(SplitMix64::GAMMA, Ordering::Relaxed);
        if args.is_empty() || SplitMix64::new(seed).number().checked_rem(stride) != Some(0) {
            return;
        }
        let Ok(entry) = table::resolve(args) else { return };
        let mut state = self.state();
        for key in entry.request_keys(args).take(KEYS_PER_COMMAND_MAX) {
            let name = Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
            state.samples.push(((database, Slot::of(key), name), stride));
        }
        if state.samples.len() >= SAMPLES_MAX {
            let mut random = SplitMix64::new(seed);
            state.samples.retain(|_| random.number().is_multiple_of(2));
            state.samples.iter_mut().for_each(|(_, weight)| *weight *= 2);
            self.stride.store(2 * stride, Ordering::Relaxed);
        }
    }

    /// Returns the rates, and starts or prolongs the sampling.
    pub(crate) fn watch(&self) -> Rates {
        let mut state = self.state();
        state.intervals_left = LINGER_INTERVALS;
        self.stride.fetch_max(1, Ordering::Relaxed);
        state.rates.clone()
    }

    /// Folds the samples of the last `seconds` into the rates. `commands` ran in that time.
    pub(crate) fn end_interval(&self, seconds: u64, commands: u64) {
        let mut state = self.state();
        let Some(intervals_left) = state.intervals_left.checked_sub(1) else {
            *state = SamplingState::default();
            return self.stride.store(0, Ordering::Relaxed);
        };
        self.stride.store((commands / seconds / SAMPLES_PER_SECOND).max(1), Ordering::Relaxed);
        let SamplingState { samples, rates: old, .. } = std::mem::take(&mut *state);
        let rate = |weight: u64| weight as f64 / seconds as f64;
        let slots = samples.iter().map(|((_, slot, _), weight)| (*slot, rate(*weight)));
        let slots = smooth(old.slots, slots, SLOTS_KEPT);
        let keys = samples.into_iter().map(|(key, weight)| (key, rate(weight)));
        state.rates = Rates { keys: smooth(old.keys, keys, KEYS_KEPT), slots };
        state.intervals_left = intervals_left;
    }

    fn state(&self) -> MutexGuard<'_, SamplingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the `count` highest rates of an exponential moving average.
fn smooth<K: Ord>(
    old: Vec<(K, f64)>,
    new: impl Iterator<Item = (K, f64)>,
    count: usize,
) -> Vec<(K, f64)> {
    const RATE_MIN: f64 = 0.05;
    let mut rates = BTreeMap::new();
    for (key, rate) in old.into_iter().chain(new) {
        *rates.entry(key).or_default() += rate / 2.0;
    }
    let mut rates: Vec<(K, f64)> =
        rates.into_iter().filter(|(_, rate)| *rate >= RATE_MIN).collect();
    rates.sort_indirect_by(|left, right| right.1.total_cmp(&left.1));
    rates.truncate(count);
    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_rates_in_bounded_memory_and_stops_unwatched() {
        let hot = HotKeys::default();
        assert!(!hot.is_sampling());
        for _ in 0..6 {
            hot.watch();
            for number in 0..100_000 {
                let key = if number % 4 == 0 { "hot".to_owned() } else { format!("key:{number}") };
                hot.observe(3, &["GET".into(), key.into()]);
                assert!(hot.state().samples.len() < SAMPLES_MAX);
            }
            hot.end_interval(2, 100_000);
        }
        let Rates { keys, slots } = hot.watch();
        assert_eq!(keys[0].0, (3, Slot::of(b"hot"), "hot".into()));
        assert!((11_000.0..14_000.0).contains(&keys[0].1), "{}", keys[0].1);
        assert_eq!((slots[0].0, keys.len()), (Slot::of(b"hot"), KEYS_KEPT));

        (0..=LINGER_INTERVALS).for_each(|_| hot.end_interval(2, 0));
        assert!(!hot.is_sampling());
    }
}
