//! Keep-alives for the views that a job reads.
//!
//! A node drops a view after a minute without use, but a map task may be re-executed long after the
//! last read. The driver and every worker that knows the job therefore renew its views
//! periodically.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_client::{Error, Reason, ViewId};
use kontiki_objects::runtime::{spawn_on, storage_runtime};
use kontiki_types::CollectBTree;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use super::client;
use crate::input_plan::{KeyRange, MapTask};

/// The renewal interval, which is a quarter of a view's idle timeout.
const RENEW_INTERVAL: Duration = Duration::from_secs(15);

/// The most renewals in flight. Further calls would spend their timeout queued on the connection.
const RENEWALS_MAX: usize = 128;

/// A guard that renews a job's views until it is dropped.
#[derive(Debug)]
pub struct ViewKeepAlive {
    views: BTreeSet<(String, u64)>,
    renewal: Option<JoinHandle<()>>,
    close: bool,
}

/// Starts renewing the views that `maps` read. With `close`, dropping the guard also closes them.
/// Otherwise that is left to the process that opened them.
pub fn keep_views_alive(maps: &[MapTask], close: bool) -> ViewKeepAlive {
    let parts = maps.iter().flat_map(|map| &map.parts);
    keep_ranges_alive(parts.filter_map(|part| part.keys.as_ref()), close)
}

/// Like [`keep_views_alive`], for the views of these ranges.
pub(crate) fn keep_ranges_alive<'a>(
    ranges: impl Iterator<Item = &'a KeyRange>,
    close: bool,
) -> ViewKeepAlive {
    let views: BTreeSet<_> =
        ranges.map(|range| (range.address.clone(), range.view)).collect_btree();
    let has_views = !views.is_empty();
    let renewal = storage_runtime()
        .ok()
        .filter(|_| has_views)
        .map(|runtime| spawn_on(runtime, renew_views(views.clone())));
    ViewKeepAlive { views, renewal, close }
}

async fn renew_views(mut views: BTreeSet<(String, u64)>) {
    while !views.is_empty() {
        sleep(RENEW_INTERVAL).await;
        let addresses: BTreeSet<String> = views.iter().map(|it| it.0.clone()).collect_btree();
        for address in addresses {
            let Ok(client) = client(std::slice::from_ref(&address), false).await else { continue };
            // One by one, the views of thousands of groups would expire before their turn.
            let ids: Vec<u64> = views.iter().filter(|it| it.0 == address).map(|it| it.1).collect();
            for batch in ids.chunks(RENEWALS_MAX) {
                let mut renewals = JoinSet::new();
                for &view in batch {
                    let client = client.clone();
                    renewals.spawn(async move { (view, client.keep_view(ViewId(view)).await) });
                }
                for (view, result) in renewals.join_all().await {
                    // Stop renewing an expired view. The task that reads it will report the error.
                    if matches!(result, Err(Error::NotApplied { reason: Reason::NotFound, .. })) {
                        views.remove(&(address.clone(), view));
                    }
                }
            }
        }
    }
}

impl ViewKeepAlive {
    /// Leaves the views open when the guard is dropped, for a job that outlives its driver.
    pub fn detach(&mut self) {
        self.close = false;
    }
}

impl Drop for ViewKeepAlive {
    fn drop(&mut self) {
        if let Some(renewal) = &self.renewal {
            renewal.abort();
        }
        let views = std::mem::take(&mut self.views);
        if let (true, false, Ok(runtime)) = (self.close, views.is_empty(), storage_runtime()) {
            let closed = spawn_on(runtime, async move {
                for (address, view) in views {
                    // Best effort: the view would also expire by itself.
                    if let Ok(client) = client(&[address], false).await {
                        let _ = client.close_view(ViewId(view)).await;
                    }
                }
            });
            // The process may exit right after this, so wait briefly. A second is enough for a live
            // node.
            let (sender, done) = std::sync::mpsc::channel();
            spawn_on(runtime, async move {
                let _ = closed.await;
                let _ = sender.send(());
            });
            let _ = done.recv_timeout(Duration::from_secs(1));
        }
    }
}
