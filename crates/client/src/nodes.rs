//! Node discovery and the client's routing cache.
//!
//! Any node accepts any request and forwards it with its request id, so a stale route costs an
//! extra hop but causes no error.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use kontiki_net::proto::StatusResponse;
use kontiki_net::proto::admin_client::AdminClient;
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::proto::monitor_client::MonitorClient;
use kontiki_net::{Authenticated, connect_lazy};
use kontiki_types::Slot;

use crate::error::Error;
use crate::options::Options;

/// Maximum response size, in bytes. It fits Redis' longest string, of 512 MiB.
const RESPONSE_BYTES_MAX: usize = 520 << 20;

/// A call triggers a background refresh of routes older than this.
const ROUTES_AGE_MAX: Duration = Duration::from_secs(1);

/// A lazily connected node.
#[derive(Clone)]
pub(crate) struct NodeChannel {
    pub(crate) address: Arc<str>,
    channel: Authenticated,
}

impl NodeChannel {
    fn new(address: &str, options: &Options) -> Result<Self, Error> {
        let Options { token, tls, connect_timeout, .. } = options;
        let channel = connect_lazy(address, token.as_ref(), tls.as_ref(), *connect_timeout)?;
        Ok(Self { address: address.into(), channel })
    }

    pub(crate) fn kv(&self) -> KvClient<Authenticated> {
        KvClient::new(self.channel.clone())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    pub(crate) fn monitor(&self) -> MonitorClient<Authenticated> {
        MonitorClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(crate) fn admin(&self) -> AdminClient<Authenticated> {
        AdminClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}

/// The known nodes, the preferred node and the slot leaders.
pub(crate) struct NodePool {
    cache: RwLock<RouteCache>,
    preferred: AtomicUsize,
    /// Whether a route refresh is in flight.
    is_refreshing: AtomicBool,
}

struct RouteCache {
    nodes: Vec<NodeChannel>,
    /// The last slot of each range and its leader's index in `all`, if known. Sorted by slot.
    routes: Vec<(u32, Option<usize>)>,
    is_sharded: bool,
    refreshed_at: Instant,
}

impl NodePool {
    pub(crate) fn new<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        options: &Options,
    ) -> Result<Self, Error> {
        let all: Result<Vec<_>, _> = addresses
            .into_iter()
            .map(|address| NodeChannel::new(address.as_ref(), options))
            .collect();
        let (routes, is_sharded, refreshed_at) = (Vec::new(), false, Instant::now());
        let cache = RwLock::new(RouteCache { nodes: all?, routes, is_sharded, refreshed_at });
        Ok(Self { cache, preferred: AtomicUsize::new(0), is_refreshing: AtomicBool::new(false) })
    }

    // Every update leaves the cache consistent, so lock poisoning can be ignored.
    fn read(&self) -> RwLockReadGuard<'_, RouteCache> {
        self.cache.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, RouteCache> {
        self.cache.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.read().nodes.is_empty()
    }

    /// Returns whether there is no other node to fail over to.
    pub(crate) fn is_single(&self) -> bool {
        self.read().nodes.len() == 1
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.read().nodes.iter().map(|node| node.address.to_string()).collect()
    }

    /// Returns whether the store is sharded, in which case multi-slot batches are not atomic.
    pub(crate) fn is_sharded(&self) -> bool {
        self.read().is_sharded
    }

    /// Updates the nodes and routes from a status response.
    pub(crate) fn update(&self, status: &StatusResponse, options: &Options) {
        let mut cache = self.write();
        let mut indexes = Vec::new();
        for endpoint in &status.endpoints {
            let address = &*endpoint.grpc;
            let mut index = cache.nodes.iter().position(|node| *node.address == *address);
            // Skip an unusable address, since other nodes can serve requests.
            if let (None, Ok(node)) = (index, NodeChannel::new(address, options)) {
                index = Some(cache.nodes.len());
                cache.nodes.push(node);
            }
            indexes.push((endpoint.node, index));
        }
        let index_of = |node: u64| indexes.iter().find(|(id, _)| *id == node)?.1;
        cache.routes.clear();
        let mut next = 0;
        for route in &status.routes {
            if route.first_slot > next {
                cache.routes.push((route.first_slot - 1, None));
            }
            cache.routes.push((route.last_slot, index_of(route.node)));
            next = route.last_slot.saturating_add(1);
        }
        cache.is_sharded = status.sharded;
        cache.refreshed_at = Instant::now();
    }

    /// Claims the route refresh if one is due. On `true`, the caller must refresh the routes and
    /// then call [`NodePool::finish_refresh`].
    pub(crate) fn claim_refresh(&self) -> bool {
        self.read().refreshed_at.elapsed() > ROUTES_AGE_MAX
            && !self.is_refreshing.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn finish_refresh(&self) {
        // Reset the age even after a failed refresh, to avoid an immediate retry.
        self.write().refreshed_at = Instant::now();
        self.is_refreshing.store(false, Ordering::Relaxed);
    }

    /// Returns the slot's leader and its index, falling back to the preferred node.
    pub(crate) fn leader(&self, slot: Option<Slot>) -> (usize, NodeChannel) {
        let cache = self.read();
        let route = slot.and_then(|slot| {
            let slot = u32::from(slot.get());
            cache.routes.get(cache.routes.partition_point(|(last, _)| *last < slot))?.1
        });
        match route.and_then(|index| Some((index, cache.nodes.get(index)?.clone()))) {
            Some(found) => found,
            None => self.preferred_in(&cache),
        }
    }

    /// Returns the preferred node and its index.
    pub(crate) fn preferred(&self) -> (usize, NodeChannel) {
        self.preferred_in(&self.read())
    }

    fn preferred_in(&self, cache: &RouteCache) -> (usize, NodeChannel) {
        let index = self.preferred.load(Ordering::Relaxed) % cache.nodes.len();
        (index, cache.nodes[index].clone())
    }

    /// Invalidates the routes to the failed node at `index`. If it is still the preferred node,
    /// advances to the next one.
    pub(crate) fn mark_failed(&self, index: usize) {
        let mut cache = self.write();
        cache.routes.iter_mut().filter(|(_, at)| *at == Some(index)).for_each(|(_, at)| *at = None);
        let next = (index + 1) % cache.nodes.len();
        let _ = self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}
