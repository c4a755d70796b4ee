//! The memory of this process and of the machine. Each function returns `None` if the system does
//! not disclose the value.

use crate::os;

/// Returns this process's resident size. On macOS this is the physical footprint, which includes
/// compressed pages and excludes those that the allocator has released.
pub fn resident_bytes() -> Option<u64> {
    os::resident_bytes()
}

/// Returns the peak of [`resident_bytes`].
pub fn peak_resident_bytes() -> Option<u64> {
    os::peak_resident_bytes()
}

/// Returns the machine's total memory.
pub fn machine_bytes() -> Option<u64> {
    os::machine_bytes()
}

/// Returns the memory that this process may use: the minimum of the machine's memory and of any
/// cgroup limits.
pub fn limit_bytes() -> Option<u64> {
    os::container_memory_limit().into_iter().chain(machine_bytes()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_size_counts_touched_pages() {
        const BYTES: u64 = 32 << 20;
        let _touched = std::hint::black_box(vec![1_u8; BYTES as usize]);
        let limit = limit_bytes().unwrap();
        assert!((BYTES..limit).contains(&resident_bytes().unwrap()));
        assert!((BYTES..limit).contains(&peak_resident_bytes().unwrap()));
        assert!(limit <= machine_bytes().unwrap());
    }
}
