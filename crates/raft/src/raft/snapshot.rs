//! Chunked snapshot transfer (§7). The core runs the protocol, and the driver reads and writes the
//! data.
//!
//! One chunk is in flight at a time, and each reply carries the next offset. A transfer can
//! therefore resume after message loss or under a new leader, provided that the snapshot has the
//! same last entry, size and content hash. A snapshot is acknowledged like an append, once both the
//! installed state *and* the new log base are durable.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogId, Member};

use super::Raft;
use super::progress::{Phase, Progress, ProgressState, Transfer};
use crate::{Base, Body, Output, Payload, Session, SnapshotMeta};

/// The chunk retransmission timeout, in election timeouts. Long enough for a slow disk at the
/// follower. Duplicate chunks are harmless.
const RESEND_TIMEOUTS: u32 = 4;

/// The size up to which a chunk is retransmitted after one election timeout. A needless duplicate of
/// it congests no link.
const SMALL_CHUNK_BYTES: u64 = 64 << 10;

/// The number of election timeouts for which a follower may be unresponsive during a transfer, for
/// example while it restarts. The leader retains the log after the snapshot for that long. It may
/// then compact the log, and the follower needs a new snapshot.
const ABSENCE_TIMEOUTS: u32 = 64;

/// The number of election timeouts without progress after which a transfer stops pinning the log. A
/// driver may have stopped reading or writing chunks.
const STALL_TIMEOUTS: u32 = 256;

/// The sender's snapshot state: the latest snapshot, and any build in progress.
#[derive(Default)]
pub(crate) struct SnapshotSource {
    latest: Option<Arc<SnapshotMeta>>,
    building: bool,
    retry_at: Instant,
    /// The highest index that could not be read from stable storage.
    unreadable: Index,
}

/// An incoming snapshot transfer.
pub(crate) struct Staging {
    meta: Box<SnapshotMeta>,
    /// The number of bytes written.
    next: u64,
    writing: bool,
    installing: bool,
    from: (Member, Session),
}

/// The sending side.
impl<P: Payload> Raft<P> {
    /// Starts a snapshot transfer to `peer`, requesting a new snapshot if there is no usable one.
    pub(crate) fn begin_snapshot(&mut self, now: Instant, peer: &mut Progress) {
        peer.clear_inflight();
        let start = self.readable_after();
        match self.snapshots.latest.clone().filter(|meta| meta.id.index >= start) {
            Some(meta) => {
                let phase = Phase::Reading;
                let mut transfer =
                    Transfer { meta, offset: 0, phase, since: now, progressed_at: now };
                self.next_chunk(now, peer.member, peer.session, &mut transfer);
                peer.state = ProgressState::Snapshot(Some(transfer));
            }
            None => {
                peer.state = ProgressState::Snapshot(None);
                self.request_snapshot();
            }
        }
    }

    /// Falls back to a snapshot because the next entries for `peer` cannot be read from storage.
    pub(crate) fn on_unreadable_entries(&mut self, now: Instant, peer: &mut Progress) {
        self.snapshots.unreadable = self.snapshots.unreadable.max(peer.next);
        self.begin_snapshot(now, peer);
    }

    /// Returns the index after which all entries are believed to be readable.
    pub(crate) fn readable_after(&self) -> Index {
        self.log.base().id.index.max(self.snapshots.unreadable)
    }

    fn request_snapshot(&mut self) {
        if !self.snapshots.building {
            self.snapshots.building = true;
            self.outbox.push_back(Output::BuildSnapshot);
        }
    }

    fn next_chunk(&mut self, now: Instant, to: Member, session: Session, transfer: &mut Transfer) {
        transfer.since = now;
        let (meta, offset) = (Box::new(SnapshotMeta::clone(&transfer.meta)), transfer.offset);
        if offset < meta.bytes {
            transfer.phase = Phase::Reading;
            let max = self.config.snapshot_chunk_bytes;
            self.outbox.push_back(Output::ReadChunk { to, meta, offset, max });
        } else {
            // All chunks are acknowledged. Poll the installation with an empty chunk.
            transfer.phase = Phase::Sent(offset);
            self.send(to, Body::Snapshot { session, meta, offset, data: Vec::new() });
        }
    }

    /// Completes an [`Output::BuildSnapshot`], with `None` if the build failed. May also be called
    /// unprompted, for example after a restart. Keep the snapshot readable until another is
    /// reported, or the log is compacted past it.
    pub fn snapshot_built(&mut self, now: Instant, meta: Option<SnapshotMeta>) {
        self.changed = true;
        self.snapshots.building = false;
        self.snapshots.retry_at = now + self.config.election_timeout;
        let Some(meta) = meta else { return };
        if !self.log.contains(meta.id) || meta.id.index > self.emitted {
            return self.dropped += 1;
        }
        self.snapshots.latest = Some(Arc::new(meta));
        self.start_waiting_transfers(now);
    }

    fn start_waiting_transfers(&mut self, now: Instant) {
        let Some(mut lead) = self.lead.take() else { return };
        for peer in &mut lead.peers {
            if matches!(peer.state, ProgressState::Snapshot(None)) {
                self.begin_snapshot(now, peer);
            }
        }
        self.lead = Some(lead);
    }

    /// Completes an [`Output::ReadChunk`]. Empty `data` means that the snapshot is no longer
    /// readable, and the core requests a new one.
    pub fn chunk_read(
        &mut self,
        now: Instant,
        to: Member,
        meta: &SnapshotMeta,
        offset: u64,
        data: Vec<u8>,
    ) {
        self.changed = true;
        let end = offset.saturating_add(data.len() as u64);
        let Some(lead) = &mut self.lead else { return };
        let Some(peer) = lead.peers.iter_mut().find(|peer| peer.member == to) else { return };
        let ProgressState::Snapshot(Some(transfer)) = &mut peer.state else { return };
        if !transfer.meta.is_same(meta)
            || transfer.offset != offset
            || transfer.phase != Phase::Reading
        {
            return;
        }
        if data.is_empty() || end > meta.bytes {
            peer.state = ProgressState::Snapshot(None);
            if self.snapshots.latest.as_ref().is_some_and(|latest| latest.is_same(meta)) {
                self.snapshots.latest = None;
            }
            return self.request_snapshot();
        }
        transfer.phase = Phase::Sent(end);
        transfer.since = now;
        let (session, meta) = (peer.session, Box::new(meta.clone()));
        self.send(to, Body::Snapshot { session, meta, offset, data });
    }

    pub(crate) fn on_snapshot_reply(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        snapshot: (LogId, u128),
        next: u64,
    ) {
        let Some(mut lead) = self.lead.take() else { return };
        if let Some(peer) = lead.peer_in_session(from, session) {
            peer.acked_at = now;
            if let ProgressState::Snapshot(Some(transfer)) = &mut peer.state
                && (transfer.meta.id, transfer.meta.hash) == snapshot
                && next <= transfer.meta.bytes
                // Otherwise this replies to a duplicate chunk. If not, the resend timer recovers.
                && transfer.phase != Phase::Reading
                && next != transfer.offset
            {
                transfer.offset = next;
                transfer.since = now;
                transfer.progressed_at = now;
                if next < transfer.meta.bytes {
                    self.next_chunk(now, from, session, transfer);
                } else {
                    transfer.phase = Phase::Sent(next);
                }
                // Replication has not stalled while a voter catches up.
                if peer.voter || peer.outgoing {
                    lead.commit_watch = None;
                }
            }
        }
        self.lead = Some(lead);
    }

    /// Resends timed-out chunks, and retries failed snapshot builds.
    pub(crate) fn tick_catchup(&mut self, now: Instant) {
        let election_timeout = self.config.election_timeout;
        let timeout = |bytes| match bytes {
            ..=SMALL_CHUNK_BYTES => election_timeout,
            _ => election_timeout.saturating_mul(RESEND_TIMEOUTS),
        };
        let Some(mut lead) = self.lead.take() else { return };
        for peer in &mut lead.peers {
            match &mut peer.state {
                ProgressState::Snapshot(None) if now >= self.snapshots.retry_at => {
                    self.begin_snapshot(now, peer);
                }
                ProgressState::Snapshot(Some(transfer))
                    // Resend only to a peer that has replied to something since.
                    if transfer.sent_bytes().is_some_and(|bytes| now >= transfer.since + timeout(bytes))
                        && peer.acked_at > transfer.since =>
                {
                    self.next_chunk(now, peer.member, peer.session, transfer);
                }
                _ => {}
            }
        }
        self.lead = Some(lead);
    }

    /// Returns the index of the oldest snapshot that this replica is sending. Its receiver needs the
    /// log after that index.
    pub fn oldest_snapshot_in_transfer(&self) -> Option<Index> {
        let indexes = self.lead.as_ref()?.peers.iter().filter_map(|peer| match &peer.state {
            ProgressState::Snapshot(Some(transfer)) => Some(transfer.meta.id.index),
            _ => None,
        });
        indexes.min()
    }

    /// Returns the highest index that can be compacted without disrupting a snapshot.
    pub(crate) fn compaction_limit(&self) -> Index {
        if self.snapshots.building || self.is_installing() {
            return Index(0);
        }
        let Some(lead) = &self.lead else { return Index(u64::MAX) };
        let timeout = self.config.election_timeout.saturating_mul(ABSENCE_TIMEOUTS);
        let stalled = self.config.election_timeout.saturating_mul(STALL_TIMEOUTS);
        let needed = lead.peers.iter().filter_map(|peer| match &peer.state {
            // Removed, unresponsive and stalled peers do not pin the log.
            ProgressState::Snapshot(Some(transfer))
                if peer.departing.is_none()
                    && lead.heartbeat_at.since(peer.acked_at) <= timeout
                    && !transfer.is_stalled(lead.heartbeat_at, stalled) =>
            {
                Some(transfer.meta.id.index)
            }
            _ => None,
        });
        needed.min().unwrap_or(Index(u64::MAX))
    }
}

/// The receiving side.
impl<P: Payload> Raft<P> {
    pub(crate) fn is_installing(&self) -> bool {
        self.staging.as_ref().is_some_and(|staging| staging.installing)
    }

    /// Returns this replica's lag: the highest commit index received from a leader, minus its own.
    /// Returns `u64::MAX` while it is receiving a snapshot, since its log ends before the leader's
    /// starts.
    pub fn commit_lag(&self) -> u64 {
        match &self.staging {
            Some(staging) if staging.meta.id.index > self.commit => u64::MAX,
            _ => self.leader_commit.0.saturating_sub(self.commit.0),
        }
    }

    pub(crate) fn on_snapshot(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        meta: Box<SnapshotMeta>,
        offset: u64,
        data: Vec<u8>,
    ) {
        let end = offset.saturating_add(data.len() as u64);
        if end > meta.bytes
            || !meta.membership.is_well_formed()
            || meta.id.term > self.term()
            || meta.id.index == Index(u64::MAX)
        {
            return self.dropped += 1;
        }
        if !self.on_leader_contact(now, from) {
            return;
        }
        // The snapshot is obsolete. Acknowledge the commit index, so that the leader resumes
        // appends.
        if meta.id.index <= self.commit && !self.is_installing() {
            self.staging = None;
            self.pending_ack = Some((from, session, self.commit));
            return;
        }
        // A different snapshot replaces the staged one, unless that is being installed.
        let same = self.staging.as_ref().is_some_and(|staging| staging.meta.is_same(&meta));
        if !same {
            if self.is_installing() {
                return;
            }
            self.staging = Some(Staging {
                meta,
                next: 0,
                writing: false,
                installing: false,
                from: (from, session),
            });
        }
        let Some(staging) = &mut self.staging else { return };
        staging.from = (from, session);
        if staging.writing {
            return;
        }
        // Write only the expected chunk. For any other, reply with the expected offset.
        if offset == staging.next && end > offset {
            staging.writing = true;
            let meta = staging.meta.clone();
            self.outbox.push_back(Output::WriteChunk { meta, offset, data });
            return;
        }
        self.continue_staging();
    }

    /// Completes an [`Output::WriteChunk`]: all bytes before `end` are staged. After a short write,
    /// the missing bytes are requested again.
    pub fn chunk_written(&mut self, now: Instant, meta: &SnapshotMeta, end: u64) {
        let _ = now;
        self.changed = true;
        let Some(staging) = &mut self.staging else { return };
        if !staging.meta.is_same(meta) || !staging.writing {
            return;
        }
        staging.writing = false;
        staging.next = end.min(meta.bytes);
        self.continue_staging();
    }

    /// Requests the next chunk, or starts the installation if the snapshot is complete.
    fn continue_staging(&mut self) {
        let Some(staging) = &mut self.staging else { return };
        let (to, session) = staging.from;
        let (snapshot, next) = ((staging.meta.id, staging.meta.hash), staging.next);
        if next == staging.meta.bytes && !staging.installing {
            if snapshot.0.index <= self.commit {
                self.staging = None;
                self.pending_ack = Some((to, session, self.commit));
                return;
            }
            staging.installing = true;
            let meta = staging.meta.clone();
            self.outbox.push_back(Output::InstallSnapshot(meta));
            if injected(InjectedBug::SnapshotAckEarly) {
                let result = crate::AppendResult::Matched(snapshot.0.index);
                self.send(to, Body::AppendReply { session, result });
            }
        }
        if self.leader == Some(to) {
            let snapshot = Box::new(snapshot);
            self.send(to, Body::SnapshotReply { session, snapshot, next });
        }
    }

    /// Completes an [`Output::InstallSnapshot`]. Pass `ok` if the hash matched and the snapshot is
    /// durably installed in the state machine. Otherwise the transfer restarts from offset 0.
    pub fn snapshot_installed(&mut self, now: Instant, meta: &SnapshotMeta, ok: bool) {
        self.changed = true;
        if !self.is_installing() {
            return;
        }
        let Some(staging) = self.staging.take_if(|staging| staging.meta.is_same(meta)) else {
            return;
        };
        let (to, session) = staging.from;
        if !ok {
            if self.leader == Some(to) {
                let snapshot = Box::new((meta.id, meta.hash));
                self.send(to, Body::SnapshotReply { session, snapshot, next: 0 });
            }
            return;
        }
        // A leader has every committed entry, so this snapshot is from a faulty peer. It replaces
        // the log on which the leader's state is based.
        if self.lead.is_some() && !self.log.contains(meta.id) {
            self.become_follower(now, self.term(), None);
        }
        self.install(Base {
            id: meta.id,
            membership: staging.meta.membership,
            membership_id: staging.meta.membership_id,
        });
        if self.leader == Some(to) {
            self.verified = self.verified.max(meta.id.index);
            self.pending_ack = Some((to, session, meta.id.index));
        }
    }

    fn install(&mut self, base: Base) {
        let me = self.config.me;
        let index = base.id.index;
        // Appends may have overtaken the snapshot during its installation. It can then predate this
        // replica's addition, and the log has already shown any removal.
        let is_new = index > self.commit || injected(InjectedBug::ReplicaDeletesItself);
        let was_member = is_new && self.log.membership_at(self.commit).1.contains(me);
        self.removed |= was_member && !base.membership.contains(me);
        if self.log.install(base) {
            self.durability.superseded(index);
        } else {
            // Only a faulty peer can have committed past a conflicting snapshot during its
            // installation. None of those entries were emitted, and they are gone.
            self.commit = self.commit.min(index);
            self.checked_commit = self.checked_commit.min(index);
            self.durability.replaced(index, self.commit);
            self.verified = Index(0);
        }
        self.commit = self.commit.max(index);
        self.emitted = self.emitted.max(index);
        self.applied = self.applied.max(index);
        self.commit_cost = self.log.cost_at(self.commit);
        self.applied_cost = self.log.cost_at(self.applied);
    }
}
