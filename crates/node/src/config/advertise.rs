//! Advertised addresses, at which peers and clients reach a node.
//!
//! They default to the listen addresses. If a container or a router maps the ports, or the node
//! listens on all interfaces, `advertise` gives the external addresses.

use std::net::{IpAddr, SocketAddr};

use crate::config::listeners::Addresses;
use crate::config::settings::Settings;

/// A node's advertised addresses.
pub(crate) struct Advertised {
    /// The plaintext Redis address; empty if that port is disabled.
    pub(crate) resp: String,
    /// The TLS Redis address; empty if that port is disabled.
    pub(crate) resp_tls: String,
    pub(crate) grpc: String,
    pub(crate) http: String,
}

impl Advertised {
    /// Computes the advertised addresses of a node that listens on `addresses`.
    pub(crate) fn new(settings: &Settings, addresses: &Addresses) -> Self {
        let resp = Some(addresses.resp).filter(|resp| resp.port() != 0);
        let advertise = |port_override, address| {
            advertised_address(settings, addresses, port_override, address)
        };
        Self {
            resp: resp.map(|resp| advertise(None, resp)).unwrap_or_default(),
            resp_tls: addresses.resp_tls.map(|tls| advertise(None, tls)).unwrap_or_default(),
            grpc: advertise(settings.advertise_grpc.as_ref(), addresses.grpc),
            http: advertise(settings.advertise_http.as_ref(), addresses.http),
        }
    }
}

impl Settings {
    /// Returns the host at which peers reach this node, or `None` if that is a wildcard address.
    pub fn peer_host(&self) -> Option<String> {
        let host = match self.advertise_grpc.as_ref().or(self.advertise.as_ref()) {
            Some(address) => split_host_port(address).0.to_owned(),
            None => self.grpc.ip().to_string(),
        };
        Some(host).filter(|host| !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()))
    }
}

/// Returns the advertised address of the listener on `address`. `port_override` is that port's
/// override setting.
pub(crate) fn advertised_address(
    settings: &Settings,
    addresses: &Addresses,
    port_override: Option<&String>,
    address: SocketAddr,
) -> String {
    let resp = Some(addresses.resp).filter(|resp| resp.port() != 0);
    let first = resp.or(addresses.resp_tls).map_or(0, |first| first.port());
    let (host, port) = match (
        port_override.map(|port_override| split_host_port(port_override)),
        settings.advertise.as_deref().map(split_host_port),
    ) {
        (Some(port_override), _) => port_override,
        // Ports that are mapped as a block keep their relative offsets.
        (None, Some((host, port))) => {
            let shift = i32::from(address.port()) - i32::from(first);
            let shifted = |port| u16::try_from(i32::from(port) + shift).ok();
            (host, port.and_then(shifted))
        }
        (None, None) => return address.to_string(),
    };
    let port = port.unwrap_or(address.port());
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Splits `HOST`, `HOST:PORT`, `[V6]:PORT` or a bare IPv6 address into host and port.
pub(crate) fn split_host_port(text: &str) -> (&str, Option<u16>) {
    let is_bare_ip = |host: &str| host.parse::<IpAddr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_bare_ip(text) => (host, port.parse().ok()),
        _ => (text, None),
    };
    (host.trim_start_matches('[').trim_end_matches(']'), port)
}

/// Returns whether the host is certainly local.
pub(crate) fn is_local_host(host: &str) -> bool {
    let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_local)
}

#[cfg(test)]
mod tests {
    use kontiki_types::NodeId;

    use super::*;

    fn settings(advertise: Option<&str>) -> Settings {
        let mut settings = Settings::new(NodeId(1), "dir".into(), 7000);
        settings.grpc = "0.0.0.0:7101".parse().expect("an address");
        settings.advertise = advertise.map(str::to_owned);
        settings
    }

    fn advertised_addresses(settings: &Settings) -> [String; 3] {
        let address = |text: &str| text.parse().expect("an address");
        let addresses = Addresses {
            resp: address("0.0.0.0:7001"),
            resp_tls: Some(address("0.0.0.0:7401")),
            grpc: address("0.0.0.0:7101"),
            http: address("0.0.0.0:7201"),
        };
        let Advertised { resp, resp_tls, grpc, http } = Advertised::new(settings, &addresses);
        assert!(!resp_tls.is_empty());
        [resp, grpc, http]
    }

    #[test]
    fn advertise_overrides_listen_addresses() {
        assert_eq!(
            advertised_addresses(&settings(None)),
            ["0.0.0.0:7001", "0.0.0.0:7101", "0.0.0.0:7201"]
        );
        assert_eq!(
            advertised_addresses(&settings(Some("a.example"))),
            ["a.example:7001", "a.example:7101", "a.example:7201"]
        );
        assert_eq!(advertised_addresses(&settings(Some("::1")))[0], "[::1]:7001");
        assert_eq!(advertised_addresses(&settings(Some("[::1]:9")))[0], "[::1]:9");
    }

    #[test]
    fn mapped_ports_keep_relative_offsets() {
        let mut settings = settings(Some("10.0.0.9:17001"));
        assert_eq!(
            advertised_addresses(&settings),
            ["10.0.0.9:17001", "10.0.0.9:17101", "10.0.0.9:17201"]
        );
        settings.advertise_grpc = Some("10.0.0.9:4000".to_owned());
        settings.advertise_http = Some("inside.example".to_owned());
        assert_eq!(
            advertised_addresses(&settings),
            ["10.0.0.9:17001", "10.0.0.9:4000", "inside.example:7201"]
        );
    }

    #[test]
    fn disabled_ports_are_not_advertised() {
        let address = |text: &str| text.parse().expect("an address");
        let mut addresses = Addresses {
            resp: address("0.0.0.0:0"),
            resp_tls: Some(address("10.0.0.1:7401")),
            grpc: address("10.0.0.1:7501"),
            http: address("10.0.0.1:7601"),
        };
        let advertised_addresses = Advertised::new(&settings(Some("a:1000")), &addresses);
        assert_eq!(
            (
                &*advertised_addresses.resp,
                &*advertised_addresses.resp_tls,
                &*advertised_addresses.grpc
            ),
            ("", "a:1000", "a:1100")
        );
        addresses.resp_tls = None;
        assert_eq!(Advertised::new(&settings(None), &addresses).resp_tls, "");
    }
}
