//! Slot ownership (rule "one owner"): at any time, only the group that the controller assigns a
//! slot to may acknowledge writes to it.
//!
//! The slots that a group serves are taken from its replica with the highest applied index. If each
//! group serves only slots that are assigned to it, no two groups serve the same slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_shard::{Configuration, SlotSet};
use kontiki_types::{GroupId, Index};

use super::{Checked, Violation};

/// The slot ownership checker for one store.
#[derive(Clone, Debug, Default)]
pub struct SlotOwnership {
    configuration: Option<Arc<Configuration>>,
    /// The slots that each group serves, and the log index at which they were observed.
    serving: BTreeMap<GroupId, (Index, SlotSet)>,
}

impl SlotOwnership {
    /// Records a configuration that a controller replica has applied. Stale epochs are ignored.
    ///
    /// # Errors
    /// A group serves a slot that the configuration does not assign to it.
    pub fn owns(&mut self, configuration: Arc<Configuration>) -> Checked {
        let recorded = self.configuration.as_ref().map(|recorded| recorded.epoch());
        if recorded.is_some_and(|recorded| recorded >= configuration.epoch()) {
            return Ok(());
        }
        self.configuration = Some(configuration);
        self.serving.keys().try_for_each(|&group| self.check(group))
    }

    /// Records the slots that a replica of `group` serves at the applied `index`. Stale indexes are
    /// ignored.
    ///
    /// # Errors
    /// One of the slots is not assigned to the group.
    pub fn serves(&mut self, group: GroupId, index: Index, slots: SlotSet) -> Checked {
        if self.serving.get(&group).is_some_and(|(recorded, _)| *recorded >= index) {
            return Ok(());
        }
        self.serving.insert(group, (index, slots));
        self.check(group)
    }

    /// Discards the state of `group`, whose id is being reused by a new group with a new log.
    pub fn forgets(&mut self, group: GroupId) {
        self.serving.remove(&group);
    }

    fn check(&self, group: GroupId) -> Checked {
        let (Some(configuration), Some((index, slots))) =
            (&self.configuration, self.serving.get(&group))
        else {
            return Ok(());
        };
        for (first, last, owner) in configuration.runs() {
            let range = SlotSet::range(first, last);
            if owner != Some(group)
                && let Some(slot) = slots.first_common(&range)
            {
                let epoch = configuration.epoch();
                let message = format!(
                    "{group} serves slot {slot} at {index}, which is {owner:?}'s in epoch {epoch}"
                );
                return Err(Violation::new("At most one group serves a slot", message));
            }
        }
        Ok(())
    }

    /// Returns the latest observed configuration.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.configuration.as_ref()
    }
}
