//! The address that a single node advertises in place of a wildcard such as `0.0.0.0`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use kontiki_node::Settings;

/// Sets `advertise` to the host's address, if it is unset and a Redis port listens on a wildcard.
pub(super) fn advertise_instead_of_wildcard(settings: &mut Settings) {
    let mut listeners = [Some(settings.resp), settings.resp_tls].into_iter().flatten();
    let wildcard = listeners.find(|it| it.ip().is_unspecified());
    let Some(wildcard) = wildcard.filter(|_| settings.advertise.is_none()) else { return };
    settings.advertise = Some(host_address(wildcard.ip()).to_string());
    for (listener, advertised) in [
        (settings.grpc, &mut settings.advertise_grpc),
        (settings.http, &mut settings.advertise_http),
    ] {
        if !listener.ip().is_unspecified() {
            advertised.get_or_insert(listener.ip().to_string());
        }
    }
}

/// Returns the source address of the default route, or else loopback. Connecting a UDP socket only
/// consults the routing table, here for an address that is reserved for documentation.
fn host_address(wildcard: IpAddr) -> IpAddr {
    let (remote, loopback): (&str, IpAddr) = match wildcard {
        IpAddr::V4(_) => ("198.51.100.1:9", Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(_) => ("[2001:db8::1]:9", Ipv6Addr::LOCALHOST.into()),
    };
    let local =
        UdpSocket::bind((wildcard, 0)).and_then(|it| it.connect(remote).and(it.local_addr()));
    local.map_or(loopback, |address| address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wildcards_are_replaced() {
        let mut settings = Settings::new(kontiki_types::NodeId(1), "dir".into(), 7000);
        advertise_instead_of_wildcard(&mut settings);
        assert_eq!(settings.advertise, None);
        settings.resp.set_ip(Ipv4Addr::UNSPECIFIED.into());
        advertise_instead_of_wildcard(&mut settings);
        assert_eq!(settings.peer_host().as_deref(), Some("127.0.0.1"));
        assert!(!settings.advertise.unwrap().parse::<IpAddr>().unwrap().is_unspecified());
    }
}
