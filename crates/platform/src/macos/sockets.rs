//! The owners of TCP sockets, from `lsof`, which is part of macOS.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::process::Command;

pub(crate) fn listening_on(ports: &BTreeSet<u16>) -> Vec<u32> {
    lsof(&[&format!("-iTCP:{}", join(ports)), "-sTCP:LISTEN"])
}

pub(crate) fn connected_from(port: u16, pids: &[u32]) -> Option<u32> {
    // `-a` intersects the selections. The port matches either end of a connection.
    lsof(&["-a", "-p", &join(pids), &format!("-i4TCP:{port}")]).first().copied()
}

/// Returns the processes that have a selected file open.
fn lsof(selection: &[&str]) -> Vec<u32> {
    // Print only process ids, and resolve neither hosts nor ports.
    let output = Command::new("/usr/sbin/lsof").args(["-t", "-n", "-P"]).args(selection).output();
    let stdout = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&stdout).lines().filter_map(|line| line.parse().ok()).collect()
}

fn join(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
