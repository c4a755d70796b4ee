//! The clock that drives the scheduler.

use kontiki_types::Instant;

/// Returns the monotonic time, which includes system suspend so that leases expire across one.
pub(crate) fn now() -> Instant {
    Instant(kontiki_platform::clock::since_boot().as_micros() as u64)
}
