//! Job progress on stderr: a bar on a terminal, periodic lines otherwise.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use kontiki_terminal::progress::{ProgressLine, ProgressLog};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between lines without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// A source of the percentage done and a line of text.
type StatusSource<'a> = &'a (dyn Fn() -> (u64, String) + Sync);

/// Runs `work`, and reports `status` meanwhile unless `is_quiet`.
pub(super) fn with_progress<T>(
    is_quiet: bool,
    status: StatusSource<'_>,
    work: impl FnOnce() -> T,
) -> T {
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel();
        if !is_quiet {
            scope.spawn(move || report(status, &ended));
        }
        work()
    })
}

/// Reports progress until the sender of `ended` is dropped.
fn report(status: StatusSource<'_>, ended: &Receiver<()>) {
    let mut progress = ProgressLine::new(ProgressLog::Every(LOG_INTERVAL));
    while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let (percent, line) = status();
        progress.update_with_bar(percent, &line);
    }
}
