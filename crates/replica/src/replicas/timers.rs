//! The groups' timers, ordered so that an event loop iteration visits only the expired ones.

use std::collections::BTreeSet;

use kontiki_types::{GroupId, Instant};

/// The deadlines of all groups, in order. Each group also stores its own.
#[derive(Debug, Default)]
pub(crate) struct Timers(BTreeSet<(Instant, GroupId)>);

impl Timers {
    /// Moves a group's deadline from `current` to `deadline`. [`Instant::MAX`] means none.
    ///
    /// Most messages only postpone a deadline. Callers may skip the update then, since one early
    /// wake-up is cheaper.
    pub(crate) fn set(&mut self, group: GroupId, current: &mut Instant, deadline: Instant) {
        if *current == deadline {
            return;
        }
        if *current < Instant::MAX {
            self.0.remove(&(*current, group));
        }
        if deadline < Instant::MAX {
            self.0.insert((deadline, group));
        }
        *current = deadline;
    }

    /// Returns the earliest deadline.
    pub(crate) fn earliest(&self) -> Instant {
        self.0.first().map_or(Instant::MAX, |&(deadline, _)| deadline)
    }

    /// Returns the groups whose deadline has passed, earliest first, without removing them.
    pub(crate) fn due(&self, now: Instant) -> Vec<GroupId> {
        let due = self.0.iter().take_while(|&&(deadline, _)| deadline <= now);
        due.map(|&(_, group)| group).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_returns_current_deadlines_in_order() {
        let mut timers = Timers::default();
        let mut set = [Instant::MAX; 4];
        for (group, deadline) in [(0, 30), (1, 10), (2, 20), (3, 10)] {
            timers.set(GroupId(group), &mut set[group as usize], Instant(deadline));
        }
        assert_eq!(timers.earliest(), Instant(10));
        timers.set(GroupId(1), &mut set[1], Instant(40));
        timers.set(GroupId(0), &mut set[0], Instant::MAX);
        assert_eq!(timers.due(Instant(20)), [GroupId(3), GroupId(2)]);
        assert_eq!(timers.due(Instant(9)), []);
        timers.set(GroupId(3), &mut set[3], Instant::MAX);
        timers.set(GroupId(2), &mut set[2], Instant::MAX);
        assert_eq!(timers.due(Instant(100)), [GroupId(1)]);
        assert_eq!(timers.earliest(), Instant(40));
    }
}
