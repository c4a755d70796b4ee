//! Progress reporting and cancellation for task attempts.

use std::path::Path;

use kontiki_schedule::MapDigest;

use crate::input::InputFiles;

/// An observer of a running attempt, which may be shared with other threads.
pub trait Monitor: Send + Sync {
    /// Reports progress, in input bytes for a map attempt and in records for a reduce attempt. Other
    /// activity, such as a command's output, is reported as 0.
    fn advanced(&self, amount: u64);

    /// Reports the amount of work that remains, in the unit of [`Monitor::advanced`].
    fn expect(&self, _remaining: u64) {}

    /// Returns the job's input file resolver. With `None`, input names are opened as they are.
    fn input_files(&self) -> Option<&InputFiles> {
        None
    }

    /// Returns the number of times that the coordinator will retry this item of `mr each`. With
    /// `None`, retries are left to the program.
    fn retries_left(&self) -> Option<u32> {
        None
    }

    /// Returns the id and address of the worker process that runs the attempt, if there is one.
    fn worker(&self) -> Option<String> {
        None
    }

    /// Returns a local directory for a reducer's spills, if the attempt's own is on shared storage.
    fn scratch_dir(&self) -> Option<&Path> {
        None
    }

    /// Reports a status message from user code, for display.
    fn set_status(&self, _status: &str) {}

    /// Reports the tail of a command's stderr after the command has exited.
    fn set_stderr(&self, _stderr: &str) {}

    /// Reports the digest of a map attempt's shuffle file.
    fn digested(&self, _digest: MapDigest) {}

    /// Returns whether the attempt should stop. Polled every few milliseconds of work.
    fn is_cancelled(&self) -> bool;
}

/// A monitor that ignores progress and never cancels.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoMonitor;

impl Monitor for NoMonitor {
    fn advanced(&self, _amount: u64) {}

    fn is_cancelled(&self) -> bool {
        false
    }
}
