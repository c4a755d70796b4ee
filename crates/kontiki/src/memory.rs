//! The default memory budget.
//!
//! The default shrinks on a machine or in a container with little memory, since the OOM killer
//! terminates a process that exceeds its cgroup limit without warning.

use std::fs;
use std::path::{Path, PathBuf};

/// A node's default budget, given enough memory.
pub(crate) const NODE_BYTES: u64 = 512 << 20;

/// Returns the budget for each of `processes`: `default`, capped at an equal share of half the
/// available memory, in whole MiB.
pub(crate) fn share(default: u64, processes: u64) -> u64 {
    let part = |allowed: u64| (allowed / 2 / processes.max(1)) >> 20 << 20;
    memory_limit().map_or(default, |allowed| default.min(part(allowed).max(1 << 20)))
}

/// Returns the minimum of the machine's memory and this process's cgroup limits, or `None` if none
/// is known.
fn memory_limit() -> Option<u64> {
    let limits = fs::read_to_string("/proc/self/cgroup")
        .map_or_else(|_| Vec::new(), |groups| limit_files(&groups, Path::new("/sys/fs/cgroup")));
    let limits = limits.iter().filter_map(|file| fs::read_to_string(file).ok());
    // "No limit" is `max` in cgroup v2, which fails to parse, and a huge number in v1.
    let limits = limits.filter_map(|text| text.trim().parse::<u64>().ok());
    limits.chain(machine_memory()).min()
}

/// Returns the machine's total memory.
fn machine_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

/// Returns the memory limit files of the cgroups in `groups` (the contents of `/proc/self/cgroup`)
/// and of their ancestors. In a container, the paths may be the host's and not exist. The mount's
/// root is then the container's cgroup.
fn limit_files(groups: &str, mount: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, name) = match controllers {
            "" => (mount.to_path_buf(), "memory.max"),
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        files.extend(path.ancestors().map(|part| root.join(part).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(groups: &str) -> Vec<String> {
        let files = limit_files(groups, Path::new("/c"));
        files.iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn includes_ancestor_cgroups() {
        assert_eq!(names("0::/a/b\n"), ["/c/a/b/memory.max", "/c/a/memory.max", "/c/memory.max"]);
        assert_eq!(
            names("4:cpu,memory:/a\n3:cpuset:/\n0::/\n"),
            [
                "/c/memory/a/memory.limit_in_bytes",
                "/c/memory/memory.limit_in_bytes",
                "/c/memory.max"
            ]
        );
        assert_eq!(names("nonsense\n"), [""; 0]);
    }

    #[test]
    fn share_fits_available_memory() {
        let allowed = memory_limit().expect("/proc/meminfo is readable");
        assert!(allowed > 1 << 20);
        assert!(share(NODE_BYTES, 3) <= allowed / 6);
        assert_eq!(share(1 << 10, 1), 1 << 10);
    }
}
