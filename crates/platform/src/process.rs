//! Resource limits, priorities and signals of processes.

use std::io;
use std::ops::Range;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use crate::usage::Usage;
use crate::{os, posix};

/// Returns the resource usage of a process, or `None` if it is gone or inaccessible.
pub fn usage(pid: u32) -> Option<Usage> {
    os::usage(pid)
}

/// Overwrites a range of bytes of this process's argument at `index` with asterisks, as the process
/// list and [`std::env::args`] show it. Call it before other threads read the arguments.
///
/// # Errors
/// Fails if the range is not within that argument, or the system denies the access.
pub fn mask_argument(index: usize, range: Range<usize>) -> io::Result<()> {
    match std::env::args_os().nth(index) {
        Some(argument) if range.end <= argument.len() => os::mask_argument(index, range),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Returns the number of file descriptors that this process may have open.
pub fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(os::file_limit_ceiling())
}

/// Raises [`file_limit`] to `wanted`, or as far as the system allows. Never lowers it.
///
/// # Errors
/// Fails if the system rejects the new limit.
pub fn raise_file_limit(wanted: u64) -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let limit = wanted.min(maximum.unwrap_or(u64::MAX)).min(os::file_limit_ceiling());
    if current.is_some_and(|current| current < limit) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum })?;
    }
    Ok(())
}

/// Lowers the CPU priority of the calling thread only. `nice` ranges from 1 to 15.
///
/// # Errors
/// Fails if the system rejects the priority.
pub fn lower_thread_priority(nice: u8) -> io::Result<()> {
    os::lower_thread_priority(nice)
}

/// Arranges for this process to get SIGTERM when `parent`, its current parent, exits. The caller
/// must check afterwards that the parent has not exited in the meantime.
///
/// # Errors
/// Fails if the system cannot watch the parent.
pub fn terminate_with_parent(parent: u32) -> io::Result<()> {
    os::terminate_with_parent(parent)
}

/// Returns whether this process ignores a signal, as it does SIGHUP under `nohup`.
pub fn ignores_signal(signal: i32) -> bool {
    posix::ignores_signal(signal)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn reads_usage_of_running_process() {
        assert!(usage(std::process::id()).unwrap().resident_bytes > 1 << 16);
        assert_eq!(usage(u32::MAX), None);
    }

    #[test]
    fn file_limit_only_rises() {
        let before = file_limit();
        raise_file_limit(1).unwrap();
        assert_eq!(file_limit(), before);
        raise_file_limit(u64::MAX).unwrap();
        assert!((before..u64::MAX).contains(&file_limit()));
    }

    #[test]
    fn lowering_priority_spares_other_threads() {
        let before = getpriority_process(None).unwrap();
        let lowered = thread::spawn(|| lower_thread_priority(15)).join().unwrap();
        // Under `nice`, 15 may be a higher priority, which needs privileges.
        assert!(lowered.is_ok() || before > 15, "{lowered:?}");
        assert_eq!(getpriority_process(None).unwrap(), before);
    }

    #[test]
    fn detects_ignored_signals() {
        // Rust's runtime ignores SIGPIPE, and no process can ignore SIGKILL.
        assert!(ignores_signal(libc::SIGPIPE));
        assert!(!ignores_signal(libc::SIGKILL));
    }
}
