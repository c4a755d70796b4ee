//! The replicated state of `groups = "auto"` and `replace-after`, and the nodes' reports for it.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_shard::SlotSet;
use kontiki_types::codec::{fields, tagged};
use kontiki_types::{GroupId, Incarnation, NodeId, Slot};

/// The default of `replace-after` under `groups = "auto"`.
const REPLACE_AFTER: Duration = Duration::from_secs(600);

/// The most groups under `auto`. A snapshot barrier must lock them all.
const GROUPS_MAX: usize = 128;

/// Returns the number of data groups that `groups = "auto"` gives a store.
pub fn auto_group_count(nodes: usize, replicas: usize) -> usize {
    if nodes <= replicas { 1 } else { nodes.min(GROUPS_MAX) }
}

/// A node's settings for automatic moves. Each takes effect once all nodes agree on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutomationSettings {
    pub(crate) has_auto_groups: bool,
    /// 0 disables repair.
    pub(crate) replace_after_ms: u64,
    /// Whether the node has bootstrapped the store with `auto`.
    pub(crate) was_always_auto: bool,
}

impl AutomationSettings {
    /// Combines `groups = "auto"` with `replace-after`, if that is set. Zero disables repair.
    pub fn new(has_auto_groups: bool, replace_after: Option<Duration>) -> Self {
        let delay = replace_after.or(has_auto_groups.then_some(REPLACE_AFTER)).unwrap_or_default();
        let replace_after_ms = u64::try_from(delay.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        Self { has_auto_groups, replace_after_ms, was_always_auto: false }
    }

    /// Returns whether `groups` is `auto`.
    pub fn has_auto_groups(self) -> bool {
        self.has_auto_groups
    }

    /// Sets whether the node has bootstrapped the store with `auto`, which then counts as unsharded
    /// for [`AutoGroups::was_sharded`].
    #[must_use]
    pub fn since_bootstrap(self, was_always_auto: bool) -> Self {
        Self { was_always_auto, ..self }
    }
}

/// The properties that a store had when it adopted `auto`, and keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoGroups {
    /// The replication factor, unless `replicas` is set.
    pub(crate) replicas: u32,
    /// The value of `cluster_enabled` for plain clients, some of which change their protocol by it.
    pub was_sharded: bool,
}

/// The roster's record of automatic moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Automation {
    pub(crate) groups: Option<AutoGroups>,
    pub(crate) replace_after_ms: u64,
    pub(crate) is_paused: bool,
    /// The members' zones, since a dead node cannot be asked for its own.
    pub(crate) zones: BTreeMap<NodeId, String>,
    /// The nodes that have made no progress for `replace-after`, each with the groups that it had then.
    pub(crate) lost: BTreeMap<NodeId, Vec<GroupId>>,
    /// The initial voters of the controller, until it has taken over the roster.
    pub(crate) controller: Vec<(NodeId, Incarnation)>,
    /// The highest group id so far. Ids are not reused, since transaction ids contain them.
    pub(crate) last_group: u32,
    pub(crate) plan: Option<SlotPlan>,
}

/// A rebalancing in progress. It is planned once, so that it ends however the load changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotPlan {
    pub(crate) cause: Cause,
    pub(crate) parts: Vec<(SlotSet, GroupId)>,
}

/// The reason for a [`SlotPlan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Growth,
    Shrinkage,
    Skew,
}

/// A node's periodic report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CapacityReport {
    pub(crate) settings: AutomationSettings,
    /// The disk space that the node offers for copies, if the driver measures it.
    pub(crate) free_bytes: Option<u64>,
}

/// A leader's estimate of its group's data.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupSize {
    pub(crate) bytes: u64,
    pub(crate) largest_slots: Vec<(Slot, u64)>,
}

/// A leader's periodic report on its group's replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupReport {
    /// The disk space that a new replica needs.
    pub(crate) replica_cost: u64,
    /// The node to which the leader would copy the group, if that had the space.
    pub(crate) awaiting_space: Option<NodeId>,
    /// The time for which each member has been behind without advancing.
    pub(crate) stalls_ms: BTreeMap<NodeId, u64>,
}

fields!(AutomationSettings { has_auto_groups, replace_after_ms, was_always_auto });
fields!(AutoGroups { replicas, was_sharded });
fields!(Automation {
    groups,
    replace_after_ms,
    is_paused,
    zones,
    lost,
    controller,
    last_group,
    plan
});
fields!(SlotPlan { cause, parts });
tagged!(Cause, "cause", { 1 => Growth {} 2 => Shrinkage {} 3 => Skew {} });
fields!(CapacityReport { settings, free_bytes });
fields!(GroupSize { bytes, largest_slots });
fields!(GroupReport { replica_cost, awaiting_space, stalls_ms });
