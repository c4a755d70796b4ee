//! Detection of two processes that run as one node, as after a machine's image was booted elsewhere.
//!
//! A clone looks like a restart, so its info supersedes the original's. But the original keeps
//! announcing itself, which a restarted process cannot. Its info is then restored, unless the clone
//! has passed the fence (rule "stale copies"): it may have voted since, so the original is the stale one.

use crate::silence;
use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{CollectBTree, Instant, NodeId};

/// The time for which a superseded process must keep announcing itself. Delayed frames from before a
/// restart arrive in one burst.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// The time for which a conflict is remembered and reported after its last sign.
const RETENTION: Duration = Duration::from_secs(10);

/// The process that an info describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// No special case: the newer info wins.
    Undisputed,
    /// A clone, whose info must be ignored.
    Clone,
    /// The original, whose info must replace the newer one of a clone.
    Original,
}

#[derive(Debug)]
struct Conflict {
    /// The boot number of the superseded process.
    boot: u32,
    pids: [u32; 2],
    first_at: Instant,
    last_at: Instant,
    /// The time of the original's last announcement, once its info is restored.
    original_at: Option<Instant>,
}

impl Conflict {
    fn is_confirmed(&self) -> bool {
        self.last_at.since(self.first_at) >= CONFIRMATION_TIME
    }
}

/// The recent conflicts, by node.
#[derive(Debug, Default)]
pub(crate) struct Duplicates(BTreeMap<NodeId, Conflict>);

impl Duplicates {
    /// Classifies an info about the same data directory as `known`. `attested` is the directory's last
    /// boot that has passed the fence.
    pub(crate) fn observe(
        &mut self,
        from: NodeId,
        info: &NodeInfo,
        known: &NodeInfo,
        attested: Option<u32>,
        now: Instant,
    ) -> Origin {
        self.0.retain(|_, conflict| now.since(conflict.last_at) < RETENTION);
        let is_direct = from == info.id;
        let is_same_process = (info.boot, info.pid) == (known.boot, known.pid);
        if let Some(Conflict { original_at: Some(original_at), last_at, .. }) =
            self.0.get_mut(&info.id)
        {
            if is_same_process && is_direct {
                *original_at = now;
            } else if !is_same_process
                && attested == Some(known.boot)
                && now.since(*original_at) < silence::DOWN
            {
                *last_at = if is_direct { now } else { *last_at };
                return Origin::Clone;
            }
        }
        if is_same_process
            || !is_direct
            || (info.boot, info.readiness) >= (known.boot, known.readiness)
        {
            return Origin::Undisputed;
        }
        let earlier = self.0.get(&info.id).filter(|conflict| conflict.boot == info.boot);
        let first_at = earlier.map_or(now, |conflict| conflict.first_at);
        let mut conflict = Conflict {
            boot: info.boot,
            pids: [info.pid, known.pid],
            first_at,
            last_at: now,
            original_at: None,
        };
        let is_original = conflict.is_confirmed()
            && attested == Some(info.boot)
            && info.readiness == Readiness::Ready;
        conflict.original_at = is_original.then_some(now);
        self.0.insert(info.id, conflict);
        if is_original { Origin::Original } else { Origin::Undisputed }
    }

    /// Returns the nodes with a recent conflict, each with the ids of its two processes.
    pub(crate) fn recent(&self, now: Instant) -> BTreeMap<NodeId, [u32; 2]> {
        let recent =
            self.0.iter().filter(|(_, it)| it.is_confirmed() && now.since(it.last_at) < RETENTION);
        recent.map(|(node, conflict)| (*node, conflict.pids)).collect_btree()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    fn observe(
        duplicates: &mut Duplicates,
        [boot, known, attested]: [u32; 3],
        seconds: u64,
    ) -> Origin {
        let info = |boot| NodeInfo {
            id: NODE,
            boot,
            pid: 100 + boot,
            readiness: Readiness::Ready,
            ..NodeInfo::default()
        };
        duplicates.observe(NODE, &info(boot), &info(known), Some(attested), at(seconds))
    }

    #[test]
    fn the_original_is_restored_until_it_restarts() {
        let it = &mut Duplicates::default();
        assert_eq!(observe(it, [1, 2, 1], 0), Origin::Undisputed);
        assert!(it.recent(at(1)).is_empty(), "one delayed frame proves nothing");
        assert_eq!(observe(it, [1, 2, 1], 1), Origin::Original);
        assert_eq!(observe(it, [2, 1, 1], 2), Origin::Clone);
        assert_eq!(it.recent(at(2)), [(NODE, [101, 102])].into());
        assert_eq!(observe(it, [2, 1, 1], 4), Origin::Undisputed);
        assert!(it.recent(at(12)).is_empty());
    }

    #[test]
    fn a_clone_that_may_have_voted_stays() {
        let it = &mut Duplicates::default();
        assert!((0..5).all(|second| observe(it, [1, 2, 2], second) == Origin::Undisputed));
        assert!(it.recent(at(5)).contains_key(&NODE));
    }
}
