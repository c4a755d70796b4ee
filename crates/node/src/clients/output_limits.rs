//! `client-output-buffer-limit`: limits on the unread output of subscribers and monitors.
//!
//! As in Redis, a subscriber is disconnected if it exceeds the hard limit, or exceeds the soft
//! limit for too long. The disconnect signals that it has missed messages. Monitors use the
//! `normal` class. The replica class is stored only for programs that read it back. All other
//! clients are limited by `output-bytes-max`.

use std::fmt;
use std::time::Duration;

use kontiki_types::Instant;

use crate::config::byte_size::parse_byte_size;

/// The limits of one client class, in bytes; 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OutputLimit {
    pub(crate) hard: u64,
    pub(crate) soft: u64,
    /// The time for which a client may exceed `soft`.
    pub(crate) soft_seconds: u64,
}

impl OutputLimit {
    /// Returns whether a client with `bytes` unread must be disconnected. `since` tracks when it
    /// first exceeded the soft limit.
    pub(crate) fn is_exceeded(
        &self,
        bytes: usize,
        since: &mut Option<Instant>,
        now: Instant,
    ) -> bool {
        let bytes = bytes as u64;
        if self.soft == 0 || bytes < self.soft {
            *since = None;
        }
        let exceeds_soft = self.soft > 0 && bytes >= self.soft && {
            let elapsed = now.since(*since.get_or_insert(now));
            elapsed > Duration::from_secs(self.soft_seconds)
        };
        exceeds_soft || self.hard > 0 && bytes >= self.hard
    }
}

/// The limits of normal clients, replicas and subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OutputLimits([OutputLimit; 3]);

const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

impl Default for OutputLimits {
    fn default() -> Self {
        let limit = |hard: u64, soft: u64, soft_seconds| OutputLimit {
            hard: hard << 20,
            soft: soft << 20,
            soft_seconds,
        };
        Self([limit(0, 0, 0), limit(256, 64, 60), limit(32, 8, 60)])
    }
}

impl OutputLimits {
    pub(crate) fn normal(&self) -> OutputLimit {
        self.0[0]
    }

    pub(crate) fn subscribers(&self) -> OutputLimit {
        self.0[2]
    }

    /// Returns these limits updated from `text`, which holds a class name and three numbers for
    /// each class.
    ///
    /// # Errors
    /// Returns the same error messages as Redis.
    pub(crate) fn updated(mut self, text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        if !words.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
        }
        for fields in words.as_chunks::<4>().0 {
            let class = if fields[0].eq_ignore_ascii_case("replica") { "slave" } else { fields[0] };
            let index = CLASSES.iter().position(|known| known.eq_ignore_ascii_case(class));
            let index =
                index.ok_or("Invalid client class specified in buffer limit configuration.")?;
            let limit = || {
                let soft_seconds = fields[3].parse().ok()?;
                Some(OutputLimit {
                    hard: parse_byte_size(fields[1])?,
                    soft: parse_byte_size(fields[2])?,
                    soft_seconds,
                })
            };
            self.0[index] = limit().ok_or(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            )?;
        }
        Ok(self)
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (class, limit)) in CLASSES.iter().zip(self.0).enumerate() {
            let separator = if index > 0 { " " } else { "" };
            let OutputLimit { hard, soft, soft_seconds } = limit;
            write!(f, "{separator}{class} {hard} {soft} {soft_seconds}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_like_redis() {
        let limits = OutputLimits::default();
        let text = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";
        assert_eq!(limits.to_string(), text);
        let changed =
            limits.updated("PUBSUB 1gb 2k 3 replica 1 2 3").map(|updated| updated.to_string());
        assert_eq!(changed, Ok("normal 0 0 0 slave 1 2 3 pubsub 1073741824 2000 3".to_owned()));
        for (text, expected) in [
            ("pubsub 1 2", "Wrong number"),
            ("master 1 2 3", "Invalid client class"),
            ("pubsub x 2 3", "Error in hard"),
            ("pubsub 1 2 -3", "Error in hard"),
        ] {
            assert!(limits.updated(text).is_err_and(|error| error.starts_with(expected)), "{text}");
        }
    }

    #[test]
    fn soft_limit_is_delayed_and_hard_limit_immediate() {
        let limit = OutputLimit { hard: 100, soft: 10, soft_seconds: 2 };
        let at = |seconds: u64| Instant(seconds * 1_000_000);
        let mut since = None;
        let mut is_exceeded = |bytes, seconds| limit.is_exceeded(bytes, &mut since, at(seconds));
        assert!(
            !is_exceeded(10, 1)
                && !is_exceeded(10, 3)
                && !is_exceeded(9, 4)
                && !is_exceeded(10, 5)
                && !is_exceeded(10, 7)
        );
        assert!(is_exceeded(10, 8) && is_exceeded(100, 0));
        assert!(!OutputLimit::default().is_exceeded(1 << 40, &mut None, at(0)));
    }
}
