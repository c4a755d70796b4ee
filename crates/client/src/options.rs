//! Connection and timeout options.

use std::time::Duration;

use kontiki_net::{Secret, Tls};

/// Settings of a [`Client`](crate::Client).
///
/// ```
/// use std::time::Duration;
/// use kontiki_client::Options;
///
/// let options = Options { timeout: Duration::from_secs(3), ..Options::default() }
///     .password("swordfish");
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// The client password or the cluster secret.
    pub token: Option<Secret>,
    /// TLS configuration for connections to nodes.
    pub tls: Option<Tls>,
    /// Total timeout of a call, including retries. Default 10 s.
    pub timeout: Duration,
    /// Timeout of the first attempt, after which the call is retried on the next node. Doubles with
    /// each attempt, so that large values succeed over slow links. Default 1 s. It does not apply
    /// to membership and slot changes, which cannot be retried.
    pub attempt_timeout: Duration,
    /// Timeout for establishing a connection. Default 1 s.
    pub connect_timeout: Duration,
    /// Whether to discover the other nodes and route requests to leaders. If off, only the given
    /// addresses are used, in order. Default on.
    pub discover: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            token: None,
            tls: None,
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(1),
            discover: true,
        }
    }
}

impl Options {
    /// Sets the client password or cluster secret.
    #[must_use]
    pub fn password(self, password: impl Into<Vec<u8>>) -> Self {
        Self { token: Some(Secret::new(password)), ..self }
    }

    /// Enables TLS.
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }
}
