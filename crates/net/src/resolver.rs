//! A cache of name lookups, which all outgoing connections of a process share.
//!
//! The system resolver blocks, and takes seconds while a name server is down. So a lookup runs on a
//! thread of its own, and outlives the connection attempt that began it. Each name has at most one
//! lookup in flight, and its previous addresses are used while that is slow (stale-while-revalidate).
//! A failed lookup discards them, since a deleted pod's address may be assigned to another.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::client::legacy::connect::dns::Name;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::codegen::BoxFuture;
use tower_service::Service;

/// The time for which a result is reused. It bounds both the rate of lookups for a dead peer, and
/// the delay until its new address is found.
const TTL: Duration = Duration::from_secs(1);

/// The time that a lookup may take before the previous addresses are used. Callers allow a second
/// for a whole call.
const REFRESH_WAIT: Duration = Duration::from_millis(250);

/// The maximum number of cached names, well above the size of any cluster.
const NAMES_MAX: usize = 4096;

type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
type LookupResult = Result<Vec<SocketAddr>, String>;

/// A caching resolver. Clones share the cache.
#[derive(Clone)]
pub(crate) struct Resolver {
    look_up: Arc<LookupFn>,
    ttl: Duration,
    latest: Arc<Mutex<BTreeMap<String, Lookup>>>,
}

/// A running or finished lookup of one name.
#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    /// The result and the time of its arrival.
    finished: watch::Receiver<Option<(LookupResult, Instant)>>,
    /// The addresses from the lookup before this one, if it succeeded.
    previous: Option<Vec<SocketAddr>>,
}

impl Resolver {
    /// Returns the process's cache in front of the system resolver.
    pub(crate) fn system() -> Self {
        static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
            Resolver::new(TTL, Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())))
        });
        SYSTEM.clone()
    }

    fn new(ttl: Duration, look_up: Arc<LookupFn>) -> Self {
        Self { look_up, ttl, latest: Arc::default() }
    }

    /// Resolves `HOST:PORT`. Cancel safe.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)))
            .ok_or_else(|| io::Error::other(format!("expected HOST:PORT, not {address}")))?;
        let mut addresses = self.resolve_host(host).await?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    async fn resolve_host(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let Lookup { started_at, mut finished, previous } = self.current_lookup(host)?;
        let result = async {
            let finished = finished.wait_for(Option::is_some).await.map_err(io::Error::other)?;
            let (result, _) = finished.clone().expect("waited for the result");
            result.map_err(io::Error::other)
        };
        match previous {
            Some(stale) => timeout_at(started_at + REFRESH_WAIT, result).await.unwrap_or(Ok(stale)),
            None => result.await,
        }
    }

    /// Returns the running or recent lookup of `host`, or else starts one.
    fn current_lookup(&self, host: &str) -> io::Result<Lookup> {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = match latest.get(host) {
            Some(lookup) => match &*lookup.finished.borrow() {
                Some((result, at)) if at.elapsed() >= self.ttl => result.clone().ok(),
                _ => return Ok(lookup.clone()),
            },
            None => None,
        };
        let (sender, finished) = watch::channel(None);
        let (look_up, name) = (Arc::clone(&self.look_up), host.to_owned());
        // Not `spawn_blocking`: the cache outlives runtimes, and their shutdown would wait for it.
        std::thread::Builder::new().name("resolver".into()).spawn(move || {
            let result = look_up(&name).map_err(|error| error.to_string());
            sender.send_replace(Some((result, Instant::now())));
        })?;
        if latest.len() >= NAMES_MAX {
            latest.pop_first();
        }
        let lookup = Lookup { started_at: Instant::now(), finished, previous };
        latest.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        Box::pin(async move { Ok(resolver.resolve_host(name.as_str()).await?.into_iter()) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::timeout;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Returns a resolver whose lookups each wait for one answer. An invalid address is a failure.
    fn scripted(ttl: Duration) -> (Resolver, mpsc::Sender<&'static str>) {
        let (sender, answers) = mpsc::channel::<&str>();
        let answers = Mutex::new(answers);
        let look_up = move |_: &str| {
            let answer = answers.lock().unwrap().recv_timeout(LONG).map_err(io::Error::other)?;
            Ok(vec![SocketAddr::new(answer.parse().map_err(io::Error::other)?, 0)])
        };
        (Resolver::new(ttl, Arc::new(look_up)), sender)
    }

    async fn resolve(resolver: &Resolver) -> Option<String> {
        Some(resolver.resolve("peer:7").await.ok()?[0].to_string())
    }

    #[tokio::test]
    async fn slow_lookup_outlives_the_attempts_that_time_out() {
        let (resolver, answers) = scripted(LONG);
        for _ in 0..3 {
            timeout(Duration::from_millis(5), resolve(&resolver)).await.unwrap_err();
        }
        answers.send("127.0.0.1").unwrap();
        drop(answers);
        assert_eq!(resolve(&resolver).await.unwrap(), "127.0.0.1:7");
    }

    #[tokio::test]
    async fn successes_and_failures_are_reused() {
        for (answer, expected) in [("127.0.0.1", Some("127.0.0.1:7")), ("unknown", None)] {
            let (resolver, answers) = scripted(LONG);
            for answer in [answer, "127.0.0.2"] {
                answers.send(answer).unwrap();
                assert_eq!(resolve(&resolver).await.as_deref(), expected);
            }
        }
    }

    #[tokio::test]
    async fn old_address_is_used_only_until_its_refresh_ends() {
        let (resolver, answers) = scripted(Duration::ZERO);
        answers.send("127.0.0.1").unwrap();
        assert_eq!(resolve(&resolver).await.unwrap(), "127.0.0.1:7");
        for (stale, answer) in [("127.0.0.1:7", "127.0.0.2"), ("127.0.0.2:7", "unknown")] {
            assert_eq!(resolve(&resolver).await.unwrap(), stale);
            let mut refresh = resolver.current_lookup("peer").unwrap();
            answers.send(answer).unwrap();
            refresh.finished.wait_for(Option::is_some).await.unwrap();
        }
        assert_eq!(resolver.current_lookup("peer").unwrap().previous, None);
        answers.send("127.0.0.3").unwrap();
        assert_eq!(resolve(&resolver).await.unwrap(), "127.0.0.3:7");
    }
}
