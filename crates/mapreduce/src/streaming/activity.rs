//! The inactivity timeout of streaming commands. Any read or write counts as progress.
//!
//! Time that a command spends waiting for input is excluded, because the input may come from a slow
//! store.

use std::io::{self, Read, Write};
use std::process::ChildStdin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use crate::task::Monitor;

/// The time of a command's last read or write.
pub(super) struct ActivityTimer {
    start: Instant,
    /// The last activity, in milliseconds since `begun`.
    last_activity_ms: AtomicU64,
    /// Whether the command is waiting for input.
    is_waiting: AtomicBool,
    limit: Option<Duration>,
}

impl ActivityTimer {
    /// Starts the timer for a command that may be inactive for up to `limit`.
    pub(super) fn new(limit: Option<Duration>) -> Self {
        let (last, is_waiting) = (AtomicU64::new(0), AtomicBool::new(true));
        Self { start: Instant::now(), last_activity_ms: last, is_waiting, limit }
    }

    fn record_activity(&self) {
        if self.limit.is_some() {
            self.last_activity_ms.store(self.start.elapsed().as_millis() as u64, Relaxed);
        }
    }

    fn set_waiting(&self, is_waiting: bool) {
        self.record_activity();
        self.is_waiting.store(is_waiting, Relaxed);
    }

    /// Returns whether the command has timed out.
    pub(super) fn has_timed_out(&self) -> bool {
        let last = Duration::from_millis(self.last_activity_ms.load(Relaxed));
        let has_expired = |limit| self.start.elapsed() > last + limit;
        !self.is_waiting.load(Relaxed) && self.limit.is_some_and(has_expired)
    }
}

/// A reader of command output that records activity.
pub(super) struct TimedReader<'a, T> {
    pub(super) inner: T,
    pub(super) timer: &'a ActivityTimer,
    /// The monitor for which the output counts as progress, if any.
    pub(super) monitor: Option<&'a dyn Monitor>,
}

impl<T: Read> Read for TimedReader<'_, T> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.timer.record_activity();
        self.monitor.inspect(|monitor| monitor.advanced(0));
        Ok(count)
    }
}

/// A command's stdin, which records activity.
pub(super) struct Stdin<'a> {
    pub(super) inner: ChildStdin,
    pub(super) timer: &'a ActivityTimer,
}

impl Write for Stdin<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.timer.set_waiting(false);
        let written = self.inner.write(bytes);
        self.timer.set_waiting(true);
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl Drop for Stdin<'_> {
    /// Resumes the timer, since the command now has all its input.
    fn drop(&mut self) {
        self.timer.set_waiting(false);
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use super::*;

    #[test]
    fn waiting_for_input_does_not_time_out() {
        let limit = Duration::from_millis(20);
        let timer = ActivityTimer::new(Some(limit));
        sleep(2 * limit);
        assert!(!timer.has_timed_out());
        timer.set_waiting(false);
        sleep(2 * limit);
        assert!(timer.has_timed_out());
        assert!(!ActivityTimer::new(None).has_timed_out());
    }
}
