//! Parsing of dates and timestamps, for comparison.
//!
//! A date is `2025-02-01`, `2025/02/01`, `2025-02`, `01.02.2025`, `01/02/2025` or `01-02-2025`. A
//! time may follow after `T` or a space, with optional seconds, fraction, `AM` or `PM`, and UTC
//! offset. A time without an offset counts as UTC.

use chrono::{Datelike, NaiveDate};

use crate::table::options::DateOrder;

/// A point in time: seconds since the start of the common era, and nanoseconds.
pub(in crate::table) type Timestamp = (i64, u32);

/// A parsed date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::table) enum Date {
    /// A date with one interpretation, and the order of day and month that it implies, if any.
    Certain(Timestamp, Option<DateOrder>),
    /// The times with the day first and with the month first.
    Ambiguous(Timestamp, Timestamp),
}

/// Parses a trimmed cell. A date with points, such as `01.02.2025`, has the day first.
pub(in crate::table) fn parse_date(cell: &[u8]) -> Option<Date> {
    parse(cell, true)
}

/// Like [`parse_date`], but a date with points may have either order.
pub(in crate::table) fn parse_any_date(cell: &[u8]) -> Option<Date> {
    parse(cell, false)
}

fn parse(cell: &[u8], points_imply_order: bool) -> Option<Date> {
    let text = std::str::from_utf8(cell).ok()?;
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "0:00"));
    let (seconds, nanos) = parse_time(time.trim_start())?;
    let at = |year: &str, month: &str, day: &str| {
        let (month, day) = (digits(month, 1..=2)? as u32, digits(day, 1..=2)? as u32);
        let date = NaiveDate::from_ymd_opt(digits(year, 4..=4)? as i32, month, day)?;
        Some((i64::from(date.num_days_from_ce() - 1) * 86_400 + seconds, nanos))
    };
    let separator = date.chars().find(|character| ['-', '/', '.'].contains(character))?;
    let mut parts = date.split(separator);
    let (a, b, c, None) = (parts.next()?, parts.next()?, parts.next(), parts.next()) else {
        return None;
    };
    let certain = |time| Date::Certain(time, None);
    match c {
        None if separator == '-' && b.len() == 2 => at(a, b, "1").map(certain),
        None => None,
        Some(c) if a.len() == 4 => at(a, b, c).map(certain),
        Some(c) if separator == '.' && points_imply_order => at(c, b, a).map(certain),
        Some(c) => match (at(c, b, a), at(c, a, b)) {
            (Some(day), Some(month)) if day == month => Some(certain(day)),
            (Some(day), Some(month)) => Some(Date::Ambiguous(day, month)),
            (Some(day), None) => Some(Date::Certain(day, Some(DateOrder::DayFirst))),
            (None, month) => Some(Date::Certain(month?, Some(DateOrder::MonthFirst))),
        },
    }
}

/// Splits a cell such as `12/1/19 8:00` into the three numbers of its date, and the rest.
fn split_date(cell: &[u8]) -> Option<([&str; 3], &str)> {
    let text = std::str::from_utf8(cell).ok()?;
    let (date, time) = text.split_at(text.find(['T', ' ']).unwrap_or(text.len()));
    let mut parts = date.splitn(3, ['-', '/', '.']);
    Some(([parts.next()?, parts.next()?, parts.next()?], time))
}

/// Parses a date that ends in a two-digit year. As for `%y` in POSIX, that is 1969 to 2068.
pub(in crate::table) fn parse_short_date(cell: &[u8]) -> Option<Date> {
    let ([a, b, year], time) = split_date(cell)?;
    let century = if digits(year, 2..=2)? < 69 { 20 } else { 19 };
    parse_date(format!("{a}/{b}/{century}{year}{time}").as_bytes())
}

/// Rewrites a date that ends in a four-digit year as `2025-02-01`, and keeps its time.
pub(in crate::table) fn year_first(cell: &[u8], order: DateOrder) -> Option<String> {
    let ([a, b, year], time) = split_date(cell)?;
    let (day, month) = if order == DateOrder::DayFirst { (a, b) } else { (b, a) };
    (year.len() == 4).then(|| format!("{year}-{month:0>2}-{day:0>2}{time}"))
}

fn digits(text: &str, length: std::ops::RangeInclusive<usize>) -> Option<i64> {
    let is_valid = length.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_valid)
}

/// Parses a time of day into seconds since midnight UTC, and nanoseconds.
fn parse_time(text: &str) -> Option<Timestamp> {
    let end =
        text.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.').unwrap_or(text.len());
    let (clock, suffix) = text.split_at(end);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let nanos = digits(fraction, 1..=9)? * 10_i64.pow(9 - fraction.len() as u32);
    let (hour, rest) = clock.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "00"));
    let (hour, minute, second) =
        (digits(hour, 1..=2)?, digits(minute, 2..=2)?, digits(second, 2..=2)?);
    let hour_minutes = match suffix.trim_start() {
        "" | "Z" | "UTC" | "GMT" => hour * 60,
        "AM" | "am" => hour % 12 * 60,
        "PM" | "pm" => (hour % 12 + 12) * 60,
        offset => hour * 60 - parse_offset(offset)?,
    };
    let is_valid = hour <= 24 && minute < 60 && second <= 60;
    is_valid.then_some(((hour_minutes + minute) * 60 + second, nanos as u32))
}

/// Parses `+01`, `+0100` or `+01:00` into minutes.
fn parse_offset(text: &str) -> Option<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let (hours, minutes) = text.strip_prefix(['+', '-'])?.split_at_checked(2)?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.trim_start_matches(':') };
    Some(sign * (digits(hours, 2..=2)? * 60 + digits(minutes, 2..=2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        let Some(Date::Certain(time, _)) = parse_date(text.as_bytes()) else { panic!("{text}") };
        time
    }

    #[test]
    fn formats_of_one_instant_are_equal() {
        let expected = time("2025-01-31T00:00:00Z");
        assert_eq!(expected.0 - time("1970-01-01").0, 1_738_281_600);
        for text in [
            "2025-01-31",
            "2025/1/31",
            "31.01.2025",
            "31/01/2025",
            "1/31/2025 12:00 AM",
            "2025-01-31 01:30:00.000+01:30",
            "2025-01-30T19:00-05",
        ] {
            assert_eq!(time(text), expected, "{text}");
        }
    }

    #[test]
    fn rejects_or_flags_unclear_dates() {
        let ambiguous = Date::Ambiguous(time("2025-02-01"), time("2025-01-02"));
        assert_eq!(parse_date(b"01/02/2025"), Some(ambiguous));
        for text in
            ["2025-02-29", "13/13/2025", "1/2/25", "1.2.3", "2025-01-01 noon", "2025.5", "é-é"]
        {
            assert_eq!(parse_date(text.as_bytes()), None, "{text}");
        }
    }
}
