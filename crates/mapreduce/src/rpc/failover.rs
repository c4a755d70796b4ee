//! Client-side failover between a leading coordinator and its standbys.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tonic::{Code, Status};

use crate::rpc::access::{Authenticated, Secret, Tls, connect};
use crate::rpc::proto::MESSAGE_BYTES_MAX;
use crate::rpc::proto::coordinator_client::CoordinatorClient;
use crate::rpc::token;

/// Connections to all coordinators, and the index of the current one, which clones share.
#[derive(Clone, Debug)]
pub(crate) struct Coordinators {
    links: Arc<[Link]>,
    tls: Option<Tls>,
    current: Arc<AtomicUsize>,
}

/// The connection to one coordinator.
#[derive(Debug)]
struct Link {
    url: String,
    /// The client with the caller's own credentials, if any.
    client: CoordinatorClient<Authenticated>,
    /// The client with the coordinator's [`token`], once that is found, and the workers' token.
    local: OnceLock<(CoordinatorClient<Authenticated>, Secret)>,
}

fn client(
    url: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
) -> Result<CoordinatorClient<Authenticated>, String> {
    Ok(CoordinatorClient::new(connect(url, token, tls)?)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX))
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
        let link = |url: &str| {
            let client = client(url, token, tls)?;
            Ok(Link { url: url.to_owned(), client, local: OnceLock::new() })
        };
        let links: Result<Vec<_>, String> = urls.split(',').map(str::trim).map(link).collect();
        let coordinators =
            Self { links: links?.into(), tls: tls.cloned(), current: Arc::default() };
        if token.is_none() {
            coordinators.find_tokens();
        }
        Ok(coordinators)
    }

    /// Looks for the tokens of local coordinators, which may have started after this process. Returns
    /// whether there is a new one, with which a rejected call is worth repeating.
    pub(crate) fn find_tokens(&self) -> bool {
        let adopt = |link: &Link| {
            let tokens = token::find(&link.url)?;
            let client = client(&link.url, Some(&tokens.coordinator), self.tls.as_ref()).ok()?;
            link.local.set((client, tokens.workers)).ok()
        };
        self.links.iter().filter(|link| link.local.get().is_none()).filter_map(adopt).count() > 0
    }

    /// Returns the token that the workers of a local coordinator present to each other.
    pub(crate) fn workers_token(&self) -> Option<&Secret> {
        self.links.iter().find_map(|link| Some(&link.local.get()?.1))
    }

    /// Returns the number of coordinators.
    pub(crate) fn count(&self) -> usize {
        self.links.len()
    }

    /// Returns the index of the current coordinator.
    pub(crate) fn current_index(&self) -> usize {
        self.current.load(Ordering::Relaxed) % self.links.len()
    }

    /// Returns a client for the current coordinator.
    pub(crate) fn current(&self) -> CoordinatorClient<Authenticated> {
        let link = &self.links[self.current_index()];
        link.local.get().map_or(&link.client, |(client, _)| client).clone()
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
            let next = (current_index + 1) % self.links.len();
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
