//! View calls of the native API: consistent, paged scans of a group's keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::{KeyRow, Kind};
use kontiki_net::proto::{self, Element, KeyAndValue};
use kontiki_net::{Failure, FailureCode};
use kontiki_replica::FIRST_GROUP;
use kontiki_types::{Epoch, GroupId, LogTime, SYSTEM_DATABASE, split_key};
use tokio::sync::oneshot;
use tonic::Status;

use crate::grpc::service::{KvService, invalid};
use crate::input::Input;
use crate::views::{DynKeyView, IDLE_TIMEOUT, PendingView, VIEWS_MAX};

/// The approximate maximum size of a page's keys and values.
const PAGE_BYTES_MAX: u32 = 1 << 20;

/// The maximum number of attempts while a group's slots are migrating, and the delay between them.
const MIGRATION_RETRIES: usize = 100;
const MIGRATION_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The maximum number of parts that a view can be split into.
const PARTS_MAX: u32 = 4096;

impl KvService {
    /// Opens a view.
    pub(crate) async fn handle_open_view(
        &self,
        request: proto::OpenViewRequest,
    ) -> Result<proto::OpenViewResponse, Status> {
        let routing = self.0.local.routing_table();
        let groups: Vec<u32> = match &routing.configuration {
            None => vec![FIRST_GROUP.0],
            Some(configuration) => configuration.groups().map(|(id, _)| id.0).collect(),
        };
        let group = match request.group {
            0 => groups.first().copied().unwrap_or(FIRST_GROUP.0),
            number => number,
        };
        if !groups.contains(&group) {
            return Err(
                Failure::not_applied(FailureCode::NotFound, "there is no such group").into()
            );
        }
        // A final error, so that the caller tries another node instead of retrying this one.
        let placement = routing.groups.get(&GroupId(group));
        if placement.is_some_and(|placement| {
            !placement.nodes.is_empty() && !placement.nodes.contains(&self.0.local.id)
        }) {
            let message = format!("node {} has no replica of group {group}", self.0.local.id);
            return Err(Failure::not_applied(FailureCode::NotFound, message).into());
        }
        if !self.0.views.has_room(GroupId(group)) {
            return Err(too_many_views(group));
        }
        let (pending, epoch) = self.take_view(GroupId(group)).await?;
        let keys = blocking(pending.open).await?;
        let (view, applied_index, count) = (self.0.local.random(), keys.applied(), keys.keys());
        if !self.0.views.insert(view, GroupId(group), keys) {
            return Err(too_many_views(group));
        }
        Ok(proto::OpenViewResponse {
            view,
            applied_index,
            keys: count,
            idle_ms: IDLE_TIMEOUT.as_millis() as u64,
            groups,
            epoch: epoch.0,
        })
    }

    /// Takes a view in which the group serves exactly the slots that a configuration assigns to it,
    /// and returns that configuration's epoch. Views of all groups at the same epoch cover each key
    /// exactly once.
    async fn take_view(&self, group: GroupId) -> Result<(PendingView, Epoch), Status> {
        for _ in 0..MIGRATION_RETRIES {
            // The view must include every write acknowledged before this call.
            self.catch_up(group).await?;
            let (sender, pending) = oneshot::channel();
            self.0.local.events.send(Input::TakeView { group, reply: sender });
            let pending: PendingView = pending.await.map_err(|_| {
                let message = "the node has no replica of the group, or cannot take a view of it";
                Status::from(Failure::may_retry(FailureCode::NoLeader, message))
            })?;
            let routing = self.0.local.routing_table();
            let matches_configuration = match (&pending.served, &routing.configuration) {
                (Some(served), Some(configuration)) => {
                    *served == configuration.slots_of(Some(group))
                }
                // An unsharded group serves every slot.
                (None, None) => true,
                _ => false,
            };
            if matches_configuration {
                return Ok((pending, routing.epoch()));
            }
            tokio::time::sleep(MIGRATION_RETRY_DELAY).await;
        }
        let message = "slots are migrating to or from the group";
        Err(Failure::may_retry(FailureCode::Conflict, message).into())
    }

    pub(crate) fn view(&self, id: u64) -> Result<Arc<dyn DynKeyView>, Status> {
        self.0.views.get(id).ok_or_else(|| {
            let message = "the view is gone: it was idle for a minute, or its node restarted";
            Failure::not_applied(FailureCode::NotFound, message).into()
        })
    }

    /// Reads a page of a view.
    pub(crate) async fn handle_read_view(
        &self,
        request: proto::ReadViewRequest,
    ) -> Result<proto::ReadViewResponse, Status> {
        let keys = self.view(request.view)?;
        let as_elements = request.elements;
        let any_kind = request.any_kind || as_elements;
        let page = blocking(move || {
            let proto::ReadViewRequest { prefix, from, to, after, bytes_max, .. } = request;
            let bytes_max = u64::from(bytes_max.clamp(1, PAGE_BYTES_MAX));
            let page = keys.page(&prefix, (from, to), after.as_deref(), bytes_max, any_kind)?;
            // Only a backup reads rows in their stored form, and needs the users and functions.
            let is_backup = any_kind && !as_elements;
            let is_wanted = |row: &KeyRow| is_backup || split_key(&row.key).0 != SYSTEM_DATABASE;
            let pairs: Result<Vec<_>, _> = page
                .rows
                .into_iter()
                .filter(is_wanted)
                .map(|row| row_to_proto(row, as_elements))
                .collect();
            let (looked_at, last) = (page.looked_at, page.last);
            Ok(proto::ReadViewResponse { pairs: pairs?, looked_at, last })
        });
        page.await
    }

    /// Splits a view into parts.
    pub(crate) async fn handle_cut_view(
        &self,
        request: proto::CutViewRequest,
    ) -> Result<proto::CutViewResponse, Status> {
        if request.parts > PARTS_MAX {
            return Err(invalid("a view can be split into at most 4096 parts"));
        }
        let positions = self.view(request.view)?.cuts(&request.prefix, request.parts);
        Ok(proto::CutViewResponse { positions })
    }
}

fn row_to_proto(row: KeyRow, as_elements: bool) -> Result<KeyAndValue, kontiki_kv::MachineError> {
    let (kind, mut value) = row.packed();
    let expires_at_ms = row.expires.map_or(0, |at: LogTime| at.0);
    let mut elements = Vec::new();
    if as_elements && row.kind != Kind::String {
        value = Bytes::new();
        elements = row.elements()?.into_iter().map(|parts| Element { parts }).collect();
    }
    Ok(KeyAndValue { key: row.key, value, expires_at_ms, kind: kind.into(), elements })
}

fn too_many_views(group: u32) -> Status {
    let message =
        format!("this node has reached its limit of {VIEWS_MAX} open views of group {group}");
    Failure::not_applied(FailureCode::Overloaded, message).into()
}

/// Runs a state engine read on a blocking thread.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, kontiki_kv::MachineError> + Send + 'static,
) -> Result<T, Status> {
    let failed = |error: String| Status::from(Failure::unknown(FailureCode::Internal, error));
    let read =
        tokio::task::spawn_blocking(read).await.map_err(|error| failed(error.to_string()))?;
    read.map_err(|error| failed(error.to_string()))
}
