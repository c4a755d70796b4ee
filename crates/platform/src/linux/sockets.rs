//! The owners of TCP sockets. `/proc/net/tcp` maps ports to inodes, and `/proc/PID/fd` lists the
//! inodes that a process has open.

use std::collections::BTreeSet;
use std::fs;

/// The state of a listening socket in the socket table.
const LISTEN: &str = "0A";

pub(crate) fn listening_on(ports: &BTreeSet<u16>) -> Vec<u32> {
    let is_wanted = |port, state: &str| state == LISTEN && ports.contains(&port);
    let mut sockets = find_sockets("/proc/net/tcp", is_wanted);
    sockets.extend(find_sockets("/proc/net/tcp6", is_wanted));
    let processes = fs::read_dir("/proc").into_iter().flatten();
    processes
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| owns_any(*pid, &sockets))
        .collect()
}

pub(crate) fn connected_from(port: u16, pids: &[u32]) -> Option<u32> {
    let sockets = find_sockets("/proc/net/tcp", |local, state| local == port && state != LISTEN);
    pids.iter().copied().find(|pid| owns_any(*pid, &sockets))
}

/// Selects sockets by local port and state, and returns their names as `/proc/PID/fd` shows them.
fn find_sockets(table: &str, is_wanted: impl Fn(u16, &str) -> bool) -> BTreeSet<String> {
    let select = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let port = u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()?;
        is_wanted(port, state).then(|| format!("socket:[{inode}]"))
    };
    fs::read_to_string(table).unwrap_or_default().lines().filter_map(select).collect()
}

fn owns_any(pid: u32, sockets: &BTreeSet<String>) -> bool {
    if sockets.is_empty() {
        return false;
    }
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    files
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .any(|target| target.to_str().is_some_and(|target| sockets.contains(target)))
}
