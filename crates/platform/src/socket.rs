//! Loopback addresses, and the processes that own local TCP sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, TcpListener};

use crate::os;

/// Checks that a loopback address is usable. Linux has all of 127.0.0.0/8, but macOS has only
/// 127.0.0.1 until an administrator adds aliases.
///
/// # Errors
/// Fails if the address cannot be bound. On macOS, the message has the command that adds it.
pub fn check_loopback(address: Ipv4Addr) -> io::Result<()> {
    let Err(error) = TcpListener::bind((address, 0)) else { return Ok(()) };
    let mut message = format!("cannot listen on {address}: {error}");
    if cfg!(target_os = "macos") && error.kind() == io::ErrorKind::AddrNotAvailable {
        message += &format!("\nhint: add the address with `sudo ifconfig lo0 alias {address}`");
    }
    Err(io::Error::new(error.kind(), message))
}

/// Returns the accessible processes that listen on any of the given TCP ports.
pub fn listening_on(ports: &BTreeSet<u16>) -> Vec<u32> {
    if ports.is_empty() { Vec::new() } else { os::listening_on(ports) }
}

/// Returns the IPv4 connections of these processes, by local and remote port, each with its owner.
pub fn connection_owners(pids: &[u32]) -> BTreeMap<(u16, u16), u32> {
    if pids.is_empty() { BTreeMap::new() } else { os::connection_owners(pids) }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn finds_owners_of_sockets() {
        let pid = std::process::id();
        check_loopback(Ipv4Addr::LOCALHOST).unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        assert!(listening_on(&BTreeSet::from([address.port()])).contains(&pid));
        assert_eq!(listening_on(&BTreeSet::new()), [0; 0]);

        let stream = TcpStream::connect(address).unwrap();
        let ports = (stream.local_addr().unwrap().port(), address.port());
        let parent = std::os::unix::process::parent_id();
        assert_eq!(connection_owners(&[parent, pid]).get(&ports), Some(&pid));
        assert_eq!(connection_owners(&[parent]).get(&ports), None);
    }
}
