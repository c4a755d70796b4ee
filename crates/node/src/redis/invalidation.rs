//! Invalidation messages for client-side caching (`CLIENT TRACKING`).
//!
//! A node sends invalidations for the entries that it applies, and for the changes that other
//! groups' replicas report to it. A key whose group it observes in neither way is invalidated as soon
//! as it is read. If changes may have been missed, all keys are invalidated.

use kontiki_kv::{ChangedKeys, EventFlags, TxnId};
use kontiki_replica::{FeedOutput, Invalidations};
use kontiki_types::{ClientId, GroupId};

use crate::shared::ClientServices;

impl ClientServices {
    /// Delivers invalidations to clients, also to `REDIRECT` targets on other nodes.
    pub(crate) fn send_invalidations(&self, mut invalidations: Invalidations) {
        if !invalidations.is_empty() {
            self.update_view(|view| view.relay(&mut invalidations));
            self.local.registry.deliver_messages(invalidations, self.pubsub.limits().subscribers());
        }
    }

    /// Returns whether this node learns of a group's changes.
    pub(crate) fn observes_group(&self, group: GroupId) -> bool {
        self.local.has_replica(group) || self.pubsub.fed_groups().contains(&group)
    }

    /// Delivers the invalidations of the groups that this node does not serve.
    pub(crate) fn on_feed_output(&self, output: FeedOutput) {
        for (txn, changed) in output.changes {
            self.invalidate_keys(txn, changed);
        }
        if let Some(live) = output.live {
            *self.pubsub.fed_groups() = live;
            self.invalidate_all();
        } else if output.is_incomplete {
            let invalidations = self.pubsub.tracking().invalidate_broadcast_clients();
            self.send_invalidations(invalidations);
        }
    }

    /// Invalidates the keys modified by applied entries, or by the transaction `txn` alone.
    pub(crate) fn invalidate_keys(&self, txn: Option<TxnId>, touched: ChangedKeys) {
        if let Some(txn) = txn.filter(|_| touched.all) {
            let invalidations = self.pubsub.tracking().invalidate_flushed(txn);
            self.send_invalidations(invalidations);
        } else if !touched.is_empty() {
            let connection = |id: ClientId| {
                let is_local = id == self.local.client_id(id.connection);
                is_local.then_some(id.connection)
            };
            let invalidations = self.pubsub.tracking().invalidate_changed(touched, connection);
            self.send_invalidations(invalidations);
        }
    }

    /// Invalidates all keys, because changes may have been missed.
    pub(crate) fn invalidate_all(&self) {
        let invalidations = self.pubsub.tracking().invalidate_all();
        self.send_invalidations(invalidations);
    }

    /// Handles a snapshot installation, which skips the invalidations and notifications of its
    /// entries.
    pub(crate) fn on_entries_skipped(&self) {
        self.invalidate_all();
        if self.pubsub.events() != EventFlags::NONE {
            self.close_subscribers();
        }
    }
}
