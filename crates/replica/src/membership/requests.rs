//! The placements for an operator's `join`, `add-node` and `drain`.

use std::collections::BTreeMap;

use kontiki_shard::Configuration;
use kontiki_shard::balance::{self, PlacementPolicy, Placements};
use kontiki_types::{CollectBTree, NodeId};

use super::planner::{PlacementPlanner, SHARDED_REPLICAS};

impl PlacementPlanner {
    /// Returns the placement of a new group.
    pub fn place_group(&self, configuration: &Configuration) -> Vec<NodeId> {
        balance::choose(
            configuration,
            &self.live_nodes(),
            self.fixed_replicas().unwrap_or(SHARDED_REPLICAS),
        )
    }

    /// Returns placements that give all live nodes their share of the replicas.
    pub fn plan_spread(&self, configuration: &Configuration) -> Placements {
        match self.policy.is_active() {
            true => PlacementPolicy { balances: true, ..self.policy.clone() }
                .plan(&placements(configuration)),
            false => balance::spread(configuration, &self.live_nodes()),
        }
    }

    /// Returns placements that move all replicas off a node.
    ///
    /// # Errors
    /// Returns the reason for an operator.
    pub fn plan_drain(
        &self,
        configuration: &Configuration,
        drained: NodeId,
    ) -> Result<Placements, String> {
        let planned =
            balance::drain(configuration, drained, &self.live_nodes()).map_err(|group| {
                format!(
                    "no other node can take the replica of group {group}: each has one\n\
                 hint: start another node with --join first"
                )
            })?;
        if !self.policy.is_active() {
            return Ok(planned);
        }
        let mut without = self.policy.clone();
        without.retired.insert(drained);
        let planned = without.plan(&placements(configuration));
        let mut after: BTreeMap<_, _> = placements(configuration).into_iter().collect_btree();
        let floor = |group| after[group].len().min(self.policy.replicas.unwrap_or(usize::MAX));
        if let Some((group, _)) = planned.iter().find(|(group, nodes)| nodes.len() < floor(group)) {
            return Err(format!(
                "no other node can take the replica of group {group}: the rest are leaving or stopping"
            ));
        }
        after.extend(planned.clone());
        let next = self.policy.plan(&after.into_iter().collect());
        match next.iter().find(|(_, nodes)| nodes.contains(&drained)) {
            None => Ok(planned),
            Some((group, _)) => Err(format!(
                "`groups`, `zone` or `cluster-size` would move a replica of group {group} back to node \
                 {drained}\nhint: use `remove-node`, or stop the node first"
            )),
        }
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, is_alive)| *is_alive).map(|(info, _)| info.id).collect()
    }
}

fn placements(configuration: &Configuration) -> Placements {
    configuration.groups().map(|(id, group)| (id, group.nodes.clone())).collect()
}
