//! mimalloc, called through its plain entry points wherever their alignment suffices.
//!
//! The `mimalloc` crate always requests an explicit alignment. Once a size class has no free block,
//! such a request is served from a larger class, at ten times the cost, and never refills its own.

#![expect(unsafe_code, reason = "calls foreign functions")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};

use kontiki_bench::allocations::Counting;
use libmimalloc_sys as ffi;

/// The alignment of every block.
const ALIGNMENT: usize = align_of::<usize>();

/// The global allocator. It counts allocations while `bench raft` enables counting.
#[global_allocator]
static ALLOCATOR: Counting<MiMalloc> = Counting(MiMalloc);

struct MiMalloc;

/// Makes the allocator return freed memory to the system at once. A process whose threads keep
/// changing otherwise holds about twice what it uses.
pub fn release_memory_eagerly() {
    /// `mi_option_purge_delay`, for which the bindings have no constant.
    const PURGE_DELAY: c_int = 15;
    unsafe extern "C" {
        fn mi_option_set(option: c_int, value: c_long);
    }
    // SAFETY: the call stores an integer in mimalloc's table of options, and checks the index.
    unsafe { mi_option_set(PURGE_DELAY, 0) }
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
