//! Safe wrappers of the portable system calls that `rustix` lacks.

#![expect(unsafe_code, reason = "calls foreign functions")]

use std::time::Duration;
use std::{mem, ptr};

pub(crate) fn cpu_times() -> (Duration, Duration) {
    // SAFETY: `rusage` consists of integers, so zeros are valid, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    let duration = |time: libc::timeval| {
        Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64)
    };
    (duration(usage.ru_utime), duration(usage.ru_stime))
}

#[cfg(target_os = "linux")]
#[inline]
pub(crate) fn clock_time(clock: libc::clockid_t) -> Duration {
    // SAFETY: `timespec` consists of integers, so zeros are valid, and the call writes only to it.
    let time = unsafe {
        let mut time: libc::timespec = mem::zeroed();
        libc::clock_gettime(clock, &raw mut time);
        time
    };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

pub(crate) fn ignores_signal(signal: i32) -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only reads the current
    // one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
