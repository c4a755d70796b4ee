//! The concurrency limit of the key browser. A read can return as much as a whole reply budget, which
//! is truncated only afterwards.

use std::sync::Arc;

use axum::http::StatusCode;
use kontiki_console::ApiError;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::viewer::READ_TIMEOUT;

/// More than one, so that a read of an unavailable group does not hold up all others.
const READS_MAX: usize = 2;

/// A node's limit. Clones share it.
#[derive(Clone)]
pub(super) struct ReadLimit(Arc<Semaphore>);

impl ReadLimit {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(READS_MAX)))
    }

    /// Runs `read` in its turn, or fails if that takes too long to come.
    pub(super) async fn run(
        self,
        read: impl Future<Output = Result<Value, ApiError>> + Send + 'static,
    ) -> Result<Value, ApiError> {
        let Ok(permit) = timeout(READ_TIMEOUT, self.0.acquire_owned()).await else {
            let message = "Too many keys are being read. Try again.";
            return Err(ApiError(StatusCode::TOO_MANY_REQUESTS, message.to_owned()));
        };
        // A task, because the node executes a read even if its client has disconnected.
        let task = tokio::spawn(async move {
            let _permit = permit;
            read.await
        });
        task.await.unwrap_or_else(|_| Err(ApiError::unavailable("The node is shutting down.")))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn abandoned_reads_count_until_they_end() {
        let (limit, moment) = (ReadLimit::new(), Duration::from_millis(10));
        let quick = || limit.clone().run(async { Ok(Value::Null) });
        for _ in 0..READS_MAX {
            assert_eq!(quick().await, Ok(Value::Null));
            assert!(timeout(moment, limit.clone().run(pending())).await.is_err());
        }
        assert!(timeout(moment, quick()).await.is_err());
    }
}
