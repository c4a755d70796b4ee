//! Leader Append-Only (Raft paper, Figure 3 and §5.3): a leader never overwrites or deletes entries
//! of its log; it only appends.

use kontiki_types::{Index, LogId, Member, Term};

use super::by_member::ByMember;
use super::{Checked, Violation};

/// The Leader Append-Only checker for one group.
#[derive(Debug, Default)]
pub struct LeaderAppendOnly {
    last: ByMember<(Term, LogId)>,
}

impl LeaderAppendOnly {
    /// Checks the log of `member`, the leader of `term`. `last` is its last entry, and `term_at`
    /// returns the term of an entry that it still has.
    ///
    /// # Errors
    /// The leader has lost entries since the last check in this term.
    pub fn leads(
        &mut self,
        member: Member,
        term: Term,
        last: LogId,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> Checked {
        if let Some((previous_term, previous_last)) = self.last.insert(member, (term, last))
            && previous_term == term
            && (last.index < previous_last.index
                || term_at(previous_last.index).is_some_and(|now| now != previous_last.term))
        {
            let message =
                format!("{member} leads {term}, had {previous_last} and now ends at {last}");
            return Err(Violation::new("Leader Append-Only", message));
        }
        Ok(())
    }

    /// Records that `member` has stopped or is not a leader.
    pub fn stops(&mut self, member: Member) {
        self.last.remove(member);
    }
}
