//! Free port selection for child processes.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ephemeral port ranges of Linux, macOS and Windows, so that no outgoing connection
/// takes a port before the child binds it.
const PORTS: Range<u16> = 10_240..32_768;
const TRIES: u32 = 400;

/// Number of ports probed so far. Several processes may choose ports concurrently, and their nodes
/// bind them seconds later, so each process starts at an offset derived from its PID.
static PROBED: AtomicU32 = AtomicU32::new(0);
const PORTS_PER_PROCESS: u32 = 24;

/// An allocator of distinct free loopback ports.
#[derive(Default)]
pub struct FreePorts {
    /// Listeners that reserve the chosen ports until the allocator is dropped.
    listeners: Vec<TcpListener>,
}

impl FreePorts {
    /// Returns a free port for which `suitable` is true. No other allocator returns it until this
    /// process exits.
    ///
    /// # Errors
    /// The last bind error, if no port is found after many attempts.
    pub fn choose(&mut self, suitable: impl Fn(u16) -> bool) -> io::Result<u16> {
        let mut failure = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..TRIES {
            let next = PROBED.fetch_add(1, Ordering::Relaxed);
            let offset = std::process::id().wrapping_mul(PORTS_PER_PROCESS).wrapping_add(next);
            let port = PORTS.start + (offset % PORTS.len() as u32) as u16;
            let address = (Ipv4Addr::LOCALHOST, port);
            // The UDP port is an advisory lock. It keeps other allocators off the TCP port before the
            // child binds it, and while the child is down.
            match UdpSocket::bind(address).and_then(|lock| Ok((lock, TcpListener::bind(address)?)))
            {
                Ok((lock, probe)) => {
                    self.listeners.push(probe);
                    if suitable(port) {
                        std::mem::forget(lock);
                        return Ok(port);
                    }
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn chooses_distinct_suitable_ports() {
        let mut ports = FreePorts::default();
        let chosen: Vec<u16> =
            (0..50).map(|_| ports.choose(|port| port % 3 == 0).expect("a free port")).collect();
        assert_eq!(BTreeSet::from_iter(&chosen).len(), chosen.len());
        assert!(chosen.iter().all(|port| PORTS.contains(port) && port % 3 == 0), "{chosen:?}");
        // The ports stay reserved until the allocator is dropped. After that, any process may take
        // them.
        for port in chosen {
            assert!(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err(), "{port} is not held");
        }
    }

    #[test]
    fn port_stays_locked_after_its_allocator_is_dropped() {
        let port = FreePorts::default().choose(|_| true).expect("a free port");
        assert!(UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_err());
    }

    #[test]
    fn fails_if_no_port_is_suitable() {
        assert!(FreePorts::default().choose(|_| false).is_err());
    }
}
