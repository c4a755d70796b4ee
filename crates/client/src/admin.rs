//! Cluster administration: status, leadership transfer, membership changes and resharding.

use kontiki_net::proto::{
    AddReplicaRequest, CheckRemovalRequest, ClusterStatusRequest, CordonRequest, HealthRequest,
    PauseMovesRequest, RemoveReplicaRequest, ReshapeRequest, SlotsRequest, TransferRequest,
};

use crate::client::Client;
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::retry::CallKind;

pub use kontiki_net::proto::{
    AddNode, CancelMoves, DrainNode, EnableSharding, ForgetNode, JoinGroup, LeaveGroup, MovePhase,
    MoveSlots, Rebalance, ReshapeResponse as Reshaped, SlotGroup, SlotMove, SlotRange,
    SlotsResponse as Slots, reshape_request::Change,
};
pub use kontiki_net::proto::{
    ChangeResponse as Members, ClusterStatusResponse as ClusterStatus, GroupStatus, NodeStatus,
    ReplicaStatus,
};
pub use kontiki_net::proto::{
    Condition, GroupHealth, HealthResponse as Health, NodeHealth, ReplicaHealth,
};

impl Client {
    /// Returns the cluster's health, as the responding node finds it by polling all nodes. Works
    /// without a quorum. The result is always `Some`.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn health(&self) -> Result<Option<Health>, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.monitor().health(request).await };
        self.call(CallKind::Idempotent, HealthRequest {}, attempt).await.map(Some)
    }

    /// Returns the responding node's view of the nodes and groups. Not linearizable.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let request = ClusterStatusRequest {};
        let attempt =
            |node: NodeChannel, request| async move { node.admin().cluster_status(request).await };
        self.call(CallKind::Idempotent, request, attempt).await
    }

    /// Transfers leadership of `group` to node `to`, retrying until it succeeds. Returns the new
    /// leader.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if `to` did not become leader in time, for example because it is
    /// lagging. If a response was lost, the transfer may still complete.
    ///
    /// # Cancel safety
    /// The transfer may continue after the future is dropped.
    pub async fn transfer(&self, group: u32, to: u64) -> Result<u64, Error> {
        let request = TransferRequest { group, to };
        let attempt =
            |node: NodeChannel, request| async move { node.admin().transfer(request).await };
        Ok(self.call(CallKind::Idempotent, request, attempt).await?.leader)
    }

    /// Keeps leaders and Sentinel clients off a node, or ends that. The node keeps its replicas.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if there is no such node.
    ///
    /// # Cancel safety
    /// The change may take effect after the future is dropped.
    pub async fn set_cordoned(&self, node: u64, cordoned: bool) -> Result<(), Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.admin().cordon(request).await };
        self.call(CallKind::Idempotent, CordonRequest { node, cordoned }, attempt).await.map(drop)
    }

    /// Stops all automatic moves of replicas and slots, or allows them again. Those in progress finish.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// The change may take effect after the future is dropped.
    pub async fn set_moves_paused(&self, paused: bool) -> Result<(), Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.admin().pause_moves(request).await };
        self.call(CallKind::Idempotent, PauseMovesRequest { paused }, attempt).await.map(drop)
    }

    /// Checks that enough nodes would remain without all of `nodes`.
    ///
    /// # Errors
    /// [`Error::NotApplied`] with the reason, if too few would.
    pub async fn check_removal(&self, nodes: Vec<u64>) -> Result<(), Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.admin().check_removal(request).await };
        self.call(CallKind::Idempotent, CheckRemovalRequest { nodes }, attempt).await.map(drop)
    }

    /// Adds a replica of `group` on `node`, and returns the membership once the replica is a voter.
    ///
    /// # Errors
    /// [`Error::Unknown`] if there was no response. The change may still be in progress: check
    /// [`Client::cluster_status`].
    ///
    /// # Cancel safety
    /// The change may continue after the future is dropped.
    pub async fn add_replica(&self, group: u32, node: u64) -> Result<Members, Error> {
        let request = AddReplicaRequest { group, node };
        let attempt =
            |node: NodeChannel, request| async move { node.admin().add_replica(request).await };
        self.call(CallKind::AtMostOnce, request, attempt).await
    }

    /// Removes the replica of `group` from `node` and returns the remaining members.
    ///
    /// # Errors
    /// See [`Client::add_replica`].
    ///
    /// # Cancel safety
    /// See [`Client::add_replica`].
    pub async fn remove_replica(&self, group: u32, node: u64) -> Result<Members, Error> {
        let request = RemoveReplicaRequest { group, node };
        let attempt =
            |node: NodeChannel, request| async move { node.admin().remove_replica(request).await };
        self.call(CallKind::AtMostOnce, request, attempt).await
    }

    /// Returns the configuration at `epoch` (the latest if `None`) and the currently active
    /// migrations. Linearizable.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if the store is not sharded, or if the configuration does not exist
    /// yet or has been discarded.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn slots(&self, epoch: Option<u64>) -> Result<Slots, Error> {
        let request = SlotsRequest { epoch };
        let attempt = |node: NodeChannel, request| async move { node.admin().slots(request).await };
        self.call(CallKind::Idempotent, request, attempt).await
    }

    /// Changes the set of groups, the slot assignment or the replica placement. Returns once the
    /// controller has logged the change. Slots and replicas migrate asynchronously.
    ///
    /// # Errors
    /// [`Error::Unknown`] if there was no response: check [`Client::slots`].
    ///
    /// # Cancel safety
    /// The change may take effect after the future is dropped.
    pub async fn reshape(&self, change: Change) -> Result<Reshaped, Error> {
        let request = ReshapeRequest { change: Some(change) };
        let attempt =
            |node: NodeChannel, request| async move { node.admin().reshape(request).await };
        self.call(CallKind::AtMostOnce, request, attempt).await
    }
}
