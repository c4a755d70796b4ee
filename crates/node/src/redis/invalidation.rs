//! Invalidation messages for client-side caching (`CLIENT TRACKING`).
//!
//! A node sends invalidations for the entries that it applies. It sees no changes in groups without
//! a local replica, so keys read from those are invalidated immediately. If changes may have been
//! missed, all keys are invalidated.

use kontiki_kv::{ChangedKeys, EventFlags};
use kontiki_replica::TrackingNews;
use kontiki_replica::host::Topology;
use kontiki_types::{ClientId, Slot};

use crate::shared::Shared;

impl Shared {
    /// Delivers invalidations to clients.
    pub(crate) fn tell(&self, invalidations: TrackingNews) {
        if !invalidations.is_empty() {
            self.registry.hear(invalidations, self.messages.limits().subscribers());
        }
    }

    /// Invalidates the keys modified by locally applied entries.
    pub(crate) fn touch(&self, touched: ChangedKeys) {
        if !touched.is_empty() {
            let connection = |id: ClientId| {
                let is_local = id == self.client_id(id.connection);
                is_local.then_some(id.connection)
            };
            let invalidations = self.messages.tracking().touch(touched, connection);
            self.tell(invalidations);
        }
    }

    /// Invalidates all keys, because changes may have been missed.
    pub(crate) fn miss_changes(&self) {
        let invalidations = self.messages.tracking().miss();
        self.tell(invalidations);
    }

    /// Handles a snapshot installation, which skips the invalidations and notifications of its
    /// entries.
    pub(crate) fn skipped_entries(&self) {
        self.miss_changes();
        if self.messages.events() != EventFlags::NONE {
            self.close_subscribers();
        }
    }

    /// Returns whether the key's group has a local replica.
    pub(crate) fn applies(&self, key: &[u8]) -> bool {
        let owner = self.routing_table().owner(Slot::of(key));
        owner.is_some_and(|group| self.has_replica(group))
    }
}
