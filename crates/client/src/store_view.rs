//! Store-wide snapshot reads: one view per group, together covering each key exactly once.

use std::time::{Duration, Instant};

use kontiki_net::proto::{RestRequest, Resting};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::Client;
use crate::consistent_views::{ViewSource, open_consistent_views};
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::replica_finder::{GroupView, ReplicaFinder, close, handles, keepalive_interval, renew};

/// One view per group, in group order. The views are kept alive until this value is dropped or
/// their node stops.
pub struct Views {
    /// The view of each group.
    pub groups: Vec<GroupView>,
    /// Whether the views show the state of one instant. False if the snapshot barrier could not be
    /// established.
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

    /// Returns whether the views may show the groups at different times. Opening them again may help.
    pub fn has_barrier_failed(&self) -> bool {
        !self.are_whole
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
    /// key exactly once, even during slot migrations. A snapshot barrier pauses all writes for a few
    /// round trips, so that the views show the state of one instant during the call
    /// ([`Views::are_whole`]).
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
        let finder = ReplicaFinder::connect(self).await?;
        let mut source = ConnectedNodes { client: self, finder, start: Instant::now() };
        let (views, are_whole) = open_consistent_views(&mut source, self.options().timeout).await?;
        Ok(Views::new(views, are_whole))
    }
}

struct ConnectedNodes<'a> {
    client: &'a Client,
    finder: ReplicaFinder,
    start: Instant,
}

impl ViewSource for ConnectedNodes<'_> {
    type View = GroupView;

    fn epoch(view: &GroupView) -> u64 {
        view.opened.epoch
    }

    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    async fn sleep(&mut self, time: Duration) {
        sleep(time).await;
    }

    async fn open_all(&mut self) -> Result<Option<Vec<GroupView>>, Error> {
        self.finder.open_all().await
    }

    async fn close(&mut self, views: Vec<GroupView>) {
        close(&views).await;
    }

    async fn acquire_barrier(&mut self) -> Result<Resting, Error> {
        // One long attempt, since a second barrier would only queue behind the first.
        let attempt = |node: NodeChannel, request| async move { node.kv().rest(request).await };
        self.client.call_once(self.client.options().timeout, RestRequest {}, attempt).await
    }

    async fn release_barrier(&mut self, barrier: Resting) -> Result<bool, Error> {
        // A retry would find the locks that this attempt has released missing, so it too is long.
        let attempt = |node: NodeChannel, request| async move { node.kv().end_rest(request).await };
        Ok(self.client.call_once(self.client.options().timeout, barrier, attempt).await?.lasted)
    }
}
