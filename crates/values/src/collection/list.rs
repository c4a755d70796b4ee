//! The Redis list type.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::blob::Blob;
use super::pages::{Paged, Pages, TreeItem};
use super::tree::{Items, Tree};
use super::{Collection, EncodingLimits, Typed, count_fitting};
use crate::Rules;
use crate::encoding::{Cursor, put_blob, put_varint};
use crate::{BadBytes, Kind};

/// The maximum element count and total bytes of a small list. A larger one stays decoded in memory.
const FEW: usize = 128;
const SMALL_BYTES_MAX: usize = 4 << 10;

/// The approximate memory overhead per element of a large list.
const OVERHEAD: usize = 64;

/// Returns whether a list of `len` elements with a total length of `bytes` is large.
pub(super) fn is_large(len: usize, bytes: usize) -> bool {
    len > FEW || bytes > SMALL_BYTES_MAX
}

/// A sequence of elements, indexed from 0.
#[derive(Clone, Debug, Default)]
pub struct List {
    elements: Tree<Blob>,
    /// The total length of the elements.
    bytes: usize,
}

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head, at index 0.
    Left,
    /// The tail.
    Right,
}

impl List {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Returns the element at index `at`.
    pub fn get(&self, at: usize) -> Option<&Blob> {
        self.elements.get(at)
    }

    /// Iterates over the elements from head to tail.
    pub fn iter(&self) -> Items<'_, Blob> {
        self.elements.iter()
    }

    /// Iterates over the elements in `range`, which must be in bounds.
    pub fn range(&self, range: Range<usize>) -> Items<'_, Blob> {
        self.elements.range(range)
    }

    /// Like [`List::iter`], but retains few of the pages that it loads.
    pub fn cloned(&self) -> impl Iterator<Item = Blob> {
        self.elements.cloned(0..self.len())
    }

    /// Inserts an element at index `at`, which may equal the length.
    pub fn insert(&mut self, at: usize, element: &Bytes) {
        self.add_with(element, |elements, element| elements.insert(at, element));
    }

    /// Adds an element at an end.
    pub fn push(&mut self, end: End, element: &Bytes) {
        let at = match end {
            End::Left => 0,
            End::Right => self.len(),
        };
        self.insert(at, element);
    }

    /// Removes and returns the element at an end.
    pub fn pop(&mut self, end: End) -> Option<Bytes> {
        let last = self.len().checked_sub(1)?;
        let removed = self.elements.remove(match end {
            End::Left => 0,
            End::Right => last,
        })?;
        self.bytes -= removed.len();
        Some((&removed).into())
    }

    /// Replaces the element at `at`, which must exist.
    pub fn replace(&mut self, at: usize, element: &Bytes) {
        let removed = self.add_with(element, |elements, element| elements.replace(at, element));
        self.bytes -= removed.map_or(0, |removed| removed.len());
    }

    /// Removes the elements in `range`, which must be in bounds.
    pub fn remove_range(&mut self, rules: Rules, range: Range<usize>) {
        self.bytes = self.elements.size_without(range.clone(), self.bytes, |element| element.len());
        match rules.cut_ranges() && self.elements.should_cut(range.len(), self.bytes) {
            true => self.elements.cut(range),
            false => self.elements.remove_range(range),
        }
    }

    /// Compares up to `compared_max` elements from an end with `needle`, and passes the index of each
    /// match to `wants_more`. Returns the number of comparisons. Retains few of the pages that it loads.
    pub fn search(
        &self,
        needle: &[u8],
        from: End,
        compared_max: usize,
        wants_more: &mut dyn FnMut(usize) -> bool,
    ) -> usize {
        let (count, mut compared) = (compared_max.min(self.len()), 0);
        let first = if from == End::Left { 0 } else { self.len() - count };
        self.elements.scan(first..first + count, from == End::Right, |at, element| {
            compared += 1;
            if **element != *needle || wants_more(at) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        compared
    }

    /// Removes the elements at the given indexes, which must be in bounds, sorted and unique.
    pub fn remove_all(&mut self, indexes: &[usize]) {
        const FEW: usize = 8;
        if indexes.len() <= self.len() / FEW {
            for &at in indexes.iter().rev() {
                self.bytes -= self.elements.remove(at).map_or(0, |removed| removed.len());
            }
            return;
        }
        // Many removals: rebuilding the tree is cheaper.
        let mut removed = indexes.iter().peekable();
        let is_retained = |(at, _): &(usize, &Blob)| removed.next_if_eq(&at).is_none();
        let rest = self.iter().enumerate().filter(is_retained).map(|(_, element)| element.clone());
        *self = Self::from_tree(rest.collect());
    }

    fn from_tree(elements: Tree<Blob>) -> Self {
        let bytes = elements.iter().map(|element| element.len()).sum();
        Self { elements, bytes }
    }

    /// Adds an element using `put`. A large list copies its elements, so that they don't keep
    /// request buffers alive.
    fn add_with<R>(&mut self, element: &Bytes, put: impl FnOnce(&mut Tree<Blob>, Blob) -> R) -> R {
        let was_large = self.is_large();
        let element = Blob::from(element);
        let element = if was_large { element.detached() } else { element };
        self.bytes += element.len();
        let result = put(&mut self.elements, element);
        if !was_large && self.is_large() {
            self.elements = self.iter().map(Blob::detached).collect();
        }
        result
    }
}

impl Collection for List {
    fn kind(&self) -> Kind {
        Self::KIND
    }

    /// Encodes the element count, then the elements in order.
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|element| put_blob(out, element));
    }

    fn weight(&self) -> usize {
        let overhead = if self.is_large() { OVERHEAD } else { 2 };
        self.bytes + overhead * self.len()
    }

    fn resident_bytes(&self) -> usize {
        self.elements.resident_bytes()
    }

    fn elements(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> usize {
        self.bytes + 2 * self.len()
    }

    fn is_large(&self) -> bool {
        is_large(self.len(), self.bytes)
    }

    fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    fn encoding(&self, _: &EncodingLimits) -> &'static str {
        "quicklist"
    }

    fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        visit(&mut self.elements);
    }

    /// Encodes the total length of the elements, then the root.
    fn put_root_row(&self, out: &mut Vec<u8>) {
        put_varint(out, self.bytes as u64);
        self.elements.put_root(out);
    }

    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        let rest = self.range(from.min(self.len())..self.len());
        let end = from + count_fitting(rest.map(TreeItem::bytes), bytes_max);
        let end = end.min(self.len());
        Self::from_tree(self.range(from.min(end)..end).cloned().collect()).put(out);
        (end < self.len()).then_some(end)
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}

impl Typed for List {
    const KIND: Kind = Kind::List;
    const BYTES_MAX: usize = usize::MAX;

    fn take(encoded: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(encoded);
        let count = cursor.varint()?;
        let elements = (0..count).map(|_| Blob::take(&mut cursor, encoded));
        let list = Self::from_tree(elements.collect::<Result<_, _>>()?);
        if !cursor.is_empty() {
            return Err(BadBytes::new("list: trailing bytes"));
        }
        Ok(if list.is_large() {
            Self::from_tree(list.iter().map(Blob::detached).collect())
        } else {
            list
        })
    }

    fn add_part(&mut self, from: usize, part: &Self) {
        if self.len() == from {
            part.iter().for_each(|element| self.push(End::Right, &element.into()));
        }
    }

    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes> {
        Ok(Self { bytes: root_row.varint()? as usize, elements: pages.tree(root_row)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: impl ToString) -> Bytes {
        Bytes::from(text.to_string())
    }

    fn encode(list: &List) -> Bytes {
        let mut encoded = Vec::new();
        list.put(&mut encoded);
        encoded.into()
    }

    /// Checks the elements and byte count against the model, also after an encoding round trip.
    fn check(list: &List, model: &[Bytes]) -> List {
        let decoded = List::take(&encode(list)).unwrap();
        for list in [list, &decoded] {
            assert!(list.iter().eq(model));
            assert_eq!(list.bytes, model.iter().map(|element| element.len()).sum::<usize>());
        }
        decoded
    }

    #[test]
    fn matches_vec_model() {
        let (mut list, mut model) = (List::default(), Vec::new());
        let mut state = 5_u64;
        for step in 0..3000_usize {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let at = (state >> 33) as usize % (model.len() + 1);
            let element = bytes("x".repeat(step % 7));
            // It grows, shrinks, and grows again.
            match (state >> 60, step / 1000) {
                (0..9, 0 | 2) | (0..5, 1) => {
                    list.insert(at, &element);
                    model.insert(at, element);
                }
                (9..12, _) if at < model.len() => {
                    list.replace(at, &element);
                    model[at] = element;
                }
                (12..14, _) => {
                    let indexes: Vec<usize> = (at..model.len().min(at + 9)).step_by(3).collect();
                    list.remove_all(&indexes);
                    indexes.iter().rev().for_each(|&at| drop(model.remove(at)));
                }
                (14, _) => {
                    let range = at..model.len().min(at + 3);
                    list.remove_range(
                        Rules::of(kontiki_types::ClusterVersion::FOURTH),
                        range.clone(),
                    );
                    model.drain(range);
                }
                _ => assert_eq!(list.pop(End::Right), model.pop()),
            }
            if step % 50 == 0 {
                list = check(&list, &model);
            }
        }
        let all: Vec<usize> = (0..model.len()).collect();
        list.remove_all(&all);
        check(&list, &[]);
    }

    #[test]
    fn large_list_does_not_retain_buffers() {
        let buffer = bytes("x".repeat(1000));
        let mut list = List::default();
        for at in 0..FEW + 2 {
            list.push(End::Left, &buffer.slice(at..at + 1));
        }
        assert!(list.is_large());
        let is_in_buffer = |element: &Blob| buffer.as_ptr_range().contains(&element.as_ptr());
        assert!(!list.iter().any(is_in_buffer));
    }

    #[test]
    fn corrupt_input_does_not_panic() {
        let mut list = List::default();
        (0..200).for_each(|number| list.push(End::Right, &bytes(number)));
        let encoded = encode(&list);
        for at in 0..encoded.len() {
            assert!(List::take(&encoded.slice(..at)).is_err());
            let mut corrupt = encoded.to_vec();
            corrupt[at] ^= 0x55;
            drop(List::take(&corrupt.into()));
        }
    }
}
