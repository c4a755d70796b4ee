//! mimalloc, with a prefetch of the block that it will hand out next.
//!
//! mimalloc cycles through all free blocks of a page before it reuses one. In a large heap, nearly
//! every allocation thus misses the CPU's caches when it reads its block's link to the next.

#![expect(unsafe_code, reason = "implements an allocator")]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

/// The largest blocks whose allocation is frequent enough for a prefetch.
const SMALL_BYTES: usize = 8 << 10;

/// See the [module docs](self).
pub(crate) struct PrefetchingMiMalloc;

// SAFETY: every call is forwarded unchanged to mimalloc.
unsafe impl GlobalAlloc for PrefetchingMiMalloc {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let block = unsafe { MiMalloc.alloc(layout) };
        if layout.size() <= SMALL_BYTES && !block.is_null() {
            // SAFETY: no block of mimalloc is smaller than a pointer.
            unsafe { prefetch_link(block) };
        }
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Prefetches the address in the first word of a new block, where mimalloc has left its link. To Rust,
/// that word is uninitialised, so only assembly may read it. A prefetch of any address is harmless.
///
/// # Safety
/// A pointer's size must be readable at `block`.
#[inline(always)]
unsafe fn prefetch_link(block: *mut u8) {
    cfg_select! {
        target_arch = "x86_64" => unsafe {
            std::arch::asm!(
                "mov {next}, [{block}]",
                "prefetcht0 [{next}]",
                block = in(reg) block,
                next = out(reg) _,
                options(nostack, readonly, preserves_flags),
            );
        }
        _ => _ = block,
    }
}
