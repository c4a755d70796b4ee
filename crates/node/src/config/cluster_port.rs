//! The address of the cluster port, which the slot map advertises to Redis Cluster libraries.
//!
//! A store that was bootstrapped at cluster version 7 or later opens the port by default. An older
//! store does not, because its clients may be unable to reach it: firewalls and port mappings were
//! set up without it. A node that joins inherits the store's bootstrap version.

use std::net::SocketAddr;

use kontiki_session::{Redirect, RedisMode};
use kontiki_types::ClusterVersion;

use crate::config::advertise::{is_local_host, split_host_port};
use crate::config::settings::{ClusterPort, Settings};

/// The default offset of a cluster port from its Redis port. It lies between those of the gRPC and
/// HTTP ports, so it does not widen the range that a cluster on one host takes.
pub const CLUSTER_PORT_OFFSET: u16 = 160;

impl Settings {
    /// Returns the cluster ports that the settings name, plain and TLS.
    pub(crate) fn configured_cluster_ports(&self) -> [Option<SocketAddr>; 2] {
        [self.resp_cluster, self.resp_cluster_tls].map(|port| match port {
            ClusterPort::At(address) if self.needs_cluster_port() => Some(address),
            _ => None,
        })
    }

    /// Returns the cluster ports that open by default, plain and TLS. Port 0 stands for any port.
    pub(crate) fn default_cluster_ports(
        &self,
        bootstrap_version: ClusterVersion,
    ) -> [Option<SocketAddr>; 2] {
        let is_open = self.needs_cluster_port() && bootstrap_version >= ClusterVersion::SEVENTH;
        let plain = self.resp_plain.then_some(self.resp);
        [(self.resp_cluster, plain), (self.resp_cluster_tls, self.resp_tls)].map(|(port, redis)| {
            let redis = redis.filter(|_| is_open && port == ClusterPort::Default)?;
            let port = redis.port().checked_add(CLUSTER_PORT_OFFSET);
            let port = port.filter(|port| redis.port() != 0 && !self.is_neighbours_port(*port));
            Some(SocketAddr::new(redis.ip(), port.unwrap_or(0)))
        })
    }

    /// Returns whether cluster clients and plain ones are treated differently.
    fn needs_cluster_port(&self) -> bool {
        self.redis_mode == RedisMode::Auto && self.redirect != Redirect::Always
    }

    /// Returns whether a peer on this host needs `port`, which it may not have bound yet. Only its
    /// gRPC port is known, so the Redis and HTTP ports are assumed to be at their default offsets.
    fn is_neighbours_port(&self, port: u16) -> bool {
        let own_host = self.peer_host();
        self.peers.iter().any(|(_, address)| {
            let (host, grpc) = split_host_port(address);
            (is_local_host(host) || own_host.as_deref() == Some(host))
                && grpc.is_some_and(|grpc| matches!(grpc.abs_diff(port), 0 | 100))
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::NodeId;

    use super::*;

    fn settings() -> Settings {
        let mut settings = Settings::new(NodeId(1), "dir".into(), 7000);
        settings.resp_tls = "127.0.0.1:7401".parse().ok();
        settings
    }

    fn ports(settings: &Settings) -> [Option<u16>; 2] {
        settings.default_cluster_ports(ClusterVersion::NEWEST).map(|it| Some(it?.port()))
    }

    #[test]
    fn only_new_stores_have_default_ports() {
        assert_eq!(ports(&settings()), [Some(7161), Some(7561)]);
        assert_eq!(settings().default_cluster_ports(ClusterVersion::SIXTH), [None, None]);
    }

    #[test]
    fn settings_override_the_default() {
        let address = "127.0.0.1:9000".parse().expect("an address");
        let (resp_cluster, resp_cluster_tls) = (ClusterPort::At(address), ClusterPort::Off);
        let configured = Settings { resp_cluster, resp_cluster_tls, ..settings() };
        assert_eq!(ports(&configured), [None, None]);
        assert_eq!(configured.configured_cluster_ports(), [Some(address), None]);
        assert_eq!(ports(&Settings { resp_plain: false, ..settings() }), [None, Some(7561)]);
        assert_eq!(ports(&Settings { redis_mode: RedisMode::Cluster, ..settings() }), [None, None]);
    }

    #[test]
    fn ports_of_neighbours_are_avoided() {
        let beside = |peer: &str| {
            ports(&Settings { peers: vec![(NodeId(2), peer.to_owned())], ..settings() })[0]
        };
        for peer in ["127.0.0.1:7061", "localhost:7161", "127.0.0.1:7261"] {
            assert_eq!(beside(peer), Some(0), "{peer}");
        }
        for peer in ["127.0.0.1:7102", "node2:7161"] {
            assert_eq!(beside(peer), Some(7161), "{peer}");
        }
    }

    #[test]
    fn ephemeral_and_high_redis_ports_take_any_port() {
        for resp in ["127.0.0.1:0", "127.0.0.1:65500"] {
            let resp = resp.parse().expect("an address");
            assert_eq!(ports(&Settings { resp, ..settings() })[0], Some(0));
        }
    }
}
