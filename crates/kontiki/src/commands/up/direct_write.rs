//! A single write through one chosen node, for the playground.
//!
//! The native client cannot send it: it opens its session with a linearizable read, which makes an
//! isolated leader step down before the write arrives.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use bytes::Bytes;
use kontiki_client::Options;
use kontiki_net::connect_lazy;
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::proto::{CommandRequest, Session};
use kontiki_types::ClientId;

/// The time for which the write waits for its acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Increments `key` through the node at `address`, without retrying. Returns whether the write was
/// acknowledged; if not, its outcome is unknown.
pub(super) async fn increment(address: &str, key: &'static str, options: &Options) -> Result<bool> {
    let Options { token, tls, connect_timeout, .. } = options;
    let channel = connect_lazy(address, token.as_ref(), tls.as_ref(), *connect_timeout)?;
    // The nodes share this machine's clock, so it gives both a unique id and the log time.
    let now = SystemTime::UNIX_EPOCH.elapsed()?;
    let nanos = (now.as_nanos() as u64).to_be_bytes();
    let session = Session {
        client_id: nanos.into_iter().cycle().take(ClientId::BYTES).collect(),
        seq: 1,
        low: 1,
        deadline_ms: (now + TIMEOUT).as_millis() as u64,
    };
    let args = ["INCR", key].map(Bytes::from).into();
    let request = CommandRequest { session: Some(session), args };
    let response = tokio::time::timeout(TIMEOUT, KvClient::new(channel).command(request)).await;
    Ok(matches!(response, Ok(Ok(_))))
}
