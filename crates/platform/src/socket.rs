//! Loopback addresses, and the processes that own local TCP sockets.

use std::collections::BTreeSet;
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

/// Returns the process among `pids` that has opened the IPv4 connection with this local port. The
/// process at the other end must not be among them.
pub fn connected_from(port: u16, pids: &[u32]) -> Option<u32> {
    if pids.is_empty() { None } else { os::connected_from(port, pids) }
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
        let port = stream.local_addr().unwrap().port();
        let parent = std::os::unix::process::parent_id();
        assert_eq!(connected_from(port, &[parent, pid]), Some(pid));
        assert_eq!(connected_from(port, &[parent]), None);
    }
}
