//! The reading of a snapshot's chunk, for a peer that has lost its state.

use bytes::Bytes;
use kontiki_apply::Transfers;
use kontiki_net::proto::{ReadStateRequest, ReadStateResponse, StateMember};
use kontiki_raft::SnapshotMeta;
use kontiki_types::{GroupId, Index, LogId, Member, Term};
use kontiki_wal::disk::RealDisk;
use tokio::sync::oneshot;

/// The most snapshot bytes in one response.
pub(crate) const CHUNK_BYTES: u32 = 1 << 20;

/// A request for a chunk, which the apply stage serves. The reply is `None` if no snapshot is recent
/// enough.
pub(crate) struct StateRead {
    pub(crate) request: ReadStateRequest,
    pub(crate) reply: oneshot::Sender<Result<Option<ReadStateResponse>, String>>,
}

impl StateRead {
    pub(crate) fn execute(self, transfers: &mut Transfers<RealDisk>) {
        let ReadStateRequest { group, index_min, term, index, offset, bytes_max } = self.request;
        let id = (index > 0).then(|| LogId::new(Term(term), Index(index)));
        let max = bytes_max.min(CHUNK_BYTES) as usize;
        let read = transfers.read_state(GroupId(group), id, Index(index_min), offset, max);
        let response = read.map(|it| it.map(|(meta, data)| to_response(&meta, data)));
        // The requester may be gone.
        drop(self.reply.send(response.map_err(|error| error.to_string())));
    }
}

fn to_response(meta: &SnapshotMeta, data: Vec<u8>) -> ReadStateResponse {
    let members = |list: &[Member]| {
        let convert = |member: &Member| StateMember {
            node: member.node.0,
            incarnation: member.incarnation.0,
            replica: member.replica.0,
        };
        list.iter().map(convert).collect()
    };
    ReadStateResponse {
        term: meta.id.term.0,
        index: meta.id.index.0,
        bytes: meta.bytes,
        hash: Bytes::copy_from_slice(&meta.hash.to_be_bytes()),
        voters: members(&meta.membership.voters),
        outgoing: members(&meta.membership.outgoing),
        learners: members(&meta.membership.learners),
        membership_term: meta.membership_id.term.0,
        membership_index: meta.membership_id.index.0,
        data: data.into(),
    }
}
