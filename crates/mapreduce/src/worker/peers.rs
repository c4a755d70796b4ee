//! A pool of connections to other workers.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::Status;

use kontiki_net::LiveSecurity;

use crate::rpc::access::{Authenticated, connect_peer};
use crate::rpc::proto::MESSAGE_BYTES_MAX;
use crate::rpc::proto::shuffle_client::ShuffleClient;

/// The channel to one worker.
#[derive(Clone)]
pub(super) struct PeerChannel {
    pub(super) channel: Authenticated,
    /// The bytes received so far, for all calls.
    pub(super) received: Arc<AtomicU64>,
}

/// The channels by address. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerConnections {
    peers: Arc<Mutex<BTreeMap<String, PeerChannel>>>,
    security: LiveSecurity,
}

impl PeerConnections {
    pub(crate) fn new(security: LiveSecurity) -> Self {
        Self { peers: Arc::default(), security }
    }

    pub(super) fn client(&self, address: &str) -> Result<ShuffleClient<Authenticated>, Status> {
        let client = ShuffleClient::new(self.peer(address)?.channel);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn peer(&self, address: &str) -> Result<PeerChannel, Status> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(peer) = peers.get(address) {
            return Ok(peer.clone());
        }
        let received = Arc::default();
        let channel = connect_peer(address, &self.security.now(), Arc::clone(&received));
        let peer = PeerChannel { channel: channel.map_err(Status::invalid_argument)?, received };
        peers.insert(address.to_owned(), peer.clone());
        Ok(peer)
    }
}
