//! Calendar dates for command output.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the Unix time in milliseconds.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Converts a Unix time to the year, month, day, hour, minute and second in UTC.
pub fn to_utc_date(seconds: i64) -> [i64; 6] {
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    // Count years from March, so that a leap day is the last day of its year.
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let day = days.rem_euclid(146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, next) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    let year = era * 400 + year + next;
    [year, month, day, second / 3600, second / 60 % 60, second % 60]
}

/// Formats a Unix time in milliseconds as a date and a time in UTC, to the second.
pub fn format_utc(milliseconds: u64) -> String {
    let [year, month, day, hour, minute, second] = to_utc_date((milliseconds / 1000).cast_signed());
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

/// Formats the time since a Unix timestamp in milliseconds, as in "3 hours".
pub fn format_age(milliseconds: u64) -> String {
    match now_ms().saturating_sub(milliseconds) / 1000 {
        seconds @ ..120 => format!("{seconds} seconds"),
        seconds @ ..7200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_leap_days_and_year_ends() {
        for (seconds, expected) in [
            (0, [1970, 1, 1, 0, 0, 0]),
            (951_782_399, [2000, 2, 28, 23, 59, 59]),
            (951_782_400, [2000, 2, 29, 0, 0, 0]),
            (1_798_761_599, [2026, 12, 31, 23, 59, 59]),
            (-1, [1969, 12, 31, 23, 59, 59]),
        ] {
            assert_eq!(to_utc_date(seconds), expected);
        }
    }

    #[test]
    fn formats_any_timestamp_of_a_file() {
        assert_eq!(format_utc(951_782_461_999), "2000-02-29 00:01:01 UTC");
        assert_eq!(format_utc(u64::MAX), "584556019-04-03 14:25:51 UTC");
    }
}
