//! The owners of TCP sockets, from `lsof`, which is part of macOS.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::process::Command;

pub(crate) fn listening_on(ports: &BTreeSet<u16>) -> Vec<u32> {
    // `-t` prints only process ids.
    let output = lsof(&["-t", &format!("-iTCP:{}", join(ports)), "-sTCP:LISTEN"]);
    output.lines().filter_map(|line| line.parse().ok()).collect()
}

pub(crate) fn connection_owners(pids: &[u32]) -> BTreeMap<(u16, u16), u32> {
    // `-a` intersects the selections. `-Fn` prints `pPID`, then `nLOCAL->REMOTE` for each socket.
    let output = lsof(&["-Fn", "-a", "-p", &join(pids), "-i4TCP"]);
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let mut owner = None;
    let connection = |line: &str| {
        if let Some(pid) = line.strip_prefix('p') {
            owner = pid.parse::<u32>().ok();
        }
        let (local, remote) = line.strip_prefix('n')?.split_once("->")?;
        Some(((port(local)?, port(remote)?), owner?))
    };
    output.lines().filter_map(connection).collect()
}

/// Runs `lsof` without resolving hosts and ports.
fn lsof(arguments: &[&str]) -> String {
    let output = Command::new("/usr/sbin/lsof").args(["-n", "-P"]).args(arguments).output();
    String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).into_owned()
}

fn join(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
