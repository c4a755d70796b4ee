//! A Kontiki store as job input and output.
//!
//! URLs have the form `kontiki://HOST:PORT/PREFIX`, where `HOST:PORT` is a node's gRPC address, or
//! a comma-separated list of them, and the rest is a literal key prefix.
//!
//! Each key/value pair is one line (`lines`). Input is read from a view (`input`), which is a
//! snapshot at one applied index. Output writes are fenced (`output`), so a stale attempt cannot
//! write, and logged (`undo`), so a failed job deletes only its own keys. The password and the TLS CA certificate come from the environment.
//!
//! In a sharded store, a job has one input per group, each with its own view. A transaction can
//! only compare keys in the slot that it writes, so the fence consists of one key per slot
//! (`writer`).

mod fence;
mod input;
mod lines;
mod mark;
mod output;
mod owner;
mod undo;
mod views;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_client::{Client, Error, Op, OpResult, Options, Outcome, Reason, Secret, Tls};
use kontiki_objects::runtime::{self, storage_runtime};

pub use crate::input_plan::{KeyRange, ListedKeys};
pub use fence::Fence;
pub(crate) use input::{KeysReader, list, sample_lines};
pub(crate) use lines::RowFormat;
pub(crate) use output::{KeysOutput, PreparedKeys};
pub(crate) use views::keep_ranges_alive;
pub use views::{ViewKeepAlive, keep_views_alive};

/// The URL scheme of a Kontiki store.
const SCHEME: &[u8] = b"kontiki://";

/// How long an operation whose outcome is unknown is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether `name` is a `kontiki://` URL.
pub fn is_store(name: &[u8]) -> bool {
    name.starts_with(SCHEME)
}

/// A parsed `kontiki://` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoreUrl {
    /// The gRPC addresses of one or more nodes.
    pub(crate) addresses: Vec<String>,
    /// The key prefix.
    pub(crate) prefix: Bytes,
}

impl StoreUrl {
    /// Parses `kontiki://HOST:PORT[,HOST:PORT...]/PREFIX`.
    pub(crate) fn parse(url: &[u8]) -> io::Result<Self> {
        let invalid = || {
            let text = String::from_utf8_lossy(url);
            let message = format!("{text} is not of the form kontiki://HOST:PORT/PREFIX");
            io::Error::new(io::ErrorKind::InvalidInput, message)
        };
        let rest = url.strip_prefix(SCHEME).ok_or_else(invalid)?;
        let slash = rest.iter().position(|byte| *byte == b'/').ok_or_else(invalid)?;
        let (hosts, prefix) = rest.split_at_checked(slash).ok_or_else(invalid)?;
        let hosts = std::str::from_utf8(hosts).map_err(|_| invalid())?;
        let addresses: Vec<String> = hosts.split(',').map(str::to_owned).collect();
        let is_address = |address: &String| {
            let parts = address.rsplit_once(':');
            parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
        };
        if !addresses.iter().all(is_address) {
            return Err(invalid());
        }
        let prefix = Bytes::copy_from_slice(prefix.get(1..).unwrap_or_default());
        Ok(Self { addresses, prefix })
    }
}

/// The outcome of a fenced write.
#[derive(Debug, PartialEq, Eq)]
enum WriteOutcome {
    Written,
    /// The write was fenced off by another attempt or by the end of the job, or its outcome is
    /// unknown.
    Superseded,
}

/// The credentials and TLS settings for connecting to a store.
pub type Access = (Option<Secret>, Option<Tls>);

type AccessProvider = dyn Fn() -> io::Result<Access> + Send + Sync;

static ACCESS: OnceLock<Box<AccessProvider>> = OnceLock::new();

/// Installs a process-wide credential provider, which is called for each new store connection
/// instead of reading the environment. Only the first call has an effect.
pub fn set_access_provider(access: impl Fn() -> io::Result<Access> + Send + Sync + 'static) {
    let _ = ACCESS.set(Box::new(access));
}

fn options(discover: bool) -> io::Result<Options> {
    let (token, tls) = match ACCESS.get() {
        Some(access) => access()?,
        None => access_from_env()?,
    };
    // A direct connection reads views, which do not survive their node, so it times out sooner.
    let timeout = if discover { Duration::from_secs(10) } else { Duration::from_secs(5) };
    Ok(Options { token, tls, discover, timeout, ..Options::default() })
}

fn access_from_env() -> io::Result<Access> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let token = match (variable("KONTIKI_PASSWORD"), variable("KONTIKI_PASSWORD_FILE")) {
        (Some(password), _) => Some(Secret::new(password.into_bytes())),
        (None, Some(path)) => {
            let text = std::fs::read_to_string(&path)
                .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
            let line = text.lines().next().unwrap_or_default();
            Some(Secret::new(line.as_bytes().to_vec()))
        }
        (None, None) => None,
    };
    let tls = match variable("KONTIKI_TLS_AUTHORITY") {
        Some(authority) => {
            let identity = variable("KONTIKI_TLS_CERTIFICATE").zip(variable("KONTIKI_TLS_KEY"));
            let identity = identity.as_ref().map(|(chain, key)| (chain.as_ref(), key.as_ref()));
            let files = Tls::from_files(identity, Some(authority.as_ref()));
            let files = files.map_err(|error| io::Error::other(error.to_string()))?;
            Some(Tls { server_name: variable("KONTIKI_TLS_SERVER_NAME"), ..files })
        }
        None => None,
    };
    Ok((token, tls))
}

/// Returns a cached client for the nodes at `addresses` or, with `discover`, for their whole
/// cluster.
pub(crate) async fn client(addresses: &[String], discover: bool) -> io::Result<Client> {
    static CLIENTS: Mutex<BTreeMap<(Vec<String>, bool), Client>> = Mutex::new(BTreeMap::new());
    let lock = || CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (addresses.to_vec(), discover);
    let cached = lock().get(&key).cloned();
    if let Some(client) = cached {
        return Ok(client);
    }
    // Connect on the shared runtime, which, like the cached client, lives as long as the process.
    let (seeds, options) = (addresses.to_vec(), options(discover)?);
    let connecting = storage_runtime()?.spawn(async move { Client::connect(seeds, options).await });
    let connected = connecting.await.map_err(io::Error::other)?;
    let connected = connected.map_err(|error| {
        let addresses = addresses.join(",");
        let message = format!("cannot reach a store at {addresses}: {}", error_message(&error));
        io::Error::new(io::ErrorKind::NotConnected, message)
    })?;
    lock().insert(key, connected.clone());
    Ok(connected)
}

/// Blocks on a store call. Must not run on threads that serve sockets.
pub(crate) fn block_on<T>(call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    runtime::block_on(storage_runtime()?, call)
}

/// Runs a batch of idempotent operations, and repeats it after a transient error.
async fn repeat_batch(client: &Client, ops: Vec<Op>) -> io::Result<Vec<OpResult>> {
    let start = Instant::now();
    loop {
        match client.batch(ops.clone()).await {
            Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => {}
            result => return result.map_err(|error| to_io_error(&error)),
        }
    }
}

/// Returns the error's message without the outcome, which only matters for writes.
fn error_message(error: &Error) -> String {
    match error {
        Error::MayRetry { message, .. } | Error::NotApplied { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

pub(crate) fn to_io_error(error: &Error) -> io::Error {
    let kind = match error {
        Error::NotApplied { reason: Reason::Unauthenticated, .. } => {
            io::ErrorKind::PermissionDenied
        }
        Error::NotApplied { reason: Reason::NotFound, .. } => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error_message(error))
}

/// Returns whether the error is transient, so that a retry may succeed.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.outcome() != Outcome::NotApplied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_store_urls() {
        let url = StoreUrl::parse(b"kontiki://a:1,[::1]:2/x/\xff y").expect("a URL");
        assert_eq!(url.addresses, ["a:1", "[::1]:2"]);
        assert_eq!(url.prefix, &b"x/\xff y"[..]);
        assert_eq!(StoreUrl::parse(b"kontiki://a:1/").expect("a URL").prefix, "");
        for bad in
            ["kontiki://a:1", "kontiki://a/x", "kontiki://:1/", "kontiki://a:x/", "s3://a:1/"]
        {
            let message = StoreUrl::parse(bad.as_bytes()).expect_err(bad).to_string();
            assert!(message.contains(bad) && message.contains("HOST:PORT"), "{message}");
        }
    }
}
