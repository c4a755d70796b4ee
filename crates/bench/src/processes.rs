//! The total resource usage of processes: CPU time, RSS and bytes written.

/// Resource usage since process start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub cpu_seconds: f64,
    pub rss_bytes: u64,
    pub disk_bytes: u64,
}

/// Returns the total usage of `pids`, or `None` if the list is empty or a process is inaccessible.
pub(crate) fn usage(pids: &[u32]) -> Option<Usage> {
    if pids.is_empty() {
        return None;
    }
    pids.iter().try_fold(Usage::default(), |total, pid| {
        let process = kontiki_platform::process::usage(*pid)?;
        Some(Usage {
            cpu_seconds: total.cpu_seconds + process.cpu_time.as_secs_f64(),
            rss_bytes: total.rss_bytes + process.resident_bytes,
            disk_bytes: total.disk_bytes + process.written_bytes,
        })
    })
}

/// Returns the usage of this process.
pub(crate) fn own_usage() -> Usage {
    usage(&[std::process::id()]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_own_usage() {
        let usage = usage(&[std::process::id()]).expect("this process exists");
        assert!(usage.rss_bytes > 1 << 16);
        assert_eq!(super::usage(&[]), None);
        assert_eq!(super::usage(&[u32::MAX]), None);
    }
}
