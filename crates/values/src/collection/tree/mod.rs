//! A copy-on-write counted B+tree, with logarithmic access by index or by order.
//!
//! Each node has up to a few dozen entries, and interior nodes store the item count of each
//! subtree. Copies share their nodes, so cloning is free, and modifying a clone copies one path.
//!
//! Nodes can be stored as separate [`pages`](super::pages). Each node therefore has a mark with its
//! page number and a dirty bit, and is loaded lazily on first access ([`Link`]).
//!
//! A page that cannot be read leaves a *hole*: a node without items. All operations tolerate holes,
//! and the command's result is discarded.

pub(super) mod link;
pub(super) mod page_mark;
mod ranges;

use std::cmp::Ordering::{Equal, Greater, Less};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_types::Slot;
use link::{Link, LoadedNodes};
use page_mark::{PageMark, Unwritten};

/// The maximum number of entries per node.
pub(super) const WIDTH: usize = 32;

/// The approximate maximum size of a leaf's items. A single item may exceed it.
pub(super) const LEAF_BYTES: usize = 8 << 10;

/// The location of a collection's pages: their generation and edition. Both count within a slot, so
/// collections of different slots may have equal locations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLocation {
    /// The generation, which identifies the pages within the slot.
    pub generation: u64,
    /// The key's version when its pages were last written.
    pub(crate) edition: u64,
}

impl PageLocation {
    /// Returns the location of the pages that a key first gets at `version`.
    pub fn first(version: u64) -> Self {
        Self { generation: version, edition: version }
    }
}

/// An item of a tree.
pub trait TreeItem: Clone {
    /// Returns the item's approximate size in a page.
    fn bytes(&self) -> usize;

    /// Returns a sort prefix that never decreases along an ordered tree. Meaningless in an
    /// unordered tree.
    fn rank(&self) -> u64 {
        0
    }
}

/// A sequence of items, indexed from 0. Keeping them sorted is up to the caller.
#[derive(Clone, Debug)]
pub struct Tree<T> {
    pub(super) root: Child<T>,
    /// The slot and location of the tree's pages, if it has any.
    pub(super) location: Option<(Slot, PageLocation)>,
    /// The next page number to allocate.
    pub(super) next_page: u64,
    pub(super) unwritten: Unwritten,
    /// `None` if the tree was never loaded lazily.
    pub(super) loaded: Option<Arc<LoadedNodes>>,
    /// The memory of the items added to the tree, less that of the items removed.
    pub(super) growth: isize,
}

#[derive(Clone, Debug)]
pub(super) enum Node<T> {
    Leaf(Vec<T>),
    Inner(Vec<Child<T>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child<T> {
    /// The number of items in the subtree.
    pub(super) count: usize,
    pub(super) node: Link<T>,
    pub(super) mark: PageMark,
    pub(super) rank: Rank,
}

/// The rank of a subtree's first item ([`TreeItem::rank`]), cached in the parent so that searches
/// need not chase pointers. It is filled in lazily, because pages don't store their children's
/// ranks.
#[derive(Debug)]
pub(super) struct Rank(AtomicU64);

impl Rank {
    const UNKNOWN: u64 = u64::MAX;

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Rank {
    fn default() -> Self {
        Self(AtomicU64::new(Self::UNKNOWN))
    }
}

impl Clone for Rank {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.get()))
    }
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        let node = Link::Loaded(Arc::new(Node::Leaf(Vec::new())));
        Self::from_root(Child { count: 0, node, mark: PageMark::default(), rank: Rank::default() })
    }
}

impl<T> Tree<T> {
    /// Creates an empty tree for a collection whose other trees have their pages at `location`.
    pub(super) fn beside(location: Option<(Slot, PageLocation)>) -> Self {
        Self { location, next_page: 1, ..Self::default() }
    }

    fn from_root(root: Child<T>) -> Self {
        Self {
            root,
            location: None,
            next_page: 0,
            unwritten: Unwritten { has_new_nodes: true, ..Unwritten::default() },
            loaded: None,
            growth: 0,
        }
    }
}

impl<T: TreeItem> Tree<T> {
    pub fn len(&self) -> usize {
        self.root.count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, at: usize) -> Option<&T> {
        let (leaf, index) = self.root.node.get().leaf(at);
        leaf.get(index)
    }

    /// Returns the number of leading items for which `is_before` holds. The tree must be
    /// partitioned by it.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let is_left = |child: &Child<T>| child.node.get().first().is_some_and(&is_before);
        self.search(is_left, |items| items.partition_point(&is_before))
    }

    /// Like `partition_point`, but uses the cached ranks. `is_before` must hold for all items below
    /// `rank`, and for none above it.
    pub(crate) fn partition_point_at(&self, rank: u64, is_before: impl Fn(&T) -> bool) -> usize {
        let is_left = |child: &Child<T>| child.starts_before(rank, &is_before);
        self.search(is_left, |items| search_leaf(items, rank, &is_before))
    }

    /// Returns the item before [`Tree::partition_point_at`], without computing its index.
    pub(crate) fn last_before(&self, rank: u64, is_before: impl Fn(&T) -> bool) -> Option<&T> {
        let mut node = self.root.node.get();
        loop {
            match &**node {
                Node::Leaf(items) => return items[..search_leaf(items, rank, is_before)].last(),
                Node::Inner(children) => {
                    let end = search_children(children, |it| it.starts_before(rank, &is_before));
                    node = children[..end].last()?.node.get();
                }
            }
        }
    }

    /// Descends to the partition point. `is_left` returns whether a child's first item precedes it.
    fn search(
        &self,
        is_left: impl Fn(&Child<T>) -> bool,
        in_leaf: impl Fn(&[T]) -> usize,
    ) -> usize {
        let (mut node, mut before) = (self.root.node.get(), 0);
        loop {
            match &**node {
                Node::Leaf(items) => return before + in_leaf(items),
                Node::Inner(children) => {
                    let Some(index) = search_children(children, &is_left).checked_sub(1) else {
                        return before;
                    };
                    before += children[..index].iter().map(|child| child.count).sum::<usize>();
                    node = children[index].node.get();
                }
            }
        }
    }

    /// Loads all nodes that are not in memory yet.
    pub(super) fn read_all(&self) {
        if let Some(loaded) = &self.loaded
            && !loaded.is_complete.load(Ordering::Relaxed)
        {
            self.root.read_all();
            loaded.is_complete.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the approximate size of the nodes in memory.
    pub(super) fn resident_bytes(&self) -> usize {
        let loaded = self.loaded.as_ref().map_or(0, |it| it.bytes.load(Ordering::Relaxed));
        loaded.saturating_add_signed(self.growth)
    }

    /// Inserts `item` at index `at`, which may equal the length.
    pub(crate) fn insert(&mut self, at: usize, item: T) {
        debug_assert!(at <= self.len());
        self.growth += memory(&item);
        self.edit(at, true, |items, index| items.insert(index.min(items.len()), item));
    }

    pub(crate) fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    /// Replaces the item at `at`, and returns the old one.
    pub(crate) fn replace(&mut self, at: usize, item: T) -> Option<T> {
        self.update(at, |existing| std::mem::replace(existing, item))
    }

    /// Calls `change` with the item at `at`, and returns its result, or `None` if the index is out
    /// of bounds.
    pub(crate) fn update<R>(&mut self, at: usize, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let change = |item: &mut T| (memory(item), change(item), memory(item));
        let (before, result, after) =
            self.edit(at, false, |items, index| items.get_mut(index).map(change))?;
        self.growth += after - before;
        Some(result)
    }

    fn edit<R>(
        &mut self,
        at: usize,
        inserts: bool,
        edit: impl FnOnce(&mut Vec<T>, usize) -> R,
    ) -> R {
        let (result, right) = self
            .root
            .update(&mut self.unwritten, |node, unwritten| node.edit(at, inserts, edit, unwritten));
        if let Some(right) = right {
            let left = std::mem::take(&mut self.root);
            self.root = Child::from_node(Node::Inner(vec![left, right]));
        }
        result
    }

    /// Removes the item at `at`.
    pub(crate) fn remove(&mut self, at: usize) -> Option<T> {
        let item =
            self.root.update(&mut self.unwritten, |node, unwritten| node.remove(at, unwritten));
        self.growth -= item.as_ref().map_or(0, memory);
        self.collapse_root();
        item
    }

    /// Collapses the root while it has at most one child.
    fn collapse_root(&mut self) {
        while let Node::Inner(children) = &**self.root.node.get() {
            let only = match children.as_slice() {
                [] => Child::default(),
                [only] => only.clone(),
                _ => break,
            };
            self.unwritten.free(&self.root.mark);
            self.root = only;
        }
    }

    /// Removes the items in `range`, which must be in bounds. Copies all others if it is long.
    pub(crate) fn remove_range(&mut self, range: Range<usize>) {
        const FEW: usize = 8;
        if range.len() <= self.len() / FEW {
            range.rev().for_each(|at| drop(self.remove(at)));
        } else if !range.is_empty() {
            let rest = self.range(0..range.start).chain(self.range(range.end..self.len()));
            *self = rest.cloned().collect();
        }
    }

    /// Iterates over the items in `range`, which must be in bounds.
    pub fn range(&self, range: Range<usize>) -> Items<'_, T> {
        Items { tree: self, range, front: &[], back: &[] }
    }

    pub fn iter(&self) -> Items<'_, T> {
        self.range(0..self.len())
    }
}

impl<T> Default for Child<T> {
    fn default() -> Self {
        Tree::default().root
    }
}

impl<T: TreeItem> Child<T> {
    pub(super) fn from_node(node: Node<T>) -> Self {
        let (count, rank) = (node.count(), node.rank());
        Self { count, node: Link::Loaded(Arc::new(node)), mark: PageMark::default(), rank }
    }

    #[inline]
    fn rank(&self) -> u64 {
        match self.rank.get() {
            Rank::UNKNOWN => self.compute_rank(),
            cached => cached,
        }
    }

    #[cold]
    fn compute_rank(&self) -> u64 {
        // A search probes several leaves for each that it uses.
        let rank = match &*self.node.peek(|node| !node.is_leaf()) {
            Node::Leaf(items) => items.first().map_or(Rank::UNKNOWN, TreeItem::rank),
            Node::Inner(children) => children.first().map_or(Rank::UNKNOWN, Self::rank),
        };
        self.rank.0.store(rank, Ordering::Relaxed);
        rank
    }

    /// Returns whether `is_before` holds for the first item; see [`Tree::partition_point_at`].
    #[inline]
    fn starts_before(&self, rank: u64, is_before: impl Fn(&T) -> bool) -> bool {
        match self.rank().cmp(&rank) {
            Less => true,
            Greater => false,
            Equal => self.node.get().first().is_some_and(is_before),
        }
    }

    fn update<R>(
        &mut self,
        unwritten: &mut Unwritten,
        change: impl FnOnce(&mut Node<T>, &mut Unwritten) -> R,
    ) -> R {
        let node = self.node.make_mut();
        let result = change(node, unwritten);
        (self.count, self.rank) = (node.count(), node.rank());
        unwritten.dirty_pages += usize::from(!self.mark.is_dirty());
        self.mark.mark_dirty(unwritten.has_new_nodes);
        result
    }

    fn read_all(&self) {
        if let Node::Inner(children) = &**self.node.get() {
            children.iter().for_each(Self::read_all);
        }
    }
}

impl<T: TreeItem> Node<T> {
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => children.iter().map(|child| child.count).sum(),
        }
    }

    /// Returns the rank of the first item, if it is known without descending.
    fn rank(&self) -> Rank {
        match self {
            Self::Leaf(items) => {
                items.first().map(|first| Rank(AtomicU64::new(first.rank()))).unwrap_or_default()
            }
            Self::Inner(children) => {
                children.first().map(|first| first.rank.clone()).unwrap_or_default()
            }
        }
    }

    fn first(&self) -> Option<&T> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => return items.first(),
                Self::Inner(children) => node = children.first()?.node.get(),
            }
        }
    }

    fn is_leaf(&self) -> bool {
        matches!(self, Self::Leaf(_))
    }

    /// Returns the approximate memory of the node, without the nodes below it.
    pub(super) fn memory(&self) -> usize {
        const LAZY_CHILD_BYTES: usize = 128;
        match self {
            Self::Leaf(items) => items.iter().map(memory).sum::<isize>().cast_unsigned(),
            Self::Inner(children) => LAZY_CHILD_BYTES * children.len(),
        }
    }

    /// Returns whether the node is underfull, and thus a candidate for merging.
    fn is_underfull(&self) -> bool {
        self.width() < WIDTH / 4
    }

    /// Returns the number of entries.
    fn width(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => children.len(),
        }
    }

    /// Returns the total size of a leaf's items, or 0 for an interior node.
    fn bytes(&self) -> usize {
        match self {
            Self::Leaf(items) => items.iter().map(TreeItem::bytes).sum(),
            Self::Inner(_) => 0,
        }
    }

    /// Returns the leaf that contains index `at`, or else the last leaf, and the offset in it.
    fn leaf(&self, mut at: usize) -> (&[T], usize) {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => return (items, at),
                Self::Inner(children) => {
                    let index;
                    (index, at) = locate_child(children, at);
                    node = children[index].node.get();
                }
            }
        }
    }

    /// Edits the leaf that contains index `at`. If this node splits, also returns its new right
    /// sibling.
    fn edit<R>(
        &mut self,
        at: usize,
        inserts: bool,
        edit: impl FnOnce(&mut Vec<T>, usize) -> R,
        unwritten: &mut Unwritten,
    ) -> (R, Option<Child<T>>) {
        match self {
            Self::Leaf(items) => {
                let result = edit(items, at);
                let right = split(items, at).or_else(|| split_oversized(items));
                unwritten.has_new_nodes |= right.is_some();
                (result, right.map(|items| Child::from_node(Self::Leaf(items))))
            }
            Self::Inner(children) => {
                // At a boundary, append to the left child instead of prepending to the right one.
                let before = usize::from(inserts && at > 0);
                let (index, offset) = locate_child(children, at - before);
                let offset = offset + before;
                let (result, sibling) = children[index].update(unwritten, |node, unwritten| {
                    node.edit(offset, inserts, edit, unwritten)
                });
                let right = sibling.and_then(|sibling| {
                    children.insert(index + 1, sibling);
                    split(children, index + 1)
                });
                (result, right.map(|children| Child::from_node(Self::Inner(children))))
            }
        }
    }

    /// Removes the item at `at`.
    fn remove(&mut self, at: usize, unwritten: &mut Unwritten) -> Option<T> {
        match self {
            Self::Leaf(items) => (at < items.len()).then(|| items.remove(at)),
            Self::Inner(children) => {
                let (index, offset) = locate_child(children, at);
                let item = children[index]
                    .update(unwritten, |node, unwritten| node.remove(offset, unwritten));
                if children[index].count == 0 {
                    unwritten.free(&children.remove(index).mark);
                } else if children[index].node.get().is_underfull() {
                    merge_siblings(children, index, unwritten);
                }
                item
            }
        }
    }
}

/// Returns the approximate memory of an item, in a leaf that is two thirds full.
fn memory<T: TreeItem>(item: &T) -> isize {
    (item.bytes() + size_of::<T>() * 3 / 2).cast_signed()
}

/// Returns the partition point of a leaf; see [`Tree::partition_point_at`]. The cache misses of a
/// linear pass overlap, while those of a binary search follow each other.
#[inline]
fn search_leaf<T: TreeItem>(items: &[T], rank: u64, is_before: impl Fn(&T) -> bool) -> usize {
    let below = items.iter().filter(|item| item.rank() < rank).count();
    match &items[below..] {
        [first, ..] if first.rank() > rank => below,
        [first, second, ..] if second.rank() > rank => below + usize::from(is_before(first)),
        rest => below + rest.partition_point(is_before),
    }
}

/// Returns the partition point of an interior node. A linear pass first loads it into the CPU's caches.
#[inline]
fn search_children<T>(children: &[Child<T>], is_left: impl Fn(&Child<T>) -> bool) -> usize {
    std::hint::black_box(children.iter().fold(0, |sum, child| sum ^ child.count));
    children.partition_point(is_left)
}

/// Returns the child that contains index `at`, or else the last child, and the offset in it.
fn locate_child<T>(children: &[Child<T>], mut at: usize) -> (usize, usize) {
    for (index, child) in children[..children.len() - 1].iter().enumerate() {
        if at < child.count {
            return (index, at);
        }
        at -= child.count;
    }
    (children.len() - 1, at)
}

/// Splits a node that has overflowed after an insertion at `at`, and returns the right part.
fn split<P>(entries: &mut Vec<P>, at: usize) -> Option<Vec<P>> {
    let width = entries.len();
    (width > WIDTH).then(|| {
        // After an append, leave the left node full.
        entries.split_off(if at == width - 1 { at } else { width / 2 })
    })
}

/// Splits a leaf whose items are too large, and returns the right part.
fn split_oversized<T: TreeItem>(items: &mut Vec<T>) -> Option<Vec<T>> {
    let bytes: usize = items.iter().map(TreeItem::bytes).sum();
    if bytes <= LEAF_BYTES || items.len() < 2 {
        return None;
    }
    let mut left = 0;
    let half = items.iter().position(|item| {
        left += item.bytes();
        left * 2 >= bytes
    });
    Some(items.split_off(half.unwrap_or_default().clamp(1, items.len() - 1)))
}

/// Merges an underfull node with a neighbour, if the result is small enough.
fn merge_siblings<T: TreeItem>(
    children: &mut Vec<Child<T>>,
    index: usize,
    unwritten: &mut Unwritten,
) {
    let left = index.min(children.len().saturating_sub(2));
    let Some([left_child, right_child]) = children.get_mut(left..left + 2) else { return };
    let (left_node, right_node) = (left_child.node.get(), right_child.node.get());
    if left_node.width() + right_node.width() > WIDTH * 3 / 4
        || left_node.bytes() + right_node.bytes() > LEAF_BYTES * 3 / 4
        || left_node.is_leaf() != right_node.is_leaf()
    {
        return;
    }
    let right = std::mem::take(right_child);
    unwritten.free(&right.mark);
    left_child.update(unwritten, |node, _| match (node, right.node.into_node()) {
        (Node::Leaf(items), Node::Leaf(others)) => items.extend(others),
        (Node::Inner(children), Node::Inner(others)) => children.extend(others),
        _ => unreachable!("siblings have the same height"),
    });
    children.remove(left + 1);
}

impl<T: TreeItem> FromIterator<T> for Tree<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::bulk_load(items.into_iter(), |_, _| {})
    }
}

impl<T: TreeItem> Tree<T> {
    /// Fills the leaves, and then builds the interior levels bottom-up. Calls `finish` with each leaf,
    /// and the memory of the items so far.
    pub(super) fn bulk_load(
        items: impl Iterator<Item = T>,
        finish: impl Fn(&mut Child<T>, usize),
    ) -> Self {
        let mut items = items.peekable();
        let (mut nodes, mut growth) = (Vec::new(), 0);
        while let Some(first) = items.next() {
            let mut bytes = first.bytes();
            let mut leaf = Vec::with_capacity(WIDTH.min(1 + items.size_hint().0));
            leaf.push(first);
            while let Some(item) = items.next_if(|item| {
                bytes += item.bytes();
                leaf.len() < WIDTH && bytes <= LEAF_BYTES
            }) {
                leaf.push(item);
            }
            growth += leaf.iter().map(memory).sum::<isize>();
            let mut leaf = Child::from_node(Node::Leaf(leaf));
            finish(&mut leaf, growth.cast_unsigned());
            nodes.push(leaf);
        }
        while nodes.len() > 1 {
            let mut lower = nodes.into_iter().peekable();
            nodes = Vec::new();
            while lower.peek().is_some() {
                let children = lower.by_ref().take(WIDTH).collect();
                nodes.push(Child::from_node(Node::Inner(children)));
            }
        }
        Self { growth, ..nodes.pop().map(Self::from_root).unwrap_or_default() }
    }
}

/// An iterator over a range of a tree's items.
#[derive(Debug)]
pub struct Items<'a, T> {
    tree: &'a Tree<T>,
    /// The remaining indexes, including the items in `front` and `back`.
    range: Range<usize>,
    /// The unconsumed parts of the current leaves at both ends.
    front: &'a [T],
    back: &'a [T],
}

impl<'a, T: TreeItem> Iterator for Items<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        if self.range.is_empty() {
            return None;
        }
        if self.front.is_empty() {
            let (leaf, index) = self.tree.root.node.get().leaf(self.range.start);
            self.front = leaf.get(index..).unwrap_or_default();
        }
        self.range.start += 1;
        let (first, rest) = self.front.split_first()?;
        self.front = rest;
        Some(first)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.range.len(), Some(self.range.len()))
    }
}

impl<T: TreeItem> DoubleEndedIterator for Items<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.range.is_empty() {
            return None;
        }
        self.range.end -= 1;
        if self.back.is_empty() {
            let (leaf, index) = self.tree.root.node.get().leaf(self.range.end);
            self.back = leaf.get(..=index).unwrap_or_default();
        }
        let (last, rest) = self.back.split_last()?;
        self.back = rest;
        Some(last)
    }
}

impl<T: TreeItem> ExactSizeIterator for Items<'_, T> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simple pseudorandom generator.
    struct Rng(u64);

    impl Rng {
        fn below(&mut self, end: usize) -> usize {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
            (self.0 >> 33) as usize % end.max(1)
        }
    }

    impl TreeItem for u32 {
        fn bytes(&self) -> usize {
            4
        }
    }

    fn check(tree: &Tree<u32>, model: &[u32]) {
        assert_eq!(tree.len(), model.len());
        assert!(tree.iter().eq(model));
        assert!(tree.iter().rev().eq(model.iter().rev()));
    }

    #[test]
    fn matches_vec_model_and_preserves_clones() {
        for seed in 0..20 {
            let mut rng = Rng(seed);
            let (mut tree, mut model) = (Tree::default(), Vec::new());
            let mut copies = Vec::new();
            for step in 0..3000_u32 {
                // The tree grows at first, and shrinks to nothing by the end.
                let grows = rng.below(3000) > step as usize;
                let at = rng.below(model.len() + usize::from(grows));
                if grows {
                    let at = if seed % 3 == 0 { model.len() } else { at };
                    tree.insert(at, step);
                    model.insert(at, step);
                } else if at < model.len() {
                    assert_eq!(tree.remove(at), Some(model.remove(at)));
                }
                if let Some(last) = model.len().checked_sub(1) {
                    let at = rng.below(last);
                    let before = std::mem::replace(&mut model[at], step);
                    assert_eq!(tree.replace(at, step), Some(before));
                    assert_eq!(tree.get(at), Some(&step));
                }
                assert_eq!(tree.get(model.len()), None);
                if step % 500 == 0 {
                    copies.push((tree.clone(), model.clone()));
                }
            }
            check(&tree, &model);
            copies.iter().for_each(|(tree, model)| check(tree, model));
        }
    }

    #[test]
    fn iterates_and_removes_ranges() {
        let mut rng = Rng(5);
        for length in [0, 1, 31, 32, 33, 700, 5000] {
            let model: Vec<u32> = (0..length).collect();
            let tree: Tree<u32> = model.iter().copied().collect();
            check(&tree, &model);
            for _ in 0..30 {
                let start = rng.below(model.len() + 1);
                let range = start..start + rng.below(model.len() - start + 1);
                let (mut items, mut rest) = (tree.range(range.clone()), &model[range.clone()]);
                while let Some((first, others)) = rest.split_first() {
                    assert_eq!(items.len(), rest.len());
                    assert_eq!(items.next(), Some(first));
                    rest = others;
                    if let Some((last, others)) = rest.split_last() {
                        assert_eq!(items.next_back(), Some(last));
                        rest = others;
                    }
                }
                assert_eq!((items.next(), items.next_back()), (None, None));
                let (mut shorter, mut model) = (tree.clone(), model.clone());
                shorter.remove_range(range.clone());
                model.drain(range);
                check(&shorter, &model);
            }
        }
    }

    #[test]
    fn finds_partition_point() {
        let tree: Tree<u32> = (0..2000).map(|number| number * 2).collect();
        for number in 0..4010 {
            let expected = number.min(4000_u32).div_ceil(2) as usize;
            assert_eq!(tree.partition_point(|item| *item < number), expected);
        }
        assert_eq!(Tree::<u32>::default().partition_point(|_| true), 0);
    }
}
