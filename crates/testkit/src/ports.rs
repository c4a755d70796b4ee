//! Reservation of loopback ports for child processes.
//!
//! A port stays reserved until the test process exits, so no other test takes it before a node binds
//! it, or while that node is down. Processes lock ports in blocks, which saves descriptors. The lock
//! is a UDP socket on the block's first port: it does not conflict with TCP, and leaves no file.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Below the default ports of Redis and Kontiki, those that `kontiki up --base-port 0` chooses, and
/// the ephemeral range.
const PORTS: Range<u16> = 1_200..6_320;
const BLOCK_PORTS: u16 = 16;

static RESERVATIONS: Mutex<Reservations> = Mutex::new(Reservations::new());

/// Reserves a free address on 127.0.0.1.
pub fn free_address() -> io::Result<SocketAddr> {
    Ok((Ipv4Addr::LOCALHOST, free_base_port(&[Ipv4Addr::LOCALHOST], &[0])?).into())
}

/// Returns a base port such that `base + offset` is free for all `offsets` on all `hosts`, and
/// reserves those ports.
pub fn free_base_port(hosts: &[Ipv4Addr], offsets: &[u16]) -> io::Result<u16> {
    RESERVATIONS.lock().unwrap_or_else(PoisonError::into_inner).reserve(hosts, offsets)
}

/// The ports of one process.
struct Reservations {
    /// The locks, by the first port of their block.
    blocks: BTreeMap<u16, UdpSocket>,
    ports: BTreeSet<u16>,
}

impl Reservations {
    const fn new() -> Self {
        Self { blocks: BTreeMap::new(), ports: BTreeSet::new() }
    }

    fn reserve(&mut self, hosts: &[Ipv4Addr], offsets: &[u16]) -> io::Result<u16> {
        // Vary the start, so that a test rarely inherits the ports of nodes that are still exiting.
        let start = std::process::id() as usize % PORTS.len() * usize::from(BLOCK_PORTS);
        let mut bases = PORTS.cycle().skip(start % PORTS.len()).take(PORTS.len());
        let base = bases
            .find(|base| offsets.iter().all(|offset| self.try_lock(hosts, base + offset)))
            .ok_or_else(|| io::Error::other(format!("no free ports in {PORTS:?}")))?;
        self.ports.extend(offsets.iter().map(|offset| base + offset));
        Ok(base)
    }

    /// Locks the port's block, and returns whether the port is available.
    fn try_lock(&mut self, hosts: &[Ipv4Addr], port: u16) -> bool {
        if !PORTS.contains(&port) || self.ports.contains(&port) {
            return false;
        }
        if let Entry::Vacant(block) = self.blocks.entry(port - port % BLOCK_PORTS) {
            let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, *block.key())) else {
                return false;
            };
            block.insert(lock);
        }
        hosts.iter().all(|host| TcpListener::bind((*host, port)).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbound_ports_are_never_reserved_twice() {
        const OFFSETS: [u16; 3] = [0, 1, 100];
        let mut processes = [Reservations::new(), Reservations::new()];
        let mut seen = BTreeSet::new();
        for turn in 0..40 {
            let base = processes[turn % 2].reserve(&[Ipv4Addr::LOCALHOST], &OFFSETS).unwrap();
            assert!(OFFSETS.iter().all(|offset| seen.insert(base + offset)), "{base}");
        }
    }
}
