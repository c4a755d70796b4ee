//! Leader Completeness (Raft paper, Figure 3 and §5.4): an entry that was committed in some term is
//! in the logs of the leaders of all higher terms.

use std::collections::BTreeMap;

use kontiki_types::{Index, LogId, Member, Term};

use super::by_index::ByIndex;
use super::{Checked, Violation};

/// The Leader Completeness checker for one group.
#[derive(Debug, Default)]
pub struct LeaderCompleteness {
    /// Committed entries, and the term of the leader that committed them.
    committed: ByIndex<(LogId, Term)>,
    checked: BTreeMap<Term, Member>,
    /// The most recently checked leader, a cache in front of `checked`.
    latest: Option<(Term, Member)>,
}

impl LeaderCompleteness {
    /// Records that the leader of `term` has committed the entry `id`.
    ///
    /// # Errors
    /// A different entry was committed at that index.
    pub fn commits(&mut self, id: LogId, term: Term) -> Checked {
        let (committed, _) = self.committed.get_or_insert(id.index, (id, term));
        if committed == id {
            return Ok(());
        }
        fails(format!("{committed} and {id} are both committed"))
    }

    /// Checks the log of `member`, the leader of `term`. `first` returns its first index, and
    /// `term_at` the term of an entry. One check per term suffices, since a leader only appends.
    ///
    /// # Errors
    /// The leader lacks a committed entry.
    pub fn leads(
        &mut self,
        member: Member,
        term: Term,
        first: impl FnOnce() -> Index,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> Checked {
        if self.latest == Some((term, member)) {
            return Ok(());
        }
        self.latest = Some((term, member));
        if self.checked.insert(term, member) == Some(member) {
            return Ok(());
        }
        for (index, (id, commit_term)) in self.committed.iter_from(first()) {
            if commit_term < term && term_at(index) != Some(id.term) {
                return fails(format!("{member}, which leads {term}, lacks committed {id}"));
            }
        }
        Ok(())
    }

    /// Returns the term of the committed entry at `index`.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.committed.get(index).map(|(id, _)| id.term)
    }

    /// Returns the highest index known to be committed.
    pub fn highest(&self) -> Index {
        self.committed.last().unwrap_or(Index(0))
    }
}

fn fails(message: String) -> Checked {
    Err(Violation::new("Leader Completeness", message))
}
