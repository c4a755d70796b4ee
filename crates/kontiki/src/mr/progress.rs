//! Job progress on stderr: a bar on a terminal, periodic lines otherwise.

use std::io::{IsTerminal, Write, stderr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use kontiki_mapreduce::local::Progress;

/// Refresh intervals, with and without a terminal.
const REFRESH_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// Width of the bar in characters.
const BAR_WIDTH: u64 = 30;

/// A progress reporter for a local job.
pub(super) struct Reporter<'a> {
    progress: &'a Progress,
    maps: u64,
    reduces: u32,
    input_bytes: u64,
    ended: Mutex<bool>,
    changed: Condvar,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        progress: &'a Progress,
        maps: u64,
        reduces: u32,
        input_bytes: u64,
    ) -> Reporter<'a> {
        let (ended, changed) = (Mutex::new(false), Condvar::new());
        Reporter { progress, maps, reduces, input_bytes, ended, changed }
    }

    /// Reports progress until [`Reporter::end`] is called. Blocks, so it needs its own thread.
    pub(super) fn report(&self) {
        let is_terminal = stderr().is_terminal();
        let interval = if is_terminal { REFRESH_INTERVALS[0] } else { REFRESH_INTERVALS[1] };
        let mut has_printed = false;
        let mut ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        while !*ended {
            let waited = self.changed.wait_timeout(ended, interval);
            let (next, result) = waited.unwrap_or_else(PoisonError::into_inner);
            ended = next;
            if !*ended && result.timed_out() {
                has_printed = true;
                let line = self.line();
                // Progress output is best effort.
                let _ = if is_terminal {
                    write!(stderr(), "\r\x1b[K{} {line}", self.bar())
                } else {
                    writeln!(stderr(), "{line}")
                };
            }
        }
        if has_printed && is_terminal {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }

    /// Stops the reporter.
    pub(super) fn end(&self) {
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_all();
    }

    fn line(&self) -> String {
        let percent = self.input_percent();
        format!(
            "map {}/{} ({percent} % of the input), reduce {}/{}",
            self.progress.maps_done.load(Relaxed),
            self.maps,
            self.progress.reduces_done.load(Relaxed),
            self.reduces
        )
    }

    fn input_percent(&self) -> u64 {
        // Retried map tasks count their input again, so cap the percentage.
        (self.progress.input_bytes.load(Relaxed) * 100 / self.input_bytes.max(1)).min(100)
    }

    /// Draws the bar. Map tasks fill its first half, and reduce tasks the second.
    fn bar(&self) -> String {
        let reduced =
            self.progress.reduces_done.load(Relaxed) * 100 / u64::from(self.reduces.max(1));
        let filled = (self.input_percent() + reduced) * BAR_WIDTH / 200;
        let cells = (0..BAR_WIDTH).map(|cell| if cell < filled { '#' } else { '.' });
        format!("[{}]", cells.collect::<String>())
    }
}
