//! Follower handling of appends, heartbeats and commits (§5.3).

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogId, Member, Term};

use super::Raft;
use super::durability::HeldOutput;
use crate::{AppendResult, Body, Entries, EntryData, Payload, Role, Session};

impl<P: Payload> Raft<P> {
    /// Records a message from the current term's leader, and resets the election timer. Returns
    /// `false` if the message must be dropped.
    pub(crate) fn on_leader_contact(&mut self, now: Instant, from: Member) -> bool {
        // There cannot be two leaders in one term (Election Safety). Ignore the message.
        if self.role == Role::Leader || self.leader.is_some_and(|leader| leader != from) {
            self.dropped += 1;
            return false;
        }
        if self.leader.is_none() || self.role != Role::Follower {
            self.become_follower(now, self.term(), Some(from));
            self.leaderless_terms = 0;
            self.reset_election_timer(now);
        }
        self.sticky_until = self.sticky_until.max(now + self.config.election_timeout);
        self.election_at = now + self.randomized_timeout;
        true
    }

    pub(crate) fn on_append(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        prev: LogId,
        commit: Index,
        mut entries: Entries<P>,
    ) {
        // Validate first: a malformed message must not reset the election timer.
        let merged = injected(InjectedBug::EmptyAppendMerged);
        if !merged && !are_contiguous(prev, &entries, self.term()) {
            return self.dropped += 1;
        }
        if !self.on_leader_contact(now, from) {
            return;
        }
        let end = match entries.last() {
            Some(last) if !merged => last.id.index,
            _ => Index(prev.index.0.saturating_add(entries.len() as u64)),
        };
        self.leader_commit = self.leader_commit.max(commit);
        if prev.index > self.commit && !self.log.contains(prev) {
            let hint = self.log.last_not_above(prev.index, prev.term);
            let result = AppendResult::Rejected { prev: prev.index, hint };
            return self.send(from, Body::AppendReply { session, result });
        }
        // Advance the commit index even if there is no room for the new entries, because applying
        // committed entries is what makes room.
        self.verified = self.verified.max(prev.index);
        self.commit_to(commit.min(self.verified));
        // Skip committed entries, which are identical in the leader's log (Leader Completeness,
        // §5.4.3). This includes those just committed, so that no message can truncate one.
        let committed_count = self.commit.0.saturating_sub(prev.index.0);
        entries.drop_front(usize::try_from(committed_count).unwrap_or(usize::MAX));
        if !self.append_from_leader(entries) {
            let result = AppendResult::Full;
            return self.send(from, Body::AppendReply { session, result });
        }
        self.verified = self.verified.max(end);
        if injected(InjectedBug::CommitBeyondVerified) {
            self.commit_to(commit);
        }
        self.commit_to(commit.min(self.verified));
        // Coalesce the acknowledgements of one session until the next drain.
        let matched = match self.pending_ack {
            Some((member, acked_session, matched))
                if member == from && acked_session == session =>
            {
                matched
            }
            _ => Index(0),
        };
        self.pending_ack = Some((from, session, matched.max(end).max(self.commit)));
    }

    /// Appends entries whose predecessor is in the log, truncating any conflicting suffix. Returns
    /// `false` if too many entries are unapplied.
    fn append_from_leader(&mut self, mut entries: Entries<P>) -> bool {
        let matching = match entries.first() {
            None => return true,
            Some(first) if first.id.index > self.log.last().index => 0,
            Some(_) => entries.iter().take_while(|entry| self.log.contains(entry.id)).count(),
        };
        let matching = if injected(InjectedBug::TruncateAlways) { 0 } else { matching };
        let Some(first) = entries.get(matching) else { return true };
        if self.unapplied_cost() > self.config.max_unapplied_bytes as u64 {
            return false;
        }
        // Truncate only on a conflict. A reordered append may contain just a prefix of our log.
        if first.id.index <= self.log.last().index {
            self.log.truncate(first.id.index);
            self.durability.truncated(first.id.index);
        }
        entries.drop_front(matching);
        self.log.append(entries);
        true
    }

    /// Acknowledges all appends since the last drain, or holds the acknowledgement until they are
    /// durable.
    pub(crate) fn flush_acknowledgement(&mut self) {
        let Some((to, session, matched)) = self.pending_ack.take() else { return };
        if self.durability.covers(matched) || injected(InjectedBug::AckBeforeSync) {
            let result = AppendResult::Matched(matched);
            self.send(to, Body::AppendReply { session, result });
        } else {
            let term = self.term();
            self.durability.hold(HeldOutput::Acknowledgement { to, session, term, matched });
        }
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        commit: Index,
        round: u64,
    ) {
        if !self.on_leader_contact(now, from) {
            return;
        }
        self.leader_commit = self.leader_commit.max(commit);
        self.commit_to(commit.min(self.verified));
        self.reply_to_heartbeat(from, session, round);
    }

    pub(crate) fn reply_to_heartbeat(&mut self, from: Member, session: Session, round: u64) {
        let received = self.verified.max(self.commit);
        let durable = received.min(self.durability.durable());
        let matched = if self.durability.covers(durable) { durable } else { Index(0) };
        self.send(from, Body::HeartbeatReply { session, round, received, matched });
    }

    pub(crate) fn on_commit(&mut self, now: Instant, from: Member, commit: Index) {
        if self.on_leader_contact(now, from) {
            self.commit_to(commit.min(self.verified));
        }
    }
}

/// Returns whether the entries are contiguous after `prev`, have non-decreasing terms of at most
/// `term`, and contain only well-formed configurations.
fn are_contiguous<P>(prev: LogId, entries: &Entries<P>, term: Term) -> bool {
    let mut previous = prev;
    for entry in entries {
        let follows = previous.index.0.checked_add(1) == Some(entry.id.index.0);
        let well_formed = match &entry.data {
            EntryData::Membership(membership) => membership.is_well_formed(),
            EntryData::Noop | EntryData::Command(_) => true,
        };
        if !follows || entry.id.term < previous.term || !well_formed {
            return false;
        }
        previous = entry.id;
    }
    previous.term <= term && previous.index < Index(u64::MAX)
}
