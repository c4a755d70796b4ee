//! Scatter-gather of reports, which tolerates nodes that are down, frozen or of an older release.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_net::Authenticated;
use kontiki_net::proto::ReportRequest;
use kontiki_net::proto::monitor_client::MonitorClient;
use kontiki_routing::NodeInfo;
use kontiki_types::{CollectBTree, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;

use crate::peer_channel::channel;
use crate::report::{self, Query};
use crate::runtime::clock;
use crate::shared::Shared;

/// The time that a snapshot waits for a peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(750);

/// The further time after which a late call is abandoned. Meanwhile snapshots skip the peer, so that
/// a frozen node does not slow down each of them.
const LATE_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a node's report is missing.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Absence {
    Unreachable,
    /// The node runs a release without this report.
    Unsupported,
}

/// A node's report.
pub(super) struct Part<T> {
    pub(super) node: u64,
    /// The milliseconds to add to the node's timestamps, to compare them with local ones.
    pub(super) skew: f64,
    pub(super) report: T,
}

impl Part<Value> {
    /// Removes a list from the report, and converts the `time` of its elements to the local clock.
    pub(super) fn take_list(&mut self, field: &str) -> Vec<Value> {
        let list = self.report.as_object_mut().and_then(|report| report.remove(field));
        let Some(Value::Array(mut list)) = list else { return Vec::new() };
        for time in list.iter_mut().filter_map(|element| element.get_mut("time")) {
            *time = time.as_f64().map(|time| time + self.skew).into();
        }
        list
    }
}

/// The reports of the nodes that responded, in id order, and the reasons of the others.
pub(super) struct Gathered<T> {
    pub(super) parts: Vec<Part<T>>,
    pub(super) missing: BTreeMap<u64, Absence>,
}

impl Gathered<String> {
    pub(super) fn parse<T: DeserializeOwned>(self) -> Gathered<T> {
        let mut parsed = Gathered { parts: Vec::new(), missing: self.missing };
        for Part { node, skew, report } in self.parts {
            match serde_json::from_str(&report) {
                Ok(report) => parsed.parts.push(Part { node, skew, report }),
                Err(_) => drop(parsed.missing.insert(node, Absence::Unsupported)),
            }
        }
        parsed
    }
}

/// A connection to a peer.
enum Link {
    Open {
        address: String,
        client: Box<MonitorClient<Authenticated>>,
    },
    /// A call is overdue.
    Late,
}

/// The connections to the peers, which all pages share.
#[derive(Default)]
pub(super) struct Peers(Mutex<BTreeMap<NodeId, Link>>);

impl Peers {
    /// Collects a report from every node that responds.
    pub(super) async fn gather(
        self: &Arc<Self>,
        node: &Arc<Shared>,
        query: Query,
    ) -> Gathered<String> {
        let mut calls = JoinSet::new();
        for (peer, _) in node.local.routing_table().nodes.values() {
            let (peers, node, peer, query) =
                (Arc::clone(self), Arc::clone(node), peer.clone(), query.clone());
            calls.spawn(async move {
                let result = match peer.id == node.local.id {
                    true => report::build(&node, query)
                        .await
                        .map(|it| (0.0, it))
                        .ok_or(Absence::Unreachable),
                    false => peers.call(&node, &peer, &query).await,
                };
                (peer.id.0, result)
            });
        }
        let mut gathered = Gathered { parts: Vec::new(), missing: BTreeMap::new() };
        for (node, result) in calls.join_all().await.into_iter().collect_btree::<BTreeMap<_, _>>() {
            match result {
                Ok((skew, report)) => gathered.parts.push(Part { node, skew, report }),
                Err(absence) => drop(gathered.missing.insert(node, absence)),
            }
        }
        gathered
    }

    /// Returns a peer's clock skew and its report.
    async fn call(
        self: Arc<Self>,
        node: &Shared,
        peer: &NodeInfo,
        query: &Query,
    ) -> Result<(f64, String), Absence> {
        let mut client = self.client(node, peer).ok_or(Absence::Unreachable)?;
        let request = ReportRequest { query: serde_json::to_string(query).unwrap_or_default() };
        let (id, sent_at) = (peer.id, clock::wall_clock());
        let mut call = Box::pin(async move { client.report(request).await });
        let response = match timeout(RESPONSE_TIMEOUT, &mut call).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                return Err(Absence::Unsupported);
            }
            // The next connection picks up reloaded credentials.
            Ok(Err(_)) => {
                self.links().remove(&id);
                return Err(Absence::Unreachable);
            }
            Err(_) => {
                self.links().insert(id, Link::Late);
                tokio::spawn(async move {
                    let _ = timeout(LATE_CALL_TIMEOUT, call).await;
                    self.links().remove(&id);
                });
                return Err(Absence::Unreachable);
            }
        };
        if (response.cluster_id, response.node) != (node.control.cluster, id.0) {
            return Err(Absence::Unreachable);
        }
        // The peer read its clock during the call. Only a reading outside it proves a skew.
        let peer_time = Duration::from_micros(response.time_micros);
        let local_time = peer_time.max(sent_at).min(clock::wall_clock());
        Ok(((local_time.as_secs_f64() - peer_time.as_secs_f64()) * 1e3, response.report))
    }

    /// Returns a client for a peer, or `None` if the peer is late or cannot be dialled.
    fn client(&self, node: &Shared, peer: &NodeInfo) -> Option<MonitorClient<Authenticated>> {
        let mut links = self.links();
        match links.get(&peer.id) {
            Some(Link::Late) => None,
            Some(Link::Open { address, client }) if *address == peer.grpc => {
                Some((**client).clone())
            }
            _ => {
                let client = MonitorClient::new(
                    channel(&node.control.security, &peer.grpc, LATE_CALL_TIMEOUT).ok()?,
                );
                links.insert(
                    peer.id,
                    Link::Open { address: peer.grpc.clone(), client: client.clone().into() },
                );
                Some(client)
            }
        }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
