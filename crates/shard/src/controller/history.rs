//! Configuration history, stored as a base configuration plus deltas.
//!
//! Beyond [`HISTORY_MAX`] deltas, the oldest is merged into the base, which discards the oldest
//! configuration.

use std::collections::VecDeque;

use kontiki_types::codec::fields;
use kontiki_types::{Epoch, GroupId, Incarnation, NodeId};

use super::configuration::{Configuration, GroupEntry, REMOVED_NODES_MAX};
use crate::SlotSet;

/// Maximum length of the configuration history, which then takes a few hundred KiB. A full
/// rebalance of 16384 slots adds about 64 configurations.
pub const HISTORY_MAX: usize = 4096;

/// The delta between two consecutive configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Change {
    /// Slots with their new owner.
    pub(crate) slots: Vec<(SlotSet, GroupId)>,
    /// Added, changed or removed (`None`) groups.
    pub(crate) groups: Vec<(GroupId, Option<GroupEntry>)>,
    /// Nodes that were removed.
    pub(crate) gone: Vec<(NodeId, Incarnation)>,
}

/// The retained configurations.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct History {
    base: Configuration,
    changes: VecDeque<Change>,
    // Invariant: equals `base` with all `changes` applied.
    latest: Configuration,
}

fields!(Change { slots, groups, gone });
fields!(History { base, changes, latest });

impl History {
    pub(crate) fn new() -> Self {
        let first = Configuration::first();
        Self { base: first.clone(), changes: VecDeque::new(), latest: first }
    }

    pub(crate) fn latest(&self) -> &Configuration {
        &self.latest
    }

    /// Appends the next configuration.
    pub(crate) fn advance(&mut self, change: Change) {
        change.apply(&mut self.latest);
        self.changes.push_back(change);
        if self.changes.len() > HISTORY_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            oldest.apply(&mut self.base);
        }
    }

    /// Returns the oldest retained epoch.
    pub(crate) fn oldest(&self) -> Epoch {
        self.base.epoch
    }

    /// Reconstructs the configuration at `epoch`, if it is retained.
    pub(crate) fn at(&self, epoch: Epoch) -> Option<Configuration> {
        if epoch > self.latest.epoch {
            return None;
        }
        let steps = usize::try_from(epoch.0.checked_sub(self.base.epoch.0)?).ok()?;
        let mut configuration = self.base.clone();
        self.changes.iter().take(steps).for_each(|change| change.apply(&mut configuration));
        Some(configuration)
    }

    /// Validates a decoded history.
    pub(crate) fn is_consistent(&self) -> bool {
        self.at(self.latest.epoch).is_some_and(|replayed| replayed == self.latest)
            && self.changes.len() <= HISTORY_MAX
    }
}

impl Change {
    fn apply(&self, configuration: &mut Configuration) {
        configuration.epoch = configuration.epoch.next();
        for (slots, owner) in &self.slots {
            configuration.owners.change(slots, |_| Some(*owner));
        }
        for (id, entry) in &self.groups {
            match entry {
                Some(entry) => configuration.groups.insert(*id, entry.clone()),
                None => configuration.groups.remove(id),
            };
        }
        configuration.gone.extend(&self.gone);
        let excess = configuration.gone.len().saturating_sub(REMOVED_NODES_MAX);
        configuration.gone.drain(..excess);
    }
}
