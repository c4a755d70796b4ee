//! Ports for processes that are started next.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below what Linux, macOS and Windows give to connections that go out: between the choice of a
/// port and the start of the process that listens on it, nothing takes it by chance.
const PORTS: Range<u16> = 10_240..32_768;
const TRIES: u32 = 400;

/// Ports that were looked at. Several processes may choose at the same time, and their nodes listen seconds later: so
/// each begins at a place of its own.
static LOOKED_AT: AtomicU32 = AtomicU32::new(0);
const OF_A_PROCESS: u32 = 24;

/// Chooses free ports of the loopback interface, none twice.
#[derive(Default)]
pub(crate) struct FreePorts {
    /// Listened on until all are chosen.
    held: Vec<TcpListener>,
}

impl FreePorts {
    /// A port that nobody listens on and that is `suitable`.
    ///
    /// # Errors
    /// What the last of many attempts gave.
    pub(crate) fn choose(&mut self, suitable: impl Fn(u16) -> bool) -> io::Result<u16> {
        let mut failure = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..TRIES {
            let next = LOOKED_AT.fetch_add(1, Ordering::Relaxed);
            let place = std::process::id().wrapping_mul(OF_A_PROCESS).wrapping_add(next);
            let port = PORTS.start + (place % PORTS.len() as u32) as u16;
            match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(probe) => {
                    self.held.push(probe);
                    if suitable(port) {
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
    fn each_port_is_free_suitable_and_chosen_once() {
        let mut ports = FreePorts::default();
        let chosen: Vec<u16> =
            (0..50).map(|_| ports.choose(|port| port % 3 == 0).expect("a free port")).collect();
        assert_eq!(BTreeSet::from_iter(&chosen).len(), chosen.len());
        assert!(chosen.iter().all(|port| PORTS.contains(port) && port % 3 == 0), "{chosen:?}");
        // Until the last is chosen nobody else gets one. Afterwards any program may have taken one.
        for port in chosen {
            assert!(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err(), "{port} is not held");
        }
    }

    #[test]
    fn that_no_port_suits_is_said() {
        assert!(FreePorts::default().choose(|_| false).is_err());
    }
}
