//! The search for a node on which each group's view can be opened.
//!
//! A view needs a local replica, which not every node has. Each node gets one attempt per search,
//! and the next search starts at the node that succeeded.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_types::{CollectBTree, IndirectSort};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;
use crate::error::{Error, Reason};
use crate::options::Options;
use crate::view::{Opened, ViewId};

/// Time to wait for more nodes after the first one has connected. The first may have the needed
/// replicas.
const CONNECT_GRACE: Duration = Duration::from_secs(2);

/// The alias for the first group, whatever its number.
const FIRST_GROUP: u32 = 0;

/// The most calls on views that run at once. Further calls would spend their timeout queued behind
/// a connection's limit. With more groups, a snapshot barrier lasts for further round trips.
const CALLS_MAX: usize = 128;

/// Keep-alives per view idle timeout.
const KEEPALIVES_PER_TIMEOUT: u64 = 4;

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

/// The reachable nodes, and where each group was found.
pub(crate) struct ReplicaFinder {
    /// A pinned client for each node, seed addresses first.
    nodes: Vec<(String, Client)>,
    /// The groups of the last search, each with the position of the node to try first.
    groups: BTreeMap<u32, usize>,
    /// The time for one attempt. It doubles after each failed search, for slow links and disks.
    attempt_timeout: Duration,
    attempt_timeout_max: Duration,
}

impl ReplicaFinder {
    /// Connects to each node that `client` knows.
    pub(crate) async fn connect(client: &Client) -> Result<Self, Error> {
        let options = Options { discover: false, ..client.options() };
        let mut calls = JoinSet::new();
        for (position, address) in client.addresses().into_iter().enumerate() {
            let options = options.clone();
            calls.spawn(
                async move { (Client::connect([&address], options).await, position, address) },
            );
        }
        let (mut nodes, mut last_error) = (BTreeMap::new(), None);
        // Every connection attempt succeeds or fails by this deadline. The first success shortens
        // it, to skip slow nodes.
        let mut deadline = Instant::now() + options.timeout + CONNECT_GRACE;
        while let Ok(Some(connected)) = timeout_at(deadline, calls.join_next()).await {
            match connected {
                Ok((Ok(client), position, address)) => {
                    nodes.insert(position, (address, client));
                    deadline = deadline.min(Instant::now() + CONNECT_GRACE);
                }
                Ok((Err(error), ..)) => last_error = Some(error),
                Err(error) => last_error = Some(internal(&error)),
            }
        }
        if nodes.is_empty() {
            return Err(last_error.unwrap_or_else(unreachable));
        }
        Ok(Self {
            nodes: nodes.into_values().collect(),
            groups: BTreeMap::new(),
            attempt_timeout: options.attempt_timeout.min(options.timeout),
            attempt_timeout_max: options.timeout,
        })
    }

    /// Tries once to open a view of every group, in group order. Returns `None` if their epochs
    /// differ.
    pub(crate) async fn open_all(&mut self) -> Result<Option<Vec<GroupView>>, Error> {
        let mut views = Vec::new();
        let result = self.open_into(&mut views).await;
        views.sort_indirect_by_key(|view| view.group);
        // Views of one epoch list the same groups.
        let is_complete = |first: &GroupView| {
            views.iter().all(|view| view.opened.epoch == first.opened.epoch)
                && first.opened.groups.iter().all(|group| self.groups.contains_key(group))
        };
        if result.is_ok() && views.first().is_none_or(is_complete) {
            return Ok(Some(views));
        }
        // The groups may have changed.
        self.groups.clear();
        if result.is_err() {
            self.attempt_timeout = (self.attempt_timeout * 2).min(self.attempt_timeout_max);
        }
        close(&views).await;
        result.map(|()| None)
    }

    async fn open_into(&mut self, views: &mut Vec<GroupView>) -> Result<(), Error> {
        if self.groups.is_empty() {
            let (position, view) = self.open(FIRST_GROUP, 0).await?;
            // Start each group at a different node to spread the load.
            let groups = view.opened.groups.iter();
            self.groups = groups.map(|&group| (group, group as usize)).collect_btree();
            let group = view.opened.groups.first().copied().unwrap_or(FIRST_GROUP);
            self.groups.insert(group, position);
            views.push(GroupView { group, ..view });
        }
        let mut pending = self.groups.clone();
        if let Some(view) = views.first() {
            pending.remove(&view.group);
        }
        let (mut calls, mut result) = (JoinSet::new(), Ok(()));
        let mut renewed_at = Instant::now();
        loop {
            // With thousands of groups, the first views could expire before the last are open.
            if views.first().is_some_and(|it| renewed_at.elapsed() > keepalive_interval(it)) {
                renew(&handles(views)).await;
                renewed_at = Instant::now();
            }
            while result.is_ok()
                && calls.len() < CALLS_MAX
                && let Some((group, first)) = pending.pop_first()
            {
                calls.spawn(self.open(group, first));
            }
            let Some(opened) = calls.join_next().await else { return result };
            match opened.map_err(|error| internal(&error)).flatten() {
                Ok((position, view)) => {
                    self.groups.insert(view.group, position);
                    views.push(view);
                }
                Err(error) => result = Err(error),
            }
        }
    }

    /// Opens a view on the first node that succeeds, from position `first` on. Returns that node's
    /// position too.
    fn open(
        &self,
        group: u32,
        first: usize,
    ) -> impl Future<Output = Result<(usize, GroupView), Error>> + use<> {
        let (nodes, timeout) = (self.nodes.clone(), self.attempt_timeout);
        async move {
            let mut failure = None;
            for position in (first..first + nodes.len()).map(|at| at % nodes.len()) {
                let (address, node) = nodes[position].clone();
                match node.try_open_view(group, timeout).await {
                    Ok(opened) => {
                        return Ok((position, GroupView { group, address, node, opened }));
                    }
                    // A node with a replica has the more useful error.
                    Err(Error::NotApplied { reason: reason @ Reason::NotFound, message }) => {
                        let message = format!("no reachable node has the group: {message}");
                        failure.get_or_insert(Error::MayRetry { reason, message });
                    }
                    Err(error) => failure = Some(error),
                }
            }
            Err(failure.unwrap_or_else(unreachable))
        }
    }
}

/// Returns the time between two renewals of a view.
pub(crate) fn keepalive_interval(view: &GroupView) -> Duration {
    Duration::from_millis((view.opened.idle_ms / KEEPALIVES_PER_TIMEOUT).max(1))
}

/// Returns the node and the id of each view, without the list of all groups that it carries.
pub(crate) fn handles(views: &[GroupView]) -> Vec<(Client, ViewId)> {
    views.iter().map(|view| (view.node.clone(), view.opened.view)).collect()
}

/// Resets the idle timers of views. If one has expired, its next read reports that.
pub(crate) async fn renew(views: &[(Client, ViewId)]) {
    call_each(views, |node, id| async move { drop(node.keep_view(id).await) }).await;
}

/// Closes views. It is best effort, since idle views expire anyway.
pub(crate) async fn close(views: &[GroupView]) {
    let Some(limit) = views.first().map(|view| view.node.options().timeout) else { return };
    let close = |node: Client, id| async move { drop(node.close_view(id).await) };
    // On a node that has stopped, each batch of calls would take the whole timeout.
    let _ = timeout(limit, call_each(&handles(views), close)).await;
}

/// Makes a call for each view, up to [`CALLS_MAX`] at once.
async fn call_each<F: Future<Output = ()> + Send + 'static>(
    views: &[(Client, ViewId)],
    call: impl Fn(Client, ViewId) -> F,
) {
    let mut calls = JoinSet::new();
    for (node, id) in views {
        if calls.len() == CALLS_MAX {
            calls.join_next().await;
        }
        calls.spawn(call(node.clone(), *id));
    }
    calls.join_all().await;
}

fn unreachable() -> Error {
    Error::not_applied(Reason::Unreachable, "no node could be reached")
}

fn internal(error: &tokio::task::JoinError) -> Error {
    Error::Unknown { reason: Reason::Internal, message: error.to_string() }
}
