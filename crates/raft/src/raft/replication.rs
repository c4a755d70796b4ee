//! Log replication and commitment (§5.3, §5.4.2).
//!
//! Appends are pipelined within a window of messages and bytes. A lost append is detected when a
//! later append is rejected, or when a reply to a later heartbeat reports a lower received index.
//! Neither needs a timer, and a follower's slow disk is never mistaken for a loss.

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogId, Member, NodeId};

use super::Raft;
use super::progress::{Progress, ProgressState};
use crate::{AppendResult, Body, Entries, Message, Output, Payload, Role, Session};

impl<P: Payload> Raft<P> {
    /// Sends each peer the entries that it lacks, as far as its window allows. If no append carries
    /// a new commit index, sends it separately, because followers reply to their own clients.
    pub(crate) fn flush_appends(&mut self, now: Instant) {
        let Some(mut lead) = self.lead.take() else { return };
        let round = lead.round;
        for peer in &mut lead.peers {
            self.flush_peer(now, round, peer);
        }
        self.lead = Some(lead);
    }

    fn flush_peer(&mut self, now: Instant, round: u64, peer: &mut Progress) {
        let last = self.log.last().index;
        loop {
            let due = match peer.state {
                ProgressState::Probe { waiting } => waiting.is_none(),
                ProgressState::Replicate => {
                    peer.next <= last && peer.window_open(&self.config) && !peer.reading
                }
                ProgressState::Snapshot(_) => false,
            };
            if !due {
                break;
            }
            if !self.send_append(peer, round) {
                self.begin_snapshot(now, peer);
                break;
            }
            peer.sent_at = now;
        }
        if self.has_commit_for(peer) {
            peer.commit_sent = self.commit.min(peer.matched);
            self.send(peer.member, Body::Commit { commit: peer.commit_sent });
        }
    }

    /// Returns whether the peer needs an immediate commit message.
    fn has_commit_for(&self, peer: &Progress) -> bool {
        let has_advanced = self.commit.min(peer.matched) > peer.commit_sent;
        has_advanced && (!self.config.commits_can_wait || peer.commit_sent < peer.awaited)
    }

    /// Registers that a client on `node` is waiting for its replica to apply `index`. The leader
    /// notifies that replica as soon as `index` commits
    /// ([`Config::commits_can_wait`](crate::Config::commits_can_wait)).
    pub fn commit_is_awaited(&mut self, node: NodeId, index: Index) {
        self.changed = true;
        let peers = self.lead.iter_mut().flat_map(|lead| &mut lead.peers);
        for peer in peers.filter(|peer| peer.member.node == node) {
            peer.awaited = peer.awaited.max(index);
        }
    }

    /// Sends one append, or first requests its entries from storage. Returns `false` if the entries
    /// are compacted.
    fn send_append(&mut self, peer: &mut Progress, round: u64) -> bool {
        let (from, max) = (peer.next, self.config.max_append_bytes);
        let Some(term) = self.log.term_at(from.prev()) else { return false };
        // A probe only looks for the match point, so it does not need evicted entries.
        if matches!(peer.state, ProgressState::Replicate) && from <= self.log.evicted() {
            peer.reading = true;
            self.outbox.push_back(Output::ReadEntries { to: peer.member, from, max });
            return true;
        }
        let (entries, bytes) = self.log.slice(from, max);
        self.send_entries(peer, round, LogId::new(term, from.prev()), entries, bytes);
        true
    }

    fn send_entries(
        &mut self,
        peer: &mut Progress,
        round: u64,
        prev: LogId,
        entries: Entries<P>,
        bytes: usize,
    ) {
        let mut prev = prev;
        let end = entries.last().map_or(prev.index, |entry| entry.id.index);
        if injected(InjectedBug::EmptyAppendMerged)
            && matches!(peer.state, ProgressState::Probe { .. })
        {
            prev = self.log.last();
        }
        match &mut peer.state {
            ProgressState::Replicate => peer.sent(end, bytes),
            ProgressState::Probe { waiting } => *waiting = Some(end),
            ProgressState::Snapshot(_) => {}
        }
        peer.sent_round = round;
        peer.commit_sent = peer.commit_sent.max(self.commit.min(end));
        let body = Body::Append { session: peer.session, prev, commit: self.commit, entries };
        let message = Message { from: self.config.me, to: peer.member, term: self.term(), body };
        self.outbox.push_back(Output::Send(message));
    }

    /// Completes an [`Output::ReadEntries`] with the stored entries starting at `from`. Pass no
    /// entries if they cannot be read; the follower then receives a snapshot instead. It also does
    /// if the entries were compacted in the meantime.
    pub fn entries_read(&mut self, now: Instant, to: Member, from: Index, entries: Entries<P>) {
        self.changed = true;
        let Some(mut lead) = self.lead.take() else { return };
        let round = lead.round;
        if let Some(peer) = lead.peers.iter_mut().find(|peer| peer.member == to) {
            peer.reading = false;
            // Discard the entries if the peer's progress changed during the read.
            if matches!(peer.state, ProgressState::Replicate) && peer.next == from {
                let matches_log = entries.first().is_some_and(|entry| entry.id.index == from)
                    && entries.iter().all(|entry| self.log.contains(entry.id));
                match self.log.term_at(from.prev()) {
                    Some(term) if matches_log => {
                        let bytes = entries.iter().fold(0usize, |sum, entry| sum + entry.cost());
                        let prev = LogId::new(term, from.prev());
                        self.send_entries(peer, round, prev, entries, bytes);
                    }
                    Some(_) => self.on_unreadable_entries(now, peer),
                    None => self.begin_snapshot(now, peer),
                }
            }
        }
        self.lead = Some(lead);
    }

    /// Handles an append reply. Returns whether it may have produced outputs.
    pub(crate) fn on_append_reply(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        result: AppendResult,
    ) -> bool {
        let Some(peer) = self.lead.as_mut().and_then(|lead| lead.peer_in_session(from, session))
        else {
            return false;
        };
        peer.acked_at = now;
        match result {
            AppendResult::Matched(index) => {
                let commit = self.commit;
                self.on_matched(from, index);
                return self.commit > commit || self.has_work_for(from);
            }
            AppendResult::Rejected { prev, hint } => {
                // Rejecting an acknowledged entry suggests that the follower lost its storage.
                let rejects_acked = prev == peer.matched && hint.index < prev;
                if rejects_acked && matches!(peer.state, ProgressState::Probe { waiting: Some(_) })
                {
                    peer.rejections = peer.rejections.saturating_add(1);
                }
                // Ignore rejections of anything but the current probe or pipeline.
                let stale = prev <= peer.matched
                    || match peer.state {
                        ProgressState::Probe { .. } => prev != peer.next.prev(),
                        ProgressState::Replicate => false,
                        ProgressState::Snapshot(_) => true,
                    };
                if !stale {
                    // The logs can only match where our term is also at most the hint's.
                    let match_bound = self.log.last_not_above(hint.index, hint.term).index;
                    peer.probe(match_bound.next().min(prev));
                }
            }
            AppendResult::Full => {
                if !peer.is_in_snapshot() {
                    peer.pause();
                }
            }
        }
        true
    }

    /// Returns whether the peer has something to be sent, or a leadership transfer is waiting on
    /// its progress.
    fn has_work_for(&self, member: Member) -> bool {
        let Some(lead) = &self.lead else { return false };
        let last = self.log.last().index;
        lead.transfer.is_some()
            || lead.peer(member).is_some_and(|peer| {
                !matches!(peer.state, ProgressState::Replicate)
                    || peer.next <= last
                    || self.has_commit_for(peer)
            })
    }

    pub(crate) fn on_heartbeat_reply(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        round: u64,
        received: Index,
        matched: Index,
    ) {
        let Some(lead) = self.lead.as_mut() else { return };
        let latest = lead.round;
        let Some(peer) = lead.peer_in_session(from, session) else { return };
        if round > latest {
            return self.dropped += 1;
        }
        peer.acked_at = now;
        if round > peer.acked_round {
            (peer.acked_round, peer.round_acked_at) = (round, now);
        }
        // A reply to a round sent after the last append shows whether that append arrived.
        let lost = round > peer.sent_round
            && !injected(InjectedBug::LostAppendForgotten)
            && match peer.state {
                ProgressState::Probe { waiting } => waiting.is_some_and(|end| received < end),
                ProgressState::Replicate => received.next() < peer.next,
                ProgressState::Snapshot(_) => false,
            };
        if lost {
            // `received` is only a lower bound, and as low as the commit index after a restart. So a
            // lost probe is repeated, or the follower would be sent entries that it has.
            let next = received.min(self.log.last().index).next();
            let is_probing = matches!(peer.state, ProgressState::Probe { .. });
            peer.probe(if is_probing { next.max(peer.next) } else { next });
        }
        self.on_matched(from, matched);
        self.confirm_reads();
    }

    /// Records that the log of `from` durably matches ours up to `index`.
    fn on_matched(&mut self, from: Member, index: Index) {
        let (last, start) = (self.log.last().index, self.readable_after());
        let Some(lead) = self.lead.as_mut() else { return };
        let Some(peer) = lead.peers.iter_mut().find(|peer| peer.member == from) else { return };
        if index > last {
            return self.dropped += 1;
        }
        let resume = match &peer.state {
            ProgressState::Probe { waiting } => waiting.is_some() && index.next() >= peer.next,
            ProgressState::Replicate => false,
            // If the log was compacted past the snapshot in the meantime, the next append detects
            // it.
            ProgressState::Snapshot(Some(transfer)) => index >= start.min(transfer.meta.id.index),
            ProgressState::Snapshot(None) => index >= start,
        };
        let has_advanced = peer.matched(index);
        if resume {
            peer.replicate();
        }
        // Replication has not stalled while a voter catches up.
        if has_advanced && (peer.voter || peer.outgoing) && index < lead.next_commit(self.commit) {
            lead.commit_watch = None;
        }
        // Another copy of a committed entry cannot advance the commit index.
        if has_advanced && index > self.commit {
            self.advance_commit();
        }
    }

    /// Advances the commit index to the quorum's match index. The leader's own log counts only as
    /// far as it is durable, like a follower's (thesis §10.2.1).
    pub(crate) fn advance_commit(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        let Some(lead) = &self.lead else { return };
        let mut local = self.durability.durable();
        if injected(InjectedBug::LeaderCountsUnsynced) {
            local = self.log.last().index;
        }
        let quorum_index = lead.quorum_value(local, self.commit, |peer| peer.matched);
        // Only entries of the current term count towards commitment; an older entry on a majority
        // can still be overwritten (§5.4.2, Figure 8).
        let is_own_term = quorum_index >= lead.term_start || injected(InjectedBug::CommitOlderTerm);
        if quorum_index > self.commit && is_own_term {
            self.commit_to(quorum_index);
        }
    }
}
