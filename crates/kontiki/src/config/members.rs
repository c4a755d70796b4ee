//! The nodes of a cluster with automatic membership, and this node's identity among them.

use super::value::{Peer, Setting, Value};
use super::{Config, ConfigError};

/// The largest `cluster-size`.
const CLUSTER_SIZE_MAX: u64 = 1024;

/// The placeholders of `peer-template`, each with the id for which it is zero.
const PLACEHOLDERS: [(&str, u64); 2] = [("{id}", 0), ("{ordinal}", 1)];

impl Config {
    /// Returns the nodes to contact: with `cluster-size` all members, and otherwise `peer`.
    ///
    /// # Errors
    /// A member has no valid address.
    pub(crate) fn members(&self) -> Result<Vec<Peer>, ConfigError> {
        match self.cluster_size {
            None if self.peer_template.is_some() => {
                Err(ConfigError::new("peer-template", "needs cluster-size"))
            }
            None => Ok(self.peer.clone()),
            Some(size) if size > CLUSTER_SIZE_MAX => {
                Err(ConfigError::new("cluster-size", format!("must be at most {CLUSTER_SIZE_MAX}")))
            }
            Some(size) => (1..=size).map(|id| self.member(id)).collect(),
        }
    }

    fn member(&self, id: u64) -> Result<Peer, ConfigError> {
        if let Some(peer) = self.peer.iter().find(|peer| peer.id == id) {
            return Ok(peer.clone());
        }
        let template = self.peer_template.as_ref().ok_or_else(|| {
            ConfigError::new("cluster-size", format!("node {id} has no address"))
                .hint("set peer-template, or list every node in peer")
        })?;
        let address = PLACEHOLDERS.iter().fold(template.clone(), |address, (name, zero)| {
            address.replace(name, &(id - zero).to_string())
        });
        let peer = Peer::read(&Value::Untyped(format!("{id}={address}"))).ok();
        peer.filter(|_| address != *template && !address.contains(['{', '}'])).ok_or_else(|| {
            let problem =
                format!("expected HOST:PORT with {{id}} or {{ordinal}}, not \"{template}\"");
            ConfigError::new("peer-template", problem)
        })
    }

    /// Fills in the defaults of `id` and `advertise` that follow from the members' addresses.
    pub(super) fn derive_identity(&mut self) {
        if self.cluster_size.is_none() {
            return;
        }
        self.id = self.id.or_else(|| self.id_from_host_name());
        if let Some(Ok(own)) = self.id.map(|id| self.member(id))
            && self.advertise.is_none()
        {
            self.advertise = Some(host(&own).to_owned());
            self.advertise_grpc.get_or_insert(own.address);
        }
    }

    /// Returns the `hostname` setting, or the machine's host name.
    pub(crate) fn host_name(&self) -> String {
        let own = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.hostname.clone().unwrap_or_else(own)
    }

    fn id_from_host_name(&self) -> Option<u64> {
        let name = self.host_name();
        let label = first_label(&name);
        let has_label = |peer: &&Peer| first_label(host(peer)).eq_ignore_ascii_case(label);
        if let [peer] = self.peer.iter().filter(has_label).collect::<Vec<_>>()[..] {
            return Some(peer.id);
        }
        let template = self.peer_template.as_ref()?;
        let (_, zero) = PLACEHOLDERS.iter().find(|(name, _)| template.contains(name))?;
        let digits = &label[label.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
        digits
            .parse::<u64>()
            .ok()?
            .checked_add(*zero)
            .filter(|id| (1..=CLUSTER_SIZE_MAX).contains(id))
    }
}

fn host(peer: &Peer) -> &str {
    peer.address.rsplit_once(':').map_or(&peer.address, |(host, _)| host)
}

fn first_label(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigArgs;

    fn load(hostname: &str, (field, addresses): (&'static str, &str)) -> Config {
        let flags = ConfigArgs::default().with("cluster_size", "2").with("hostname", hostname);
        Config::load(None, [], &flags.with(field, addresses)).expect("valid")
    }

    #[test]
    fn identity_comes_from_the_host_name() {
        for (hostname, addresses, identity) in [
            ("db-0", ("peer_template", "db-{ordinal}.peers:7101"), Some((1, "db-0.peers"))),
            ("node12.example.org", ("peer_template", "node{id}:7101"), Some((12, "node12"))),
            ("Birch", ("peer", "1=ash.lan:7101,2=birch.lan:7101"), Some((2, "birch.lan"))),
            ("node0", ("peer_template", "node{id}:7101"), None),
            ("laptop", ("peer_template", "node{id}:7101"), None),
            ("10", ("peer", "1=10.0.0.1:7101,2=10.0.0.2:7101"), None),
        ] {
            let config = load(hostname, addresses);
            assert_eq!(config.id.zip(config.advertise.as_deref()), identity, "{hostname}");
            assert_eq!(config.members().expect("members").len(), 2);
        }
    }

    #[test]
    fn every_member_needs_an_address() {
        for (addresses, error) in [
            (("peer", "1=a:1"), "node 2 has no address"),
            (("peer_template", "node:7101"), "with {id} or {ordinal}"),
            (("peer_template", "node{id}"), "expected HOST:PORT"),
            (("peer_template", "{name}{id}:1"), "expected HOST:PORT"),
        ] {
            let found = load("node1", addresses).members().expect_err("invalid").to_string();
            assert!(found.contains(error), "{found}");
        }
    }
}
