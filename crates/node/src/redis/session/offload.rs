//! The steps of a session that copy a large request or reply.
//!
//! Sessions may share their thread with the event loop and the peer links. On a busy machine, a copy
//! of 32 MiB can take an election timeout, so such a step runs on a blocking thread.

use std::io;

use super::Session;
use crate::clients::memory_pool::Purpose;

/// The size from which a copy is offloaded.
const OFFLOAD_BYTES: usize = 4 << 20;

impl Session {
    #[inline]
    pub(super) fn has_large_input(&self) -> bool {
        self.input.len() >= OFFLOAD_BYTES
    }

    #[inline]
    pub(super) fn has_large_answers(&self) -> bool {
        self.outbox.account.charged(Purpose::Answers) >= OFFLOAD_BYTES
    }

    /// Runs `step` on a blocking thread, and returns the session with the result.
    pub(super) async fn offload<T: Send + 'static>(
        mut self: Box<Self>,
        step: fn(&mut Self) -> T,
    ) -> io::Result<(Box<Self>, T)> {
        let task = tokio::task::spawn_blocking(move || {
            let result = step(&mut self);
            (self, result)
        });
        Ok(task.await?)
    }
}
