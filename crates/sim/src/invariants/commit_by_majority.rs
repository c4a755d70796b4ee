//! The commit rule (Raft paper, Figure 2 and §5.4.2), recomputed independently of the Raft core.
//!
//! A leader may commit only up to an entry of its own term that is durable on a majority. Only a
//! leader may be the first to commit an index, and a running member's commit index never decreases.

use kontiki_raft::Membership;
use kontiki_types::{Index, LogId, Member, Term};

use super::by_member::ByMember;
use super::{Checked, Violation};

/// The commit rule checker for one group.
#[derive(Debug, Default)]
pub struct CommitByMajority {
    highest: Index,
    commit_indexes: ByMember<Index>,
}

/// The leader state that a commit is validated against.
pub struct Leading<'a> {
    /// The leader's term.
    pub term: Term,
    /// The configuration in effect.
    pub membership: &'a Membership,
}

impl CommitByMajority {
    /// Creates a checker for a group whose log starts after `base`, which counts as committed.
    pub fn beginning_after(base: Index) -> Self {
        Self { highest: base, ..Self::default() }
    }

    /// Checks the commit index of `member`. `leading` is set if it is a leader, `term_at` returns
    /// the term of an entry in its log, and `is_durable` returns whether an entry is durable on a
    /// member.
    ///
    /// # Errors
    /// The commit index violates the rule.
    pub fn check_commit(
        &mut self,
        member: Member,
        commit: Index,
        leading: Option<Leading<'_>>,
        term_at: impl Fn(Index) -> Option<Term>,
        is_durable: impl Fn(Member, LogId) -> bool,
    ) -> Checked {
        let previous = self.commit_indexes.insert(member, commit).unwrap_or(Index(0));
        if commit < previous {
            return fails(format!(
                "the commit index of {member} regresses from {previous} to {commit}"
            ));
        }
        if commit <= self.highest {
            return Ok(());
        }
        let Some(Leading { term, membership }) = leading else {
            return fails(format!("follower {member} is the first to commit {commit}"));
        };
        if term_at(commit) != Some(term) {
            return fails(format!("{member} leads {term} and commits {commit} of another term"));
        }
        let id = LogId::new(term, commit);
        if !membership.majority(|voter| is_durable(voter, id)) {
            return fails(format!("{member} commits {id}, which no majority has on disk"));
        }
        self.highest = commit;
        Ok(())
    }

    /// Records that `member` has stopped. It may restart with a lower commit index.
    pub fn stops(&mut self, member: Member) {
        self.commit_indexes.remove(member);
    }

    /// Returns the highest index committed so far.
    pub fn highest(&self) -> Index {
        self.highest
    }
}

fn fails(message: String) -> Checked {
    Err(Violation::new("The commit rule", message))
}
