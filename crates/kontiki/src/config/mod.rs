//! Node configuration.
//!
//! A single list of keys defines the TOML file, the environment variables, the flags, the commented
//! default file and `docs/reference/settings.md`.
//!
//! Later sources override earlier ones: defaults, file, environment (`KONTIKI_` plus the upper-case
//! key), flags. Each value is validated as it is read, so that errors can name its location.
//! Constraints between settings are checked last, by [`Config::check`].

mod args;
mod environment;
mod file;
mod groups;
mod keys;
mod members;
mod print;
mod redis_conf;
mod single_node;
mod value;

use std::fmt;
use std::path::{Path, PathBuf};

pub(crate) use args::ConfigArgs;
pub(crate) use environment::unknown_variables;
pub(crate) use groups::Groups;
pub(crate) use keys::Config;
#[cfg(test)]
pub(crate) use print::reference_markdown;
pub(crate) use print::{defaults_toml, effective_toml};
pub(crate) use redis_conf::advice as redis_advice;
pub(crate) use value::{LogFormat, Size, parse_size, parse_size_or_zero};

use kontiki_net::Secret;
use kontiki_node::{AutomationSettings, Redirect, RedisMode};
use kontiki_shard::NODES_PER_GROUP_MAX;

use keys::{Key, keys};
use value::Value;

use crate::memory;

/// An invalid setting: its location, the problem and an optional hint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConfigError {
    location: String,
    problem: String,
    hint: Option<String>,
}

impl ConfigError {
    fn new(location: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { location: location.into(), problem: problem.into(), hint: None }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.problem)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Loads and merges the settings from all sources.
    ///
    /// # Errors
    /// The first invalid setting.
    pub(crate) fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &ConfigArgs,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::read(file)?;
        config.apply_environment(environment)?;
        flags.apply(&mut config)?;
        config.apply_port()?;
        config.check()?;
        config.derive_identity();
        Ok(config)
    }

    /// Returns the defaults, overridden by the file alone. The result may be incomplete, so it is not
    /// checked.
    ///
    /// # Errors
    /// The file is unreadable, or has an invalid setting.
    pub(crate) fn read(file: Option<&Path>) -> Result<Self, ConfigError> {
        let memory = Size(memory::share(memory::NODE_BYTES, 1));
        let mut config = Self { memory, ..Self::default() };
        if let Some(path) = file {
            let location = path.display().to_string();
            let text = std::fs::read_to_string(path)
                .map_err(|error| ConfigError::new(&location, format!("cannot be read: {error}")))?;
            file::apply(&mut config, &location, &text)?;
            config.apply_port()?;
        }
        Ok(config)
    }

    /// Moves `port` into `listen`, which a later source can then override.
    fn apply_port(&mut self) -> Result<(), ConfigError> {
        let Some(port) = self.port.take() else { return Ok(()) };
        let host = match self.listen.as_deref() {
            Some(OFF) => return Err(ConfigError::new("port", "is set, but listen is off")),
            Some(host) if host.ends_with(']') => host,
            Some(listen) => listen.rsplit_once(':').map_or(listen, |(host, _)| host),
            None => "127.0.0.1",
        };
        self.listen = Some(format!("{host}:{port}"));
        Ok(())
    }

    fn apply_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), ConfigError> {
        for (name, text) in variables {
            if let Some(key) = environment::key_of(&name) {
                self.set(key, &Value::Untyped(text), &name)?;
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &Key, value: &Value, location: &str) -> Result<(), ConfigError> {
        (key.set)(self, value).map_err(|problem| ConfigError::new(location, problem))
    }

    /// Returns the settings for automatic moves.
    pub(crate) fn automation(&self) -> AutomationSettings {
        AutomationSettings::new(self.groups == Groups::Auto, self.replace_after.map(|it| it.0))
    }

    /// Returns the client password, from the setting or its file. It includes the previous password
    /// during a rotation.
    ///
    /// # Errors
    /// The file is unreadable or empty.
    pub(crate) fn password(&self) -> Result<Option<Secret>, ConfigError> {
        let (text, file) = (self.requirepass.as_ref(), self.requirepass_file.as_ref());
        let secret = secret("requirepass-file", text, file)?;
        with_previous(secret, "requirepass-old-file", self.requirepass_old_file.as_ref())
    }

    /// Returns the cluster secret, from the setting or its file. It includes the previous secret
    /// during a rotation.
    ///
    /// # Errors
    /// The file is unreadable or empty.
    pub(crate) fn shared_secret(&self) -> Result<Option<Secret>, ConfigError> {
        let (text, file) = (self.cluster_secret.as_ref(), self.cluster_secret_file.as_ref());
        let secret = secret("cluster-secret-file", text, file)?;
        with_previous(secret, "cluster-secret-old-file", self.cluster_secret_old_file.as_ref())
    }

    /// Returns the names of the settings that differ, excluding those that SIGHUP reloads.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let is_reloadable = |key: &&Key| RELOADABLE.contains(&key.field);
        let differs = |key: &&Key| (key.show)(self) != (key.show)(other);
        keys().filter(|key| !is_reloadable(key)).filter(differs).map(|key| key.name).collect()
    }

    /// Validates the constraints between settings.
    ///
    /// # Errors
    /// The first violated constraint.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let reject = |key: &str, problem: &str| Err(ConfigError::new(key, problem));
        if self.heartbeat.saturating_mul(3) > self.election_timeout {
            return reject("heartbeat", "must be at most a third of election-timeout");
        }
        if self.requirepass.is_some() && self.requirepass_file.is_some() {
            return reject("requirepass", "cannot be combined with requirepass-file");
        }
        if self.cluster_secret.is_some() && self.cluster_secret_file.is_some() {
            return reject("cluster-secret", "cannot be combined with cluster-secret-file");
        }
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            return reject("tls-certificate", "needs tls-key, and vice versa");
        }
        if self.tls_certificate.is_some() && self.tls_authority.is_none() {
            return reject(
                "tls-certificate",
                "needs tls-authority, the CA that verifies other nodes",
            );
        }
        if self.tls_peer_certificates && self.tls_certificate.is_none() {
            return reject("tls-peer-certificates", "needs tls-certificate");
        }
        if self.tls_listen.is_some() && self.tls_certificate.is_none() {
            return reject("tls-listen", "needs tls-certificate");
        }
        if self.listen.as_deref() == Some(OFF) && self.tls_listen.is_none() {
            return reject("listen", "is off, so tls-listen must be set");
        }
        let is_address = |setting: &Option<String>| setting.as_ref().is_some_and(|it| it != OFF);
        if is_address(&self.listen_cluster) && self.listen.as_deref() == Some(OFF) {
            return reject(
                "listen-cluster",
                "is plain text, but listen is off: use tls-listen-cluster",
            );
        }
        if is_address(&self.tls_listen_cluster) && self.tls_listen.is_none() {
            return reject("tls-listen-cluster", "needs tls-listen");
        }
        if self.tls_listen_console.is_some() && self.tls_certificate.is_none() {
            return reject("tls-listen-console", "needs tls-certificate");
        }
        if self.redis_mode == RedisMode::Standalone && self.redirect == Redirect::Always {
            return reject("redirect", "cannot be \"always\" with redis-mode = \"standalone\"");
        }
        if self.cluster_size.is_some() && self.join.is_some() {
            return reject("cluster-size", "cannot be combined with join");
        }
        if self.replicas.is_some_and(|replicas| replicas > NODES_PER_GROUP_MAX) {
            return reject("replicas", &format!("must be at most {NODES_PER_GROUP_MAX}"));
        }
        if self.sentinel_name.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return reject("sentinel-name", "must not contain spaces");
        }
        if self.segment_bytes < self.entry_bytes_max {
            return reject("segment-bytes", "must be at least entry-bytes-max");
        }
        let mut ids: Vec<_> = self.peer.iter().map(|peer| peer.id).collect();
        ids.sort_unstable();
        if let Some(duplicate) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return reject("peer", &format!("node {} is given twice", duplicate[0]));
        }
        Ok(())
    }
}

/// The settings that SIGHUP reloads.
const RELOADABLE: [&str; 13] = [
    "groups",
    "replace_after",
    "replicas",
    "requirepass",
    "requirepass_file",
    "requirepass_old_file",
    "cluster_secret",
    "cluster_secret_file",
    "cluster_secret_old_file",
    "tls_certificate",
    "tls_key",
    "tls_authority",
    "tls_server_name",
];

/// The value of `listen` that disables the plaintext listener.
pub(crate) const OFF: &str = "off";

/// Adds the previous secret from `file`, which exists only during a rotation.
fn with_previous(
    secret: Option<Secret>,
    key: &str,
    file: Option<&PathBuf>,
) -> Result<Option<Secret>, ConfigError> {
    let (Some(current), Some(path)) = (&secret, file) else { return Ok(secret) };
    let location = format!("{key} {}", path.display());
    match std::fs::read_to_string(path) {
        Ok(content) => match content.lines().next() {
            Some(line) if !line.is_empty() => {
                Ok(Some(current.clone().with_previous(line.as_bytes())))
            }
            _ => Err(ConfigError::new(location, "the first line is empty")),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(secret),
        Err(error) => Err(ConfigError::new(location, format!("cannot be read: {error}"))),
    }
}

/// Returns a secret given either inline or as the first line of a file.
fn secret(
    key: &str,
    text: Option<&String>,
    file: Option<&PathBuf>,
) -> Result<Option<Secret>, ConfigError> {
    let Some(path) = file else { return Ok(text.map(|text| Secret::new(text.as_bytes()))) };
    let location = format!("{key} {}", path.display());
    let content = std::fs::read_to_string(path)
        .map_err(|error| ConfigError::new(&location, format!("cannot be read: {error}")))?;
    match content.lines().next() {
        Some(line) if !line.is_empty() => Ok(Some(Secret::new(line.as_bytes()))),
        _ => Err(ConfigError::new(location, "the first line is empty")),
    }
}

#[cfg(test)]
mod tests;
