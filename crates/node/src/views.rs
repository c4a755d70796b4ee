//! A node's open [views](kontiki_driver::views), which callers read page by page.
//!
//! A view pins its data against compaction, so views are limited in number and expire when idle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use kontiki_driver::views::DynKeyView;
use kontiki_types::{GroupId, Instant};

use crate::runtime::clock;
use crate::runtime::spawn::spawn_task;

/// The maximum number of open views of one group. A caller opens one of every group, so a limit per
/// node would also limit the groups.
pub(crate) const VIEWS_MAX: usize = 64;

/// The idle time after which a view is dropped.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum lifetime of a view, since the data that it pins grows with the writes.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

struct OpenView {
    group: GroupId,
    keys: Arc<dyn DynKeyView>,
    opened_at: Instant,
    used_at: Instant,
}

#[derive(Default)]
struct ViewTable {
    by_id: BTreeMap<u64, OpenView>,
    /// The number of views of each group that has any.
    counts: BTreeMap<GroupId, usize>,
}

impl ViewTable {
    fn has_room(&self, group: GroupId) -> bool {
        self.counts.get(&group).is_none_or(|count| *count < VIEWS_MAX)
    }

    fn remove(&mut self, id: u64) -> Option<OpenView> {
        let view = self.by_id.remove(&id)?;
        if let Some(count @ 2..) = self.counts.remove(&view.group) {
            self.counts.insert(view.group, count - 1);
        }
        Some(view)
    }
}

/// A node's open views.
#[derive(Default)]
pub(crate) struct Views(Mutex<ViewTable>);

impl Views {
    fn lock(&self) -> MutexGuard<'_, ViewTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether another view of `group` may be opened.
    pub(crate) fn has_room(&self, group: GroupId) -> bool {
        self.lock().has_room(group)
    }

    /// Registers a view of `group` under `id`. Returns false if the group has too many.
    pub(crate) fn insert(
        self: &Arc<Self>,
        id: u64,
        group: GroupId,
        keys: Box<dyn DynKeyView>,
    ) -> bool {
        let mut views = self.lock();
        if !views.has_room(group) {
            return false;
        }
        let now = clock::now();
        views.by_id.insert(id, OpenView { group, keys: keys.into(), opened_at: now, used_at: now });
        *views.counts.entry(group).or_default() += 1;
        spawn_task(drop_when_unused(Arc::downgrade(self), id));
        true
    }

    /// Returns a view, and resets its idle timer.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<dyn DynKeyView>> {
        let mut views = self.lock();
        let view = views.by_id.get_mut(&id)?;
        view.used_at = clock::now();
        Some(Arc::clone(&view.keys))
    }

    pub(crate) fn close(&self, id: u64) {
        let closed = self.lock().remove(id);
        // Drop the view outside the lock.
        drop(closed);
    }

    /// Returns the time until the view expires, or `None` if it is closed.
    fn time_left(&self, id: u64) -> Option<Duration> {
        let now = clock::now();
        let views = self.lock();
        let view = views.by_id.get(&id)?;
        let idle = IDLE_TIMEOUT.saturating_sub(now.since(view.used_at));
        Some(idle.min(LIFETIME_MAX.saturating_sub(now.since(view.opened_at))))
    }
}

async fn drop_when_unused(views: Weak<Views>, id: u64) {
    loop {
        let Some(remaining) = views.upgrade().and_then(|views| views.time_left(id)) else { return };
        if remaining.is_zero() {
            if let Some(views) = views.upgrade() {
                views.close(id);
            }
            return;
        }
        tokio::time::sleep(remaining).await;
    }
}
