//! View calls of the native API: consistent, paged scans of a group's keys.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::KeyRow;
use kontiki_commands::command::import::LOADING_LINE;
use kontiki_driver::views::{DynKeyView, resolve_group};
use kontiki_driver::{Call, Completion};
use kontiki_net::proto::{self, Element, KeyAndValue};
use kontiki_net::{Failure, FailureCode};
use kontiki_types::{GroupId, LogTime, SYSTEM_DATABASE, split_key};
use kontiki_values::Kind;
use tonic::Status;

use crate::grpc::service::{KvService, invalid, shutting_down};
use crate::views::{IDLE_TIMEOUT, VIEWS_MAX};

/// The approximate maximum size of a page's keys and values.
const PAGE_BYTES_MAX: u32 = 1 << 20;

/// The maximum number of parts that a view can be split into.
const PARTS_MAX: u32 = 4096;

impl KvService {
    /// Opens a view.
    pub(crate) async fn handle_open_view(
        &self,
        request: proto::OpenViewRequest,
    ) -> Result<proto::OpenViewResponse, Status> {
        let routing = self.0.local.routing_table();
        let (group, groups) = resolve_group(&routing, self.0.local.id, request.group)?;
        if !self.0.views.has_room(group) {
            return Err(too_many_views(group));
        }
        let call = Call::TakeView(group, groups.clone());
        let Some(Completion::View(taken)) = self.0.local.call(call).await else {
            return Err(shutting_down());
        };
        let (pending, epoch) = taken?;
        let keys = blocking(pending.open).await?;
        if keys.is_loading() {
            // Not retried, since a backup's barrier would hold up the importer meanwhile.
            return Err(invalid(LOADING_LINE));
        }
        let (view, applied_index, count) = (self.0.local.random(), keys.applied(), keys.keys());
        if !self.0.views.insert(view, group, keys) {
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

fn too_many_views(group: GroupId) -> Status {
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
