//! The receiving side of the change feeds.
//!
//! Invariant: while a group's feed is live, every change since it became live has been output, or
//! will be unless the caches are emptied. They are emptied whenever the set of live feeds changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_commands::TxnId;
use kontiki_kv::ChangedKeys;
use kontiki_types::{CollectBTree, GroupId, Index, Instant};

use super::{FEED_TIMEOUT, RENEWAL_INTERVAL};
use crate::peer::ChangeReport;

/// How long the subscription outlasts the last tracking client. It covers a connection that waits
/// for the feeds before it starts tracking.
const LINGER: Duration = Duration::from_secs(10);

/// The interval between the outputs of [`FeedOutput::is_incomplete`].
const INCOMPLETE_INTERVAL: Duration = Duration::from_secs(1);

/// The actions that the change feeds leave to the driver.
#[derive(Debug, Default)]
pub struct FeedOutput {
    /// The keys to invalidate, each batch with the transaction that alone has changed them, if any.
    pub changes: Vec<(Option<TxnId>, ChangedKeys)>,
    /// The groups with a live feed, if they have changed. The driver must adopt the set, and then
    /// invalidate all keys.
    pub live: Option<BTreeSet<GroupId>>,
    /// Whether a group has had no live feed for another second. The driver must then empty the
    /// caches of `BCAST` clients, since it does not know which keys they read.
    pub is_incomplete: bool,
}

#[derive(Debug)]
struct LiveFeed {
    /// The generation of the group.
    generation: u64,
    /// The last entry whose changes have been output.
    received: Index,
    expires_at: Instant,
}

/// A gateway's subscription.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    wanted_until: Instant,
    /// The next renewal, or `None` without a subscription.
    renew_at: Option<Instant>,
    groups: BTreeSet<GroupId>,
    live: BTreeMap<GroupId, LiveFeed>,
    /// The last time at which all feeds were live, or their absence was output.
    complete_at: Instant,
    output: FeedOutput,
}

impl Subscriber {
    /// Starts or prolongs the subscription.
    pub(crate) fn want(&mut self, now: Instant) {
        self.wanted_until = now + LINGER;
        if self.renew_at.is_none() {
            (self.renew_at, self.complete_at) = (Some(now), now);
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.renew_at.unwrap_or(Instant::MAX)
    }

    pub(crate) fn is_live(&self, group: GroupId) -> bool {
        self.live.contains_key(&group)
    }

    /// Returns whether there is a subscription, but not to this group.
    pub(crate) fn omits(&self, group: GroupId) -> bool {
        self.renew_at.is_some() && !self.groups.contains(&group)
    }

    fn live_groups(&self) -> impl Iterator<Item = GroupId> {
        self.live.keys().copied()
    }

    /// Renews the subscription for the groups that the node does not serve, and ends the feeds that
    /// are silent. Returns the groups to request from all peers.
    pub(crate) fn renew(&mut self, unserved: BTreeSet<GroupId>, now: Instant) -> Vec<GroupId> {
        let is_wanted = now < self.wanted_until;
        self.renew_at = is_wanted.then(|| now + RENEWAL_INTERVAL);
        self.groups = if is_wanted { unserved } else { BTreeSet::new() };
        let before = self.live.len();
        self.live.retain(|group, feed| self.groups.contains(group) && feed.expires_at > now);
        if self.live.len() < before {
            self.output.live = Some(self.live_groups().collect_btree());
        }
        let is_complete = self.live.len() == self.groups.len();
        if is_complete || now.since(self.complete_at) >= INCOMPLETE_INTERVAL {
            self.output.is_incomplete |= !is_complete;
            self.complete_at = now;
        }
        self.groups.iter().copied().collect()
    }

    pub(crate) fn on_report(&mut self, generation: u64, report: ChangeReport, now: Instant) {
        let ChangeReport { group, after, upto, keys, txn } = report;
        let expires_at = now + FEED_TIMEOUT;
        // The indexes of another generation belong to another log.
        let Some(feed) = self.live.get_mut(&group).filter(|it| generation <= it.generation) else {
            if self.groups.contains(&group) {
                self.live.insert(group, LiveFeed { generation, received: upto, expires_at });
                self.output.live = Some(self.live_groups().collect_btree());
            }
            return;
        };
        if generation < feed.generation {
            return;
        }
        feed.expires_at = expires_at;
        if upto <= feed.received {
            return;
        }
        let has_gap = after > std::mem::replace(&mut feed.received, upto);
        let changed = match keys.filter(|_| !has_gap) {
            Some(keys) => ChangedKeys { all: false, keys },
            None => ChangedKeys { all: true, keys: Vec::new() },
        };
        if !changed.is_empty() {
            self.output.changes.push((txn.filter(|_| !has_gap), changed));
        }
    }

    /// Returns the actions that the last call has left, if any.
    pub(crate) fn take_output(&mut self) -> Option<FeedOutput> {
        let FeedOutput { changes, live, is_incomplete } = &self.output;
        (!changes.is_empty() || live.is_some() || *is_incomplete)
            .then(|| std::mem::take(&mut self.output))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_report_invalidates_all_its_keys() {
        let (group, now, mut subscriber) = (GroupId(1), Instant(0), Subscriber::default());
        subscriber.want(now);
        subscriber.renew([group].into(), now);
        let mut invalidated_by = |after, upto, keys: &[&'static str]| {
            let keys = Some(keys.iter().map(|&key| (None, key.into())).collect());
            let (after, upto) = (Index(after), Index(upto));
            subscriber.on_report(0, ChangeReport { group, after, upto, keys, txn: None }, now);
            let changes = subscriber.take_output().unwrap_or_default().changes.into_iter();
            changes.flat_map(|(_, changed)| changed.keys).map(|(_, key)| key).collect::<Vec<_>>()
        };
        invalidated_by(10, 10, &[]);
        assert_eq!(invalidated_by(10, 11, &["a"]), ["a"]);
        assert_eq!(invalidated_by(10, 11, &["a"]), [""; 0]);
        // Entry 12 may have changed `a` again.
        assert_eq!(invalidated_by(10, 12, &["a"]), ["a"]);
    }
}
