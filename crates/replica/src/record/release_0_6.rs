//! The cluster-wide settings of 0.6.0, which gossip carries, and of which the greatest version wins.
//!
//! They apply while the store is at cluster version 6. The cluster record then takes over the
//! durable ones.

use kontiki_commands::command::settings::{Setting, SettingValues};

use crate::peer::{EventSetting, LimitSetting};

/// The settings as 0.6.0 keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipedSettings {
    /// `maxmemory` and its policy, which are not durable.
    pub limit: LimitSetting,
    /// `notify-keyspace-events`.
    pub events: EventSetting,
    /// `replicas`, if it has been set. The driver exchanges it with the peers.
    pub replicas: Option<u64>,
}

impl GossipedSettings {
    /// Adopts the newer ones of a peer's settings. Returns whether there were any.
    pub(super) fn merge(&mut self, limit: LimitSetting, events: EventSetting) -> bool {
        let before = *self;
        (self.limit, self.events) = (self.limit.max(limit), self.events.max(events));
        *self != before
    }

    /// Changes those of `values` that gossip carries.
    pub(super) fn set(&mut self, values: &SettingValues) {
        let mut all = self.values(true);
        all.extend(values);
        let all = super::EffectiveSettings::of(&all);
        if all.limit != self.limit.limit {
            self.limit = LimitSetting { version: self.limit.version + 1, limit: all.limit };
        }
        if values.contains_key(&Setting::NotifyKeyspaceEvents) {
            self.events = EventSetting { version: self.events.version + 1, flags: all.events };
        }
    }

    /// Returns the values that have been set: the durable ones, and optionally the limit.
    pub(super) fn values(&self, with_limit: bool) -> SettingValues {
        let mut values = SettingValues::new();
        if with_limit {
            values.insert(Setting::MaxMemory, self.limit.limit.bytes);
            values.insert(Setting::MaxMemoryPolicy, self.limit.limit.policy.number().into());
        }
        if self.events != EventSetting::default() {
            values.insert(Setting::NotifyKeyspaceEvents, self.events.flags.bits().into());
        }
        values.extend(self.replicas.map(|replicas| (Setting::Replicas, replicas)));
        values
    }
}
