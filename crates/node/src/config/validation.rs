//! Validation of settings at startup.

use std::net::SocketAddr;

use kontiki_net::ClientCertificates;

use crate::config::advertise::{is_local_host, split_host_port};
use crate::config::settings::{Membership, Settings};

impl Settings {
    /// Returns the reason why the node must not start with these settings, if any. Non-loopback
    /// addresses require a password and a secret, and remote peers require a routable advertised
    /// address.
    pub fn refusal(&self) -> Option<String> {
        if let Some(error) = check_advertised_address(self) {
            return Some(error);
        }
        if self.insecure {
            return None;
        }
        let is_exposed = |address: &SocketAddr| !address.ip().is_loopback();
        let plain = self.resp_plain.then_some(self.resp);
        // A port that requires client certificates needs no password.
        let is_open = self.client_certificates != ClientCertificates::Required;
        // A default cluster port has the host of its Redis port.
        let [cluster, cluster_tls] = self.configured_cluster_ports();
        let open =
            [plain, cluster, self.resp_tls.filter(|_| is_open), cluster_tls.filter(|_| is_open)];
        if let Some(open) = open.into_iter().flatten().find(is_exposed)
            && self.security.password.is_none()
        {
            return Some(format!(
                "{open} is not a loopback address, and no client password is set\n\
                 hint: set requirepass (KONTIKI_REQUIREPASS or a file), or --insecure"
            ));
        }
        let secured = self.security.secret.is_some()
            || self.security.tls.as_ref().is_some_and(|tls| tls.peer_certificates);
        if is_exposed(&self.grpc) && !(secured && self.security.password.is_some()) {
            return Some(format!(
                "{} is not a loopback address, and {}\n\
                 hint: set both requirepass and cluster-secret (or mutual TLS), or --insecure",
                self.grpc,
                if secured { "no client password is set" } else { "no cluster secret is set" }
            ));
        }
        None
    }
}

/// Returns an error message if the node has remote peers but would advertise a wildcard address
/// such as `0.0.0.0`.
fn check_advertised_address(settings: &Settings) -> Option<String> {
    let is_advertised = settings.advertise.is_some() || settings.advertise_grpc.is_some();
    if is_advertised || !settings.grpc.ip().is_unspecified() {
        return None;
    }
    let peers = settings.peers.iter().map(|(_, address)| address);
    let joined = match &settings.membership {
        Membership::Join(address) => Some(address),
        _ => None,
    };
    let remote = peers.chain(joined).find(|address| !is_local_host(split_host_port(address).0))?;
    Some(format!(
        "the node listens on the wildcard address {}, which {remote} cannot connect to\n\
         hint: set `advertise` to the name or address of this host",
        settings.grpc
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_types::NodeId;

    use super::*;
    use crate::config::settings::ClusterPort;

    fn settings(advertise: Option<&str>) -> Settings {
        let mut settings = Settings::new(NodeId(1), "dir".into(), 7000);
        settings.grpc = "0.0.0.0:7101".parse().expect("an address");
        settings.advertise = advertise.map(str::to_owned);
        settings
    }

    #[test]
    fn exposed_cluster_port_requires_password() {
        let mut settings = Settings::new(NodeId(1), "dir".into(), 7000);
        settings.resp_cluster = ClusterPort::At("0.0.0.0:7161".parse().expect("an address"));
        assert!(settings.refusal().expect("refused").contains("0.0.0.0:7161"));
    }

    #[test]
    fn wildcard_address_requires_advertise() {
        let with_peer = |advertise, peer: &str| {
            let mut settings = settings(advertise);
            settings.peers = vec![(NodeId(2), peer.to_owned())];
            check_advertised_address(&settings)
        };
        assert!(with_peer(None, "10.0.0.2:7101").expect("refused").contains("`advertise`"));
        assert!(with_peer(None, "node2:7101").is_some());
        assert_eq!(with_peer(Some("node1"), "node2:7101"), None);
        for local in ["127.0.0.1:7102", "localhost:7102", "[::1]:7102"] {
            assert_eq!(with_peer(None, local), None, "{local}");
        }
        let mut joining = settings(None);
        joining.membership = Membership::Join("10.0.0.2:7101".to_owned());
        assert!(check_advertised_address(&joining).is_some());
    }
}
