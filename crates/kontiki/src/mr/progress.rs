//! Job progress on stderr: a bar on a terminal, periodic lines otherwise.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

/// Refresh intervals, with and without a terminal.
const REFRESH_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// Width of the bar in characters.
const BAR_WIDTH: u64 = 30;

/// A source of the percentage done and a line of text.
type Status<'a> = &'a (dyn Fn() -> (u64, String) + Sync);

/// Runs `work`, and reports `status` meanwhile unless `is_quiet`.
pub(super) fn with_progress<T>(is_quiet: bool, status: Status<'_>, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel();
        if !is_quiet {
            scope.spawn(move || report(status, &ended));
        }
        work()
    })
}

/// Reports progress until the sender of `ended` is dropped.
fn report(status: Status<'_>, ended: &Receiver<()>) {
    let is_terminal = stderr().is_terminal();
    let interval = REFRESH_INTERVALS[usize::from(!is_terminal)];
    let mut has_printed = false;
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        has_printed = true;
        let (percent, line) = status();
        let cell = |cell| if cell < percent * BAR_WIDTH / 100 { '#' } else { '.' };
        // Progress output is best effort.
        let _ = if is_terminal {
            write!(stderr(), "\r\x1b[K[{}] {line}", (0..BAR_WIDTH).map(cell).collect::<String>())
        } else {
            writeln!(stderr(), "{line}")
        };
    }
    if has_printed && is_terminal {
        let _ = write!(stderr(), "\r\x1b[K");
    }
}
