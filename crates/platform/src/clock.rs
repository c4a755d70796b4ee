//! Clocks that the standard library does not offer.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::{os, posix};

/// Returns the time on a monotonic clock that keeps running while the system is suspended, which
/// the clock of `std::time::Instant` does not.
#[inline]
pub fn since_boot() -> Duration {
    os::since_boot()
}

/// Returns the CPU time of the calling thread.
pub fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Returns the user and the system CPU time of this process.
pub fn process_cpu_times() -> (Duration, Duration) {
    posix::cpu_times()
}

/// Returns an id that changes whenever the machine boots, or `None` if it is unavailable.
pub fn boot_id() -> Option<String> {
    os::boot_id()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_clock_covers_a_sleep() {
        let start = since_boot();
        std::thread::sleep(Duration::from_millis(20));
        assert!(since_boot() - start >= Duration::from_millis(19));
    }

    #[test]
    fn process_time_includes_thread_time() {
        while thread_cpu_time() < Duration::from_millis(30) {}
        let (user, system) = process_cpu_times();
        assert!(user + system >= Duration::from_millis(10), "{user:?} + {system:?}");
    }

    #[test]
    fn boot_id_is_a_stable_uuid() {
        let id = boot_id().unwrap();
        assert_eq!(id.len(), 36, "{id:?}");
        assert_eq!(boot_id(), Some(id));
    }
}
