//! The checks and the cleanup that readers of a whole store share.

use crate::store_view::{BARRIER_GROUPS_MAX, Views};

impl Views {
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
        for view in &self.groups {
            let _ = view.node.close_view(view.opened.view).await;
        }
    }
}
