//! The monotonic clock and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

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
    let is_leap = |year: u64| {
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
    };
    let (mut year, mut month, mut day) = (1970, 1, millis / 86_400_000);
    loop {
        let days_in_month = match month {
            2 => 28 + u64::from(is_leap(year)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < days_in_month {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - days_in_month);
    }
    let (hour, minute, second) =
        (millis / 3_600_000 % 24, millis / 60_000 % 60, millis / 1000 % 60);
    let (day, fraction) = (day + 1, millis % 1000);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{fraction:03}Z")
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
