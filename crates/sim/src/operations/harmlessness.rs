//! The invariant of automatic moves: no copy fills a disk, and no repair or rebalancing lowers the
//! number of failures that a group with slots tolerates.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_shard::MoveId;
use kontiki_types::{CollectBTree, GroupId, Instant, Member, NodeId};

use crate::invariants::{Checked, Violation};
use crate::store_cluster::StoreCluster;

/// The time after which all nodes know of a failure.
const DETECTION_TIME: Duration = Duration::from_secs(5);

/// How long a copy's writes count towards a full disk. A state is charged to its disk only
/// periodically.
const COPY_WINDOW: Duration = Duration::from_secs(2);

/// The size of a log segment. A disk with less free space is full.
const SEGMENT_BYTES: u64 = 128 << 10;

/// The bytes that copies have recently written to one disk.
struct RecentCopies {
    /// The last sample of [`StoreCluster::copied_bytes`].
    last: u64,
    growth: VecDeque<(Instant, u64)>,
}

impl RecentCopies {
    /// Adds a sample, and returns the growth within [`COPY_WINDOW`].
    fn update(&mut self, sample: u64, now: Instant) -> u64 {
        let last = std::mem::replace(&mut self.last, sample);
        self.growth.push_back((now, sample.saturating_sub(last)));
        self.growth.retain(|(at, _)| now.since(*at) <= COPY_WINDOW);
        self.growth.iter().map(|(_, bytes)| bytes).sum()
    }
}

#[derive(Default)]
pub(super) struct Harmlessness {
    /// The nodes whose disks have room for the workload, but not for every copy.
    tight: BTreeMap<NodeId, RecentCopies>,
    pub(super) hung: BTreeSet<NodeId>,
    /// The nodes whose removal an operator has ordered, whatever it costs.
    pub(super) leaving: BTreeSet<NodeId>,
    failed_since: BTreeMap<NodeId, Instant>,
    voters: BTreeMap<GroupId, Vec<Member>>,
    last_migration: Option<MoveId>,
}

impl Harmlessness {
    /// Sets the nodes whose disks are tight from now on.
    pub(super) fn set_tight(&mut self, nodes: &[NodeId], cluster: &StoreCluster) {
        let copies =
            |node| RecentCopies { last: cluster.copied_bytes(node), growth: VecDeque::new() };
        self.tight = nodes.iter().map(|&node| (node, copies(node))).collect_btree();
    }

    pub(super) fn check(&mut self, cluster: &mut StoreCluster) -> Checked {
        self.check_disks(cluster)?;
        for node in cluster.node_ids() {
            if cluster.is_running(node) && !self.hung.contains(&node) {
                self.failed_since.remove(&node);
            } else {
                self.failed_since.entry(node).or_insert(cluster.now());
            }
        }
        cluster.groups().into_iter().try_for_each(|group| self.check_voters(cluster, group))?;
        self.check_new_migrations(cluster)
    }

    fn check_disks(&mut self, cluster: &mut StoreCluster) -> Checked {
        for (&node, copies) in &mut self.tight {
            let copied = copies.update(cluster.copied_bytes(node), cluster.now());
            // A power loss restores the files whose deletion was not synced, which no copy has written.
            if !cluster.is_running(node) {
                continue;
            }
            let (used, capacity) = cluster.disk(node).usage();
            // Groups without data may be copied to any disk.
            let is_copying = copied >= SEGMENT_BYTES;
            if is_copying && cluster.is_disk_full(node) {
                let message = format!(
                    "node {node} uses {used} of {capacity} bytes, of which copies have just written {copied}"
                );
                return Err(Violation::new("No copy fills a disk", message));
            }
            // A long log outgrows any tight disk, which is meant to be too small only for copies.
            if !is_copying && used + 2 * SEGMENT_BYTES > capacity {
                cluster.set_free_space(node, 3 * SEGMENT_BYTES);
            }
        }
        Ok(())
    }

    fn check_voters(&mut self, cluster: &StoreCluster, group: GroupId) -> Checked {
        let membership = cluster.leader_of(group).and_then(|it| cluster.membership_of(group, it));
        // A change that spans an election may have begun before the failure.
        let Some(membership) = membership else {
            self.voters.remove(&group);
            return Ok(());
        };
        let after = &membership.voters;
        let before = self.voters.insert(group, after.clone()).unwrap_or_default();
        let is_ordered =
            before.iter().any(|it| self.leaving.contains(&it.node) && !after.contains(it));
        self.check_tolerance(cluster, if is_ordered { &[] } else { &before }, after, || {
            format!("the voters of group {group} change")
        })
    }

    fn check_new_migrations(&mut self, cluster: &StoreCluster) -> Checked {
        let last = self.last_migration;
        for migration in cluster.moves().into_iter().flatten().filter(|it| Some(it.tag.id) > last) {
            self.last_migration = self.last_migration.max(Some(migration.tag.id));
            let voters = |group: GroupId| self.voters.get(&group).map_or(&[][..], Vec::as_slice);
            let (from, to) = (migration.from.map_or(&[][..], |it| voters(it.id)), migration.to.id);
            self.check_tolerance(cluster, from, voters(to), || {
                format!("slots move to group {to}")
            })?;
        }
        Ok(())
    }

    /// Checks a move of keys between two sets of voters. Without a failure, the order of an operator or
    /// the second half of a move may shrink the set.
    fn check_tolerance(
        &self,
        cluster: &StoreCluster,
        before: &[Member],
        after: &[Member],
        describe: impl FnOnce() -> String,
    ) -> Checked {
        let is_down = |voter: &Member| {
            self.failed_since
                .get(&voter.node)
                .is_some_and(|it| *it + DETECTION_TIME <= cluster.now())
        };
        let tolerance = |voters: &[Member]| {
            let works = |it: &&Member| {
                !self.failed_since.contains_key(&it.node)
                    && cluster.incarnation(it.node) == it.incarnation
            };
            voters.iter().filter(works).count() as i64 - (voters.len() / 2 + 1) as i64
        };
        if !before.is_empty() && after.iter().any(is_down) && tolerance(after) < tolerance(before) {
            let message = format!("{} from {before:?} to {after:?}", describe());
            return Err(Violation::new(
                "No move lowers the failures that a group tolerates",
                message,
            ));
        }
        Ok(())
    }
}
