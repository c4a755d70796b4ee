//! A round-robin work queue across groups. It is FIFO within a group, and no group waits for more
//! than one slice of each other group.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_types::GroupId;

/// Per-group work queues. Groups without work have no entry.
pub(super) struct FairQueue<T> {
    queues: BTreeMap<GroupId, VecDeque<T>>,
    /// The runnable groups, in round-robin order.
    order: VecDeque<GroupId>,
    /// The blocked groups.
    blocked: BTreeSet<GroupId>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), order: VecDeque::new(), blocked: BTreeSet::new() }
    }
}

impl<T> FairQueue<T> {
    /// Returns whether no group is runnable.
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(super) fn is_blocked(&self, group: GroupId) -> bool {
        self.blocked.contains(&group)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flatten()
    }

    /// Appends an item to a group's queue.
    pub(super) fn push(&mut self, group: GroupId, item: T) {
        self.enroll(group).push_back(item);
    }

    /// Returns a dequeued item to the front of a group's queue.
    pub(super) fn push_front(&mut self, group: GroupId, item: T) {
        self.enroll(group).push_front(item);
    }

    /// Returns a group's queue for a new item. A group that thus becomes runnable goes to the back
    /// of the rotation.
    fn enroll(&mut self, group: GroupId) -> &mut VecDeque<T> {
        let queue = self.queues.entry(group).or_default();
        if queue.is_empty() && !self.blocked.contains(&group) {
            self.order.push_back(group);
        }
        queue
    }

    /// Blocks a group until [`FairQueue::unblock`].
    pub(super) fn block(&mut self, group: GroupId) {
        self.blocked.insert(group);
        self.order.retain(|other| *other != group);
    }

    pub(super) fn unblock(&mut self, group: GroupId) {
        if self.blocked.remove(&group) && self.queues.contains_key(&group) {
            self.order.push_back(group);
        }
    }

    /// Dequeues the next group's items, up to a total weight of `slice`, or `uncontended_slice` if
    /// no other group is runnable. Always takes at least one item. The rest waits for the group's
    /// next turn.
    pub(super) fn next(
        &mut self,
        slice: usize,
        uncontended_slice: usize,
        weight: impl Fn(&T) -> usize,
    ) -> Vec<T> {
        let limit = if self.order.len() == 1 { uncontended_slice } else { slice };
        let Some(group) = self.order.pop_front() else { return Vec::new() };
        let Some(queue) = self.queues.get_mut(&group) else { return Vec::new() };
        let mut items = Vec::new();
        let mut sum = 0usize;
        while let Some(item) = queue.front() {
            sum = sum.saturating_add(weight(item));
            if sum > limit && !items.is_empty() {
                break;
            }
            items.extend(queue.pop_front());
        }
        if queue.is_empty() {
            self.queues.remove(&group);
        } else {
            self.order.push_back(group);
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(queue: &mut FairQueue<(u32, usize)>) -> Vec<(u32, usize)> {
        queue.next(10, 100, |_| 1)
    }

    #[test]
    fn busy_group_does_not_starve_others() {
        let mut queue = FairQueue::default();
        for index in 0..1000 {
            queue.push(GroupId(1), (1, index));
        }
        queue.push(GroupId(2), (2, 0));
        queue.push(GroupId(3), (3, 0));
        let first = next(&mut queue);
        assert_eq!(first.len(), 10);
        assert_eq!(next(&mut queue), [(2, 0)]);
        // A newcomer waits for only one slice of the busy group.
        queue.push(GroupId(4), (4, 0));
        assert_eq!(next(&mut queue), [(3, 0)]);
        assert_eq!(next(&mut queue).len(), 10);
        assert_eq!(next(&mut queue), [(4, 0)]);
    }

    #[test]
    fn blocked_group_resumes_in_order() {
        let mut queue = FairQueue::default();
        queue.push(GroupId(1), (1, 1));
        queue.push(GroupId(1), (1, 2));
        queue.push(GroupId(2), (2, 0));
        assert_eq!(queue.next(1, 1, |_| 1), [(1, 1)]);
        queue.block(GroupId(1));
        queue.push(GroupId(1), (1, 3));
        assert_eq!(next(&mut queue), [(2, 0)]);
        assert!(queue.is_empty());
        queue.unblock(GroupId(1));
        assert_eq!(next(&mut queue), [(1, 2), (1, 3)]);

        // Items that were put back come first.
        queue.push(GroupId(1), (1, 5));
        queue.push(GroupId(1), (1, 6));
        assert_eq!(queue.next(1, 1, |_| 1), [(1, 5)]);
        queue.block(GroupId(1));
        queue.push_front(GroupId(1), (1, 5));
        assert!(queue.is_empty());
        queue.unblock(GroupId(1));
        assert_eq!(next(&mut queue), [(1, 5), (1, 6)]);

        // Work pushed while the group is blocked waits too.
        queue.block(GroupId(1));
        queue.push(GroupId(1), (1, 4));
        assert!(queue.is_empty());
        queue.unblock(GroupId(1));
        assert_eq!(next(&mut queue), [(1, 4)]);
        assert!(queue.is_empty());
    }

    #[test]
    fn preserves_order_within_group() {
        let mut queue = FairQueue::default();
        for index in 0..500 {
            for group in 0..7 {
                if index % (group + 1) == 0 {
                    queue.push(GroupId(group as u32), (group as u32, index));
                }
            }
        }
        let mut seen: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        while !queue.is_empty() {
            let items = next(&mut queue);
            assert!(!items.is_empty());
            items.into_iter().for_each(|(group, index)| seen.entry(group).or_default().push(index));
        }
        for (group, seen) in seen {
            let step = group as usize + 1;
            assert_eq!(seen, (0..500).step_by(step).collect::<Vec<_>>());
        }
    }

    #[test]
    fn slice_depends_on_contention_and_weight() {
        let mut queue = FairQueue::default();
        (0..300).for_each(|index| queue.push(GroupId(1), (1, index)));
        assert_eq!(next(&mut queue).len(), 100);
        queue.push(GroupId(2), (2, 0));
        assert_eq!(queue.next(10, 100, |_| 1_000).len(), 1);
        assert_eq!(queue.next(10, 100, |_| 1_000), [(2, 0)]);
    }
}
