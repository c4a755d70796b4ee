//! The default memory budget.
//!
//! The default shrinks on a machine or in a container with little memory, since the OOM killer
//! terminates a process that exceeds its cgroup limit without warning.

use kontiki_platform::memory::limit_bytes;

/// A node's default budget, given enough memory.
pub(crate) const NODE_BYTES: u64 = 512 << 20;

/// Returns the budget for each of `processes`: `default`, capped at an equal share of half the
/// available memory, in whole MiB.
pub(crate) fn share(default: u64, processes: u64) -> u64 {
    let part = |allowed: u64| (allowed / 2 / processes.max(1)) >> 20 << 20;
    limit_bytes().map_or(default, |allowed| default.min(part(allowed).max(1 << 20)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_fits_available_memory() {
        let allowed = limit_bytes().expect("the memory size is known");
        assert!(allowed > 1 << 20);
        assert!(share(NODE_BYTES, 3) <= allowed / 6);
        assert_eq!(share(1 << 10, 1), 1 << 10);
    }
}
