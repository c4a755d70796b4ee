//! The cluster-wide settings, which are stored under one system key.
//!
//! `CONFIG SET` changes a value directly. The nodes' files change it only when all report a value
//! that differs from the one on which they last agreed, so a restart with unchanged files has no
//! effect, and neither has one node's file.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::codec::{self, fields, tagged};
use kontiki_types::{CollectBTree, LogTime};
use kontiki_values::Reply;

use crate::AccessMut;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::system_keys::SETTINGS_KEY;
use crate::command::framework::typed;

/// The version of the encoding of [`StoreSettings`].
const FORMAT: u8 = 1;

/// An upper bound on the writes to one slot per millisecond.
const VERSIONS_PER_MILLI: u64 = 1 << 12;

/// An upper bound on a slot's version counter.
pub const COUNTER_MAX: u64 = 1 << 39;

/// A cluster-wide setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// The limit in bytes.
    MaxMemory,
    /// The eviction policy's wire number.
    MaxMemoryPolicy,
    /// The bits of the [`EventFlags`](crate::EventFlags).
    NotifyKeyspaceEvents,
    /// The replication factor.
    Replicas,
}

impl Setting {
    /// All cluster-wide settings.
    pub const ALL: [Self; 4] =
        [Self::MaxMemory, Self::MaxMemoryPolicy, Self::NotifyKeyspaceEvents, Self::Replicas];

    /// Returns the name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::MaxMemory => "maxmemory",
            Self::MaxMemoryPolicy => "maxmemory-policy",
            Self::NotifyKeyspaceEvents => "notify-keyspace-events",
            Self::Replicas => "replicas",
        }
    }
}

/// The values of the settings that are set.
pub type SettingValues = BTreeMap<Setting, u64>;

/// The value of the settings' system key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreSettings {
    /// The values in effect.
    pub values: SettingValues,
    /// The values on which the nodes' files last agreed; `None` until all nodes have reported theirs.
    pub files: Option<SettingValues>,
    /// The offset of the key versions that native clients see. Each restore raises it.
    pub version_base: u64,
}

/// A change of the [`StoreSettings`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsChange {
    /// `CONFIG SET`.
    Set(SettingValues),
    /// The nodes' files agree on new values.
    Adopt {
        /// The previous [`StoreSettings::files`]. A late copy thus has no effect.
        before: Option<SettingValues>,
        /// The new ones.
        files: SettingValues,
        /// The durable values of 0.6.0, which take precedence at the first adoption.
        carried: SettingValues,
    },
    /// A backup has been restored.
    Restored {
        /// The backup's values, if the store adopts them. Those that it has already win.
        values: SettingValues,
        /// The backup's [`StoreSettings::version_base`].
        version_base: u64,
    },
}

impl StoreSettings {
    /// Decodes the key's value. An absent or unreadable one has the defaults, which delete nothing.
    pub fn read(bytes: &[u8]) -> Self {
        codec::from_bytes(FORMAT, bytes).unwrap_or_default()
    }

    /// Applies a change at the log time `now`.
    pub fn apply(&mut self, change: &SettingsChange, now: LogTime) {
        match change {
            SettingsChange::Set(values) => self.values.extend(values),
            SettingsChange::Adopt { before, .. } if *before != self.files => {}
            SettingsChange::Adopt { before: None, files, carried } => {
                self.fill_in(carried);
                self.fill_in(files);
                self.files = Some(files.clone());
            }
            SettingsChange::Adopt { before: Some(before), files, .. } => {
                for setting in Setting::ALL.iter().filter(|it| files.get(it) != before.get(it)) {
                    self.values.remove(setting);
                    self.values.extend(files.get_key_value(setting));
                }
                self.files = Some(files.clone());
            }
            SettingsChange::Restored { values, version_base } => {
                self.fill_in(values);
                // No store issues versions as fast as this clock advances. So it also exceeds those
                // of a store that was restored from the same backup earlier.
                let by_clock = now.millis().saturating_mul(VERSIONS_PER_MILLI);
                let base = self.version_base.max(*version_base);
                self.version_base =
                    if by_clock > base { by_clock } else { base.saturating_add(COUNTER_MAX) };
            }
        }
    }

    fn fill_in(&mut self, values: &SettingValues) {
        self.values = values.iter().chain(&self.values).map(|(k, v)| (*k, *v)).collect_btree();
    }
}

tagged!(Setting, "setting", {
    1 => MaxMemory {}
    2 => MaxMemoryPolicy {}
    3 => NotifyKeyspaceEvents {}
    4 => Replicas {}
});
fields!(StoreSettings { values, files, version_base });
tagged!(SettingsChange, "settings change", {
    1 => Set { 0: values }
    2 => Adopt { before, files, carried }
    3 => Restored { values, version_base }
});

command! {
    /// Changes the cluster-wide settings.
    write 182: ChangeSettings [key] {
        /// Always the settings' system key.
        key: Bytes,
        change: SettingsChange,
    }
}

impl ChangeSettings {
    /// Returns the write for a change.
    pub fn new(change: SettingsChange) -> Self {
        Self { key: SETTINGS_KEY.clone(), change }
    }
}

impl WriteCommand for ChangeSettings {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let stored = typed::get_string(state, &SETTINGS_KEY).ok().flatten();
        let before = stored.map(|record| StoreSettings::read(&record.value)).unwrap_or_default();
        let mut settings = before.clone();
        settings.apply(&self.change, state.now());
        if settings != before {
            state.put(&SETTINGS_KEY, codec::to_bytes(FORMAT, &settings).into(), None);
        }
        Ok(Reply::Ok)
    }

    /// Returns `true`, since a lower `maxmemory` is a way to free a full disk.
    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Setting::{MaxMemory, Replicas};
    use super::*;

    fn adopt(settings: &mut StoreSettings, files: &[(Setting, u64)]) -> SettingsChange {
        let (before, files) = (settings.files.clone(), files.iter().copied().collect_btree());
        let change = SettingsChange::Adopt { before, files, carried: SettingValues::new() };
        settings.apply(&change, LogTime(0));
        change
    }

    #[test]
    fn only_a_changed_file_overrides_config_set() {
        let mut settings = StoreSettings::default();
        settings.apply(&SettingsChange::Set([(MaxMemory, 5)].into()), LogTime(0));
        let first = adopt(&mut settings, &[(MaxMemory, 1), (Replicas, 3)]);
        assert_eq!(settings.values, [(MaxMemory, 5), (Replicas, 3)].into());
        adopt(&mut settings, &[(MaxMemory, 1), (Replicas, 5)]);
        assert_eq!(settings.values, [(MaxMemory, 5), (Replicas, 5)].into());
        adopt(&mut settings, &[(Replicas, 5)]);
        settings.apply(&first, LogTime(0));
        assert_eq!(settings.values, [(Replicas, 5)].into());
    }

    #[test]
    fn files_win_over_a_backup() {
        let mut settings = StoreSettings::default();
        adopt(&mut settings, &[(MaxMemory, 0)]);
        let values = [(MaxMemory, 9), (Replicas, 5)].into();
        settings.apply(&SettingsChange::Restored { values, version_base: 0 }, LogTime(1 << 40));
        assert_eq!(settings.values, [(MaxMemory, 0), (Replicas, 5)].into());
    }

    #[test]
    fn restore_raises_the_versions_whatever_the_clock() {
        let restore = |version_base, now| {
            let mut settings = StoreSettings::default();
            let change = SettingsChange::Restored { values: SettingValues::new(), version_base };
            settings.apply(&change, LogTime(now));
            settings.version_base
        };
        let (now, first) = (1 << 40, restore(0, 1 << 40));
        assert!(first > COUNTER_MAX);
        assert!(restore(0, now + 1000) > first + 1_000_000);
        assert!(restore(first, now - 1000) >= first + COUNTER_MAX);
    }
}
