//! Gossip of the newest configuration, group leaders and node liveness.
//!
//! Each node sends a summary of its state at every info interval, and immediately after a change. A
//! peer that is ahead responds with what is missing ([`crate::peer`]). A node without a controller
//! replica thus learns a configuration from any peer, and a node without a replica of a group still
//! knows its leader. Gossip is only a routing hint; no decision relies on it.
//!
//! Invariants
//! - The configuration with the higher epoch wins, and so does the leader with the higher term.
//!   Within a term, its later announcement does. Reordered, delayed and duplicated gossip is
//!   therefore harmless.
//! - `routing_version` increases whenever anything in the routing table changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kontiki_raft::StorageSpace;
use kontiki_routing::{FIRST_GROUP, GroupPlacement, Target};
use kontiki_shard::Configuration;
use kontiki_types::{Epoch, GroupId, Incarnation, Instant, LogTime, NodeId, Term};

use crate::membership::Roster;
use crate::ownership::CONTROLLER;
use crate::peer::{BootId, EventSetting, Frames, Gossip, Leaderships, LedGroup, LimitSetting};
use crate::replicas::Replicas;

/// Minimum interval between identical requests to a peer.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// How long a peer's reported log time stays valid.
const LOG_TIME_LIFETIME: Duration = Duration::from_secs(5);

/// Maximum number of groups per message. Even with 32 voters each, the message is far smaller than
/// a frame.
const GROUPS_PER_MESSAGE_MAX: usize = 256;

/// A group's leadership, as announced by the leader itself.
#[derive(Debug, PartialEq, Eq)]
struct GossipedLeader {
    term: Term,
    leader: NodeId,
    voters: Vec<NodeId>,
}

/// The state that a peer has gossiped.
#[derive(Debug, Default)]
struct PeerGossip {
    boot_id: BootId,
    epoch: Option<Epoch>,
    /// Sequence number of the last known change to the peer's leaderships.
    last_change: u64,
    /// Time of the last request for missing changes.
    requested_at: Option<Instant>,
    /// The peer's epoch and change count at that request.
    requested: (Option<Epoch>, u64),
    /// The highest log time among the groups that the peer leads, and when it was received.
    log_time: (LogTime, Instant),
    space: StorageSpace,
}

impl PeerGossip {
    /// Forgets everything about an earlier boot of the peer.
    fn set_boot_id(&mut self, boot_id: BootId) {
        if self.boot_id != boot_id {
            *self = Self { boot_id, ..Self::default() };
        }
    }
}

/// Local changes that are due to be broadcast.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unannounced {
    /// The last leadership change that was broadcast before.
    pub(crate) after: u64,
    /// Whether there is a new configuration.
    pub(crate) has_new_epoch: bool,
}

/// Incoming and outgoing gossip state.
#[derive(Debug, Default)]
pub(crate) struct GossipState {
    /// The newest known configuration; `None` in a single-group store.
    configuration: Option<Arc<Configuration>>,
    /// The newest known roster.
    roster: Arc<Roster>,
    remote_leaders: BTreeMap<GroupId, GossipedLeader>,
    peers: BTreeMap<NodeId, PeerGossip>,
    /// The locally led groups, each with the sequence number of its last change and its
    /// announcement.
    led: BTreeMap<GroupId, (u64, LedGroup)>,
    /// Sequence number of the last change to `led`.
    last_change: u64,
    /// The last change that was broadcast.
    last_broadcast: u64,
    /// Whether there is a new configuration to announce.
    has_new_epoch: bool,
    /// The highest log time of any group, and when it was observed.
    latest_log_time: (LogTime, Instant),
    /// The highest log time among locally led groups, and when it was computed.
    led_log_time: (LogTime, Instant),
    /// Free space on the local disk.
    local_space: StorageSpace,
    /// The peers that were alive at the last gossip interval.
    alive: Vec<NodeId>,
    routing_version: u64,
}

// The configuration, and routing by it.
impl GossipState {
    /// Returns the newest known configuration.
    pub(crate) fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_deref()
    }

    /// Returns a shared handle to the newest known configuration.
    pub(crate) fn shared_configuration(&self) -> Option<Arc<Configuration>> {
        self.configuration.clone()
    }

    /// Returns the epoch of the newest known configuration.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.configuration().map(Configuration::epoch)
    }

    /// Installs a configuration if it is newer than the known one. Returns whether it was.
    pub(crate) fn adopt_configuration(&mut self, configuration: Arc<Configuration>) -> bool {
        let is_newer = self.epoch().is_none_or(|known| known < configuration.epoch());
        if is_newer {
            // A departed group's voters must not count as hosts, nor its term against a successor.
            let before = self.configuration.replace(Arc::clone(&configuration));
            let had_group = |id| before.as_ref().is_some_and(|it| it.group(id).is_some());
            self.remote_leaders
                .retain(|id, _| configuration.group(*id).is_some() || !had_group(*id));
            self.routing_changed();
        }
        is_newer
    }

    /// Includes the configuration's epoch in the next broadcast of changes.
    pub(crate) fn announce_epoch(&mut self) {
        self.has_new_epoch = true;
    }

    /// Returns the group for a target, or `None` if the slot is unowned.
    pub(crate) fn owner(&self, target: Target) -> Option<GroupId> {
        match (target, self.configuration()) {
            (Target::Group(group) | Target::Replica(group), _) => Some(group),
            (Target::Slot(_), None) => Some(FIRST_GROUP),
            (Target::Slot(slot), Some(configuration)) => configuration.owner(slot),
        }
    }

    /// Returns whether any node may have a replica of the group.
    pub(crate) fn is_known_group(&self, group: GroupId) -> bool {
        let lists_group =
            |known: &Configuration| group == CONTROLLER || known.group(group).is_some();
        self.remote_leaders.contains_key(&group)
            || self.configuration().map_or(group == FIRST_GROUP, lists_group)
    }

    /// Returns whether this incarnation of a node was removed from the cluster.
    pub(crate) fn is_removed(&self, node: NodeId, incarnation: Incarnation) -> bool {
        // A store that predates the roster has earlier removals in its configuration.
        self.roster.is_removed(node, incarnation)
            || self.configuration().is_some_and(|known| known.is_removed(node, incarnation))
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    pub(crate) fn set_roster(&mut self, roster: Arc<Roster>) {
        debug_assert!(
            roster.version >= self.roster.version,
            "the roster falls back to version {}",
            roster.version
        );
        self.roster = roster;
        self.routing_changed();
    }

    pub(crate) fn routing_version(&self) -> u64 {
        self.routing_version
    }

    /// Marks the routing table as changed.
    pub(crate) fn routing_changed(&mut self) {
        self.routing_version += 1;
    }
}

// Leaderships.
impl GossipState {
    /// Returns the number of groups that this node leads, including the controller.
    pub(crate) fn led_count(&self) -> usize {
        self.led.len()
    }

    /// Returns whether this node leads any data group.
    pub(crate) fn leads_data_group(&self) -> bool {
        self.led.keys().any(|&group| group != CONTROLLER)
    }

    /// Records that this node leads a group. Another term or set of voters counts as a change.
    pub(crate) fn add_leadership(&mut self, led: LedGroup) {
        if self.led.get(&led.group).is_none_or(|(_, announced)| *announced != led) {
            self.last_change += 1;
            self.led.insert(led.group, (self.last_change, led));
        }
    }

    pub(crate) fn remove_leadership(&mut self, group: GroupId) {
        self.led.remove(&group);
    }

    /// Sends a peer the local leadership changes after sequence number `after`, if there are any.
    pub(crate) fn send_leaderships(
        &self,
        to: NodeId,
        after: u64,
        boot_id: BootId,
        frames: &mut Frames,
    ) {
        if after >= self.last_change {
            return;
        }
        let mut changed: Vec<&(u64, LedGroup)> =
            self.led.values().filter(|(change, _)| *change > after).collect();
        changed.sort_unstable_by_key(|(change, _)| *change);
        let mut from = after;
        for chunk in changed.chunks(GROUPS_PER_MESSAGE_MAX) {
            let end = chunk.last().map_or(from, |(change, _)| *change);
            let groups = chunk.iter().map(|(_, group)| group.clone()).collect();
            frames.to(to).leaderships(&Leaderships { boot_id, from, to: end, groups });
            from = end;
        }
        if from < self.last_change {
            // The remaining changes concern groups that are no longer led here.
            let led = Leaderships { boot_id, from, to: self.last_change, groups: Vec::new() };
            frames.to(to).leaderships(&led);
        }
    }

    /// Records a peer's announcement of the groups that it leads. Returns the groups whose leader
    /// or voters have changed.
    pub(crate) fn record_leaderships(
        &mut self,
        from: NodeId,
        led: Leaderships,
    ) -> BTreeSet<GroupId> {
        let peer = self.peers.entry(from).or_default();
        peer.set_boot_id(led.boot_id);
        if led.to < peer.last_change {
            // It was overtaken. Voters change within a term, and the peer would not repeat the newer ones.
            return BTreeSet::new();
        }
        if led.from <= peer.last_change {
            peer.last_change = led.to;
        }
        let mut changed = BTreeSet::new();
        for LedGroup { group, term, voters } in led.groups {
            let known = self.remote_leaders.get(&group);
            let announced = GossipedLeader { term, leader: from, voters };
            if known.is_none_or(|known| known.term <= term && *known != announced) {
                self.remote_leaders.insert(group, announced);
                self.routing_changed();
                changed.insert(group);
            }
        }
        changed
    }

    /// Returns the gossiped leader and voters of a group, for routing without a local replica.
    pub(crate) fn remote_leader(&self, group: GroupId) -> Option<(NodeId, &[NodeId])> {
        self.remote_leaders.get(&group).map(|known| (known.leader, &known.voters[..]))
    }

    /// Returns the gossiped voters of groups led by other nodes.
    pub(crate) fn remote_voters(&self) -> impl Iterator<Item = NodeId> {
        self.remote_leaders.values().flat_map(|known| known.voters.iter().copied())
    }

    /// Returns the leader and voters of every group, from gossip and the local replicas.
    pub(crate) fn group_locations(&self, replicas: &Replicas) -> BTreeMap<GroupId, GroupPlacement> {
        let mut groups = BTreeMap::new();
        for (&id, known) in &self.remote_leaders {
            groups.insert(
                id,
                GroupPlacement { leader: Some(known.leader), nodes: known.voters.clone() },
            );
        }
        for (id, group) in replicas.iter() {
            // Prefer gossip from a later term: a replica that was removed sees no more elections.
            if self.remote_leaders.get(&id).is_none_or(|known| known.term <= group.term()) {
                groups.insert(id, group.placement());
            }
        }
        groups
    }
}

// The exchange of summaries.
impl GossipState {
    /// Builds the summary for a peer. The fields for pub/sub, `maxmemory` and key counts are left
    /// empty.
    pub(crate) fn summary(&self, to: NodeId, boot_id: BootId, now: Instant) -> Gossip {
        let peer = self.peers.get(&to);
        Gossip {
            boot_id,
            epoch: self.epoch(),
            led: self.last_change,
            log_time: extrapolate(self.led_log_time, now),
            your_boot_id: peer.map(|peer| peer.boot_id).unwrap_or_default(),
            your_led: peer.map_or(0, |peer| peer.last_change),
            space: self.local_space,
            publish_count: 0,
            publish_count_before_restart: None,
            events: EventSetting::default(),
            limit: LimitSetting::default(),
            keys: None,
        }
    }

    /// Records a peer's summary. Returns whether this node is behind the peer, and should request
    /// the missing changes.
    pub(crate) fn record_summary(&mut self, from: NodeId, summary: &Gossip, now: Instant) -> bool {
        if self.latest_log_time(now) < summary.log_time {
            self.latest_log_time = (summary.log_time, now);
        }
        let local_epoch = self.epoch();
        let peer = self.peers.entry(from).or_default();
        peer.set_boot_id(summary.boot_id);
        peer.epoch = summary.epoch;
        peer.log_time = (summary.log_time, now);
        peer.space = summary.space;
        let is_behind = peer.last_change < summary.led || local_epoch < summary.epoch;
        // A request for something new bypasses the rate limit.
        let wanted = (summary.epoch, summary.led);
        if is_behind && peer.requested != wanted {
            (peer.requested, peer.requested_at) = (wanted, None);
        }
        is_behind
    }

    /// Sends a peer the configuration and the leadership changes that its summary lacks.
    pub(crate) fn send_missing(
        &self,
        to: NodeId,
        summary: &Gossip,
        boot_id: BootId,
        frames: &mut Frames,
    ) {
        if self.epoch() > summary.epoch
            && let Some(configuration) = self.configuration()
        {
            frames.to(to).configuration(configuration);
        }
        let known = if summary.your_boot_id == boot_id { summary.your_led } else { 0 };
        self.send_leaderships(to, known, boot_id, frames);
    }

    /// Rate-limits requests for missing changes. Returns whether one may be sent to `peer` now.
    pub(crate) fn try_request(&mut self, peer: NodeId, now: Instant) -> bool {
        let peer = self.peers.entry(peer).or_default();
        let is_allowed = peer.requested_at.is_none_or(|at| at + REQUEST_INTERVAL <= now);
        if is_allowed {
            peer.requested_at = Some(now);
        }
        is_allowed
    }

    /// Returns the changes since the last call, if there are any.
    pub(crate) fn take_unannounced(&mut self) -> Option<Unannounced> {
        let after = std::mem::replace(&mut self.last_broadcast, self.last_change);
        let has_new_epoch = std::mem::take(&mut self.has_new_epoch);
        (after != self.last_change || has_new_epoch).then_some(Unannounced { after, has_new_epoch })
    }

    /// Returns whether a peer's last summary had an older configuration.
    pub(crate) fn has_older_epoch(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).and_then(|peer| peer.epoch) < self.epoch()
    }

    /// Returns the highest known log time of any group, extrapolated to `now`.
    pub(crate) fn latest_log_time(&self, now: Instant) -> LogTime {
        extrapolate(self.latest_log_time, now)
    }

    /// Recomputes the highest log times from scratch, so that an estimate inflated by a fast clock
    /// does not persist.
    pub(crate) fn refresh_log_times(&mut self, replicas: &Replicas, now: Instant) {
        let local = replicas.values().map(|group| group.log_time(now));
        let is_fresh = |peer: &&PeerGossip| now.since(peer.log_time.1) < LOG_TIME_LIFETIME;
        let remote =
            self.peers.values().filter(is_fresh).map(|peer| extrapolate(peer.log_time, now));
        self.latest_log_time = (local.chain(remote).max().unwrap_or_default(), now);
        let led = replicas.led().map(|(_, group)| group.log_time(now));
        self.led_log_time = (led.max().unwrap_or_default(), now);
    }

    pub(crate) fn local_space(&self) -> StorageSpace {
        self.local_space
    }

    /// Sets the local disk's free space. Returns whether it has changed.
    pub(crate) fn set_local_space(&mut self, space: StorageSpace) -> bool {
        std::mem::replace(&mut self.local_space, space) != space
    }

    /// Returns the disk space that a peer has reported.
    pub(crate) fn peer_space(&self, peer: NodeId) -> StorageSpace {
        self.peers.get(&peer).map(|peer| peer.space).unwrap_or_default()
    }

    /// Records which peers are alive. Returns whether that has changed.
    pub(crate) fn set_alive(&mut self, alive: &[NodeId]) -> bool {
        let has_changed = self.alive != alive;
        if has_changed {
            self.alive = alive.to_vec();
            self.routing_changed();
        }
        has_changed
    }
}

/// Extrapolates a log time from when it was observed to `now`. Zero stays zero.
fn extrapolate((time, observed_at): (LogTime, Instant), now: Instant) -> LogTime {
    if time == LogTime(0) {
        return time;
    }
    let elapsed = u64::try_from(now.since(observed_at).as_millis()).unwrap_or(u64::MAX);
    LogTime(time.0.saturating_add(elapsed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the time of the last refresh, a restarted node kept keys alive that other groups had
    /// expired.
    #[test]
    fn restarted_node_learns_the_current_log_time() {
        let led_log_time = (LogTime(5_000), Instant(0));
        let leader = GossipState { led_log_time, ..GossipState::default() };
        let now = Instant(0) + Duration::from_millis(400);
        let summary = leader.summary(NodeId(2), BootId::default(), now);
        let mut restarted = GossipState::default();
        restarted.record_summary(NodeId(1), &summary, now);
        assert_eq!(restarted.latest_log_time(now), LogTime(5_400));
    }

    #[test]
    fn late_announcement_does_not_bring_back_earlier_voters() {
        let announcement = |to, voters: &[u64]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            let groups = vec![LedGroup { group: FIRST_GROUP, term: Term(4), voters }];
            Leaderships { boot_id: BootId::default(), from: 0, to, groups }
        };
        let mut gossip = GossipState::default();
        gossip.record_leaderships(NodeId(1), announcement(2, &[1, 2]));
        assert!(gossip.record_leaderships(NodeId(1), announcement(1, &[1, 2, 3])).is_empty());
        assert!(gossip.remote_voters().eq([NodeId(1), NodeId(2)]));
    }
}
