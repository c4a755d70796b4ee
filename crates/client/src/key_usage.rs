//! The sizes and evictions of a store's replicas, for bulk loads.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_net::proto::{KeyUsageRequest, KeyUsageResponse};
use kontiki_types::CollectBTree;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Response};

use crate::client::Client;
use crate::error::{Error, Reason};
use crate::nodes::NodeChannel;
use crate::options::Options;
use crate::retry::CallKind;

/// The time to wait for further nodes once all leaders have responded.
const FOLLOWER_GRACE: Duration = Duration::from_secs(1);
/// The longest wait for the nodes in the first round. It doubles for each further one.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Client {
    /// Returns the usage that one node reports, or `None` if it runs 0.6.0.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    #[doc(hidden)]
    pub async fn key_usage(&self) -> Result<Option<KeyUsageResponse>, Error> {
        let attempt = |node: NodeChannel, request| async move {
            match node.kv().key_usage(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                response => response.map(|response| response.map(Some)),
            }
        };
        self.call(CallKind::Idempotent, KeyUsageRequest {}, attempt).await
    }

    /// Returns the usage of all reachable nodes, which include the leader of each group. With
    /// `needs_sizes`, waits until the leaders have counted their keys.
    ///
    /// # Errors
    /// A node is too old to report its usage, or a leader does not respond in time.
    #[doc(hidden)]
    pub async fn key_usage_of_all_nodes(
        &self,
        needs_sizes: bool,
    ) -> Result<Vec<KeyUsageResponse>, Error> {
        let (start, mut timeout) = (Instant::now(), ROUND_TIMEOUT);
        loop {
            let reports = self.poll_key_usage(timeout).await?;
            if has_all_leaders(&reports, needs_sizes) {
                return Ok(reports);
            }
            if start.elapsed() >= self.options().timeout {
                let message = "a group's leader is unreachable, or is still counting its keys";
                return Err(Error::MayRetry { reason: Reason::NoLeader, message: message.into() });
            }
            timeout = self.options().timeout.min(timeout.saturating_mul(2));
            sleep(RETRY_DELAY).await;
        }
    }

    async fn poll_key_usage(&self, timeout: Duration) -> Result<Vec<KeyUsageResponse>, Error> {
        // A client without discovery knows only its seeds, and those may be the only reachable ones.
        let advertised = self.status().await?.endpoints.into_iter().map(|(_, address)| address);
        let addresses: BTreeSet<_> = advertised.chain(self.addresses()).collect_btree();
        let mut calls = JoinSet::new();
        for address in addresses {
            let options = Options { discover: false, ..self.options() };
            calls.spawn(async move { Self::connect([address], options).await?.key_usage().await });
        }
        let (mut reports, mut deadline) = (Vec::new(), Instant::now() + timeout);
        while let Ok(Some(joined)) = timeout_at(deadline, calls.join_next()).await {
            let Ok(Ok(report)) = joined else { continue };
            let too_old = || Error::not_applied(Reason::Invalid, "a node runs 0.6.0");
            reports.push(report.ok_or_else(too_old)?);
            if has_all_leaders(&reports, false) {
                deadline = deadline.min(Instant::now() + FOLLOWER_GRACE);
            }
        }
        Ok(reports)
    }
}

fn has_all_leaders(reports: &[KeyUsageResponse], needs_sizes: bool) -> bool {
    let replicas = reports.iter().flat_map(|it| &it.replicas);
    let leaders = replicas.filter(|it| it.is_leader && (it.bytes.is_some() || !needs_sizes));
    let led: BTreeSet<u32> = leaders.map(|it| it.group).collect_btree();
    !led.is_empty() && reports.iter().flat_map(|it| &it.groups).all(|group| led.contains(group))
}
