//! A run-length encoded map from slots to values.

use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_types::{SLOTS, Slot, put_varint};

use crate::SlotSet;

/// A map with a value for every slot.
// Invariant: the first run starts at 0, starts increase, and adjacent runs have different values.
// This canonical form makes equal maps compare and encode identically.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Runs<T> {
    runs: Vec<(u16, T)>,
}

impl<T: Copy + Eq> Runs<T> {
    /// Creates a map with `value` in every slot.
    pub(crate) fn filled(value: T) -> Self {
        Self { runs: vec![(0, value)] }
    }

    pub(crate) fn get(&self, slot: Slot) -> T {
        let after = self.runs.partition_point(|(first, _)| *first <= slot.get());
        // The first run begins at slot 0.
        self.runs[after.saturating_sub(1)].1
    }

    /// Returns all runs as (first slot, last slot, value).
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, u16, T)> {
        let ends = self.runs.iter().skip(1).map(|(first, _)| *first).chain([SLOTS]);
        self.runs.iter().zip(ends).map(|((first, value), end)| (*first, end - 1, *value))
    }

    /// Returns the runs clipped to `slots`.
    pub(crate) fn within(&self, slots: &SlotSet) -> impl Iterator<Item = (u16, u16, T)> {
        slots.ranges().flat_map(move |(from, to)| {
            let before = self.runs.partition_point(|(first, _)| *first <= from.get());
            let runs = self.iter().skip(before.saturating_sub(1));
            let runs = runs.take_while(move |(first, ..)| *first <= to.get());
            runs.map(move |(first, last, value)| (first.max(from.get()), last.min(to.get()), value))
        })
    }

    /// Applies `change` to the value of every slot in `slots`.
    pub(crate) fn change(&mut self, slots: &SlotSet, mut change: impl FnMut(T) -> T) {
        let changed: Vec<_> = self.within(slots).collect();
        let mut changed = changed.into_iter().peekable();
        let mut runs = Self { runs: Vec::with_capacity(self.runs.len() + 2) };
        for (mut first, last, value) in self.iter() {
            while let Some((from, to, _)) = changed.next_if(|(from, ..)| *from <= last) {
                if first < from {
                    runs.push(first, value);
                }
                runs.push(from, change(value));
                first = to + 1;
            }
            if first <= last {
                runs.push(first, value);
            }
        }
        *self = runs;
    }

    /// Returns the slots whose value satisfies `predicate`.
    pub(crate) fn select(&self, mut predicate: impl FnMut(T) -> bool) -> SlotSet {
        let mut set = SlotSet::empty();
        for (first, last, value) in self.iter() {
            if predicate(value) {
                set.push(first, last);
            }
        }
        set
    }

    fn push(&mut self, first: u16, value: T) {
        if self.runs.last().is_none_or(|(_, last)| *last != value) {
            self.runs.push((first, value));
        }
    }
}

impl<T: Field + Copy + Eq> Field for Runs<T> {
    /// Encodes the number of runs, then each run's length and value.
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.runs.len() as u64);
        for (first, last, value) in self.iter() {
            put_varint(out, u64::from(last - first) + 1);
            value.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const BROKEN: DecodeError = DecodeError::Broken("runs of slots that are not a slot map");
        let mut map = Self { runs: Vec::new() };
        let mut start = 0u16;
        for _ in 0..reader.varint()? {
            let length = u16::try_from(reader.varint()?).map_err(|_| BROKEN)?;
            let end = start.checked_add(length).filter(|end| *end > start && *end <= SLOTS);
            let value = T::take(reader)?;
            if map.runs.last().is_some_and(|(_, last)| *last == value) {
                return Err(BROKEN);
            }
            map.runs.push((start, value));
            start = end.ok_or(BROKEN)?;
        }
        if start == SLOTS { Ok(map) } else { Err(BROKEN) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use kontiki_types::codec::{from_bytes, to_bytes};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn runs_match_array_model(
            changes in prop::collection::vec((0..SLOTS, 0..400u16, 0..SLOTS, 0..3u64), 0..20)
        ) {
            let mut model = vec![0; usize::from(SLOTS)];
            let mut runs = Runs::filled(0);
            for (first, length, other, value) in changes {
                let last = (first + length).min(SLOTS - 1);
                let slots = (first..=last).chain([other]).filter_map(Slot::new);
                let slots: SlotSet = slots.collect();
                runs.change(&slots, |old| old / 2 + value);
                for slot in slots.iter() {
                    let old = &mut model[usize::from(slot.get())];
                    *old = *old / 2 + value;
                }
            }
            for (number, value) in model.iter().enumerate() {
                prop_assert_eq!(runs.get(Slot::new(number as u16).unwrap()), *value);
            }
            prop_assert!(runs.runs.windows(2).all(|pair| pair[0].1 != pair[1].1));
            prop_assert_eq!(from_bytes::<Runs<u64>>(1, &to_bytes(1, &runs)), Ok(runs.clone()));
            let selected = runs.select(|value| value == 1);
            prop_assert_eq!(selected.len(), model.iter().filter(|value| **value == 1).count());
        }
    }
}
