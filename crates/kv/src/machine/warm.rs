//! CPU cache prefetching for the keys of a run or of a multi-key command.
//!
//! A lookup makes several dependent loads: the slot's state, the control bytes, the bucket and the
//! row. Commands are too long for the CPU to overlap those of different keys. So each level is first
//! loaded for many keys in one short loop, whose cache misses do overlap.
//!
//! Separate entries are not prefetched together: decoding them twice costs as much as it saves.

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_types::Slot;
use kontiki_values::Store;
use smallvec::SmallVec;

use super::Machine;
use crate::state::overlay::WARMED_KEYS_MAX;

/// The fewest keys for which overlapping the misses pays for hashing each key twice.
const WARMED_KEYS_MIN: usize = 3;

/// The most keys whose rows can be expected to stay in the caches until they are used.
const CACHED_KEYS_MAX: usize = 8 * WARMED_KEYS_MAX;

/// The use of the keys. A write also looks up the dirty list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Read,
    Write,
}

impl<S: Store> Machine<S> {
    /// Warms the keys of a run's next commands, unless the one at `position` is warm already.
    #[inline]
    pub(super) fn warm_run(&self, commands: &[Parsed], position: usize, intent: Intent) {
        if position.is_multiple_of(WARMED_KEYS_MAX) {
            let next = commands[position..].iter().take(WARMED_KEYS_MAX);
            self.warm(|visit| next.for_each(|command| command.each_key(visit)), intent);
        }
    }

    /// Loads the rows of the first keys that `each_key` visits into the CPU's caches.
    #[inline]
    pub(super) fn warm<'a>(
        &self,
        each_key: impl FnOnce(&mut dyn FnMut(&'a Bytes)),
        intent: Intent,
    ) {
        let mut keys = SmallVec::<&[u8], CACHED_KEYS_MAX>::new();
        each_key(&mut |key| {
            if keys.len() < CACHED_KEYS_MAX {
                keys.push(key);
            }
        });
        for chunk in keys.chunks(WARMED_KEYS_MAX).filter(|it| it.len() >= WARMED_KEYS_MIN) {
            self.warm_keys(chunk, intent);
        }
    }

    fn warm_keys(&self, keys: &[&[u8]], intent: Intent) {
        let table = &self.state.tables.slots;
        let mut incarnations = [0; WARMED_KEYS_MAX];
        // A write needs the slot's state in any case.
        if intent == Intent::Write || table.has_incarnations() {
            let mut slots = [Slot::default(); WARMED_KEYS_MAX];
            slots.iter_mut().zip(keys).for_each(|(slot, key)| *slot = Slot::of(key));
            for (incarnation, slot) in incarnations.iter_mut().zip(&slots[..keys.len()]) {
                *incarnation = table.get(*slot).incarnation;
            }
        }
        self.overlay.warm(keys, &incarnations, intent == Intent::Write);
    }
}
