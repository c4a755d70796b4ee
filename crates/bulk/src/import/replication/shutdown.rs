//! Detection of the source's shutdown.
//!
//! `SHUTDOWN` and `SIGTERM` pause the source's writers until each replica has acknowledged the final
//! offset, or `shutdown-timeout` lapses. The importer never acknowledges it, so it disconnects instead.

use std::time::Duration;

use anyhow::Result;
use tokio::sync::watch;

use super::position::Position;
use crate::redis::connection::{Connection, LinkDown};
use crate::redis::source::Source;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the source is shutting down, and its whole stream has been `received`.
pub(super) async fn await_start(source: &Source, received: watch::Receiver<Position>) {
    // The replication link reports outages. A source that forbids `INFO` waits for its timeout.
    while let Err(error) = poll(source, &received).await {
        if !error.is::<LinkDown>() {
            return std::future::pending().await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn poll(source: &Source, received: &watch::Receiver<Position>) -> Result<()> {
    let mut redis = source.connect().await?;
    loop {
        if is_shutting_down(&mut redis).await? {
            let end = Position::latest(&redis.info("replication").await?)?;
            if end.offset <= received.borrow().offset {
                return Ok(());
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the source has exited, or aborted its shutdown.
pub(super) async fn await_end(source: &Source) {
    let Ok(mut redis) = source.connect().await else { return };
    while is_shutting_down(&mut redis).await.unwrap_or(false) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn is_shutting_down(redis: &mut Connection) -> Result<bool> {
    Ok(redis.info("server").await?.get("shutdown_in_milliseconds").is_some())
}
