//! The measurements that nodes exchange.

use std::collections::BTreeMap;

use kontiki_types::codec::fields;
use kontiki_types::{Incarnation, NodeId};

use super::sync_latency::SyncLatency;

/// The rounds after its start in which a node may still be connecting to its peers.
const CONNECTING_ROUNDS: u64 = 12;

/// A node's measurements of itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthReport {
    pub(crate) node: NodeId,
    pub(crate) boot: (Incarnation, u32),
    /// The report's number in this boot, from 1.
    pub(crate) round: u64,
    pub(crate) sync: SyncLatency,
    /// The longest recent pause of its process. Only operators use it.
    pub(crate) pause_micros: u64,
    pub(crate) is_full: bool,
    /// Whether the node has judged itself sick. All peers then apply the thresholds for recovery.
    pub(crate) is_sick: bool,
    /// The peers that it receives from, each with the round-trip time in microseconds, if known.
    pub(crate) senders: BTreeMap<NodeId, Option<u64>>,
}

impl HealthReport {
    /// Returns whether the link between two nodes is presumed to work in both directions.
    pub(crate) fn reaches(&self, other: &Self) -> bool {
        self.node == other.node
            || self.round.min(other.round) < CONNECTING_ROUNDS
            || self.senders.contains_key(&other.node) && other.senders.contains_key(&self.node)
    }
}

/// The current reports, by node.
pub(crate) type Reports<'a> = BTreeMap<NodeId, &'a HealthReport>;

/// A round's message to one peer.
#[derive(Debug)]
pub(crate) struct HealthMessage {
    /// The sender's clock.
    pub(crate) sent_at: u64,
    /// The recipient's last `sent_at`, plus the time since its arrival.
    pub(crate) echo: Option<u64>,
    /// The sender's report, and those that the recipient does not receive directly.
    pub(crate) reports: Vec<HealthReport>,
}

fields!(HealthReport { node, boot, round, sync, pause_micros, is_full, is_sick, senders });
fields!(HealthMessage { sent_at, echo, reports });
