//! The settings that determine how a node treats its clients.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::SettingValues;

/// The node's settings.
pub trait ServerConfig {
    /// Returns how long a command may wait for the topology.
    fn request_timeout(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the setting that determines which clients get `MOVED`.
    fn redirect(&self) -> Redirect;

    /// Returns the setting `cross-slot`.
    fn cross_slot(&self) -> CrossSlot {
        CrossSlot::Allow
    }

    /// Returns the setting `pipeline-order`.
    fn pipeline_order(&self) -> PipelineOrder {
        PipelineOrder::Slot
    }

    /// Returns the setting `redis-mode`.
    fn redis_mode(&self) -> RedisMode {
        RedisMode::Auto
    }

    /// Returns the settings whose name matches one of the glob patterns.
    fn config_get(&self, patterns: &[Bytes]) -> Vec<(String, String)>;

    /// Returns the settings among `changes` that belong to the cluster record, or none if
    /// [`Self::config_set`] would reject any of the changes.
    fn cluster_wide_changes(&self, changes: &[(String, Bytes)]) -> SettingValues {
        let _ = changes;
        SettingValues::new()
    }

    /// Atomically changes the other settings, given by their lower-case names.
    ///
    /// # Errors
    /// Returns the text to follow `ERR ` if a setting is unknown or immutable, or a value is
    /// invalid.
    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String>;
}

/// The policy for which clients get `MOVED`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirect {
    /// Clients that have requested the slot map, if the store is sharded.
    #[default]
    Auto,
    /// Every client, as in Redis Cluster.
    Always,
    /// No client. Every command is forwarded.
    Never,
}

impl Redirect {
    /// Returns the name used in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Never => "never",
        }
    }

    /// Parses a name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Auto, Self::Always, Self::Never].into_iter().find(|policy| policy.name() == name)
    }
}

/// The policy for cross-slot commands and transactions in a sharded store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrossSlot {
    /// They are executed atomically.
    #[default]
    Allow,
    /// Those that must be atomic fail with `CROSSSLOT`, as in Redis Cluster.
    Refuse,
}

impl CrossSlot {
    /// Returns the name used in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Refuse => "refuse",
        }
    }

    /// Parses a name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Allow, Self::Refuse].into_iter().find(|policy| policy.name() == name)
    }
}

/// The order in which the pipelined commands of a plain connection take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PipelineOrder {
    /// The order sent, on any keys.
    #[default]
    Connection,
    /// The order sent within each slot, as for cluster clients.
    Slot,
}

impl PipelineOrder {
    /// Returns the name used in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Slot => "slot",
        }
    }

    /// Parses a name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Connection, Self::Slot].into_iter().find(|order| order.name() == name)
    }
}

/// The kind of Redis server that a node presents to its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RedisMode {
    /// A standalone Redis for plain clients, and a Redis Cluster for cluster clients.
    #[default]
    Auto,
    /// A standalone Redis for every client: `CLUSTER` is refused.
    Standalone,
    /// A Redis Cluster for every client.
    Cluster,
}

impl RedisMode {
    /// Returns the name used in the configuration, in `INFO` and in `HELLO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Standalone => "standalone",
            Self::Cluster => "cluster",
        }
    }

    /// Parses a name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Auto, Self::Standalone, Self::Cluster].into_iter().find(|mode| mode.name() == name)
    }
}
