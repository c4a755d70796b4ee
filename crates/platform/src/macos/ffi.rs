//! Safe wrappers of the libSystem functions that `rustix` lacks.

#![expect(unsafe_code, reason = "calls foreign functions")]

use std::ffi::{CStr, c_int};
use std::time::Duration;
use std::{io, mem, ptr};

/// The length of a Mach time unit in nanoseconds, as a fraction: `mach_timebase_info_data_t`.
#[repr(C)]
struct Timebase {
    numerator: u32,
    denominator: u32,
}

// `libc` lacks the first function, and has deprecated the second.
unsafe extern "C" {
    safe fn clock_gettime_nsec_np(clock: libc::clockid_t) -> u64;
    safe fn mach_timebase_info(timebase: &mut Timebase) -> c_int;
}

/// Reads `CLOCK_MONOTONIC_RAW`. By clock_gettime(3), it continues while the system is asleep, and
/// is unaffected by time adjustments.
pub(super) fn monotonic_raw_time() -> Duration {
    Duration::from_nanos(clock_gettime_nsec_np(libc::CLOCK_MONOTONIC_RAW))
}

/// Converts Mach time units, which are nanoseconds only on Intel processors.
pub(super) fn mach_duration(units: u64) -> Option<Duration> {
    let mut timebase = Timebase { numerator: 0, denominator: 0 };
    if mach_timebase_info(&mut timebase) != 0 {
        return None;
    }
    Duration::from_nanos(units).checked_mul(timebase.numerator)?.checked_div(timebase.denominator)
}

/// Reads a kernel variable of at most `N` bytes, padded with zeros.
pub(super) fn sysctl<const N: usize>(name: &CStr) -> Option<[u8; N]> {
    let (mut value, mut length) = ([0; N], N);
    let buffer = value.as_mut_ptr().cast();
    // SAFETY: `name` ends in NUL, and the call writes at most `length` bytes to `value`.
    let status =
        unsafe { libc::sysctlbyname(name.as_ptr(), buffer, &raw mut length, ptr::null_mut(), 0) };
    (status == 0).then_some(value)
}

/// Returns the resource usage of a process, or `None` if it is gone or belongs to another user.
pub(super) fn rusage(pid: u32) -> Option<libc::rusage_info_v4> {
    let pid = pid.try_into().ok()?;
    // SAFETY: the structure consists of integers, so zeros are valid, and it is the one that the
    // flavor selects. Despite its declared type, the last argument points to the structure itself.
    unsafe {
        let mut usage: libc::rusage_info_v4 = mem::zeroed();
        let status = libc::proc_pid_rusage(pid, libc::RUSAGE_INFO_V4, (&raw mut usage).cast());
        (status == 0).then_some(usage)
    }
}

/// Sets the calling thread's priority within the default QoS class, from -15 to 0.
pub(super) fn set_relative_thread_priority(priority: c_int) -> io::Result<()> {
    let class = libc::qos_class_t::QOS_CLASS_DEFAULT;
    // SAFETY: the call takes no pointers, and validates its arguments.
    match unsafe { libc::pthread_set_qos_class_self_np(class, priority) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Overwrites a part of an argument, which must have that range.
pub(super) fn mask_argument(index: usize, range: std::ops::Range<usize>) {
    // SAFETY: `argv` and its strings are writable for the life of the process, the caller has checked
    // the bounds, and `std` copies an argument whenever it reads one.
    unsafe {
        let argument = *(*libc::_NSGetArgv()).add(index);
        argument.add(range.start).write_bytes(b'*', range.len());
    }
}
