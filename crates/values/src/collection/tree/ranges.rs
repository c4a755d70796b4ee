//! Operations on long ranges of a tree, whose memory does not grow with the items that they pass.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use super::page_mark::Unwritten;
use super::{Child, Node, Tree, TreeItem, WIDTH, locate_child, memory};

/// The memory that one scan may add to a tree. Repeated scans thus cache it gradually.
const RETAINED_BYTES_MAX: usize = 1 << 20;

/// The size up to which the rest of a trimmed collection is copied, which lets the old pages be
/// deleted lazily.
const COPIED_BYTES_MAX: usize = 1 << 20;

struct Scan<F> {
    range: Range<usize>,
    is_reversed: bool,
    retained_bytes: usize,
    visit: F,
}

impl<F> Scan<F> {
    /// Visits the subtree whose first item has the index `first`.
    fn descend<T: TreeItem>(&mut self, child: &Child<T>, first: usize) -> ControlFlow<()>
    where
        F: FnMut(usize, &T) -> ControlFlow<()>,
    {
        let (start, end) = (self.range.start.max(first), self.range.end.min(first + child.count));
        if start >= end {
            return ControlFlow::Continue(());
        }
        let node = child.node.peek(|node| {
            self.retained_bytes += node.memory();
            self.retained_bytes <= RETAINED_BYTES_MAX
        });
        match &*node {
            Node::Leaf(items) => {
                let mut items =
                    (start..end).zip(items.get(start - first..end - first).unwrap_or_default());
                let visit = |(at, item)| (self.visit)(at, item);
                if self.is_reversed {
                    items.rev().try_for_each(visit)
                } else {
                    items.try_for_each(visit)
                }
            }
            Node::Inner(children) if self.is_reversed => {
                let mut at = first + child.count;
                children.iter().rev().try_for_each(|child| {
                    at -= child.count;
                    self.descend(child, at)
                })
            }
            Node::Inner(children) => {
                let mut at = first;
                children.iter().try_for_each(|child| {
                    at += child.count;
                    self.descend(child, at - child.count)
                })
            }
        }
    }
}

/// The iterator of [`Tree::cloned`].
struct Cloned<'a, T> {
    tree: &'a Tree<T>,
    /// The remaining indexes, including the items in `leaf`.
    range: Range<usize>,
    leaf: std::vec::IntoIter<T>,
    retained_bytes: usize,
}

impl<T: TreeItem> Cloned<'_, T> {
    /// Returns the next items, up to the end of their leaf.
    fn next_leaf(&mut self) -> Vec<T> {
        let mut retains = |node: &Node<T>| {
            self.retained_bytes += node.memory();
            !node.is_leaf() || self.retained_bytes <= RETAINED_BYTES_MAX
        };
        let (mut node, mut at) = (self.tree.root.node.peek(&mut retains), self.range.start);
        while let Node::Inner(children) = &*node {
            let index;
            (index, at) = locate_child(children, at);
            node = children[index].node.peek(&mut retains);
        }
        let Node::Leaf(mut items) = Arc::unwrap_or_clone(node) else { return Vec::new() };
        items.drain(..at.min(items.len()));
        items
    }
}

impl<T: TreeItem> Iterator for Cloned<'_, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        if self.range.is_empty() {
            return None;
        }
        if self.leaf.len() == 0 {
            self.leaf = self.next_leaf().into_iter();
        }
        self.range.start += 1;
        self.leaf.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl<T: TreeItem> Tree<T> {
    /// Iterates over copies of the items in `range`, which must be in bounds.
    pub(crate) fn cloned(&self, range: Range<usize>) -> impl Iterator<Item = T> {
        Cloned { tree: self, range, leaf: Vec::new().into_iter(), retained_bytes: 0 }
    }

    /// Calls `visit` with each item in `range` and its index, until it breaks.
    pub(crate) fn scan(
        &self,
        range: Range<usize>,
        is_reversed: bool,
        visit: impl FnMut(usize, &T) -> ControlFlow<()>,
    ) {
        let _ = Scan { range, is_reversed, retained_bytes: 0, visit }.descend(&self.root, 0);
    }

    /// Returns the size of the items outside `range`, given that of all. Reads the shorter side.
    pub(crate) fn size_without(
        &self,
        range: Range<usize>,
        total: usize,
        size: impl Fn(&T) -> usize,
    ) -> usize {
        let sum = |range| {
            let mut sum = 0;
            self.scan(range, false, |_, item| {
                sum += size(item);
                ControlFlow::Continue(())
            });
            sum
        };
        match range.len() <= self.len() / 2 {
            true => total - sum(range),
            false => sum(0..range.start) + sum(range.end..self.len()),
        }
    }

    /// Returns whether [`Tree::cut`] suits a removal of `count` items that leaves `bytes`.
    pub(crate) fn should_cut(&self, count: usize, bytes: usize) -> bool {
        bytes + 8 * self.len().saturating_sub(count) > COPIED_BYTES_MAX
    }

    /// Removes the items in `range` like [`Tree::remove_range`], but in place. Loads only the leaves
    /// at its ends.
    pub(crate) fn cut(&mut self, range: Range<usize>) {
        if range.len() < WIDTH / 4 {
            // Single removals merge underfull nodes.
            return range.rev().for_each(|at| drop(self.remove(at)));
        }
        let (mut height, mut node) = (0, self.root.node.get());
        while let Node::Inner(children) = &**node {
            (height, node) = (height + 1, children[0].node.get());
        }
        self.growth -= self.root.cut(range, height, &mut self.unwritten);
        self.collapse_root();
    }
}

impl<T: TreeItem> Child<T> {
    /// Removes a range of this subtree, and returns the memory that it had.
    fn cut(&mut self, range: Range<usize>, height: usize, unwritten: &mut Unwritten) -> isize {
        self.update(unwritten, |node, unwritten| match node {
            Node::Leaf(items) if range.end > items.len() => 0,
            Node::Leaf(items) => items.drain(range).map(|item| memory(&item)).sum(),
            Node::Inner(children) => {
                let (mut first, mut freed, height) = (0, 0, height.saturating_sub(1));
                children.retain_mut(|child| {
                    let part = range.start.saturating_sub(first)
                        ..range.end.saturating_sub(first).min(child.count);
                    first += child.count;
                    let is_whole = part.len() == child.count;
                    if is_whole {
                        freed += child.free(height, unwritten);
                    } else if !part.is_empty() {
                        freed += child.cut(part, height, unwritten);
                    }
                    !is_whole
                });
                freed
            }
        })
    }

    /// Frees the pages of this subtree, and returns the memory of its items.
    fn free(&self, height: usize, unwritten: &mut Unwritten) -> isize {
        unwritten.free(&self.mark);
        if height == 0 {
            return self.node.resident().map_or(0, |leaf| leaf.memory().cast_signed());
        }
        match &*self.node.peek(|_| false) {
            Node::Inner(children) => children.iter().map(|it| it.free(height - 1, unwritten)).sum(),
            Node::Leaf(_) => 0,
        }
    }
}
