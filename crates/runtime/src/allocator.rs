//! mimalloc, called through its plain entry points wherever their alignment suffices.
//!
//! The `mimalloc` crate always requests an explicit alignment. Once a size class has no free block,
//! such a request is served from a larger class, at ten times the cost, and never refills its own.

#![expect(unsafe_code, reason = "calls foreign functions")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::hint::black_box;
use std::time::Duration;
use std::{io, thread};

use kontiki_bench::allocations::Counting;
use libmimalloc_sys as ffi;

/// The alignment of every block.
const ALIGNMENT: usize = align_of::<usize>();

/// The global allocator. It counts allocations while `bench raft` enables counting.
#[global_allocator]
static ALLOCATOR: Counting<MiMalloc> = Counting(MiMalloc);

struct MiMalloc;

/// The interval at which freed memory returns to the system. It is mimalloc's default delay.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after which any thread purges, should the background thread be late.
const FALLBACK_PURGE_DELAY_MS: c_long = 5000;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
    fn mi_collect(force: bool);
}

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
    set_purge_delay(FALLBACK_PURGE_DELAY_MS);
    Ok(())
}

/// Returns the pages that any thread has freed to the system.
fn purge() {
    // `mi_collect` does nothing on a thread that has never allocated.
    drop(black_box(Box::new(0_u8)));
    // SAFETY: the call may run on any thread, and releases only memory that is free.
    unsafe { mi_collect(true) }
}

fn set_purge_delay(milliseconds: c_long) {
    /// `mi_option_purge_delay`, for which the bindings have no constant.
    const PURGE_DELAY: c_int = 15;
    // SAFETY: the call stores an integer in mimalloc's table of options, and checks the index.
    unsafe { mi_option_set(PURGE_DELAY, milliseconds) }
}

// SAFETY: each call returns null, or a block of the requested size and at least the requested
// alignment. `mi_free` and both forms of `mi_realloc` accept any such block, from any thread.
unsafe impl GlobalAlloc for MiMalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNMENT => unsafe { ffi::mi_malloc(layout.size()) }.cast(),
            align => unsafe { ffi::mi_malloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNMENT => unsafe { ffi::mi_zalloc(layout.size()) }.cast(),
            align => unsafe { ffi::mi_zalloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        unsafe { ffi::mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match layout.align() {
            ..=ALIGNMENT => unsafe { ffi::mi_realloc(block.cast(), size) }.cast(),
            align => unsafe { ffi::mi_realloc_aligned(block.cast(), size, align) }.cast(),
        }
    }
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
        set_purge_delay(3_600_000);
        let before = resident_kib();
        drop(black_box(vec![1_u8; 64 << 20]));
        assert!(resident_kib() > before + (48 << 10));
        thread::spawn(purge).join().unwrap();
        assert!(resident_kib() < before + (16 << 10));
    }
}
