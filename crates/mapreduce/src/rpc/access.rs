//! Authentication and connection setup for the coordinator and workers.
//!
//! | Caller | Required credentials |
//! |---|---|
//! | A worker | The secret, and a certificate if `tls.peer_certificates` is set. With neither, the password |
//! | A client that submits or inspects jobs | The password or the secret, if a password is set |
//!
//! A worker presents the same credentials to the coordinator and to other workers.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kontiki_net::connect_lazy_watched;
pub use kontiki_net::{Authenticated, Secret, Security, Tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The connect timeout between workers, whose own traffic fills the network's queues.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The flow control window of a call, which a reducer with a slow disk holds in memory.
const WINDOW_BYTES: u32 = 1 << 20;

/// Creates a lazy, reconnecting channel to `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`.
/// The channel authenticates with `token`, and uses TLS if `tls` is set.
///
/// # Errors
/// Returns a human-readable message if the address or the settings are invalid.
pub(crate) fn connect(
    url: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
) -> Result<Authenticated, String> {
    open(url, (token, tls), CONNECT_TIMEOUT, Arc::default())
}

/// Like [`connect`], to another worker. Adds the received bytes to `received`.
pub(crate) fn connect_peer(
    address: &str,
    security: &Security,
    received: Arc<AtomicU64>,
) -> Result<Authenticated, String> {
    let credentials = (security.token(), security.tls.as_ref());
    open(address, credentials, PEER_CONNECT_TIMEOUT, received)
}

fn open(
    url: &str,
    (token, tls): (Option<&Secret>, Option<&Tls>),
    connect_timeout: Duration,
    received: Arc<AtomicU64>,
) -> Result<Authenticated, String> {
    let address = match url.split_once("://") {
        Some(("https", _)) if tls.is_none() => {
            return Err(format!("{url} requires a CA certificate (--tls-authority)"));
        }
        Some(("http" | "https", address)) => address.trim_end_matches('/'),
        Some(_) => return Err(format!("{url} is not a valid address")),
        None => url,
    };
    connect_lazy_watched(address, token, tls, connect_timeout, WINDOW_BYTES, received)
        .map_err(|error| format!("{url} cannot be used: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejects_invalid_address() {
        for good in ["http://127.0.0.1:1", "127.0.0.1:1", "http://host:1/"] {
            assert!(connect(good, None, None).is_ok(), "{good}");
        }
        for bad in ["ftp://host:1", "https://host:1", "http://a b"] {
            assert!(connect(bad, None, None).is_err(), "{bad}");
        }
    }
}
