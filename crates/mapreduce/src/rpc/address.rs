//! The choice and the validation of the address at which a worker serves its map output.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

/// Returns the listen address of a worker that was given none: a free port on the interface that
/// leads to the comma-separated `coordinators`. Unless `may_expose`, it is on loopback.
pub fn default_listen_address(coordinators: &str, may_expose: bool) -> SocketAddr {
    let interface = may_expose.then(|| interface_towards(coordinators, true)).flatten();
    SocketAddr::new(interface.unwrap_or(Ipv4Addr::LOCALHOST.into()), 0)
}

/// Returns the address to advertise for a listener, in which a wildcard is of no use to others.
pub(crate) fn advertised_address(listener: SocketAddr, coordinators: &str) -> SocketAddr {
    let interface =
        listener.ip().is_unspecified().then(|| interface_towards(coordinators, listener.is_ipv6()));
    SocketAddr::new(interface.flatten().unwrap_or(listener.ip()), listener.port())
}

/// Returns this host's address on the route to a coordinator, unless that is loopback.
fn interface_towards(coordinators: &str, allows_ipv6: bool) -> Option<IpAddr> {
    let hosts = coordinators
        .split(',')
        .filter_map(|url| url.trim().trim_end_matches('/').rsplit("://").next());
    let addresses = hosts.filter_map(|host| host.to_socket_addrs().ok()).flatten();
    addresses.filter(|address| allows_ipv6 || address.is_ipv4()).find_map(|address| {
        let any: IpAddr = if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        // Connecting a UDP socket selects a route, and sends nothing.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(address).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_loopback())
    })
}

/// Refuses a worker on another host whose `address` is valid only there.
pub(crate) fn check_advertised(address: &str, caller: IpAddr) -> Result<(), String> {
    let caller = caller.to_canonical();
    let is_host_local = address.starts_with("localhost:")
        || address
            .parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_loopback() || it.ip().is_unspecified());
    // Only this host's own addresses can be bound.
    if is_host_local && !caller.is_loopback() && UdpSocket::bind((caller, 0)).is_err() {
        let example = SocketAddr::new(caller, 7301);
        return Err(format!(
            "other hosts cannot reach it at {address}\nhint: pass --listen {example}, or --advertise"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_on_this_host_may_advertise_loopback() {
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([203, 0, 113, 7]));
        for address in ["127.0.0.1:1", "0.0.0.0:1", "[::]:1", "localhost:1"] {
            assert_eq!(check_advertised(address, near), Ok(()));
            assert!(check_advertised(address, far).unwrap_err().contains("--listen 203.0.113.7:"));
        }
        assert_eq!(check_advertised("worker-1:1", far), Ok(()));
        assert!(default_listen_address("http://127.0.0.1:1/", true).ip().is_loopback());
    }
}
