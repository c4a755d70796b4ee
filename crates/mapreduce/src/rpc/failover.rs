//! Client-side failover between a leading coordinator and its standbys.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tonic::{Code, Status};

use crate::rpc::access::{Authenticated, Secret, Tls, connect};
use crate::rpc::proto::MESSAGE_BYTES_MAX;
use crate::rpc::proto::coordinator_client::CoordinatorClient;

/// Connections to all coordinators, and the index of the current one, which clones share.
#[derive(Clone, Debug)]
pub(crate) struct Coordinators {
    clients: Arc<[CoordinatorClient<Authenticated>]>,
    current: Arc<AtomicUsize>,
}

impl Coordinators {
    /// Creates lazy connections to the comma-separated `urls`.
    ///
    /// # Errors
    /// Returns a human-readable message if an address or the settings are invalid.
    pub(crate) fn connect(
        urls: &str,
        token: Option<&Secret>,
        tls: Option<&Tls>,
    ) -> Result<Self, String> {
        let client = |url: &str| {
            let channel = connect(url.trim(), token, tls)?;
            Ok(CoordinatorClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX))
        };
        let clients: Result<Vec<_>, String> = urls.split(',').map(client).collect();
        Ok(Self { clients: clients?.into(), current: Arc::default() })
    }

    /// Returns the number of coordinators.
    pub(crate) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Returns the index of the current coordinator.
    pub(crate) fn current_index(&self) -> usize {
        self.current.load(Ordering::Relaxed) % self.clients.len()
    }

    /// Returns a client for the current coordinator.
    pub(crate) fn current(&self) -> CoordinatorClient<Authenticated> {
        self.clients[self.current_index()].clone()
    }

    /// Handles a failed call to the coordinator at the given index. Fails over to the next one if
    /// `code` suggests that it is unavailable, unless another caller has already done so.
    pub(crate) fn note_failure(&self, current_index: usize, code: Code) {
        let should_fail_over = matches!(
            code,
            Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Unknown
                | Code::Internal
                | Code::Cancelled
        );
        if should_fail_over {
            let next = (current_index + 1) % self.clients.len();
            let _ = self.current.compare_exchange(
                current_index,
                next,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
        }
    }
}

/// Returns the innermost error of a failed call, since the outer ones say only "transport error".
pub(crate) fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}
