//! Allocation of free loopback ports for child processes.
//!
//! A port is not reserved: another process may take it before the child binds it.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

/// Candidate base ports. They are below the ephemeral range, so that no outgoing connection takes a
/// port before the child binds it.
const BASE_PORTS: Range<u16> = 20_000..30_000;
const ATTEMPTS_MAX: u32 = 1_000;

/// Returns a currently free address on 127.0.0.1.
pub fn free_address() -> io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}

/// Returns a base port such that `base + offset` is currently free for all `offsets` on all
/// `hosts`.
pub fn free_base_port(hosts: &[Ipv4Addr], offsets: &[u16]) -> io::Result<u16> {
    let is_free = |port: u16| hosts.iter().all(|host| TcpListener::bind((*host, port)).is_ok());
    // Probe randomly, since concurrent runs also search.
    let random = RandomState::new();
    (0..ATTEMPTS_MAX)
        .map(|attempt| {
            BASE_PORTS.start + (random.hash_one(attempt) % BASE_PORTS.len() as u64) as u16
        })
        .find(|base| offsets.iter().all(|offset| is_free(base + offset)))
        .ok_or_else(|| io::Error::other(format!("no free ports in {BASE_PORTS:?}")))
}
