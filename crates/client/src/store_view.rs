//! Store-wide snapshot reads: one view per group, together covering each key exactly once.

use std::time::{Duration, Instant};

use kontiki_net::proto::{RestRequest, Resting};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::Client;
use crate::error::{Error, Reason};
use crate::nodes::Node;
use crate::replica_finder::{GroupView, ReplicaFinder, close, handles, keepalive_interval, renew};

/// The most groups that a snapshot barrier can cover. In a larger store, [`Views::are_whole`] is
/// always `false`.
pub const BARRIER_GROUPS_MAX: usize = 128;

/// The shortest delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// One view per group, in group order. The views are kept alive until this value is dropped or
/// their node stops.
pub struct Views {
    /// The view of each group.
    pub groups: Vec<GroupView>,
    /// Whether every cross-group transaction is either fully included or absent. False if the
    /// snapshot barrier could not be established.
    pub are_whole: bool,
    keepalive: JoinHandle<()>,
}

impl Views {
    fn new(groups: Vec<GroupView>, are_whole: bool) -> Self {
        let interval = groups.iter().map(keepalive_interval).min().unwrap_or(Duration::MAX);
        let views = handles(&groups);
        let keepalive = tokio::spawn(async move {
            loop {
                sleep(interval).await;
                renew(&views).await;
            }
        });
        Self { groups, are_whole, keepalive }
    }

    /// Returns whether the views may split a cross-group transaction, although the store has few
    /// enough groups for a snapshot barrier. Opening them again may help.
    pub fn has_barrier_failed(&self) -> bool {
        !self.are_whole && self.groups.len() <= BARRIER_GROUPS_MAX
    }

    /// Closes all views. Failures are ignored, because an idle view expires anyway.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn close(&self) {
        close(&self.groups).await;
    }
}

impl Drop for Views {
    fn drop(&mut self) {
        self.keepalive.abort();
    }
}

impl Client {
    /// Opens a view of every group in the same configuration epoch, so that the views cover each
    /// key exactly once, even during slot migrations. Each view reflects a log index that its group
    /// reached after the call began. The views are not a point-in-time snapshot, but a snapshot
    /// barrier pauses cross-group transactions for a few round trips, so that each is either fully
    /// included or absent ([`Views::are_whole`]).
    ///
    /// If slots migrate during the call or the barrier fails, all views are reopened, for up to
    /// [`Options::timeout`](crate::Options::timeout).
    ///
    /// # Errors
    /// See [`Error`]. Fails if no node can open a view of some group, or if the epoch keeps
    /// changing.
    ///
    /// # Cancel safety
    /// See [`Client::open_view`].
    pub async fn open_views(&self) -> Result<Views, Error> {
        let mut finder = ReplicaFinder::connect(self).await?;
        let deadline = Instant::now() + self.options().timeout;
        let (mut may_lock, mut delay) = (true, Duration::ZERO);
        loop {
            // A first pass without a barrier finds the replicas, so that nothing is paused while a
            // node that is slow or lacks a group is tried.
            let views = open_in_one_epoch(&mut finder, deadline).await?;
            if views.len() == 1 || views.len() > BARRIER_GROUPS_MAX || !may_lock {
                let are_whole = views.len() == 1;
                return Ok(Views::new(views, are_whole));
            }
            close(&views).await;

            let start = Instant::now();
            match self.open_under_barrier(&mut finder).await {
                Ok(Some(views)) => return Ok(Views::new(views, true)),
                // Older nodes have no barrier.
                Err(Error::NotApplied { .. }) => may_lock = false,
                Ok(None) | Err(_) => may_lock = Instant::now() < deadline,
            }
            // Transactions get at least as long as they were paused. The last attempt starts at
            // the deadline.
            delay += RETRY_DELAY;
            if may_lock {
                let remaining = deadline.saturating_duration_since(Instant::now());
                sleep(delay.max(start.elapsed()).min(remaining)).await;
            }
        }
    }

    /// Opens the views under a snapshot barrier. Returns `None` unless the barrier covered them all.
    async fn open_under_barrier(
        &self,
        finder: &mut ReplicaFinder,
    ) -> Result<Option<Vec<GroupView>>, Error> {
        // One long attempt, since a second barrier would only queue behind the first.
        let attempt = |node: Node, request| async move { node.kv().rest(request).await };
        let barrier = self.call_once(self.options().timeout, RestRequest {}, attempt).await?;
        if barrier.groups.is_empty() {
            return Ok(None);
        }
        let (epoch, views) = (barrier.epoch, finder.open_all().await);
        let has_held = self.end_barrier(barrier).await.unwrap_or(false);
        let Ok(Some(views)) = views else { return Ok(None) };
        // If the epoch changed, slots may have migrated to a group outside the barrier.
        if has_held && views.iter().all(|view| view.opened.epoch == epoch) {
            return Ok(Some(views));
        }
        close(&views).await;
        Ok(None)
    }

    /// Ends the snapshot barrier. Returns whether it held until now.
    async fn end_barrier(&self, barrier: Resting) -> Result<bool, Error> {
        // A retry would find the locks that this attempt has released missing, so it too is long.
        let attempt = |node: Node, request| async move { node.kv().end_rest(request).await };
        Ok(self.call_once(self.options().timeout, barrier, attempt).await?.lasted)
    }
}

/// Opens a view of every group, and retries until `deadline` while the failure is transient.
async fn open_in_one_epoch(
    finder: &mut ReplicaFinder,
    deadline: Instant,
) -> Result<Vec<GroupView>, Error> {
    let mut last_error = None;
    loop {
        match finder.open_all().await {
            Ok(Some(views)) => return Ok(views),
            Ok(None) => {}
            // A migration in progress, or a group without a leader.
            Err(error @ Error::MayRetry { .. }) => last_error = Some(error),
            Err(error) => return Err(error),
        }
        if Instant::now() >= deadline {
            let message = "cannot open all views in one epoch: slots keep migrating".to_owned();
            return Err(last_error.unwrap_or(Error::MayRetry { reason: Reason::Conflict, message }));
        }
        sleep(RETRY_DELAY).await;
    }
}
