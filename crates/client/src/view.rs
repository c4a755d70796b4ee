//! Views: point-in-time snapshot reads of one group.

use std::time::Duration;

use bytes::Bytes;
use kontiki_net::proto::{
    CloseViewRequest, CutViewRequest, KeepViewRequest, KeyAndValue, OpenViewRequest,
    OpenViewResponse, ReadViewRequest, ReadViewResponse,
};

use crate::client::Client;
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::retry::CallKind;
use crate::types::{AnyRow, Row};

/// Metadata of an open view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The view id.
    pub view: ViewId,
    /// The log index that the view reflects.
    pub applied_index: u64,
    /// Approximate number of keys.
    pub keys: u64,
    /// Idle timeout in milliseconds, after which the node drops the view.
    pub idle_ms: u64,
    /// All groups of the store, which together hold all keys.
    pub groups: Vec<u32>,
    /// The configuration epoch in which the group owns exactly the view's keys. Views of all groups
    /// in the same epoch cover each key exactly once. 0 if the store is not sharded.
    pub epoch: u64,
}

/// A node-local view id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ViewId(pub u64);

/// A page of string keys from a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys and values, ordered by position.
    pub rows: Vec<Row>,
    /// Number of keys scanned, including those that do not match the prefix.
    pub looked_at: u64,
    /// The cursor for the next page, or `None` at the end.
    pub last: Option<Bytes>,
}

/// A page of keys of any type from a view, with their elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElementPage {
    /// Rows ordered by key position. A large collection may span consecutive rows.
    pub rows: Vec<ElementRow>,
    /// Number of keys scanned, including those that do not match the prefix.
    pub looked_at: u64,
    /// The cursor for the next page, or `None` at the end.
    pub last: Option<Bytes>,
}

/// A key and its elements, read from a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElementRow {
    /// The key.
    pub key: Bytes,
    /// The elements in order, each as a list of parts. A hash field has its name and value. A
    /// sorted set member has the member and its score as text. A stream entry has its id, then
    /// alternating fields and values. Strings, list elements and set members have one part.
    pub elements: Vec<Vec<Bytes>>,
}

/// Views are local to a node, so the client must be connected to a single address, with
/// [`discover`](crate::Options::discover) off.
impl Client {
    /// Opens a view of `group` (0 for the first group). The view reflects an index reached after
    /// the call began, so it includes all previously acknowledged writes.
    ///
    /// # Errors
    /// See [`Error`]. Also fails if the node has no replica of the group, or too many views of it.
    ///
    /// # Cancel safety
    /// A view may have been opened. It expires after its idle timeout.
    pub async fn open_view(&self, group: u32) -> Result<Opened, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().open_view(request).await };
        self.call(CallKind::Idempotent, OpenViewRequest { group }, attempt).await.map(to_opened)
    }

    /// Like [`Client::open_view`], with a single attempt.
    pub(crate) async fn try_open_view(&self, group: u32, wait: Duration) -> Result<Opened, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().open_view(request).await };
        self.call_once(wait, OpenViewRequest { group }, attempt).await.map(to_opened)
    }

    /// Reads about `bytes_max` bytes (at most 1 MiB) of keys that start with `prefix`, from the
    /// positions `range.0..range.1`. Resumes after the cursor `after`, if given.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if the view was closed or has expired.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read_view(
        &self,
        view: ViewId,
        prefix: &Bytes,
        range: (u64, u64),
        after: Option<Bytes>,
        bytes_max: u32,
    ) -> Result<Page, Error> {
        let page = self.read_page(string_request(view, prefix, range, after, bytes_max)).await?;
        Ok(Page {
            rows: page.pairs.into_iter().map(row).collect(),
            looked_at: page.looked_at,
            last: page.last,
        })
    }

    /// Reads about `bytes_max` bytes (at most 1 MiB) of keys of any type, resuming after the cursor
    /// `after`, if given. Also returns the next cursor, or `None` at the end. In contrast,
    /// [`Client::read_view`] skips non-string keys.
    ///
    /// # Errors
    /// See [`Client::read_view`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read_view_of_any_kind(
        &self,
        view: ViewId,
        after: Option<Bytes>,
        bytes_max: u32,
    ) -> Result<(Vec<AnyRow>, Option<Bytes>), Error> {
        let strings = string_request(view, &Bytes::new(), (0, u64::MAX), after, bytes_max);
        let page = self.read_page(ReadViewRequest { any_kind: true, ..strings }).await?;
        let to_any_row = |pair: KeyAndValue| AnyRow {
            kind: u8::try_from(pair.kind).unwrap_or(u8::MAX),
            row: row(pair),
        };
        Ok((page.pairs.into_iter().map(to_any_row).collect(), page.last))
    }

    /// Reads like [`Client::read_view`], but returns keys of any type and the elements of
    /// collections.
    ///
    /// # Errors
    /// See [`Client::read_view`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read_view_elements(
        &self,
        view: ViewId,
        prefix: &Bytes,
        range: (u64, u64),
        after: Option<Bytes>,
        bytes_max: u32,
    ) -> Result<ElementPage, Error> {
        let strings = string_request(view, prefix, range, after, bytes_max);
        let page = self.read_page(ReadViewRequest { elements: true, ..strings }).await?;
        let row = |pair: KeyAndValue| ElementRow {
            elements: match pair.kind {
                0 => vec![vec![pair.value]],
                _ => pair.elements.into_iter().map(|element| element.parts).collect(),
            },
            key: pair.key,
        };
        let (looked_at, last) = (page.looked_at, page.last);
        Ok(ElementPage { rows: page.pairs.into_iter().map(row).collect(), looked_at, last })
    }

    async fn read_page(&self, request: ReadViewRequest) -> Result<ReadViewResponse, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().read_view(request).await };
        self.call(CallKind::Idempotent, request, attempt).await
    }

    /// Splits the keys that start with `prefix` into at most `parts` ranges. Returns the start
    /// position of each range, followed by the end of the last.
    ///
    /// # Errors
    /// See [`Client::read_view`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cut_view(
        &self,
        view: ViewId,
        prefix: &Bytes,
        parts: u32,
    ) -> Result<Vec<u64>, Error> {
        let request = CutViewRequest { view: view.0, prefix: prefix.clone(), parts };
        let attempt = |node: NodeChannel, request| async move { node.kv().cut_view(request).await };
        Ok(self.call(CallKind::Idempotent, request, attempt).await?.positions)
    }

    /// Resets the view's idle timeout.
    ///
    /// # Errors
    /// See [`Client::read_view`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn keep_view(&self, view: ViewId) -> Result<(), Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().keep_view(request).await };
        self.call(CallKind::Idempotent, KeepViewRequest { view: view.0 }, attempt).await.map(drop)
    }

    /// Closes the view.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn close_view(&self, view: ViewId) -> Result<(), Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().close_view(request).await };
        self.call(CallKind::Idempotent, CloseViewRequest { view: view.0 }, attempt).await.map(drop)
    }
}

/// Builds a request for string keys only.
fn to_opened(response: OpenViewResponse) -> Opened {
    let OpenViewResponse { view, applied_index, keys, idle_ms, groups, epoch } = response;
    Opened { view: ViewId(view), applied_index, keys, idle_ms, groups, epoch }
}

fn string_request(
    view: ViewId,
    prefix: &Bytes,
    (from, to): (u64, u64),
    after: Option<Bytes>,
    bytes_max: u32,
) -> ReadViewRequest {
    let (view, prefix) = (view.0, prefix.clone());
    ReadViewRequest { view, prefix, from, to, after, bytes_max, any_kind: false, elements: false }
}

fn row(pair: KeyAndValue) -> Row {
    let expires_at_ms = Some(pair.expires_at_ms).filter(|at| *at > 0);
    Row { key: pair.key, value: pair.value, expires_at_ms }
}
