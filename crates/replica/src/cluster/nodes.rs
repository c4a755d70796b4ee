//! The known nodes, with their addresses, liveness and wall clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{ClusterVersion, CollectBTree, Instant, LogTime, NodeId};

use crate::clock::WallClocks;
use crate::peer::{BootId, Frames};
use crate::silence;

/// The result of merging a peer's info.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InfoUpdate {
    /// The info is already known, or stale.
    Ignored,
    /// The peer is new, or its info has changed within a boot.
    Changed,
    /// The peer has a different boot id than before.
    Restarted,
}

/// This node and its peers.
#[derive(Debug)]
pub(crate) struct Nodes {
    me: NodeInfo,
    peers: BTreeMap<NodeId, NodeInfo>,
    clocks: WallClocks,
    /// Time of the next broadcast of all infos.
    announce_at: Instant,
}

impl Nodes {
    pub(crate) fn new(me: NodeInfo, peers: impl IntoIterator<Item = NodeInfo>) -> Self {
        let peers = peers.into_iter().filter(|peer| peer.id != me.id);
        let peers = peers.map(|peer| (peer.id, peer)).collect_btree();
        Self { me, peers, clocks: WallClocks::default(), announce_at: Instant(0) }
    }

    pub(crate) fn me(&self) -> &NodeInfo {
        &self.me
    }

    /// Returns this node's id.
    pub(crate) fn id(&self) -> NodeId {
        self.me.id
    }

    /// Returns this node's boot id.
    pub(crate) fn boot_id(&self) -> BootId {
        BootId { incarnation: self.me.incarnation, boot: self.me.boot }
    }

    /// Returns the info of this node or a peer.
    pub(crate) fn get(&self, id: NodeId) -> Option<&NodeInfo> {
        if id == self.me.id { Some(&self.me) } else { self.peer(id) }
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&NodeInfo> {
        self.peers.get(&id)
    }

    pub(crate) fn peers(&self) -> impl ExactSizeIterator<Item = &NodeInfo> {
        self.peers.values()
    }

    pub(crate) fn peer_ids(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// Returns whether a peer's data directory is known to be too old to be served.
    #[inline]
    pub(crate) fn is_outdated(&self, peer: NodeId) -> bool {
        self.peer(peer).is_some_and(|info| info.cluster_version < ClusterVersion::OLDEST_SERVED)
    }

    pub(crate) fn clocks(&self) -> &WallClocks {
        &self.clocks
    }

    /// Returns the time since the last frame from `peer`, which is unbounded if there was none.
    pub(crate) fn silence(&self, peer: NodeId, now: Instant) -> Duration {
        self.clocks.last_contact(peer).map_or(Duration::MAX, |at| now.since(at))
    }

    pub(crate) fn is_alive(&self, peer: NodeId, now: Instant) -> bool {
        self.silence(peer, now) < silence::DOWN
    }

    /// Records a frame from `peer` with its wall clock. Returns whether the peer was alive before.
    pub(crate) fn record_contact(&mut self, peer: NodeId, wall: LogTime, now: Instant) -> bool {
        self.clocks.record_sample(now, peer, wall).is_some_and(|at| now.since(at) < silence::DOWN)
    }

    /// Records a local group's voters. If any is remote, wall clocks must be sampled.
    pub(crate) fn record_voters(&mut self, voters: &[NodeId]) {
        if voters.iter().any(|&voter| voter != self.me.id) {
            self.clocks.expect_remote_voters();
        }
    }

    /// Merges a peer's info, which arrived from `from`. Fields that an older release omits are
    /// filled in from the known info.
    pub(crate) fn merge(&mut self, from: NodeId, info: &mut NodeInfo) -> InfoUpdate {
        let mut update = InfoUpdate::Changed;
        if let Some(known) = self.peers.get(&info.id) {
            info.restore_omitted(known);
            // Within an incarnation, the later boot wins. A different incarnation is accepted only
            // from the node itself, since other peers may still gossip the old one.
            let is_newer = if known.incarnation == info.incarnation {
                let is_older = (info.boot, info.readiness) < (known.boot, known.readiness);
                *known != *info && !is_older
            } else {
                from == info.id
            };
            if !is_newer {
                return InfoUpdate::Ignored;
            }
            if (known.incarnation, known.boot) != (info.incarnation, info.boot) {
                update = InfoUpdate::Restarted;
            }
        }
        self.peers.insert(info.id, info.clone());
        update
    }

    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Sets this node's readiness, to be announced at the next tick.
    pub(crate) fn set_readiness(&mut self, readiness: Readiness, now: Instant) {
        debug_assert!(readiness >= self.me.readiness, "the node falls back to {readiness:?}");
        self.me.readiness = readiness;
        self.announce_at = now;
    }

    /// Sets the cluster version of this node's data directory, to be announced at the next tick.
    pub(crate) fn set_cluster_version(&mut self, version: ClusterVersion, now: Instant) {
        assert!(
            version >= self.me.cluster_version,
            "the data directory falls back to cluster version {version}"
        );
        self.me.cluster_version = version;
        self.announce_at = now;
    }

    /// Sends this node's info to a peer that was outdated, and may think the same of this node. It is
    /// repeated soon, in case the connection is not up yet.
    pub(crate) fn introduce_to(&mut self, peer: NodeId, now: Instant, frames: &mut Frames) {
        frames.to(peer).info(&self.me);
        self.announce_at = self.announce_at.min(now + silence::DOWN);
    }

    /// Returns when [`Nodes::announce_if_due`] next has work to do.
    pub(crate) fn deadline(&self) -> Instant {
        self.announce_at
    }

    /// Sends all infos to all peers, once per `interval`. Returns whether it did.
    pub(crate) fn announce_if_due(
        &mut self,
        now: Instant,
        interval: Duration,
        frames: &mut Frames,
    ) -> bool {
        if self.announce_at > now {
            return false;
        }
        self.announce_at = now + interval;
        for peer in self.peer_ids() {
            frames.to(peer).info(&self.me);
            // Relay the other nodes' addresses too, so that they spread transitively.
            for info in self.peers().filter(|info| info.id != peer) {
                frames.to(peer).info(info);
            }
        }
        true
    }
}
