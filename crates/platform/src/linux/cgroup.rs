//! Memory limits of cgroups, in versions 1 and 2.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the lowest memory limit among this process's cgroups and their ancestors.
pub(crate) fn container_memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let files = limit_files(&groups, Path::new("/sys/fs/cgroup"));
    let limits = files.iter().filter_map(|file| fs::read_to_string(file).ok());
    // "No limit" is `max` in cgroup v2, which fails to parse, and a huge number in v1.
    limits.filter_map(|text| text.trim().parse().ok()).min()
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
}
