//! Polling with a timeout.

use std::thread;
use std::time::{Duration, Instant};

/// The default polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `probe` every `interval` until it returns a value. Returns `None` after `timeout`.
///
/// `probe` runs at least once. A zero `interval` only yields the CPU between calls.
pub fn poll<T>(
    timeout: Duration,
    interval: Duration,
    mut probe: impl FnMut() -> Option<T>,
) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = probe() {
            return Some(value);
        }
        if start.elapsed() >= timeout {
            return None;
        }
        if interval.is_zero() {
            thread::yield_now();
        } else {
            thread::sleep(interval);
        }
    }
}

/// Polls `probe` at the default interval until it returns a value.
///
/// # Panics
/// Panics after `timeout`, with a message that names `condition`.
#[track_caller]
pub fn until<T>(condition: &str, timeout: Duration, probe: impl FnMut() -> Option<T>) -> T {
    match poll(timeout, POLL_INTERVAL, probe) {
        Some(value) => value,
        None => panic!("timed out after {timeout:?} waiting for {condition}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_first_value() {
        let mut results = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(until("a value", Duration::from_secs(60), || results.next().flatten()), 3);
    }

    #[test]
    fn probes_once_with_zero_timeout() {
        assert_eq!(poll(Duration::ZERO, POLL_INTERVAL, || Some(1)), Some(1));
        assert_eq!(poll(Duration::ZERO, POLL_INTERVAL, || None::<u8>), None);
    }
}
