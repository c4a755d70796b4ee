//! The contents of a new data directory: its cluster id, its peers and the initial groups.
//!
//! The cluster id is a hash of everything that the initial groups depend on. Members that disagree
//! on any of it thus compute different ids, and reject each other.

use kontiki_apply::notes::{self, INITIAL_REPLICA};
use kontiki_net::proto::{self, DescribeResponse};
use kontiki_replica::discovery::InitialLayout;
use kontiki_replica::membership::SHARDED_REPLICAS;
use kontiki_routing::NodeInfo;
use kontiki_types::{
    ClusterVersion, GroupId, Incarnation, IndirectSort, Member, NodeId, ReplicaId,
};

use crate::cluster::handshake::from_proto;

/// The result of discovery.
pub(super) struct FormatPlan {
    pub(super) me: NodeInfo,
    pub(super) cluster: u64,
    pub(super) nodes: Vec<proto::NodeInfo>,
    /// Empty for a node that joins.
    pub(super) initial_groups: Vec<(GroupId, Vec<Member>)>,
    pub(super) bootstrap_version: ClusterVersion,
    /// The initial member with the lowest id among those with `restore-from`.
    pub(super) restorer: Option<NodeId>,
}

impl FormatPlan {
    /// Plans a new cluster, from the descriptions of all initial members in id order.
    pub(super) fn bootstrap(
        me: NodeInfo,
        all: Vec<DescribeResponse>,
        layout: &InitialLayout,
    ) -> Self {
        let restorer = all.iter().filter_map(restorer).min();
        let nodes: Vec<_> = interleave_zones(all).into_iter().filter_map(|it| it.node).collect();
        let member = |node: &proto::NodeInfo| {
            Member::new(NodeId(node.id), Incarnation(node.incarnation), INITIAL_REPLICA)
        };
        let members: Vec<Member> = nodes.iter().map(member).collect();
        let default = if layout.groups > 1 { SHARDED_REPLICAS } else { members.len() };
        let replicas = layout.replicas.unwrap_or(default);
        Self {
            me,
            cluster: cluster_id(&members, layout),
            initial_groups: notes::initial_groups(&members, replicas, layout.groups),
            bootstrap_version: nodes
                .iter()
                .map(|it| from_proto(it).cluster_version)
                .min()
                .unwrap_or_default(),
            nodes,
            restorer,
        }
    }

    /// Copies the plan of an initial member that has finished bootstrapping.
    pub(super) fn adopt(me: NodeInfo, peer: DescribeResponse) -> Self {
        let member = |it: &proto::StateMember| {
            Member::new(NodeId(it.node), Incarnation(it.incarnation), ReplicaId(it.replica))
        };
        let groups = peer.initial_groups.iter();
        Self {
            initial_groups: groups
                .map(|it| (GroupId(it.id), it.members.iter().map(member).collect()))
                .collect(),
            restorer: restorer(&peer),
            ..Self::join(me, peer.cluster_id, peer.members, peer.bootstrap_version)
        }
    }

    /// Plans a node without replicas.
    pub(super) fn join(
        me: NodeInfo,
        cluster: u64,
        nodes: Vec<proto::NodeInfo>,
        bootstrap_version: u32,
    ) -> Self {
        let bootstrap_version =
            ClusterVersion::at_most(u8::try_from(bootstrap_version).unwrap_or(u8::MAX));
        Self { me, cluster, nodes, initial_groups: Vec::new(), bootstrap_version, restorer: None }
    }
}

fn restorer(node: &DescribeResponse) -> Option<NodeId> {
    (node.restorer != 0).then_some(NodeId(node.restorer))
}

/// Orders the nodes so that neighbours are in different zones, since each initial group takes
/// consecutive nodes. Keeps the order unless all nodes have a zone.
fn interleave_zones(nodes: Vec<DescribeResponse>) -> Vec<DescribeResponse> {
    if nodes.iter().any(|node| node.zone.is_empty()) {
        return nodes;
    }
    let position = |at: usize| {
        let mut earlier = (0..at).filter(|&other| nodes[other].zone == nodes[at].zone);
        (earlier.clone().count(), earlier.next().unwrap_or(at))
    };
    let mut order: Vec<usize> = (0..nodes.len()).collect();
    order.sort_indirect_by_key(|&at| position(at));
    order.into_iter().map(|at| nodes[at].clone()).collect()
}

/// Computes the cluster id: FNV-1a over the node ids and incarnations, the group count if it
/// exceeds one, and the replication factor if it is set.
fn cluster_id(members: &[Member], layout: &InitialLayout) -> u64 {
    let numbers = members.iter().flat_map(|member| [member.node.0, member.incarnation.0]);
    let groups = (layout.groups > 1).then_some(layout.groups as u64);
    let replicas = layout.replicas.map(|replicas| !(replicas as u64));
    let bytes = numbers.chain(groups).chain(replicas).flat_map(u64::to_be_bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
