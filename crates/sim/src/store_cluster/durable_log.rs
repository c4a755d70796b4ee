//! The durable prefix of a replica's log, tracked with two [shadow logs](crate::shadow_log).

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_raft::{EntryData, HardState, Recovered};
use kontiki_types::{Index, LogId, Member, Term};

use crate::invariants::{Checked, LogMatching, Votes};
use crate::random::mix;
use crate::shadow_log::{Change, ShadowLog};

/// Hashes an entry's content.
pub(super) fn content(data: &EntryData<Bytes>) -> u64 {
    match data {
        EntryData::Noop => 1,
        EntryData::Command(command) => payload(Some(command)),
        EntryData::Membership(membership) => {
            let members =
                membership.members().map(|member| member.incarnation.0 ^ member.replica.0);
            members.fold(2, mix)
        }
    }
}

/// Hashes a payload.
pub(super) fn payload(payload: Option<&Bytes>) -> u64 {
    let Some(bytes) = payload else { return 1 };
    let words = bytes.chunks(8).map(|chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(word)
    });
    words.fold(bytes.len() as u64, mix)
}

/// A replica's current log, its durable log, and the batches in flight between them.
#[derive(Debug)]
pub(super) struct DurableLog {
    pub(super) member: Member,
    current: ShadowLog,
    durable: ShadowLog,
    /// The durable term and vote.
    hard_state: HardState,
    in_flight: VecDeque<Change>,
}

impl DurableLog {
    pub(super) fn from_recovered(member: Member, recovered: &Recovered<Bytes>) -> Self {
        let current = ShadowLog::from_recovered(recovered);
        let hard_state = recovered.hard_state;
        Self { member, durable: current.clone(), current, hard_state, in_flight: VecDeque::new() }
    }

    /// Returns the first entry that was durable in this log and is missing from the recovered log
    /// `recovered`.
    ///
    /// Entries that an in-flight batch would truncate are exempt, since any part of the batch may
    /// have reached the disk. So is the whole log if a conflicting snapshot replaced it.
    pub(super) fn lost_entry(&self, recovered: &Self) -> Option<LogId> {
        let base = recovered.current.base();
        if self.durable.term_at(base.index).is_some_and(|before| before != base.term) {
            return None;
        }
        let truncated = self.in_flight.iter().filter_map(|change| change.truncate_from).min();
        let is_kept = |id: &LogId| truncated.is_none_or(|from| id.index < from);
        let after = |id: &LogId| id.index > base.index && is_kept(id);
        let lost = |id: &LogId| !recovered.current.contains(*id);
        if self.durable.base().index > recovered.last().index {
            return Some(self.durable.base());
        }
        self.durable.ids().filter(after).find(lost)
    }

    /// Returns the durable term and vote if the recovered log `recovered` has lost them.
    pub(super) fn lost_hard_state(&self, recovered: &Self) -> Option<HardState> {
        let HardState { term, vote } = self.hard_state;
        let later = recovered.hard_state.term > term;
        let same = recovered.hard_state.term == term
            && (vote.is_none() || recovered.hard_state.vote == vote);
        (!later && !same).then_some(self.hard_state)
    }

    /// Reports the durable vote to the vote checker.
    pub(super) fn vote(&self, votes: &mut Votes) -> Checked {
        let HardState { term, vote } = self.hard_state;
        vote.map_or(Ok(()), |candidate| votes.votes(self.member, term, candidate))
    }

    pub(super) fn first(&self) -> Index {
        self.current.first()
    }

    pub(super) fn last(&self) -> LogId {
        self.current.last()
    }

    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        self.current.term_at(index)
    }

    /// Returns whether an entry is durable, in the log or in a state that covers it.
    pub(super) fn is_durable(&self, id: LogId) -> bool {
        id.index <= self.durable.base().index || self.durable.contains(id)
    }

    /// Records a submitted batch, and checks Log Matching.
    pub(super) fn on_submit(&mut self, change: Change, matching: &mut LogMatching) -> Checked {
        self.current.apply_checked(&change, matching)?;
        self.in_flight.push_back(change);
        Ok(())
    }

    /// Records that the oldest in-flight batch is durable.
    pub(super) fn on_durable(&mut self, votes: &mut Votes) -> Checked {
        let Some(change) = self.in_flight.pop_front() else { return Ok(()) };
        if let Some(hard_state) = change.hard_state {
            self.hard_state = hard_state;
            self.vote(votes)?;
        }
        self.durable.apply(&change);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_raft::Entry;
    use kontiki_types::{Incarnation, NodeId, ReplicaId};

    use super::*;

    fn shadow(terms: &[u64]) -> DurableLog {
        let entries = terms.iter().zip(1..).map(|(&term, index)| Entry {
            id: LogId::new(Term(term), Index(index)),
            data: EntryData::Noop,
        });
        let recovered = Recovered { entries: entries.collect(), ..Recovered::default() };
        DurableLog::from_recovered(Member::new(NodeId(1), Incarnation(1), ReplicaId(1)), &recovered)
    }

    /// The sync of a truncation may fail and stop the process, leaving the truncation's effect
    /// unknown.
    #[test]
    fn only_truncated_entries_may_be_lost() {
        let mut before = shadow(&[1, 1, 2]);
        let (cut, replaced) = (shadow(&[1, 1]), shadow(&[1, 1, 3]));
        assert!(before.lost_entry(&cut).is_some() && before.lost_entry(&replaced).is_some());
        let mut change = Change::default();
        change.truncate_from = Some(Index(3));
        before.in_flight.push_back(change);
        assert!(before.lost_entry(&cut).is_none() && before.lost_entry(&replaced).is_none());
        assert_eq!(before.lost_entry(&shadow(&[1])), Some(LogId::new(Term(1), Index(2))));
    }
}
