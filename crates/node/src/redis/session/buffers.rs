//! The growth and trimming of a session's buffers.

use super::{READ_BYTES, Session};
use crate::clients::memory_pool::{SMALL_BYTES, STEP_BYTES};

/// The maximum number of arguments for which a connection keeps space between requests.
const ARGS_CAPACITY_MAX: usize = 1024;

impl Session {
    /// Makes room for the next read. Requests in flight share the input buffer, so reserving
    /// allocates a new one. Small requests therefore use up half of it first.
    #[inline]
    pub(super) fn reserve_input(&mut self) {
        if self.is_input_full() {
            self.input.reserve(self.read_bytes().max(READ_BYTES));
        }
    }

    #[inline]
    pub(super) fn is_input_full(&self) -> bool {
        self.input.capacity() - self.input.len() < self.read_bytes().max(READ_BYTES / 2)
    }

    /// Returns the part of the current argument that the next read should get. An announced length
    /// takes no memory beyond what is free or admitted.
    #[inline]
    fn read_bytes(&self) -> usize {
        let free = SMALL_BYTES.saturating_sub(self.input.len());
        let limit = if free > 0 { free } else { STEP_BYTES };
        self.parser.bytes_missing(&self.input).min(limit)
    }

    /// Frees large buffers that have drained, and schedules a trim of all others.
    #[inline]
    pub(super) fn trim_large_buffers(&mut self) {
        if self.input_peak.is_enlarged() || self.output_peak.is_enlarged() {
            self.input_peak.trim_large(&mut self.input);
            self.output_peak.trim_large(self.connection.output());
            self.args.shrink_to(ARGS_CAPACITY_MAX);
            self.trim_timer.start();
        }
    }

    /// Frees the unused capacity of all buffers and queues.
    pub(super) fn trim_buffers(&mut self) {
        self.input_peak.trim(&mut self.input);
        self.output_peak.trim(self.connection.output());
        self.connection.shrink_to_fit();
        self.outbox.shrink_to_fit();
        self.writes.shrink_to_fit();
        self.args.shrink_to_fit();
        self.answers.shrink_to_fit();
        self.messages.shrink_to_fit();
        if !self.connection.is_idle() {
            self.trim_timer.start();
        }
    }
}
