//! The owners of TCP sockets. `/proc/net/tcp` maps ports to inodes, and `/proc/PID/fd` lists the
//! inodes that a process has open.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The state of a listening socket in the socket table.
const LISTEN: &str = "0A";

/// Sockets by their names in `/proc/PID/fd`, each with its local and its remote port.
type Sockets = BTreeMap<String, (u16, u16)>;

pub(crate) fn listening_on(ports: &BTreeSet<u16>) -> Vec<u32> {
    let is_wanted = |port, state: &str| state == LISTEN && ports.contains(&port);
    let mut sockets = find_sockets("/proc/net/tcp", is_wanted);
    sockets.extend(find_sockets("/proc/net/tcp6", is_wanted));
    let processes = fs::read_dir("/proc").into_iter().flatten();
    processes
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| !sockets.is_empty() && owned_by(*pid, &sockets).next().is_some())
        .collect()
}

pub(crate) fn connection_owners(pids: &[u32]) -> BTreeMap<(u16, u16), u32> {
    let sockets = find_sockets("/proc/net/tcp", |_, state| state != LISTEN);
    pids.iter().flat_map(|&pid| owned_by(pid, &sockets).map(move |ports| (ports, pid))).collect()
}

/// Selects sockets by local port and state.
fn find_sockets(table: &str, is_wanted: impl Fn(u16, &str) -> bool) -> Sockets {
    let select = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let port = |at: usize| u16::from_str_radix(fields.get(at)?.rsplit_once(':')?.1, 16).ok();
        let (local, remote, state, inode) = (port(1)?, port(2)?, fields.get(3)?, fields.get(9)?);
        is_wanted(local, state).then(|| (format!("socket:[{inode}]"), (local, remote)))
    };
    fs::read_to_string(table).unwrap_or_default().lines().filter_map(select).collect()
}

/// Returns the ports of those `sockets` that a process has open.
fn owned_by(pid: u32, sockets: &Sockets) -> impl Iterator<Item = (u16, u16)> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    files
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .filter_map(|target| sockets.get(target.to_str()?).copied())
}
