//! The description of the store for the command line.

use kontiki_commands::command::users::{self, AllUsers, SystemKey};
use kontiki_driver::metadata::value;
use kontiki_driver::views::list_groups;
use kontiki_net::proto::{
    DescribeStoreRequest, DescribeStoreResponse, KeyUsageResponse, NodeLatencies, ReplicaUsage,
    RoundTrip,
};
use kontiki_replica::health::NodeVitals;
use kontiki_session::host::{AccessControl, ServerConfig};
use kontiki_types::{GroupId, NodeId};
use tonic::Status;

use crate::grpc::service::{KvService, error_reply_status};

impl KvService {
    pub(super) async fn description(
        &self,
        request: DescribeStoreRequest,
    ) -> Result<DescribeStoreResponse, Status> {
        let node = &*self.0;
        let setting = |name: String| node.config_get(&[name.into()]).pop().unwrap_or_default().1;
        let mut response = DescribeStoreResponse {
            settings: request.settings.into_iter().map(setting).collect(),
            has_password: node.authenticate(users::DEFAULT, b"").is_some(),
            last_backup_ms: value(node.control.metadata.own().backup),
            cluster_version: node.local.routing_table().cluster_version().get().into(),
            latencies: node
                .local
                .health()
                .nodes
                .iter()
                .map(|(node, vitals)| latencies(node, vitals))
                .collect(),
            ..DescribeStoreResponse::default()
        };
        if request.with_users {
            let reply = self.read(AllUsers { system_key: SystemKey }.into()).await?;
            response.users = users::split_reply(reply).map_err(error_reply_status)?.1.to_bytes();
        }
        Ok(response)
    }

    pub(super) fn usage(&self) -> KeyUsageResponse {
        let local = &self.0.local;
        // Sizes first: they are published after the evictions that reduce them.
        let (sizes, evictions) = (local.key_counts(), local.evictions());
        let routing = local.routing_table();
        let groups = list_groups(&routing);
        let replica = |&number: &u32| {
            let group = GroupId(number);
            let counts = sizes.get(&group)?;
            Some(ReplicaUsage {
                group: number,
                is_leader: routing.leader(group) == Some(local.id),
                bytes: (counts.size > 0 || counts.visible_keys() == 0).then_some(counts.size),
                evicted_keys: evictions.get(&group).copied().unwrap_or(0),
            })
        };
        let replicas = groups.iter().filter_map(replica).collect();
        KeyUsageResponse { node: local.id.0, groups, replicas }
    }
}

fn latencies(node: &NodeId, vitals: &NodeVitals) -> NodeLatencies {
    let round_trips = vitals.round_trips.iter();
    NodeLatencies {
        node: node.0,
        sync_micros: vitals.sync_time.as_micros() as u64,
        pause_micros: vitals.longest_pause.as_micros() as u64,
        round_trips: round_trips
            .map(|(peer, time)| RoundTrip { peer: peer.0, micros: time.as_micros() as u64 })
            .collect(),
    }
}
