//! The transfer of a snapshot over gRPC, to a replica that has lost its state.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kontiki_apply::{LostReplica, SpaceBudget};
use kontiki_net::proto::admin_client::AdminClient;
use kontiki_net::proto::{ReadStateRequest, ReadStateResponse, StateMember};
use kontiki_net::{Authenticated, Failure, FailureCode, LiveSecurity};
use kontiki_raft::{Membership, SnapshotMeta};
use kontiki_routing::NodeInfo;
use kontiki_types::{GroupId, Incarnation, Index, LogId, Member, NodeId, ReplicaId, Term};
use kontiki_wal::disk::RealDisk;
use kontiki_wal::snapshot::{SnapshotReceiver, Snapshots};
use tokio::sync::oneshot;
use tonic::Status;
use tracing::warn;

use crate::config::FREE_BYTES_MIN;
use crate::input::{Input, LoopInput};
use crate::peer_channel::channel;
use crate::shared::{ControlPlane, LocalNode};
use crate::state_read::{CHUNK_BYTES, StateRead};

/// The timeout for one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches a peer's snapshot, and reports the result to the driver.
#[inline]
pub(crate) async fn fetch(node: Arc<ControlPlane>, lost: Box<LostReplica>, peer: NodeInfo) {
    let result = fetch_from(&node.security, &node.local.settings.dir, &lost, &peer).await;
    node.local.events.send(Input::StateFetched(lost, result.map(Box::new)));
}

async fn fetch_from(
    security: &LiveSecurity,
    dir: &Path,
    lost: &LostReplica,
    peer: &NodeInfo,
) -> Result<SnapshotMeta, String> {
    let channel =
        channel(security, &peer.grpc, Duration::from_secs(2)).map_err(|error| error.to_string())?;
    let mut client = AdminClient::new(channel).max_decoding_message_size(2 * CHUNK_BYTES as usize);
    let mut request = ReadStateRequest {
        group: lost.group.0,
        index_min: lost.base().0,
        term: 0,
        index: 0,
        offset: 0,
        bytes_max: CHUNK_BYTES,
    };
    let mut staged: Option<SnapshotReceiver<RealDisk>> = None;
    loop {
        let response = read(&mut client, request).await?;
        let meta = parse_meta(&response).ok_or("malformed response")?;
        if !lost.accepts(&meta) {
            return Err(
                "its snapshot is too old, or from another generation of the group".to_owned()
            );
        }
        // Pin the remaining requests to this snapshot.
        (request.term, request.index) = (response.term, response.index);
        let (group, dir) = (lost.group, dir.to_path_buf());
        // Keep file I/O off the event loop's thread.
        let written = tokio::task::spawn_blocking(move || {
            let files = Snapshots::existing(RealDisk, &dir.join("snapshots"));
            let mut receiver = match staged {
                Some(receiver) => receiver,
                None => files.receive(group, meta).map_err(|error| error.to_string())?,
            };
            let (offset, budget) = (receiver.offset(), SpaceBudget::new(FREE_BYTES_MIN));
            budget.check(files.free_space(), SpaceBudget::remaining(&receiver))?;
            receiver.write_chunk(offset, &response.data).map_err(|error| error.to_string())?;
            match receiver.is_complete() {
                true => receiver.finish().map(Err),
                false => Ok(Ok(receiver)),
            }
            .map_err(|error| error.to_string())
        });
        // The inner `Err` is not a failure: it holds the completed snapshot.
        match written.await.map_err(|error| error.to_string())?? {
            Err(meta) => return Ok(meta),
            Ok(receiver) if receiver.offset() <= request.offset => {
                return Err("empty response".to_owned());
            }
            Ok(receiver) => {
                request.offset = receiver.offset();
                staged = Some(receiver);
            }
        }
    }
}

async fn read(
    client: &mut AdminClient<Authenticated>,
    request: ReadStateRequest,
) -> Result<ReadStateResponse, String> {
    match tokio::time::timeout(CHUNK_TIMEOUT, client.read_state(request)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("request timed out".to_owned()),
    }
}

fn parse_meta(response: &ReadStateResponse) -> Option<SnapshotMeta> {
    let members = |list: &[StateMember]| {
        let convert = |member: &StateMember| {
            Member::new(
                NodeId(member.node),
                Incarnation(member.incarnation),
                ReplicaId(member.replica),
            )
        };
        list.iter().map(convert).collect()
    };
    let membership = Membership {
        voters: members(&response.voters),
        outgoing: members(&response.outgoing),
        learners: members(&response.learners),
    };
    let hash: [u8; 16] = response.hash.as_ref().try_into().ok()?;
    Some(SnapshotMeta {
        id: LogId::new(Term(response.term), Index(response.index)),
        membership: Arc::new(membership),
        membership_id: LogId::new(Term(response.membership_term), Index(response.membership_index)),
        bytes: response.bytes,
        hash: u128::from_be_bytes(hash),
    })
}

/// Returns a chunk of a group's snapshot, or requests a build if there is no suitable snapshot.
pub(crate) async fn serve(
    node: &LocalNode,
    request: ReadStateRequest,
) -> Result<ReadStateResponse, Status> {
    let (group, (reply, result)) = (GroupId(request.group), oneshot::channel());
    node.events.send(LoopInput::ReadState(Box::new(StateRead { request, reply })));
    match result.await.map_err(|_| Status::unavailable("the node is stopping"))? {
        Ok(Some(response)) => Ok(response),
        Ok(None) => {
            node.events.send(Input::BuildSnapshot { group });
            let message = "a snapshot is being built; try again";
            Err(Failure::may_retry(FailureCode::Overloaded, message).into())
        }
        Err(error) => {
            warn!(%group, error, "cannot read a snapshot for a peer that lost its state");
            Err(Failure::may_retry(FailureCode::Internal, error).into())
        }
    }
}
