//! The global allocator, mimalloc, and when it returns freed memory to the system.

use std::ffi::c_long;
use std::hint::black_box;
use std::time::Duration;
use std::{io, thread};

use kontiki_bench::allocations::Counting;
use mimalloc::sys::{
    mi_option_arena_purge_immediate_size, mi_option_purge_delay, mi_option_remap_threshold,
};

use crate::prefetching::PrefetchingMiMalloc;

/// The global allocator. It counts allocations while `bench raft` enables counting.
#[global_allocator]
static ALLOCATOR: Counting<PrefetchingMiMalloc> = Counting(PrefetchingMiMalloc);

/// The interval at which freed memory returns to the system. It is mimalloc's default delay.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after which any thread purges, should the background thread be late.
const FALLBACK_PURGE_DELAY_MS: c_long = 5000;

/// Makes the allocator return freed memory to the system at once. A process whose threads keep
/// changing otherwise holds about twice what it uses.
pub fn release_memory_eagerly() {
    set_purge_delay(0);
}

/// Starts a thread that returns freed memory to the system.
///
/// mimalloc otherwise leaves that to whichever thread allocates next. After a few large values, it
/// takes tens of milliseconds of CPU time, which on a busy machine can cost the event loop an election.
#[doc(hidden)]
pub fn release_memory_in_background() -> io::Result<()> {
    thread::Builder::new().name("purge".to_owned()).spawn(|| {
        loop {
            thread::sleep(PURGE_INTERVAL);
            purge();
        }
    })?;
    defer_purges(FALLBACK_PURGE_DELAY_MS);
    Ok(())
}

/// Keeps freed memory for `milliseconds`, whatever its size.
fn defer_purges(milliseconds: c_long) {
    set_purge_delay(milliseconds);
    // By default, the thread that frees a block of 32 MiB purges it, or unmaps it if it has grown.
    mimalloc::option_set(mi_option_arena_purge_immediate_size, c_long::from(i32::MAX));
    mimalloc::option_set(mi_option_remap_threshold, 0);
}

/// Returns the pages that any thread has freed to the system.
fn purge() {
    // `collect` does nothing on a thread that has never allocated.
    drop(black_box(Box::new(0_u8)));
    mimalloc::collect(true);
}

fn set_purge_delay(milliseconds: c_long) {
    mimalloc::option_set(mi_option_purge_delay, milliseconds);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn resident_kib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("VmRSS:").unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    }

    #[test]
    fn another_thread_releases_freed_memory() {
        defer_purges(3_600_000);
        for initial_size in [64 << 20, 1 << 20] {
            let before = resident_kib();
            let mut block = black_box(vec![1_u8; initial_size]);
            block.resize(64 << 20, 1);
            drop(black_box(block));
            assert!(resident_kib() > before + (48 << 10));
            thread::spawn(purge).join().unwrap();
            assert!(resident_kib() < before + (16 << 10));
        }
    }
}
