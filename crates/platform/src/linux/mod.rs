//! The implementation for Linux.

mod arguments;
mod cgroup;
mod procfs;
mod sockets;

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::process::{Signal, set_parent_process_death_signal, setpriority_process};

pub(crate) use arguments::mask_argument;
pub(crate) use cgroup::container_memory_limit;
pub(crate) use procfs::{boot_id, machine_bytes, peak_resident_bytes, resident_bytes, usage};
pub(crate) use sockets::{connection_owners, listening_on};

#[inline]
pub(crate) fn since_boot() -> Duration {
    // Through libc, like the standard library's clocks, so that a preloaded library scales them all.
    crate::posix::clock_time(libc::CLOCK_BOOTTIME)
}

pub(crate) fn readahead(file: &File, offset: u64, length: u64) {
    let _ = fadvise(file, offset, NonZeroU64::new(length), Advice::WillNeed);
}

pub(crate) fn would_block(file: &File, offset: u64) -> bool {
    let read = preadv2(file, &mut [IoSliceMut::new(&mut [0])], offset, ReadWriteFlags::NOWAIT);
    read == Err(Errno::AGAIN)
}

pub(crate) fn start_writeback(file: &File, offset: u64, length: u64) {
    // No safe library wraps `sync_file_range`. `POSIX_FADV_DONTNEED` also starts writeback, and
    // leaves dirty pages in the cache.
    let _ = fadvise(file, offset, NonZeroU64::new(length), Advice::DontNeed);
}

pub(crate) fn set_direct_io(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

pub(crate) fn try_allocate(file: &File, length: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(()),
        result => Ok(result?),
    }
}

/// Returns no ceiling, since Linux honours any soft limit up to the hard limit.
pub(crate) fn file_limit_ceiling() -> u64 {
    u64::MAX
}

pub(crate) fn lower_thread_priority(nice: u8) -> io::Result<()> {
    // Contrary to POSIX, Linux keeps a nice value per thread.
    Ok(setpriority_process(None, nice.into())?)
}

pub(crate) fn terminate_with_parent(_parent: u32) -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
}
