//! Point-in-time views of a group's keys.
//!
//! The apply stage takes a view between two batches. Opening and reading it is slow, and needs
//! neither the stage nor the driver.

use kontiki_kv::{KeyPage, KeyView, Machine, MachineError};
use kontiki_net::{Failure, FailureCode};
use kontiki_replica::ownership::owned_slots_of;
use kontiki_routing::{FIRST_GROUP, RoutingTable};
use kontiki_shard::SlotSet;
use kontiki_storage::engine::GroupStore;
use kontiki_types::{GroupId, NodeId};
use kontiki_values::{StoreError, StoreView};

/// Returns the group of a view that is requested from `node`, and all groups. 0 requests the first.
///
/// # Errors
/// The node has no replica of the group. The error is final, so that the caller tries another node.
pub fn resolve_group(
    routing: &RoutingTable,
    node: NodeId,
    requested: u32,
) -> Result<(GroupId, Vec<u32>), Failure> {
    let groups = list_groups(routing);
    let group = match requested {
        0 => groups.first().copied().unwrap_or(FIRST_GROUP.0),
        number => number,
    };
    if !groups.contains(&group) {
        return Err(Failure::not_applied(FailureCode::NotFound, "there is no such group"));
    }
    let placement = routing.groups.get(&GroupId(group));
    if placement.is_some_and(|it| !it.nodes.is_empty() && !it.nodes.contains(&node)) {
        let message = format!("node {node} has no replica of group {group}");
        return Err(Failure::not_applied(FailureCode::NotFound, message));
    }
    Ok((GroupId(group), groups))
}

/// Returns the ids of all data groups.
pub fn list_groups(routing: &RoutingTable) -> Vec<u32> {
    match &routing.configuration {
        None => vec![FIRST_GROUP.0],
        Some(configuration) => configuration.groups().map(|(id, _)| id.0).collect(),
    }
}

/// A key view, with the engine type erased.
pub trait DynKeyView: Send + Sync {
    fn applied(&self) -> u64;
    fn keys(&self) -> u64;
    fn is_loading(&self) -> bool;
    fn cuts(&self, prefix: &[u8], parts: u32) -> Vec<u64>;
    fn page(
        &self,
        prefix: &[u8],
        range: (u64, u64),
        after: Option<&[u8]>,
        bytes_max: u64,
        any_kind: bool,
    ) -> Result<KeyPage, MachineError>;
}

/// A view that has been taken but not yet opened, which is the slow part.
pub struct PendingView {
    /// The slots that the group served; `None` means all.
    pub(crate) served: Option<SlotSet>,
    pub open: Box<dyn FnOnce() -> Result<Box<dyn DynKeyView>, MachineError> + Send>,
}

impl<V: StoreView + Sync> DynKeyView for KeyView<V> {
    fn applied(&self) -> u64 {
        self.applied().index.0
    }

    fn keys(&self) -> u64 {
        self.keys()
    }

    fn is_loading(&self) -> bool {
        self.is_loading()
    }

    fn cuts(&self, prefix: &[u8], parts: u32) -> Vec<u64> {
        self.cuts(prefix, parts)
    }

    fn page(
        &self,
        prefix: &[u8],
        (from, to): (u64, u64),
        after: Option<&[u8]>,
        bytes_max: u64,
        any_kind: bool,
    ) -> Result<KeyPage, MachineError> {
        match any_kind {
            true => self.page(prefix, from, to, after, bytes_max),
            false => self.page_of_strings(prefix, from, to, after, bytes_max),
        }
    }
}

/// Takes a view of `machine`'s applied state.
pub(crate) fn take<S: GroupStore>(machine: &Machine<S>) -> Result<PendingView, StoreError> {
    let (view, applied) = (machine.store().view()?, machine.applied());
    // A barrier's renewals wait behind the views of all groups, so this must not visit every slot.
    let serving = |ownership| owned_slots_of(ownership).map(|it| it.serving()).unwrap_or_default();
    let served: Option<SlotSet> = machine.ownership().map(serving);
    let only = served.clone();
    let open = move || {
        let mut view = KeyView::open(view, applied)?;
        if let Some(served) = only {
            view = view.only(|slot| served.contains(slot));
        }
        Ok(Box::new(view) as Box<dyn DynKeyView>)
    };
    Ok(PendingView { served, open: Box::new(open) })
}
