//! The addresses of the known nodes, whose host names identify their certificates.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use kontiki_types::NodeId;

use crate::caller_certificate::CallerCertificate;
use crate::security::Tls;

/// The maximum number of announced addresses. Each is needed only until its node is a peer.
const ANNOUNCED_MAX: usize = 256;

/// The known addresses. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeAddresses(Arc<RwLock<Addresses>>);

#[derive(Debug, Default)]
struct Addresses {
    /// The addresses that this node dials.
    peers: BTreeMap<NodeId, String>,
    /// The addresses that new or moved nodes have announced in `Hello`.
    announced: BTreeMap<NodeId, String>,
}

impl NodeAddresses {
    pub(crate) fn set_peer(&self, node: NodeId, address: &str) {
        self.write().peers.insert(node, address.to_owned());
    }

    pub(crate) fn announce(&self, node: NodeId, address: &str) {
        let announced = &mut self.write().announced;
        if announced.len() >= ANNOUNCED_MAX {
            announced.pop_first();
        }
        announced.insert(node, address.to_owned());
    }

    pub(crate) fn remove(&self, node: NodeId) {
        let mut addresses = self.write();
        addresses.peers.remove(&node);
        addresses.announced.remove(&node);
    }

    /// Returns whether `certificate` is valid for the name of a known node.
    pub(crate) fn covers(&self, tls: &Tls, certificate: &CallerCertificate) -> bool {
        let addresses = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let mut all = addresses.peers.values().chain(addresses.announced.values());
        all.any(|address| certificate.is_for_address(tls, address))
    }

    fn write(&self) -> RwLockWriteGuard<'_, Addresses> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
