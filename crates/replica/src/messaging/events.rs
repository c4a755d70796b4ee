//! Both ends of the [event feeds](crate::event_feed).

use std::time::Duration;

use kontiki_commands::command::txn::publish::Publish;
use kontiki_commands::{Emitted, EventFlags, KeyEvent};
use kontiki_routing::{FIRST_GROUP, Message};
use kontiki_shard::GroupRef;
use kontiki_types::{ClusterVersion, GroupId, Index, NodeId};

use super::Messaging;
use crate::context::CoreContext;
use crate::event_feed::{Cursors, Event};
use crate::group::Group;
use crate::ownership::CONTROLLER;
use crate::peer::{CursorReport, EventBatch, EventMessage};

/// How long the cursors outlast the last subscriber, so that the next one need not wait for them.
const LINGER: Duration = Duration::from_secs(10);

/// The most bytes of events in a peer's batch, unless it has only one entry.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Calls `add` with each message that an event stands for, and with whether it is a notification.
pub(super) fn for_each_message(
    event: &KeyEvent,
    flags: EventFlags,
    mut add: impl FnMut(Message, bool),
) {
    let Some(Publish { is_for_shard, channel, payload }) = Publish::from_event(event) else {
        return Message::from_event(event, flags).for_each(|message| add(message, true));
    };
    let message = Message::from(Emitted { is_for_shard, channel, payload });
    if !message.is_control() {
        add(message, false);
    }
}

/// Returns the local replica of this generation of a group.
fn replica_of(group: GroupRef, context: &CoreContext) -> Option<&Group> {
    context.replicas.get(group.id).filter(|replica| replica.group_ref() == group)
}

// The replicas.
impl Messaging {
    /// Restarts a replica's backlog at its applied index, after it was opened or got a snapshot.
    pub(crate) fn reset_backlog(&mut self, group: GroupId, context: &CoreContext) {
        let Some(replica) = context.replicas.get(group).filter(|_| group != CONTROLLER) else {
            return;
        };
        let has_feed = replica.cluster_version() >= ClusterVersion::SEVENTH;
        let unknown = if has_feed { replica.applied_index() } else { Index(0) };
        self.backlogs.reset(replica.group_ref(), unknown);
        self.request_report();
    }

    /// Ends the backlog of a replica that is about to be dropped.
    pub(crate) fn close_backlog(&mut self, group: GroupId, context: &CoreContext) {
        if let Some(replica) = context.replicas.get(group) {
            self.backlogs.close(replica.group_ref(), replica.applied_index(), context.now);
        }
    }

    /// Adds the events of applied entries to their feed. Returns the entries that had messages.
    pub(crate) fn append_events(
        &mut self,
        group: GroupId,
        applied: &[KeyEvent],
        context: &mut CoreContext,
    ) -> Vec<Index> {
        let Some(group) = context.replicas.get(group).map(Group::group_ref) else {
            return Vec::new();
        };
        let (mut events, mut entries) = (Vec::with_capacity(applied.len()), Vec::new());
        for event in applied {
            let index = event.origin.index;
            for_each_message(event, self.events, |message, is_notification| {
                entries.extend((!is_notification).then_some(index));
                events.push(Event { index, is_notification, message });
            });
        }
        self.backlogs.append(group, events, context.now);
        self.read_local_backlog(group, context);
        self.stream(group, context);
        self.trim_backlogs(context);
        entries.dedup();
        entries
    }

    pub(super) fn trim_backlogs(&mut self, context: &CoreContext) {
        self.backlogs.trim(context.now, |group, index| self.readers.lack(group, index));
    }

    fn read(
        &self,
        group: GroupRef,
        after: Index,
        bytes_max: usize,
        context: &CoreContext,
    ) -> Option<EventBatch> {
        let replica = replica_of(group, context);
        let batch =
            self.backlogs.read(group, after, replica.map(Group::applied_index), bytes_max)?;
        let recovered = replica.map_or(Index(0), Group::recovered_index);
        Some(EventBatch { commit: replica.and_then(Group::current_commit), recovered, ..batch })
    }

    /// Sends the next batch to the readers that wait for one, if this node leads the group.
    fn stream(&mut self, group: GroupRef, context: &mut CoreContext) {
        if replica_of(group, context).is_some_and(Group::is_leader) {
            for (peer, position) in self.readers.ready(group) {
                self.send_events(peer, group, position, context);
            }
        }
    }

    fn send_events(
        &mut self,
        to: NodeId,
        group: GroupRef,
        after: Index,
        context: &mut CoreContext,
    ) {
        let batch = self.read(group, after, BATCH_BYTES_MAX, context);
        if let Some(batch) = batch.filter(|batch| !batch.events.is_empty()) {
            self.readers.record_sent(to, group, batch.upto);
            context.frames.send_events(to, batch, context.now);
        }
    }

    /// Handles a peer's report: tells it how far the local backlogs reach, and resumes its streams.
    pub(crate) fn on_cursors(
        &mut self,
        from: NodeId,
        cursors: &[CursorReport],
        context: &mut CoreContext,
    ) {
        self.readers.on_report(from, cursors, context.now);
        for &CursorReport { group, position, is_streamed } in cursors {
            if is_streamed {
                self.stream(group, context);
            }
            let after = position.unwrap_or(Index(u64::MAX));
            let is_news = |batch: &EventBatch| {
                is_streamed || position.is_none_or(|at| batch.upto.max(batch.head) > at)
            };
            if let Some(batch) = self.read(group, after, 0, context).filter(is_news) {
                context.frames.to(from).events(&EventMessage::Batch { batch });
            }
        }
    }

    pub(crate) fn on_ack(
        &mut self,
        from: NodeId,
        (group, position): (GroupRef, Index),
        wants_more: bool,
        context: &mut CoreContext,
    ) {
        self.readers.on_ack(from, group, position);
        match wants_more {
            true => self.send_events(from, group, position, context),
            false => self.stream(group, context),
        }
    }
}

// The node with subscribers.
impl Messaging {
    /// Starts or ends the cursors. Returns whether a subscription may be confirmed.
    pub(crate) fn set_has_subscribers(
        &mut self,
        has_subscribers: bool,
        context: &mut CoreContext,
    ) -> bool {
        if has_subscribers {
            self.cursors_wanted_until = context.now + LINGER;
            if self.cursors.is_none() {
                self.cursors = Some(Cursors::default());
                self.report_cursors(context);
            }
        } else if self.cursors.take_if(|_| self.cursors_wanted_until <= context.now).is_some() {
            // Otherwise the replicas would wait for this node's deliveries.
            self.report_at = None;
            broadcast(&EventMessage::Report { cursors: Vec::new() }, None, context);
        }
        self.cursors.as_ref().is_some_and(Cursors::is_ready)
    }

    /// Makes the next flush report the cursors, if there are any.
    fn request_report(&mut self) {
        self.reported_routing = None;
    }

    /// Has the leader stream a group's events as soon as its local replica stops serving.
    #[inline]
    pub(crate) fn stream_if_unserved(&mut self, group: GroupId, context: &CoreContext) {
        if let Some(cursors) = &self.cursors
            && let Some(replica) = context.replicas.get(group)
            && !context.replicas.serves(group)
            && cursors.is_local(replica.group_ref())
        {
            self.request_report();
        }
    }

    /// Reports the cursors if that is due, or if the groups, their leaders or the peers have changed.
    #[inline]
    pub(super) fn report_cursors_if_due(&mut self, context: &mut CoreContext) {
        if self.report_at.is_some_and(|at| {
            at <= context.now || self.reported_routing != Some(context.gossip.routing_version())
        }) {
            self.report_cursors(context);
        }
    }

    fn report_cursors(&mut self, context: &mut CoreContext) {
        let Some(cursors) = &mut self.cursors else { return };
        let configuration = context.gossip.configuration();
        let groups: Vec<GroupRef> = match configuration {
            Some(known) => {
                known.groups().map(|(id, it)| GroupRef { id, joined: it.joined }).collect()
            }
            None => vec![GroupRef { id: FIRST_GROUP, joined: 0 }],
        };
        // No group has a feed before this node's directory has promised cluster version 7.
        let are_empty = context.nodes.me().cluster_version < ClusterVersion::SEVENTH
            && context.versions().held_version(context.now).is_some();
        cursors.set_groups(&groups, configuration.is_some(), are_empty);
        for group in cursors.groups() {
            self.read_local_backlog(group, context);
        }

        let Some(cursors) = &mut self.cursors else { return };
        let replicas = &context.replicas;
        let applied = |group: GroupRef| {
            let replica = replicas.get(group.id).filter(|it| it.group_ref() == group)?;
            replicas.serves(group.id).then(|| replica.applied_index())
        };
        let report = cursors.report(context.now, applied, &mut context.effects);
        self.report_at = Some(cursors.deadline());
        self.reported_routing = Some(context.gossip.routing_version());
        broadcast(&EventMessage::Report { cursors: report }, None, context);
    }

    fn read_local_backlog(&mut self, group: GroupRef, context: &mut CoreContext) {
        let position = self.cursors.as_ref().and_then(|cursors| cursors.position(group));
        if let Some(batch) = position.and_then(|at| self.read(group, at, usize::MAX, context)) {
            self.deliver_batch(None, batch, context);
        }
    }

    pub(crate) fn on_batch(&mut self, from: NodeId, batch: EventBatch, context: &mut CoreContext) {
        let group = batch.group;
        self.deliver_batch(Some(from), batch, context);
        // The batch may have filled the gap that a snapshot has left.
        self.read_local_backlog(group, context);
    }

    fn deliver_batch(
        &mut self,
        from: Option<NodeId>,
        batch: EventBatch,
        context: &mut CoreContext,
    ) {
        let (Some(cursors), group) = (&mut self.cursors, batch.group) else { return };
        let Some(ack) = cursors.on_batch(batch, from.is_some(), &mut context.effects) else {
            return;
        };
        // Any replica may be holding a reply until this node has delivered the messages.
        let message = |wants_more| EventMessage::Ack { group, position: ack.position, wants_more };
        broadcast(&message(false), from, context);
        if let Some(from) = from {
            context.frames.to(from).events(&message(ack.wants_more));
        }
    }
}

/// Sends a message to the peers that know event feeds, other than `except`.
fn broadcast(message: &EventMessage, except: Option<NodeId>, context: &mut CoreContext) {
    for peer in context.nodes.peers() {
        if peer.cluster_version >= ClusterVersion::SEVENTH && Some(peer.id) != except {
            context.frames.to(peer.id).events(message);
        }
    }
}
