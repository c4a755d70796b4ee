//! The leader's side of [staged writes](kontiki_commands::command::txn::staged_write).
//!
//! A large write's chunks are logged one per round, so other writes pass between them. They take no
//! locks and have no effect. The write is admitted once they are all proposed, like any other.
//!
//! A leader that gives up deletes the chunks. After a crash, the recovery of transactions does.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::protocol::{Payload, Step, Txn};
use kontiki_commands::command::txn::staged_write::{StagedWrite, large_bytes};
use kontiki_commands::{Body, Proposal, WriteRequest};
use kontiki_raft::Reason;
use kontiki_routing::SessionWrite;
use kontiki_types::{Index, Instant, LogTime};

use super::admission::{Admission, may_use_reserve};
use super::write_table::Id;
use super::{Group, GroupContext, QUEUED_MAX};
use crate::peer::Refusal;
use crate::txn::locks::QueuedWrite;

/// The writes whose chunks this leader has begun to log.
#[derive(Debug, Default)]
pub(super) struct Staging(BTreeMap<Id, Upload>);

#[derive(Debug)]
struct Upload {
    write: QueuedWrite,
    txn: Txn,
    /// The encoded command.
    command: Bytes,
    /// The number of proposed chunks, and the rest of the command.
    rest: Payload,
    /// Whether a full disk accepts the write.
    frees: bool,
    /// The index of the last chunk.
    last: Index,
    /// Whether all chunks are proposed, and the write has gone on to admission.
    is_complete: bool,
    expires_at: Instant,
}

impl Upload {
    fn is_for(&self, command: &[u8]) -> bool {
        // Comparing the bytes takes milliseconds, and only a retransmission has another buffer.
        std::ptr::eq(&self.command[..], command) || self.command == command
    }
}

impl Staging {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether chunks of a write have yet to be proposed.
    pub(super) fn is_pending(&self, id: Id) -> bool {
        self.0.get(&id).is_some_and(|upload| !upload.is_complete)
    }
}

impl GroupContext<'_> {
    /// Returns whether a proposal is a write that takes several entries.
    #[inline]
    pub(super) fn is_large(&self, proposal: &[u8]) -> bool {
        Proposal::has_command_above(proposal, large_bytes(self.chunk_bytes))
    }
}

impl Group {
    /// Starts to stage a large write. Returns `None` if it may be admitted as it is.
    pub(super) fn stage(
        &mut self,
        write: &QueuedWrite,
        request: &WriteRequest,
        node: &GroupContext<'_>,
    ) -> Option<Admission> {
        if let Some(upload) = self.leading.staging.0.get(&write.id) {
            // A native client may reuse an id for another command.
            return (!upload.is_for(&request.command)).then_some(Admission::Later);
        }
        if self.leading.staging.0.len() >= node.config.waiting_max {
            return Some(Admission::Later);
        }
        let upload = Upload {
            write: write.clone(),
            txn: self.new_txn(request.slot, node),
            command: request.command.clone(),
            rest: Payload { staged: 0, tail: request.command.clone() },
            frees: may_use_reserve(&write.proposal),
            last: Index(0),
            is_complete: false,
            expires_at: node.now + QUEUED_MAX,
        };
        self.leading.staging.0.insert(write.id, upload);
        Some(Admission::Queued)
    }

    /// Proposes the next chunk of each write whose previous one is applied.
    pub(super) fn advance_staging(&mut self, node: &mut GroupContext<'_>) {
        if self.leading.staging.is_empty() {
            return;
        }
        let ids: Vec<Id> = self.leading.staging.0.keys().copied().collect();
        for id in ids {
            let Some(upload) = self.leading.staging.0.get(&id) else { continue };
            if upload.expires_at <= node.now {
                self.abandon_staging(id, node);
            } else if !upload.is_complete && upload.last <= self.state.applied.index {
                self.propose_chunk(id, node);
            }
        }
    }

    fn propose_chunk(&mut self, id: Id, node: &mut GroupContext<'_>) {
        // The last chunk and the write's own entry share a round.
        let room = 2 * large_bytes(node.chunk_bytes);
        let Some(upload) = self.leading.staging.0.get(&id).filter(|_| self.raft.has_room_for(room))
        else {
            return;
        };
        debug_assert!(!upload.is_complete, "a complete write is staged further");
        let Upload { txn, rest: Payload { staged: number, ref tail }, frees, .. } = *upload;
        let step = Step::Stage { txn, number, chunk: tail.slice(..node.chunk_bytes), frees };
        let (client, seq, write) = (txn.id.client, txn.id.seq, upload.write.clone());
        let chunk =
            SessionWrite::new(&step.into(), client, seq, seq, txn.coordinator_slot, LogTime(0));
        let index = match self.propose(&chunk.proposal, node) {
            Ok(entry) => entry.index,
            Err(Reason::StorageFull) => {
                self.abandon_staging(id, node);
                return self.refuse(&write, Refusal::StorageFull, node);
            }
            Err(_) => return,
        };
        let Some(upload) = self.leading.staging.0.get_mut(&id) else { return };
        let tail = upload.rest.tail.slice(node.chunk_bytes..);
        upload.is_complete = tail.len() <= large_bytes(node.chunk_bytes);
        (upload.rest, upload.last) = (Payload { staged: number + 1, tail }, index);
        if !upload.is_complete {
            return;
        }
        let admission = self.admit(write.clone(), node);
        self.finish_admission(&write, admission, node);
        // Unless the write waits for a lock or a hand-off, any chunks that are left are of no use.
        if !self.leading.locks.is_queued(id) && !self.leading.handoffs.holds(id) {
            self.abandon_staging(id, node);
        }
    }

    /// Returns the id of a large write, and the entry that stands for it. Returns `None` unless its
    /// chunks are proposed.
    pub(super) fn staged_entry(&self, proposal: &Bytes) -> Option<(Id, Bytes)> {
        let Body::Write(request) = Proposal::decode(proposal).ok()?.body else { return None };
        let id = (request.client, request.seq);
        let upload = self.leading.staging.0.get(&id)?;
        let Upload { txn, ref rest, frees, is_complete, .. } = *upload;
        (is_complete && upload.is_for(&request.command)).then(|| {
            let mut command = Vec::new();
            Write::from(StagedWrite { id: txn.id, command: rest.clone(), frees })
                .encode(&mut command);
            (
                id,
                Proposal::encode_write(WriteRequest { command: Bytes::new(), ..request }, &command),
            )
        })
    }

    /// Forgets a write whose entry is proposed, and will delete its chunks.
    pub(super) fn finish_staging(&mut self, id: Id) {
        self.leading.staging.0.remove(&id);
    }

    fn abandon_staging(&mut self, id: Id, node: &mut GroupContext<'_>) {
        if let Some(upload) = self.leading.staging.0.remove(&id).filter(|it| it.rest.staged > 0) {
            self.resolve(upload.txn.id, &[self.id].into(), false, node);
        }
    }

    /// Abandons all writes, at the end of a leadership.
    pub(super) fn end_staging(&mut self, node: &mut GroupContext<'_>) {
        while let Some(&id) = self.leading.staging.0.keys().next() {
            self.abandon_staging(id, node);
        }
    }
}
