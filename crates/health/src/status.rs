//! A node's status report, and its gRPC messages.

use kontiki_net::proto::{self, InspectResponse, MembershipEntry};
use kontiki_raft::PeerState;
use kontiki_replica::membership::PlacementPlanner;
use kontiki_replica::{Core, Disagreement, GroupStatus, StallCause, StalledMigration};
use kontiki_routing::NodeInfo;
use kontiki_types::{GroupId, NodeId};

/// A node's view of its cluster.
#[derive(Debug)]
pub struct StatusReport {
    /// The known nodes, and whether each is alive.
    pub nodes: Vec<(NodeInfo, bool)>,
    /// The groups that have a local replica.
    pub groups: Vec<GroupStatus>,
    /// The groups whose local replica has lost its state.
    pub without_state: Vec<GroupId>,
    /// The roster and the desired placements.
    pub planner: PlacementPlanner,
    /// The cluster-wide settings on which the nodes' files differ.
    pub disagreements: Vec<Disagreement>,
    /// The slot migrations out of locally led groups that make no progress.
    pub stalled_migrations: Vec<StalledMigration>,
}

impl StatusReport {
    /// Returns the report of a node's core.
    pub fn of(core: &Core) -> Self {
        Self {
            nodes: core.nodes(),
            groups: core.statuses(),
            without_state: core.withheld().collect(),
            planner: core.planner(),
            disagreements: core.setting_disagreements(),
            stalled_migrations: core.stalled_migrations().to_vec(),
        }
    }
}

/// Returns a node's response to a poll.
pub fn inspect(identity: (u64, NodeId), report: StatusReport) -> InspectResponse {
    let memberships = report.groups.iter().map(|replica| MembershipEntry {
        group: replica.group.0,
        index: replica.raft.membership_id.index.0,
        joint: replica.raft.membership.is_joint(),
    });
    let memberships = memberships.collect();
    let stalled_migrations = report.stalled_migrations.iter().map(stalled_migration).collect();
    InspectResponse {
        status: Some(cluster_status(identity, report)),
        memberships,
        stalled_migrations,
    }
}

fn stalled_migration(stalled: &StalledMigration) -> proto::StalledMigration {
    let cause = match stalled.cause {
        StallCause::Aborts => "its attempts keep being aborted",
        StallCause::Writes => "its keys are written faster than they are copied",
        StallCause::Waiting => "its next step does not succeed",
    };
    proto::StalledMigration { from: stalled.from.0, to: stalled.to.0, cause: cause.to_owned() }
}

/// Converts the node's status report to its `ClusterStatus` response.
pub fn cluster_status(
    (cluster_id, node): (u64, NodeId),
    report: StatusReport,
) -> proto::ClusterStatusResponse {
    let nodes = report.nodes.into_iter().map(|(info, alive)| proto::NodeStatus {
        id: info.id.0,
        incarnation: info.incarnation.0,
        pid: info.pid,
        resp: info.resp,
        resp_tls: info.resp_tls,
        grpc: info.grpc,
        http: info.http,
        alive,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    });
    proto::ClusterStatusResponse {
        cluster_id,
        node: node.0,
        nodes: nodes.collect(),
        groups: report.groups.iter().map(group_status).collect(),
        without_state: report.without_state.iter().map(|group| group.0).collect(),
    }
}

/// Returns the node ids of a group's voters and of its learners.
pub fn membership(status: &GroupStatus) -> (Vec<u64>, Vec<u64>) {
    let membership = &status.raft.membership;
    (
        membership.voters.iter().map(|voter| voter.node.0).collect(),
        membership.learners.iter().map(|learner| learner.node.0).collect(),
    )
}

fn group_status(status: &GroupStatus) -> proto::GroupStatus {
    let raft = &status.raft;
    let (voters, learners) = membership(status);
    let incarnations = raft.membership.voters.iter().map(|voter| voter.incarnation.0);
    let replicas = raft.peers.iter().map(|peer| proto::ReplicaStatus {
        node: peer.member.node.0,
        matched: peer.matched.0,
        snapshot: matches!(peer.state, PeerState::Snapshot { .. }),
    });
    proto::GroupStatus {
        id: status.group.0,
        leader: raft.leader.map_or(0, |leader| leader.node.0),
        term: raft.term.0,
        commit: raft.commit.0,
        applied: raft.applied.0,
        first_index: raft.first.0,
        last_index: raft.last.index.0,
        voters,
        learners,
        replicas: replicas.collect(),
        voter_incarnations: incarnations.collect(),
    }
}
