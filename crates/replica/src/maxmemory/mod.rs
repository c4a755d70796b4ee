//! Store-wide enforcement of `maxmemory`.
//!
//! The limit is part of the cluster record. A node learns a group's size from its own
//! replica and from the group's leader. When the total exceeds the limit, each leader evicts down
//! to a [quota](usage). When nothing can be evicted, the store is full and leaders
//! reject writes that need memory. Sizes arrive with a delay, so the store can exceed the limit by
//! the amount written meanwhile. A size that is too high would evict keys for nothing, so decreases
//! are reported sooner than increases.

mod usage;

use std::collections::{BTreeMap, BTreeSet};

use kontiki_kv::{Limit, Policy};
use kontiki_shard::Configuration;
use kontiki_types::{CollectBTree, GroupId};

use crate::cluster::Nodes;
use crate::peer::{Frames, GroupUsage};
use crate::replicas::Replicas;
use usage::Usage;

/// A leader reports a group's size at once when it has changed by this fraction of the limit.
const REPORT_FRACTION: u64 = 64;

/// The state of `maxmemory` enforcement at one node.
#[derive(Debug, Default)]
pub(crate) struct MaxMemory {
    limit: Limit,
    usage: Usage,
    /// The usage that peers were last sent, of groups led here.
    reported: BTreeMap<GroupId, GroupUsage>,
    /// Groups led here that have applied entries or chosen victims since the last evaluation.
    changed: BTreeSet<GroupId>,
    /// Groups led here that may have evictable keys again, should they be exhausted.
    to_probe: BTreeSet<GroupId>,
    needs_evaluation: bool,
    is_over_limit: bool,
    is_full: bool,
}

/// The actions that follow from comparing the store's size with the limit.
#[derive(Debug)]
pub(crate) struct Evaluation {
    /// The locally led groups that must evict, each with its quota.
    pub(crate) quotas: Vec<(GroupId, u64)>,
    /// Whether the store is full, if that has changed.
    pub(crate) is_full: Option<bool>,
    /// The usage to report to the peers immediately.
    pub(crate) urgent: Vec<GroupUsage>,
}

impl MaxMemory {
    /// Returns whether the store exceeds the limit and cannot evict.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns whether all reads must go to the leader, because the eviction policy needs access
    /// statistics.
    pub(crate) fn tracks_access(&self) -> bool {
        self.limit.policy.counts_uses().is_some()
    }

    pub(crate) fn set_limit(&mut self, limit: Limit) {
        if self.limit != limit {
            // Replicas report their sizes again, and another policy may find other victims.
            *self =
                Self { limit, is_full: self.is_full, needs_evaluation: true, ..Self::default() };
        }
    }

    /// Records the size of a local replica's keys, as of its applied index.
    pub(crate) fn record_size(&mut self, group: GroupId, size: u64, replicas: &Replicas) {
        let Some(replica) = replicas.get(group) else { return };
        let (applied, is_leader) = (replica.applied_index(), replica.is_leader());
        let known = self.usage.get(group);
        if !is_leader && known.is_some_and(|known| known.applied > applied) {
            // The leader has reported a later state.
            return;
        }
        let mut is_exhausted = known.is_some_and(|known| known.is_exhausted);
        if is_leader {
            // The entries may have added evictable keys. Above the limit that is checked first.
            is_exhausted &= self.is_over_limit;
            self.changed.insert(group);
            self.to_probe.insert(group);
        }
        self.record_usage(GroupUsage { group, applied, size, is_exhausted });
    }

    /// Records whether a group exceeds its quota without any keys to evict.
    pub(crate) fn record_exhaustion(&mut self, group: GroupId, is_exhausted: bool) {
        let Some(usage) = self.usage.get(group) else { return };
        if is_exhausted != usage.is_exhausted {
            self.changed.insert(group);
            self.record_usage(GroupUsage { is_exhausted, ..usage });
        }
    }

    /// Records the usage that a group's leader has reported.
    pub(crate) fn record_report(&mut self, mut usage: GroupUsage, replicas: &Replicas) {
        let replica = replicas.get(usage.group);
        if replica.is_some_and(|replica| replica.is_leader()) {
            return;
        }
        // The local replica may have applied a flush or a freeze before the leader.
        if let Some((replica, known)) = replica.zip(self.usage.get(usage.group))
            && usage.applied < known.applied
            && known.applied <= replica.applied_index()
        {
            usage = GroupUsage { is_exhausted: usage.is_exhausted, ..known };
        }
        self.record_usage(usage);
    }

    fn record_usage(&mut self, usage: GroupUsage) {
        self.usage.set(usage);
        self.needs_evaluation = true;
    }

    /// Compares the store's size with the limit, if sizes have changed since the last call.
    pub(crate) fn evaluate(&mut self, replicas: &Replicas) -> Option<Evaluation> {
        if !std::mem::take(&mut self.needs_evaluation) {
            return None;
        }
        let Limit { bytes, policy } = self.limit;
        let limit = if bytes == 0 { u64::MAX } else { bytes };
        let excess = self.usage.excess(limit);
        let is_over_limit = excess > 0;
        let to_probe = std::mem::take(&mut self.to_probe);
        let mut is_full = is_over_limit;
        let mut quotas = Vec::new();
        if is_over_limit && policy != Policy::Refuse {
            let quota = self.usage.quota(limit);
            is_full = quota.is_none();
            let led = self.led_usage(replicas);
            for GroupUsage { group, size, is_exhausted, .. } in led {
                let quota = match is_exhausted {
                    false => quota.unwrap_or(0),
                    true if to_probe.contains(&group) => size.saturating_sub(excess),
                    true => continue,
                };
                if size > quota {
                    quotas.push((group, quota));
                }
            }
        }
        let has_crossed =
            std::mem::replace(&mut self.is_over_limit, is_over_limit) != is_over_limit;
        let is_full = (std::mem::replace(&mut self.is_full, is_full) != is_full).then_some(is_full);
        Some(Evaluation { quotas, is_full, urgent: self.take_urgent_changes(has_crossed, limit) })
    }

    /// Returns the usage changes that cannot wait for the next gossip interval: large ones, those
    /// that took the store across `limit`, and decreases without which peers might think that it is.
    fn take_urgent_changes(&mut self, has_crossed: bool, limit: u64) -> Vec<GroupUsage> {
        let (step, tolerance) = (self.limit.bytes / REPORT_FRACTION, self.usage.tolerance(limit));
        let changed = std::mem::take(&mut self.changed);
        let is_urgent = |usage: &GroupUsage| {
            let Some(reported) = self.reported.get(&usage.group) else { return true };
            has_crossed
                || reported.is_exhausted != usage.is_exhausted
                || reported.size.abs_diff(usage.size) > step
                || reported.size.saturating_sub(usage.size) > tolerance
        };
        changed.into_iter().filter_map(|group| self.usage.get(group)).filter(is_urgent).collect()
    }

    /// Sends the usage of all groups led here, and forgets groups that have left the store. Called
    /// periodically.
    pub(crate) fn gossip_usage(
        &mut self,
        configuration: Option<&Configuration>,
        replicas: &Replicas,
        nodes: &Nodes,
        frames: &mut Frames,
    ) {
        if self.limit.bytes == 0 {
            return;
        }
        if let Some(configuration) = configuration {
            let groups: BTreeSet<_> =
                configuration.groups().map(|(group, _)| group).collect_btree();
            self.usage.retain(|group| groups.contains(&group));
        }
        // Another leader's reports supersede ours.
        self.reported.retain(|group, _| replicas.leads(*group));
        let led = self.led_usage(replicas);
        self.to_probe.extend(led.iter().map(|usage| usage.group));
        self.needs_evaluation = true;
        self.send_usage(&led, nodes, frames);
    }

    /// Reports the usage of `groups` to the peers.
    pub(crate) fn send_usage(&mut self, groups: &[GroupUsage], nodes: &Nodes, frames: &mut Frames) {
        if groups.is_empty() {
            return;
        }
        self.reported.extend(groups.iter().map(|usage| (usage.group, *usage)));
        for peer in nodes.peer_ids() {
            frames.to(peer).usage(groups);
        }
    }

    fn led_usage(&self, replicas: &Replicas) -> Vec<GroupUsage> {
        self.usage.iter().filter(|usage| replicas.leads(usage.group)).collect()
    }
}
