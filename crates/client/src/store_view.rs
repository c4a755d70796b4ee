//! Store-wide snapshot reads: one view per group, together covering each key exactly once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kontiki_net::proto::{RestRequest, Resting};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout_at};

use crate::client::Client;
use crate::error::{Error, Reason};
use crate::nodes::Node;
use crate::options::Options;
use crate::retry::Kind;
use crate::view::Opened;

/// Time to wait for more nodes after the first one has connected. The first may have the needed
/// replicas.
const CONNECT_GRACE: Duration = Duration::from_secs(2);

/// Delay between attempts to open all views in the same epoch.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Keep-alives per view idle timeout.
const KEEPALIVES_PER_TIMEOUT: u64 = 4;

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
        let idle = groups.iter().map(|view| view.opened.idle_ms).min().unwrap_or_default();
        let interval = Duration::from_millis((idle / KEEPALIVES_PER_TIMEOUT).max(1));
        let views = groups.clone();
        let keepalive = tokio::spawn(async move {
            loop {
                sleep(interval).await;
                for view in &views {
                    // If the view has expired, the next read reports the error.
                    let _ = view.node.keep_view(view.opened.view).await;
                }
            }
        });
        Self { groups, are_whole, keepalive }
    }
}

impl Drop for Views {
    fn drop(&mut self) {
        self.keepalive.abort();
    }
}

/// A view of one group.
#[derive(Clone)]
pub struct GroupView {
    /// The group id.
    pub group: u32,
    /// The address of the node that holds the view.
    pub address: String,
    /// A client pinned to that node.
    pub node: Client,
    /// The view's metadata.
    pub opened: Opened,
}

impl Client {
    /// Opens a view of every group in the same configuration epoch, so that the views cover each
    /// key exactly once, even during slot migrations. Each view reflects a log index that its group
    /// reached after the call began. The views are not a point-in-time snapshot, but a snapshot
    /// barrier pauses cross-group transactions for a few milliseconds, so that each is either fully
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
        let deadline = Instant::now() + self.options().timeout;
        let nodes = self.connect_to_each_node().await?;
        let (mut last_error, mut delay) = (None, RETRY_DELAY);
        loop {
            let barrier = self.begin_barrier().await;
            // Older nodes, and stores with too many groups, have no barrier.
            let is_unsupported = matches!(barrier, Err(Error::NotApplied { .. }));
            let opened = open_once(&nodes).await;
            let are_whole = match barrier {
                Ok(Some(barrier)) => {
                    // If the epoch changed, slots may have migrated to a group outside the barrier.
                    let epoch = opened
                        .as_ref()
                        .ok()
                        .and_then(|views| Some(views.as_ref()?.first()?.opened.epoch));
                    let is_same_epoch = epoch == Some(barrier.epoch);
                    self.end_barrier(barrier).await.unwrap_or(false) && is_same_epoch
                }
                _ => false,
            };
            match opened {
                Ok(Some(views)) if are_whole || views.len() == 1 => {
                    return Ok(Views::new(views, true));
                }
                Ok(Some(views)) if is_unsupported || Instant::now() >= deadline => {
                    return Ok(Views::new(views, false));
                }
                Ok(Some(views)) => {
                    close(views).await;
                    // Each barrier pauses transactions, so back off. The last attempt starts at the
                    // deadline, and keeps its views either way.
                    sleep(delay.min(deadline.saturating_duration_since(Instant::now()))).await;
                    delay += RETRY_DELAY;
                    continue;
                }
                Ok(None) => {}
                // Transient: a migration in progress, or a group without a leader.
                Err(error @ Error::MayRetry { .. }) => last_error = Some(error),
                Err(error) => return Err(error),
            }
            if Instant::now() >= deadline {
                let message = "cannot open all views in one epoch: slots keep migrating";
                return Err(last_error.unwrap_or_else(|| Error::MayRetry {
                    reason: Reason::Conflict,
                    message: message.to_owned(),
                }));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Starts a snapshot barrier, which briefly pauses cross-group transactions.
    async fn begin_barrier(&self) -> Result<Option<Resting>, Error> {
        let attempt = |node: Node, request| async move { node.kv().rest(request).await };
        let barrier = self.call(Kind::Idempotent, RestRequest {}, attempt).await?;
        Ok(Some(barrier).filter(|barrier| !barrier.groups.is_empty()))
    }

    /// Ends the snapshot barrier. Returns whether it held until now.
    async fn end_barrier(&self, barrier: Resting) -> Result<bool, Error> {
        let attempt = |node: Node, request| async move { node.kv().end_rest(request).await };
        Ok(self.call(Kind::Idempotent, barrier, attempt).await?.lasted)
    }

    /// Returns a pinned client for each reachable node, seed addresses first.
    async fn connect_to_each_node(&self) -> Result<Vec<(String, Client)>, Error> {
        let mut calls = JoinSet::new();
        for (position, address) in self.addresses().into_iter().enumerate() {
            let options = Options { discover: false, ..self.options() };
            calls.spawn(
                async move { (Client::connect([&address], options).await, position, address) },
            );
        }
        let (mut nodes, mut last_error) = (Vec::new(), None);
        // Every connection attempt succeeds or fails by this deadline. The first success shortens
        // it, to skip slow nodes.
        let mut deadline = tokio::time::Instant::now() + self.options().timeout + CONNECT_GRACE;
        while let Ok(Some(connected)) = timeout_at(deadline, calls.join_next()).await {
            match connected {
                Ok((Ok(client), position, address)) => {
                    nodes.push((position, address, client));
                    deadline = deadline.min(tokio::time::Instant::now() + CONNECT_GRACE);
                }
                Ok((Err(error), ..)) => last_error = Some(error),
                Err(error) => last_error = Some(internal(&error)),
            }
        }
        nodes.sort_by_key(|(position, ..)| *position);
        match last_error {
            Some(error) if nodes.is_empty() => Err(error),
            _ => Ok(nodes.into_iter().map(|(_, address, client)| (address, client)).collect()),
        }
    }
}

fn internal(error: &tokio::task::JoinError) -> Error {
    Error::Unknown { reason: Reason::Internal, message: error.to_string() }
}

/// Tries once to open a view of every group. Returns `None` if their epochs differ.
async fn open_once(nodes: &[(String, Client)]) -> Result<Option<Vec<GroupView>>, Error> {
    let first = open(nodes.to_vec(), 0).await?;
    // Group number 0 is an alias for the first group.
    let groups: BTreeSet<u32> = first.opened.groups.iter().copied().collect();
    let number = first.opened.groups.first().copied().unwrap_or(first.group);
    let mut views = vec![GroupView { group: number, ..first }];
    let mut calls = JoinSet::new();
    for group in groups.iter().copied().filter(|group| *group != number) {
        // Start each group at a different node to spread the load.
        let mut nodes = nodes.to_vec();
        let first = group as usize % nodes.len().max(1);
        nodes.rotate_left(first);
        calls.spawn(open(nodes, group));
    }
    let mut failed = None;
    while let Some(opened) = calls.join_next().await {
        match opened.map_err(|error| internal(&error)).flatten() {
            Ok(view) => views.push(view),
            Err(error) => failed = Some(error),
        }
    }
    views.sort_by_key(|view| view.group);
    let epochs: BTreeSet<u64> = views.iter().map(|view| view.opened.epoch).collect();
    if failed.is_none() && epochs.len() == 1 {
        return Ok(Some(views));
    }
    close(views).await;
    failed.map_or(Ok(None), Err)
}

async fn close(views: Vec<GroupView>) {
    for view in views {
        // Best effort: idle views expire anyway.
        let _ = view.node.close_view(view.opened.view).await;
    }
}

/// Opens a view of `group` on the first of `nodes` that succeeds.
async fn open(nodes: Vec<(String, Client)>, group: u32) -> Result<GroupView, Error> {
    let mut last_error = Error::not_applied(Reason::Unreachable, "no node could be reached");
    for (address, node) in nodes {
        match node.open_view(group).await {
            Ok(opened) => return Ok(GroupView { group, address, node, opened }),
            // Try the next node.
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
