//! The sending side of the change feeds.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::TxnId;
use kontiki_kv::ChangedKeys;
use kontiki_shard::GroupRef;
use kontiki_types::{CollectBTree, GroupId, Index, Instant, NodeId};

use super::FEED_TIMEOUT;
use crate::peer::{ChangeReport, FeedMessage, Frames};

/// The most bytes of keys in a report. Beyond it, all keys count as changed.
const REPORT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
struct Subscription {
    groups: BTreeSet<GroupId>,
    expires_at: Instant,
}

/// The peers' subscriptions to the local replicas.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    subscriptions: BTreeMap<NodeId, Subscription>,
    /// For each group, the latest range of entries that is known to have changed no key. The next
    /// report includes it, so entries without changes need no report of their own.
    unchanged: BTreeMap<GroupRef, (Index, Index)>,
}

impl Publisher {
    pub(crate) fn has_subscribers(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// Starts or renews a peer's subscription.
    pub(crate) fn subscribe(&mut self, peer: NodeId, groups: &[GroupId], now: Instant) {
        let (groups, expires_at) = (groups.iter().copied().collect_btree(), now + FEED_TIMEOUT);
        self.subscriptions.insert(peer, Subscription { groups, expires_at });
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.subscriptions.retain(|_, subscription| subscription.expires_at > now);
        if self.subscriptions.is_empty() {
            self.unchanged.clear();
        }
    }

    /// Sends a subscriber a report without keys, which shows how far a replica has applied its log.
    pub(crate) fn heartbeat(
        &mut self,
        peer: NodeId,
        group: GroupRef,
        applied: Index,
        frames: &mut Frames,
    ) {
        if !self.subscriptions.contains_key(&peer) {
            return;
        }
        let range = self.unchanged.entry(group).or_default();
        if range.1 < applied {
            // A snapshot, or entries whose keys were not collected.
            *range = (applied, applied);
        }
        let (after, upto) = *range;
        let report =
            ChangeReport { group: group.id, after, upto, keys: Some(Vec::new()), txn: None };
        frames.to(peer).feed(&FeedMessage::Report(group.joined, report));
    }

    /// Reports the changes of the entries after `after`, up to `upto`, to the group's subscribers.
    pub(crate) fn publish(
        &mut self,
        group: GroupRef,
        mut after: Index,
        upto: Index,
        txn: Option<TxnId>,
        changed: ChangedKeys,
        frames: &mut Frames,
    ) {
        let range = self.unchanged.entry(group).or_default();
        if range.1 == after {
            after = range.0;
        }
        if changed.is_empty() {
            *range = (after, upto);
            return;
        }
        *range = (upto, upto);
        let fits = changed.keys.iter().map(|(_, key)| key.len()).sum::<usize>() <= REPORT_BYTES_MAX;
        let (keys, txn) = ((!changed.all && fits).then_some(changed.keys), txn.filter(|_| fits));
        let report = ChangeReport { group: group.id, after, upto, keys, txn };
        for (&peer, subscription) in &self.subscriptions {
            if subscription.groups.contains(&group.id) {
                frames.to(peer).feed(&FeedMessage::Report(group.joined, report.clone()));
            }
        }
    }
}
