//! Clients that read their connection as a stream, as subscribers and caches must, and the driver
//! calls of native clients.

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::Setting;
use kontiki_commands::{EventFlags, KeyEvent};
use kontiki_driver::{Call, Completion, Input, ShutdownPhase};
use kontiki_routing::RoutingTable;
use kontiki_types::{ClusterVersion, GroupId, Instant, NodeId};

use super::{ClientId, StoreCluster, StreamEvent};

impl StoreCluster {
    /// Connects a new client, unless the node accepts none.
    pub(crate) fn open_stream(&mut self, node: NodeId) -> Option<ClientId> {
        self.node(node)?;
        let client = self.client(node);
        self.clients.get_mut(&client)?.is_stream = true;
        self.connect(client, node).map(|_| client)
    }

    /// Closes a stream, without an event.
    pub(crate) fn close_stream(&mut self, client: ClientId) {
        if let Some(node) = self.clients.get(&client).map(|state| state.node) {
            self.reconnect(client, node);
        }
    }

    /// Sends commands in one segment.
    pub(crate) fn send_commands(&mut self, client: ClientId, commands: &[&[&str]]) {
        let Some(node) = self.clients.get(&client).map(|state| state.node) else { return };
        let args = |words: &&[&str]| words.iter().map(|it| Bytes::from(it.to_string())).collect();
        let at = self.arrival_at(node);
        self.send_segment(client, commands.iter().map(args).collect(), at);
    }

    /// Drains the events of all streams, each with the time of its arrival.
    pub(crate) fn take_stream_events(&mut self) -> Vec<(ClientId, Instant, StreamEvent)> {
        std::mem::take(&mut self.stream_events)
    }

    /// Drains the events of the entries that any replica has applied since the last call.
    pub(crate) fn take_key_events(&mut self) -> Vec<(GroupId, KeyEvent)> {
        self.key_events.replace(Vec::new()).unwrap_or_default()
    }

    /// Starts a call, and returns its ticket.
    pub(crate) fn start_call(&mut self, node: NodeId, call: Call) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        if self.node(node).is_some_and(|it| it.host.published.knows_topology) {
            self.calls.insert(ticket, (node, None));
            let delay = self.arrival_at(node).since(self.now);
            self.input_later(node, delay, Input::Call(ticket, call));
        }
        ticket
    }

    /// Takes a call's result, which is `None` if its node has refused it or has stopped.
    pub(crate) fn poll_call(&mut self, ticket: u64) -> Poll<Option<Completion>> {
        match self.calls.get(&ticket) {
            Some((_, None)) => Poll::Pending,
            _ => Poll::Ready(self.calls.remove(&ticket).and_then(|(_, result)| result)),
        }
    }

    /// Returns the routing table of a running node.
    pub(crate) fn routing_of(&self, node: NodeId) -> Option<&RoutingTable> {
        Some(&self.node(node)?.host.published.routing)
    }

    /// Sets `notify-keyspace-events` in the configuration of all nodes.
    pub(crate) fn set_event_flags(&mut self, flags: EventFlags) {
        // Cluster version 6 has it from the nodes' own notes.
        self.nodes.values_mut().for_each(|node| node.events.flags = flags);
        self.configure(Setting::NotifyKeyspaceEvents, flags.bits().into());
    }

    /// Sets a cluster-wide setting in the configuration of all nodes.
    pub(crate) fn configure(&mut self, setting: Setting, value: u64) {
        self.setting_files.insert(setting, value);
        for id in self.running() {
            self.input(id, Input::SettingFiles(self.setting_files.clone()));
        }
    }

    pub(crate) fn has_maxmemory(&self) -> bool {
        self.setting_files.contains_key(&Setting::MaxMemory)
    }

    /// Returns whether a fault since `since` gives a node a reason to disconnect its subscribers.
    pub(crate) fn is_disturbed_since(&self, node: NodeId, since: Instant) -> bool {
        self.nodes[&node].disturbed_at >= Some(since)
            || self
                .nodes
                .values()
                .any(|it| it.paused_until.max(it.clogged_until).max(it.clients_cut_until) > since)
            || self.node(node).is_none_or(|it| it.shutdown != ShutdownPhase::Running)
    }

    /// Returns whether any node has crashed since `since`.
    pub(crate) fn has_crash_since(&self, since: Instant) -> bool {
        self.last_crash >= Some(since)
    }

    /// Returns the time within which a node notices lost messages: gossip reveals the last ones.
    ///
    /// It first waits for a peer's silence to last `LIVENESS_TIMEOUT`, if that peer was removed or has
    /// another disk. Gossip that waits for the retransmission of a fragment takes less.
    pub(crate) fn gap_detection_time(&self) -> Duration {
        const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);
        2 * self.config.group.info_interval + LIVENESS_TIMEOUT
    }

    /// Records that a snapshot has skipped entries at `id`, which loses events only in a store that has
    /// started on 0.6.0. There, nodes without a replica get the events of an entry from its proposer,
    /// so they see a gap too if `id` has led the group.
    pub(super) fn record_skip(&mut self, group: GroupId, id: NodeId) {
        if self.config.newest >= ClusterVersion::SEVENTH {
            return;
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.skipped_at = Some(self.now);
        if node.led_groups.remove(&group) {
            for other in self.node_ids() {
                if !self.has_replica(group, other) {
                    self.nodes.entry(other).and_modify(|node| node.disturbed_at = Some(self.now));
                }
            }
        }
    }

    /// Returns whether a snapshot may have skipped a node's events since `since`.
    pub(crate) fn has_skipped_since(&self, node: NodeId, since: Instant) -> bool {
        self.nodes[&node].skipped_at >= Some(since)
    }
}
