//! Sorting and B-tree construction that compile quickly.
//!
//! The standard stable sort is about 7 KiB of code for each comparison closure, and `collect` into a
//! `BTreeMap` instantiates it for each iterator type. These replacements are for small collections
//! and cold paths.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// Collection into a `BTreeMap` or a `BTreeSet` by insertion.
pub trait CollectBTree: Iterator + Sized {
    /// Returns the same as `collect`, without sorting the items first.
    fn collect_btree<C: Default + Extend<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectBTree for I {}

/// A stable sort of indexes, whose code all element types share.
pub trait IndirectSort<T> {
    /// Sorts like `sort_by`.
    fn sort_indirect_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Sorts like `sort_by_key`.
    fn sort_indirect_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.sort_indirect_by(|left, right| key(left).cmp(&key(right)));
    }
}

impl<T> IndirectSort<T> for [T] {
    fn sort_indirect_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &|left, right| compare(&self[left], &self[right]));
        swaps.into_iter().for_each(|(left, right)| self.swap(left, right));
    }
}

/// Returns the swaps that sort a slice of `length` elements.
fn sorting_swaps(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|left, right| compare(*left, *right));
    let mut swaps = Vec::new();
    // Rotate each cycle of the permutation. A finished position becomes its own source.
    for start in 0..length {
        let mut at = start;
        loop {
            let source = core::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;

    /// Covers every sequence of up to five keys below five. The positions reveal an unstable order.
    #[test]
    fn results_equal_those_of_the_standard_library() {
        for length in 0..=5 {
            for digits in 0..5u32.pow(length) {
                let pairs = (0..length).map(|at| (digits / 5u32.pow(at) % 5, at));
                let map: BTreeMap<u32, u32> = pairs.clone().collect_btree();
                assert_eq!(map, pairs.clone().collect());

                let [mut actual, mut expected] = [pairs.clone(), pairs].map(Vec::from_iter);
                actual.sort_indirect_by_key(|pair| pair.0);
                expected.sort_by_key(|pair| pair.0);
                assert_eq!(actual, expected);
            }
        }
    }
}
