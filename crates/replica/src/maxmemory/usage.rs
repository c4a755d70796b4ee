//! The memory usage of all groups as one node knows it, and the division of `maxmemory` among them.
//!
//! The limit is shared by max-min fairness. While the store is below it, any group may grow. Above
//! it, only the largest groups evict, down to a common quota. So one group can use all memory that
//! the others leave, and a small group does not lose its few keys to the writers of a large one.

use std::collections::BTreeMap;

use kontiki_types::GroupId;

use crate::peer::GroupUsage;

/// The latest known usage of each group.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    groups: BTreeMap<GroupId, GroupUsage>,
    /// Invariant: the sum of all sizes. Wider than a size, since peers report those.
    total: u128,
}

impl Usage {
    pub(crate) fn get(&self, group: GroupId) -> Option<GroupUsage> {
        self.groups.get(&group).copied()
    }

    pub(crate) fn set(&mut self, usage: GroupUsage) {
        let previous = self.groups.insert(usage.group, usage);
        self.total += u128::from(usage.size);
        self.total -= previous.map_or(0, |previous| u128::from(previous.size));
    }

    pub(crate) fn retain(&mut self, mut exists: impl FnMut(GroupId) -> bool) {
        self.groups.retain(|group, _| exists(*group));
        self.total = self.iter().map(|usage| u128::from(usage.size)).sum();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = GroupUsage> {
        self.groups.values().copied()
    }

    /// Returns by how many bytes all groups together exceed `limit`.
    pub(crate) fn excess(&self, limit: u64) -> u64 {
        u64::try_from(self.total.saturating_sub(limit.into())).unwrap_or(u64::MAX)
    }

    /// Returns by how much each group's size may be overestimated, such that all errors together take
    /// half of the room below `limit`.
    pub(crate) fn tolerance(&self, limit: u64) -> u64 {
        let room = u128::from(limit).saturating_sub(self.total) as u64;
        room / 2 / self.groups.len().max(1) as u64
    }

    /// Returns the largest quota such that the store fits into `limit` once every group that can
    /// evict is within the quota. Returns `None` if the groups that cannot evict exceed the limit
    /// by themselves.
    pub(crate) fn quota(&self, limit: u64) -> Option<u64> {
        let mut remaining = limit;
        let mut sizes = Vec::new();
        for usage in self.iter() {
            match usage.is_exhausted {
                true => remaining = remaining.checked_sub(usage.size)?,
                false => sizes.push(usage.size),
            }
        }
        sizes.sort_unstable();
        for (smaller, size) in sizes.iter().enumerate() {
            let share = remaining / (sizes.len() - smaller) as u64;
            if *size > share {
                return Some(share);
            }
            remaining -= size;
        }
        Some(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::Index;

    use super::*;

    fn usage(groups: &[(u64, bool)]) -> Usage {
        let mut usage = Usage::default();
        for (group, &(size, is_exhausted)) in (1..).map(GroupId).zip(groups) {
            usage.set(GroupUsage { group, applied: Index(0), size, is_exhausted });
        }
        usage
    }

    #[test]
    fn group_may_use_spare_memory() {
        assert_eq!(usage(&[(850, false), (50, false), (0, false)]).quota(900), Some(u64::MAX));
        assert_eq!(usage(&[(870, false), (50, false), (0, false)]).quota(900), Some(850));
    }

    #[test]
    fn only_largest_groups_evict() {
        assert_eq!(usage(&[(500, false), (450, false), (100, false)]).quota(900), Some(400));
        assert_eq!(usage(&[(400, false), (450, false), (100, false)]).quota(900), Some(400));
    }

    #[test]
    fn others_evict_for_exhausted_group() {
        assert_eq!(usage(&[(700, true), (200, false), (200, false)]).quota(900), Some(100));
        assert_eq!(usage(&[(700, true), (201, true), (200, false)]).quota(900), None);
    }

    #[test]
    fn total_tracks_updates_and_removals() {
        let mut usage = usage(&[(500, false), (500, false)]);
        usage.set(GroupUsage { size: 600, ..usage.get(GroupId(1)).unwrap() });
        assert_eq!(usage.excess(500), 600);
        usage.retain(|group| group == GroupId(1));
        assert_eq!(usage.excess(500), 100);
    }
}
