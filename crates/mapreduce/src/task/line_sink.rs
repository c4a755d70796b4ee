//! The output of a task in a map-only job, written as lines in emission order.

use crate::api::{Emit, Output};
use crate::error::TaskError;

/// A sink that writes each pair as the line `key value`, or just the key if the value is empty.
pub(super) struct LineSink<'a, 'b> {
    output: &'a mut Output<'b>,
    error: Option<TaskError>,
    pub(super) emitted: u64,
    pub(super) emitted_bytes: u64,
}

impl<'a, 'b> LineSink<'a, 'b> {
    pub(super) fn new(output: &'a mut Output<'b>) -> Self {
        LineSink { output, error: None, emitted: 0, emitted_bytes: 0 }
    }

    /// Takes the pending error, if any.
    pub(super) fn take_error(&mut self) -> Option<TaskError> {
        self.error.take()
    }
}

impl Emit for LineSink<'_, '_> {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        if self.error.is_some() {
            return;
        }
        self.emitted += 1;
        self.emitted_bytes += (key.len() + value.len()) as u64;
        let written =
            if value.is_empty() { self.output.line(key) } else { self.output.emit(key, value) };
        self.error = written.err();
    }

    fn count(&mut self, group: &str, name: &str, amount: i64) {
        self.output.count(group, name, amount);
    }
}
