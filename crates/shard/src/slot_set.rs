//! Slot sets, stored as sorted ranges.

use core::fmt;
use core::str::FromStr;

use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_types::{SLOTS, Slot, put_varint};

/// A subset of the 16384 slots.
// Invariant: first <= last < SLOTS in each range, and ranges are sorted and never adjacent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SlotSet {
    ranges: Vec<(u16, u16)>,
}

impl SlotSet {
    /// Returns the empty set.
    pub const fn empty() -> Self {
        Self { ranges: Vec::new() }
    }

    /// Returns the set of all slots.
    pub fn all() -> Self {
        Self { ranges: vec![(0, SLOTS - 1)] }
    }

    /// Returns the slots `first..=last`, which is empty if `last` precedes `first`.
    pub fn range(first: Slot, last: Slot) -> Self {
        let range = (first.get(), last.get());
        Self { ranges: if range.0 <= range.1 { vec![range] } else { Vec::new() } }
    }

    /// Appends a range, which must follow all slots in the set.
    pub(crate) fn push(&mut self, first: u16, last: u16) {
        match self.ranges.last_mut() {
            Some((_, end)) if end.checked_add(1) == Some(first) => *end = last,
            _ => self.ranges.push((first, last)),
        }
    }

    /// Returns the inclusive ranges in ascending order.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = (Slot, Slot)> {
        let slot = |number| Slot::new(number).unwrap_or_default();
        self.ranges.iter().map(move |(first, last)| (slot(*first), slot(*last)))
    }

    /// Returns the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        self.ranges.iter().flat_map(|(first, last)| (*first..=*last).filter_map(Slot::new))
    }

    /// Returns the number of slots.
    pub fn len(&self) -> usize {
        self.ranges.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the slots that are not in `other`.
    pub(crate) fn without(&self, other: &Self) -> Self {
        self.iter().filter(|slot| !other.contains(*slot)).collect()
    }

    /// Returns the lowest slot.
    pub fn first(&self) -> Option<Slot> {
        self.ranges().next().map(|(first, _)| first)
    }

    /// Returns whether the set contains `slot`.
    pub fn contains(&self, slot: Slot) -> bool {
        let after = self.ranges.partition_point(|(first, _)| *first <= slot.get());
        let range = after.checked_sub(1).and_then(|index| self.ranges.get(index));
        range.is_some_and(|(_, last)| slot.get() <= *last)
    }

    /// Returns the lowest slot that is in both sets.
    pub fn first_common(&self, other: &Self) -> Option<Slot> {
        let (mut ours, mut theirs) = (self.ranges.iter(), other.ranges.iter());
        let (mut our, mut their) = (ours.next(), theirs.next());
        while let (Some((a, b)), Some((c, d))) = (our, their) {
            if a.max(c) <= b.min(d) {
                return Slot::new(*a.max(c));
            }
            if b < d { our = ours.next() } else { their = theirs.next() }
        }
        None
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut numbers: Vec<u16> = slots.into_iter().map(Slot::get).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let mut set = Self::empty();
        numbers.into_iter().for_each(|number| set.push(number, number));
        set
    }
}

impl fmt::Display for SlotSet {
    /// Formats the set in command-line syntax: `0-4095,5000`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.ranges.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            if first == last {
                write!(f, "{comma}{first}")?;
            } else {
                write!(f, "{comma}{first}-{last}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

/// A slot set parse error, containing the invalid part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is neither a slot (0 to 16383) nor a range of them like 0-4095")]
pub struct NotSlots(String);

impl FromStr for SlotSet {
    type Err = NotSlots;

    fn from_str(text: &str) -> Result<Self, NotSlots> {
        let mut slots = Vec::new();
        for part in text.split(',') {
            let number = |text: &str| text.trim().parse().ok().and_then(Slot::new);
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (number(first), number(last)) {
                (Some(first), Some(last)) if first <= last => {
                    slots.extend(Self::range(first, last).iter());
                }
                _ => return Err(NotSlots(part.to_string())),
            }
        }
        Ok(slots.into_iter().collect())
    }
}

impl Field for SlotSet {
    /// Encodes the number of ranges, then each range's distance from the previous one and its
    /// length minus one.
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.ranges.len() as u64);
        let mut previous_end = 0;
        for (first, last) in &self.ranges {
            put_varint(out, u64::from(first - previous_end));
            put_varint(out, u64::from(last - first));
            previous_end = *last;
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const BROKEN: DecodeError = DecodeError::Broken("ranges of slots out of order");
        let mut set = Self::empty();
        for index in 0..reader.varint()? {
            let before = set.ranges.last().map_or(0, |(_, last)| u64::from(*last));
            let gap = reader.varint()?;
            let first = before.checked_add(gap).filter(|_| index == 0 || gap > 1).ok_or(BROKEN)?;
            let last = first.checked_add(reader.varint()?).ok_or(BROKEN)?;
            let last = u16::try_from(last).ok().filter(|last| *last < SLOTS).ok_or(BROKEN)?;
            set.ranges.push((first as u16, last));
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_types::codec::{from_bytes, to_bytes};

    fn set(text: &str) -> SlotSet {
        text.parse().unwrap()
    }

    #[test]
    fn text_round_trips() {
        for text in ["0", "0-16383", "0-4095,5000", "1,3,5-7"] {
            assert_eq!(set(text).to_string(), text);
        }
        assert_eq!(set("3,1-2,2"), set("1-3"));
        for invalid in ["", "16384", "5-4", "a", "1,,2", "-1"] {
            assert!(invalid.parse::<SlotSet>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn membership_and_intersection() {
        let slots = set("1,3,5-7,16383");
        assert_eq!(slots.len(), 6);
        for slot in (0..SLOTS).filter_map(Slot::new) {
            assert_eq!(slots.contains(slot), slots.iter().any(|member| member == slot));
        }
        assert_eq!(slots.first_common(&set("0,2,4,6-100")), Slot::new(6));
        assert_eq!(slots.first_common(&set("0,2,4,8-16382")), None);
        assert_eq!(SlotSet::all().first_common(&slots), Slot::new(1));
    }

    #[test]
    fn decodes_only_canonical_form() {
        for text in ["0", "0-16383", "0-4095,5000", "1,3,5-7,16383"] {
            let bytes = to_bytes(1, &set(text));
            assert_eq!(from_bytes::<SlotSet>(1, &bytes), Ok(set(text)));
        }
        // Adjacent ranges, and a range that ends past the last slot.
        for invalid in [vec![1, 2, 0, 0, 1, 0], vec![1, 1, 0, 0xff, 0xff, 1]] {
            assert!(from_bytes::<SlotSet>(1, &invalid).is_err());
        }
    }
}
