//! The limit on the bytes that connections copy in one round of the task scheduler.
//!
//! Connections may share their thread with the event loop and the peer links, and the scheduler runs
//! every ready task once per round. If hundreds each copied a large value, one round would outlast an
//! election timeout, and a small request needs several rounds.

use tokio::sync::Semaphore;

/// The size from which a copy is paced.
pub(crate) const PACED_BYTES: usize = 64 << 10;

/// The bytes per round. A larger copy that cannot be split has a round to itself.
pub(crate) const ROUND_BYTES: usize = 1 << 20;

pub(crate) struct CopyPacer(Semaphore);

impl CopyPacer {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(ROUND_BYTES))
    }

    /// Waits, in FIFO order, for a round with room for a copy of `bytes`.
    pub(crate) async fn pace(&self, bytes: usize) {
        let _permit = self.0.acquire_many(bytes.min(ROUND_BYTES) as u32).await;
        // This resumes after all other ready tasks, which find the permit taken.
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test]
    async fn another_task_runs_between_large_copies() {
        let (pacer, copies) = (Arc::new(CopyPacer::new()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..40 {
            let (pacer, copies) = (Arc::clone(&pacer), Arc::clone(&copies));
            tokio::spawn(async move {
                pacer.pace(ROUND_BYTES).await;
                copies.fetch_add(1, Relaxed);
            });
        }
        while let before @ ..40 = copies.load(Relaxed) {
            tokio::task::yield_now().await;
            assert!(copies.load(Relaxed) <= before + 2);
        }
    }
}
