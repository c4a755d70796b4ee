//! The delivery of logged messages and keyspace notifications as in 0.6.0, for entries at cluster
//! version 6.
//!
//! The members of the configuration at an entry deliver its events as they apply it. All other nodes
//! get them from the entry's proposer, as plain messages.

use kontiki_commands::{EventFlags, KeyEvent};
use kontiki_raft::Membership;
use kontiki_routing::NodeInfo;
use kontiki_types::{ClusterVersion, GroupId, Index, NodeId};

use super::Messaging;
use super::events::for_each_message;
use crate::context::CoreContext;
use crate::effect::Effect;
use crate::group::Group;
use crate::ownership::CONTROLLER;

impl Messaging {
    /// Publishes the events of applied entries. Returns the entries that had messages.
    pub(crate) fn publish_without_feed(
        &mut self,
        group: GroupId,
        events: &[KeyEvent],
        context: &mut CoreContext,
    ) -> Vec<Index> {
        let origin = context.replicas.get(group).and_then(|it| Some((it, it.next_entry_origin()?)));
        let Some((replica, (configuration, is_proposer))) = origin else { return Vec::new() };
        let peers = if is_proposer { peers_outside(configuration, context) } else { Vec::new() };
        // A new replica replays entries whose events its node has received from their proposers.
        let is_local = is_proposer || configuration.contains(replica.member());
        let mut entries = Vec::new();
        for event in events {
            for_each_message(event, self.events, |message, is_notification| {
                entries.extend((!is_notification).then_some(event.origin.index));
                let is_replay = if is_notification {
                    event.origin.is_old
                } else {
                    replica.is_replay(event.origin)
                };
                if is_local && !is_replay {
                    for &peer in &peers {
                        self.pubsub.send(peer, &message, context.now, &mut context.frames);
                    }
                    context.effects.push(Effect::Publish(message));
                }
            });
        }
        entries.dedup();
        entries
    }

    /// Returns the peers that get a replica's events from this node, as the proposer of entries that
    /// it may not have applied yet.
    pub(super) fn dependent_peers(
        &self,
        group: GroupId,
        replica: &Group,
        context: &CoreContext,
    ) -> Vec<NodeId> {
        let notifies = self.events != EventFlags::NONE && group != CONTROLLER;
        match (notifies || replica.has_published()) && replica.may_have_unapplied_proposals() {
            true => peers_outside(replica.consensus().membership(), context),
            false => Vec::new(),
        }
    }

    /// Reports to all affected subscribers that a replica will never apply its next entries.
    pub(crate) fn skip_entries(&mut self, group: GroupId, context: &mut CoreContext) {
        let replica =
            context.replicas.get(group).filter(|it| group != CONTROLLER && it.lacks_feed());
        // An empty replica does not know its group's version.
        let is_node_old = context.nodes.me().cluster_version < ClusterVersion::SEVENTH;
        let Some(replica) = replica.filter(|it| it.is_served() || is_node_old) else { return };
        context.effects.push(Effect::NotificationsLost);
        context.effects.extend(replica.has_undelivered_messages().then_some(Effect::MessagesLost));
        for peer in self.dependent_peers(group, replica, context) {
            self.pubsub.signal_gap(peer);
        }
    }
}

/// Returns the peers whose data directory has no member in a configuration.
fn peers_outside(configuration: &Membership, context: &CoreContext) -> Vec<NodeId> {
    let is_member = |peer: &NodeInfo| {
        configuration.members().any(|it| (it.node, it.incarnation) == (peer.id, peer.incarnation))
    };
    context.nodes.peers().filter(|peer| !is_member(peer)).map(|peer| peer.id).collect()
}
