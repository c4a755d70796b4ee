//! Statistics of processes and of the machine, from `/proc`.

use std::fs;
use std::time::Duration;

use rustix::param::{clock_ticks_per_second, page_size};

use crate::usage::Usage;

pub(crate) fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

pub(crate) fn resident_bytes() -> Option<u64> {
    // Nodes poll this, and `statm` is cheaper to produce than `status`.
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    Some(statm.split(' ').nth(1)?.parse::<u64>().ok()? * page_size() as u64)
}

pub(crate) fn peak_resident_bytes() -> Option<u64> {
    Some(read_field("/proc/self/status", "VmHWM:")? << 10)
}

pub(crate) fn machine_bytes() -> Option<u64> {
    Some(read_field("/proc/meminfo", "MemTotal:")? << 10)
}

pub(crate) fn usage(pid: u32) -> Option<Usage> {
    let ticks = cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
    Some(Usage {
        cpu_time: Duration::from_millis(ticks * 1000 / clock_ticks_per_second()),
        resident_bytes: read_field(&format!("/proc/{pid}/status"), "VmRSS:").unwrap_or(0) << 10,
        // This file is unreadable for other users' processes.
        written_bytes: read_field(&format!("/proc/{pid}/io"), "write_bytes:").unwrap_or(0),
    })
}

/// Returns user plus system time, fields 14 and 15 of `/proc/PID/stat`. Field 2 is the
/// parenthesized program name, which may contain any character, so counting starts after the last
/// `)`.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(14 - 3);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Reads the number on the line that starts with `name`.
fn read_field(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cpu_time_after_any_name() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 30 0 0 20 0 1 0 99";
        assert_eq!(cpu_ticks(stat), Some(280));
        assert_eq!(cpu_ticks("7 (a"), None);
    }
}
