//! Audit records of failed logins. Anyone can cause them, so their size and rate are limited, lest
//! they rotate the other records out of the log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::audit::Actor;
use crate::runtime::spawn::spawn_task;
use crate::shared::LocalNode;

/// The number of failures per window that get a record of their own.
const RECORDS_MAX: u64 = 10;
const WINDOW: Duration = Duration::from_secs(60);

/// The length at which a user name is truncated.
const USER_BYTES_MAX: usize = 64;

/// The number of failures in the current window, which begins with the first. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FailedLogins(Arc<AtomicU64>);

impl FailedLogins {
    /// Records a failure, or counts it towards one record at the end of the window.
    pub(super) fn record(&self, node: &Arc<LocalNode>, client: Option<SocketAddr>, user: &[u8]) {
        let weak = Arc::downgrade(node);
        let summarize = move |omitted: u64| {
            if let Some(node) = weak.upgrade() {
                node.audit.record(Actor::Node, &["login-failures-omitted", &omitted.to_string()]);
            }
        };
        if self.admit(WINDOW, summarize) {
            let user = &user[..user.len().min(USER_BYTES_MAX)];
            node.audit.record(Actor::Console(client, user), &["login-failed"]);
        }
    }

    /// Counts a failure, and returns whether it is within the limit. If it begins a window that
    /// exceeds the limit, `summarize` receives the excess.
    fn admit(&self, window: Duration, summarize: impl FnOnce(u64) + Send + 'static) -> bool {
        let earlier = self.0.fetch_add(1, Ordering::Relaxed);
        if earlier == 0 {
            let count = Arc::clone(&self.0);
            spawn_task(async move {
                tokio::time::sleep(window).await;
                let failures = count.swap(0, Ordering::Relaxed);
                if failures > RECORDS_MAX {
                    summarize(failures - RECORDS_MAX);
                }
            });
        }
        earlier < RECORDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_window_reports_its_excess() {
        let logins = FailedLogins::default();
        for (failures, excess) in [(25, Some(15)), (10, None), (11, Some(1))] {
            let (sender, summary) = tokio::sync::oneshot::channel();
            assert!(logins.admit(Duration::ZERO, |omitted| sender.send(omitted).unwrap()));
            assert_eq!((1..failures).filter(|_| logins.admit(Duration::ZERO, drop)).count(), 9);
            assert_eq!(summary.await.ok(), excess);
        }
    }
}
