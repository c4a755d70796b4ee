//! The implementation for macOS.

mod ffi;
mod sockets;

use std::ffi::CStr;
use std::fs::File;
use std::os::unix::process::parent_id;
use std::time::Duration;
use std::{io, thread};

use rustix::fs::{FallocateFlags, fallocate, fcntl_nocache, fcntl_rdadvise};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, kill_process};

use crate::usage::Usage;
pub(crate) use sockets::{connection_owners, listening_on};

/// The descriptor limit that setrlimit(2) documents as acceptable, from `sys/syslimits.h`.
const OPEN_MAX: u64 = 10_240;
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn mask_argument(index: usize, range: std::ops::Range<usize>) -> std::io::Result<()> {
    ffi::mask_argument(index, range);
    Ok(())
}

pub(crate) fn since_boot() -> Duration {
    ffi::monotonic_raw_time()
}

pub(crate) fn boot_id() -> Option<String> {
    let value = ffi::sysctl::<37>(c"kern.bootsessionuuid")?;
    let id = CStr::from_bytes_until_nul(&value).ok()?.to_str().ok()?;
    (!id.is_empty()).then(|| id.to_owned())
}

pub(crate) fn readahead(file: &File, offset: u64, length: u64) {
    let _ = fcntl_rdadvise(file, offset, length);
}

/// Returns `false`, since macOS has no non-blocking read of a regular file.
pub(crate) fn would_block(_file: &File, _offset: u64) -> bool {
    false
}

/// Does nothing. The closest call is `fsync`, which blocks, and might consume a write error that
/// the later sync must report.
pub(crate) fn start_writeback(_file: &File, _offset: u64, _length: u64) {}

pub(crate) fn set_direct_io(file: &File, is_direct: bool) -> io::Result<()> {
    fcntl_nocache(file, is_direct)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

pub(crate) fn try_allocate(file: &File, length: u64) -> io::Result<()> {
    // `rustix` emulates `fallocate` with `F_PREALLOCATE`, which adds to the file's blocks, and
    // `ftruncate`, which may shrink it. Both are right only for an empty file.
    if file.metadata()?.len() > 0 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        Err(Errno::NOTSUP | Errno::OPNOTSUPP | Errno::INVAL) => Ok(()),
        result => Ok(result?),
    }
}

pub(crate) fn resident_bytes() -> Option<u64> {
    Some(ffi::rusage(std::process::id())?.ri_phys_footprint)
}

pub(crate) fn peak_resident_bytes() -> Option<u64> {
    let usage = ffi::rusage(std::process::id())?;
    Some(usage.ri_lifetime_max_phys_footprint.max(usage.ri_phys_footprint))
}

pub(crate) fn machine_bytes() -> Option<u64> {
    ffi::sysctl(c"hw.memsize").map(u64::from_ne_bytes)
}

/// Returns no limit, since macOS has no cgroups.
pub(crate) fn container_memory_limit() -> Option<u64> {
    None
}

pub(crate) fn usage(pid: u32) -> Option<Usage> {
    let usage = ffi::rusage(pid)?;
    Some(Usage {
        cpu_time: ffi::mach_duration(usage.ri_user_time + usage.ri_system_time)?,
        resident_bytes: usage.ri_phys_footprint,
        written_bytes: usage.ri_diskio_byteswritten,
    })
}

/// Returns the kernel's cap on a process's descriptors. The hard limit is usually unlimited, but a
/// soft limit above the cap is rejected or has no effect, depending on the release.
pub(crate) fn file_limit_ceiling() -> u64 {
    ffi::sysctl(c"kern.maxfilesperproc").map_or(OPEN_MAX, |cap| u32::from_ne_bytes(cap).into())
}

pub(crate) fn lower_thread_priority(nice: u8) -> io::Result<()> {
    // `setpriority` would affect the whole process, and a lower QoS class would also throttle the
    // thread's disk I/O.
    ffi::set_relative_thread_priority(-i32::from(nice))
}

pub(crate) fn terminate_with_parent(parent: u32) -> io::Result<()> {
    // There is no parent death signal, but an orphan gets a new parent.
    let watch = move || {
        while parent_id() == parent {
            thread::sleep(PARENT_POLL_INTERVAL);
        }
        let _ = kill_process(getpid(), Signal::TERM);
    };
    thread::Builder::new().name("parent-watch".into()).spawn(watch).map(drop)
}
