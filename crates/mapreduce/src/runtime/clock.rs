//! The clock that drives the scheduler.

use kontiki_types::Instant;

/// Returns the time on `CLOCK_BOOTTIME`, which is monotonic and keeps running during system
/// suspend, so that leases expire across a suspend.
pub(crate) fn now() -> Instant {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let (seconds, nanos) = (time.tv_sec.cast_unsigned(), time.tv_nsec.cast_unsigned());
    Instant(seconds * 1_000_000 + nanos / 1_000)
}
