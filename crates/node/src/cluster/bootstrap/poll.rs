//! Discovery rounds: calls to all configured nodes, and the interpretation of their answers.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_net::proto::metadata_client::MetadataClient;
use kontiki_net::proto::monitor_client::MonitorClient;
use kontiki_net::proto::{self, DescribeRequest, DescribeResponse};
use kontiki_replica::discovery::{InitialLayout, PeerStatus, Registration, Round};
use kontiki_routing::NodeInfo;
use kontiki_types::{CollectBTree, Incarnation, NodeId};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::config::settings::Settings;
use crate::error::StartError;
use crate::peer_channel::channel;

/// The timeout of a call, which includes resolving the host name.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The most hints that are kept.
const HINTS_MAX: usize = 1024;

/// The addresses of nodes that may belong to this node's cluster, although its settings omit them.
/// Clones share them.
#[derive(Clone, Default)]
pub(super) struct Hints(Arc<Mutex<BTreeMap<NodeId, String>>>);

impl Hints {
    pub(super) fn add(&self, node: NodeId, address: &str) {
        let mut hints = self.lock();
        if hints.len() < HINTS_MAX {
            hints.insert(node, address.to_owned());
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The identity and settings of the polling node.
#[derive(Clone)]
pub(super) struct Poller {
    pub(super) settings: Settings,
    pub(super) me: NodeInfo,
    pub(super) layout: InitialLayout,
    pub(super) hints: Hints,
}

impl Poller {
    /// Polls all configured nodes concurrently. Also returns the answers of those that responded.
    pub(super) async fn poll(
        &self,
    ) -> Result<(Round, BTreeMap<NodeId, DescribeResponse>), StartError> {
        let mut calls = JoinSet::new();
        for (id, address) in self.addresses() {
            let poller = self.clone();
            calls.spawn(async move {
                let answer = timeout(CALL_TIMEOUT, poller.describe(&address)).await;
                (id, address, answer.unwrap_or_else(|_| Err(Status::unavailable("no response"))))
            });
        }
        let (mut round, mut answers) = (Round::new(), BTreeMap::new());
        for (id, address, answer) in calls.join_all().await {
            // A hint counts only if it leads to a member that knows this node's id.
            let is_member = answer.as_ref().is_ok_and(|it| {
                it.node.as_ref().is_some_and(|node| node.id == id.0)
                    && it.members.iter().any(|node| node.id == self.me.id.0)
            });
            if !is_member && self.settings.peers.iter().all(|(peer, _)| *peer != id) {
                continue;
            }
            let status = match answer {
                Err(status) => {
                    PeerStatus::Unreachable(format!("{address} ({})", root_cause(&status)))
                }
                Ok(answer) if answer.node.as_ref().is_none_or(|node| node.id != id.0) => {
                    return Err(StartError::Refused(format!(
                        "--peer {id}={address}: the node at that address has a different id"
                    )));
                }
                Ok(answer) => self.interpret(answers.entry(id).or_insert(answer)),
            };
            round.insert(id, status);
        }
        for member in answers.values().flat_map(|answer| &answer.members) {
            self.hints.add(NodeId(member.id), &member.grpc);
        }
        Ok((round, answers))
    }

    /// Returns whether a member reports that every group is available.
    pub(super) async fn is_available(&self, member: NodeId) -> bool {
        let health = async {
            let address = self.addresses().remove(&member)?;
            let channel = channel(&self.settings.live(), &address, CALL_TIMEOUT).ok()?;
            MonitorClient::new(channel).health(proto::HealthRequest {}).await.ok()
        };
        let health = timeout(CALL_TIMEOUT, health).await.ok().flatten();
        health.is_some_and(|health| health.get_ref().failures_tolerated >= 0)
    }

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        let hints = self.hints.lock().clone().into_iter().filter(|(id, _)| *id != self.me.id);
        hints.chain(self.settings.peers.iter().cloned()).collect_btree()
    }

    async fn describe(&self, address: &str) -> Result<DescribeResponse, Status> {
        let channel = channel(&self.settings.live(), address, CALL_TIMEOUT)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        match MetadataClient::new(channel).describe(DescribeRequest {}).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Err(Status::failed_precondition("it runs a release before 0.6.0: upgrade it first"))
            }
            answer => Ok(answer?.into_inner()),
        }
    }

    fn interpret(&self, answer: &DescribeResponse) -> PeerStatus {
        if answer.cluster_id == 0 {
            return PeerStatus::Empty {
                incarnation: Incarnation(answer.node.as_ref().map_or(0, |node| node.incarnation)),
                layout: InitialLayout {
                    nodes: answer.initial_nodes.iter().copied().map(NodeId).collect_btree(),
                    groups: answer.groups as usize,
                    replicas: Some(answer.replicas as usize).filter(|replicas| *replicas > 0),
                },
            };
        }
        let id = self.me.id.0;
        let known = answer.members.iter().find(|node| node.id == id).map(|node| node.incarnation);
        let mut voters = answer.initial_groups.iter().flat_map(|group| &group.members);
        // An initial member without replicas is only in the list of nodes.
        let initial =
            voters.find(|voter| voter.node == id).map(|voter| voter.incarnation).or(known);
        let registration = match known {
            _ if !answer.initial_groups.is_empty() && initial == Some(self.me.incarnation.0) => {
                Registration::InitialMember
            }
            None => Registration::Unknown,
            Some(_) if answer.alive.contains(&id) => Registration::Alive,
            Some(_) => Registration::Down,
        };
        PeerStatus::Member {
            cluster: answer.cluster_id,
            known_nodes: answer.members.len(),
            registration,
        }
    }
}

/// Returns the innermost cause of a failed call, such as "Connection refused".
fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}
