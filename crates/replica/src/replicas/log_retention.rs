//! Node-wide limit on retained log.

use kontiki_types::{GroupId, Instant};

use super::{Replicas, insert_sorted};
use crate::group::{LOG_PARTS, LogRetention};

impl Replicas {
    /// Truncates the logs to fit into the node's `budget`. Each group may use the whole budget while
    /// the total fits, and an equal share otherwise.
    pub(crate) fn truncate_logs(&mut self, budget: LogRetention) {
        let sizes = self.groups.values().map(|group| group.consensus().log_bytes());
        let (total, count) = (sizes.fold(0, u64::saturating_add), self.groups.len().max(1) as u64);
        let share = |bytes| if total <= bytes { bytes } else { bytes / count };
        let retention = LogRetention {
            bytes: share(budget.bytes),
            full_disk_bytes: budget.full_disk_bytes.map(share),
        };
        for (id, group) in self.groups.iter_mut() {
            group.set_log_retention(retention);
            if group.truncate_log() {
                insert_sorted(&mut self.dirty, id);
            }
        }
    }

    /// Chooses the groups whose state engine must be persisted, largest backlog first, to keep the
    /// unpersisted log within its part of `budget`.
    pub(crate) fn choose_to_persist(&mut self, budget: u64, now: Instant) -> Vec<GroupId> {
        let mut backlogs: Vec<(u64, GroupId)> =
            self.iter().map(|(id, group)| (group.unpersisted_bytes(now), id)).collect();
        let mut total = backlogs.iter().map(|(bytes, _)| *bytes).fold(0, u64::saturating_add);
        backlogs.sort_unstable_by(|a, b| b.cmp(a));
        let mut chosen = Vec::new();
        for (bytes, id) in backlogs {
            if total <= budget / LOG_PARTS {
                break;
            }
            total = total.saturating_sub(bytes);
            if let Some(group) = self.groups.get_mut(id) {
                group.record_persist_request(now);
            }
            chosen.push(id);
        }
        chosen
    }
}
