//! The monotonic clock and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};
use kontiki_types::{Instant, LogTime};

/// Returns the monotonic time, which includes system suspend so that a lease cannot outlive one
/// (rule "leases").
pub(crate) fn now() -> Instant {
    Instant(kontiki_platform::clock::since_boot().as_micros() as u64)
}

/// Returns the wall clock time since the Unix epoch, or zero if the clock is set earlier.
pub(crate) fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the wall clock as a candidate log time.
pub(crate) fn wall_time() -> LogTime {
    LogTime(u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX))
}

/// Converts a monotonic time to a tokio timer deadline.
pub(crate) fn timer_at(at: Instant) -> tokio::time::Instant {
    tokio::time::Instant::now() + at.since(now())
}

/// Formats a Unix time in milliseconds as RFC 3339, in UTC.
pub(crate) fn rfc3339(millis: u64) -> String {
    let time = i64::try_from(millis).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    #[test]
    fn formats_dates_around_leap_days() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (1_798_761_599_001, "2026-12-31T23:59:59.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(super::rfc3339(millis), text);
        }
    }
}
