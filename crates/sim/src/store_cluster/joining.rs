//! Groups that join and leave a store without automatic membership, whose scenario places the
//! replicas. With automatic membership, the nodes' drivers do all this.

use kontiki_apply::notes::INITIAL_REPLICA;
use kontiki_driver::Input;
use kontiki_replica::ownership::{BEGINS_AFTER, CONTROLLER, InitialOwnership};
use kontiki_replica::placement::{first_replica, generation_of};
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::{Configuration, GroupRef};
use kontiki_types::{GroupId, Member, NodeId, ReplicaId};

use super::StoreCluster;
use super::checks::Checks;

impl StoreCluster {
    /// Returns the store's current groups: the initial and joined ones, minus those that have left.
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups = self.config.groups();
        if self.config.may_share && self.checks.contains_key(&CONTROLLER) {
            groups.push(CONTROLLER);
        }
        let Some(configuration) = self.ownership.configuration() else { return groups };
        let generation_of = |group: GroupId| configuration.group(group).map(|entry| entry.joined);
        groups.retain(|group| *group == CONTROLLER || generation_of(*group) == Some(0));
        groups.extend(
            self.joined
                .iter()
                .filter(|(id, generation)| generation_of(**id) == Some(**generation))
                .map(|(id, _)| *id),
        );
        groups.sort_unstable();
        groups
    }

    /// Bootstraps the controller of a previously unsharded store on `node`, which must be the one
    /// designated in the group's log. Does nothing if that has already happened.
    pub fn bootstrap_controller(&mut self, node: NodeId) {
        let nodes = self.leader_of(FIRST_GROUP).and_then(|leader| {
            let membership = self.membership_of(FIRST_GROUP, leader)?;
            Some(membership.voters.iter().map(|voter| voter.node).collect::<Vec<_>>())
        });
        let Some(nodes) = nodes else { return };
        let beginning = InitialOwnership::AdoptingController { group: FIRST_GROUP, nodes };
        self.bootstrap_replica(CONTROLLER, node, INITIAL_REPLICA, beginning);
    }

    /// Returns whether any running node has a replica of the group, of any generation.
    pub fn has_any_replica(&self, group: GroupId) -> bool {
        self.node_ids().into_iter().any(|node| self.has_replica(group, node))
    }

    /// Bootstraps a joined group on `node`, which must be the same in every call. Does nothing if
    /// that has already happened.
    pub fn bootstrap_group(&mut self, group: GroupRef, node: NodeId) {
        self.bootstrap_replica(
            group.id,
            node,
            first_replica(group.joined),
            InitialOwnership::Joined(group),
        );
    }

    fn bootstrap_replica(
        &mut self,
        group: GroupId,
        node: NodeId,
        replica: ReplicaId,
        beginning: InitialOwnership,
    ) {
        let Some(running) = self.nodes.get(&node).and_then(|node| node.running.as_ref()) else {
            return;
        };
        let has_left = running.stage.stage.directory().is_removed(group, replica);
        if has_left || running.core().replica(group).is_some() {
            return;
        }
        let member = Member::new(node, self.incarnation(node), replica);
        self.with_node(node, |node| {
            node.input(Input::Bootstrap { group, member, initial_state: beginning })
        });
    }

    pub(super) fn begin_generation(&mut self, group: GroupId, generation: u64) {
        if self.joined.insert(group, generation) != Some(generation) {
            // A new generation of the group starts a new log, so reset its checks.
            self.checks.insert(group, Checks::beginning_after(BEGINS_AFTER.index));
            self.highest_applied.remove(&group);
            self.ownership.forgets(group);
        }
    }

    /// Removes the replicas of groups that are no longer in the controller's configuration.
    pub fn remove_departed_groups(&mut self) {
        let Some(configuration) = self.ownership.configuration().cloned() else { return };
        for node in self.node_ids() {
            for (group, member) in self.departed_replicas(node, &configuration) {
                self.log_trace(|| {
                    format!("g{group} n{node} removed its replica of a departed group")
                });
                self.with_node(node, |node| node.input(Input::Remove { group, member }));
            }
        }
    }

    /// Deletes a replica without a membership change, as releases up to 0.5.0 could.
    #[cfg(test)]
    pub(crate) fn delete_replica(&mut self, group: GroupId, member: Member) {
        self.deleted.push((group, member));
        self.with_node(member.node, |node| node.input(Input::Remove { group, member }));
    }

    fn departed_replicas(
        &self,
        node: NodeId,
        configuration: &Configuration,
    ) -> Vec<(GroupId, Member)> {
        let running = self.nodes.get(&node).and_then(|node| node.running.as_ref());
        let Some(running) = running else { return Vec::new() };
        let groups = running.stage.stage.machines().keys().filter(|group| *group != CONTROLLER);
        let members =
            groups.filter_map(|group| Some((group, running.core().replica(group)?.status().me)));
        let generation = |group: GroupId| configuration.group(group).map(|entry| entry.joined);
        members
            .filter(|(group, member)| generation(*group) != Some(generation_of(member.replica)))
            .collect()
    }
}
