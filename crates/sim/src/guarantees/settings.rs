//! Changes of a cluster-wide setting. Once the store is quiet, all nodes have the same value: the last
//! one that was acknowledged, or one whose outcome is unknown.

use std::collections::BTreeSet;

use kontiki_resp::Reply;
use kontiki_types::CollectBTree;

use super::link::{Link, LinkEvent, Turn};
use crate::invariants::{Checked, Violation};
use crate::store_cluster::StoreCluster;

/// A `maxmemory` that no scenario reaches. Each change adds one.
const FIRST_VALUE: u64 = 1 << 50;

#[derive(Default)]
pub(super) struct SettingsClient {
    link: Link<u64>,
    changes: u64,
    acknowledged: Option<u64>,
    unacknowledged: BTreeSet<u64>,
}

impl SettingsClient {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) {
        for event in self.link.receive(turn) {
            if let LinkEvent::Reply(value, Reply::Simple(_)) = event {
                self.unacknowledged.remove(&value);
                self.acknowledged = Some(value);
                self.link.close(turn);
            }
        }
        if self.link.is_idle() && turn.is_due(30) && self.link.ensure_connected(turn) {
            self.changes += 1;
            let value = FIRST_VALUE + self.changes;
            self.unacknowledged.insert(value);
            self.link.send(turn, value, &[&["CONFIG", "SET", "maxmemory", &value.to_string()]]);
        }
    }

    pub(super) fn check_settled(&self, cluster: &StoreCluster) -> Checked {
        let Some(last) = self.acknowledged else { return Ok(()) };
        let cores = cluster.serving_nodes().into_iter().filter_map(|node| cluster.core(node));
        let values: BTreeSet<u64> = cores.map(|core| core.settings().limit.bytes).collect_btree();
        let is_possible = |value: &u64| *value == last || self.unacknowledged.contains(value);
        if values.len() > 1 || !values.iter().all(is_possible) {
            let seen = format!("maxmemory was set to {last}, but the nodes have {values:?}");
            return Err(Violation::new("An acknowledged setting stays in effect", seen));
        }
        Ok(())
    }
}
