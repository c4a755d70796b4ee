//! A ring of election events for each group.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_raft::ElectionEvent;
use kontiki_types::GroupId;

/// The number of events kept per group. A replica records about three per election.
const EVENTS_MAX: usize = 32;

/// The events, each with its wall-clock time, oldest first.
#[derive(Default)]
pub(crate) struct Elections(BTreeMap<GroupId, VecDeque<(Duration, ElectionEvent)>>);

impl Elections {
    /// Records an event. Of identical ones, only the first and the latest are kept, because a
    /// replica without a majority repeats its pre-vote twenty times a second.
    pub(crate) fn record(&mut self, group: GroupId, time: Duration, event: ElectionEvent) {
        let ring = self.0.entry(group).or_default();
        let repeat = (0..ring.len()).filter(|index| ring[*index].1 == event).nth(1);
        if let Some(obsolete) = repeat.or((ring.len() == EVENTS_MAX).then_some(0)) {
            ring.remove(obsolete);
        }
        ring.push_back((time, event));
    }

    pub(crate) fn of(&self, group: GroupId) -> impl Iterator<Item = &(Duration, ElectionEvent)> {
        self.0.get(&group).into_iter().flatten()
    }
}
