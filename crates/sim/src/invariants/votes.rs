//! Vote durability (Raft paper, Figure 2, §5.2), recounted independently of the Raft core.
//!
//! A member votes for at most one candidate per term, even across crashes. A leader has durable
//! votes from a majority of its configuration, or from both majorities of a joint configuration
//! (§6).
//!
//! This detects a vote that is sent before it is durable, which only rarely leads to two leaders in
//! one term.

use std::collections::BTreeMap;

use kontiki_raft::Membership;
use kontiki_types::{Member, Term};

use super::{Checked, Violation};

/// The vote checker for one group.
#[derive(Debug, Default)]
pub struct Votes {
    votes_cast: BTreeMap<(Term, Member), Member>,
    checked_leaders: BTreeMap<Term, Member>,
}

impl Votes {
    /// Records a durable vote by `voter` for `candidate` in `term`.
    ///
    /// # Errors
    /// The voter has already voted for a different candidate in that term.
    pub fn votes(&mut self, voter: Member, term: Term, candidate: Member) -> Checked {
        let before = *self.votes_cast.entry((term, voter)).or_insert(candidate);
        if before == candidate {
            return Ok(());
        }
        fails(format!("{voter} votes for {before} and for {candidate} in {term}"))
    }

    /// Checks the votes of `leader`, elected in `term` under `membership`. Runs once per term.
    ///
    /// # Errors
    /// The leader lacks a majority of durable votes.
    pub fn leads(&mut self, leader: Member, term: Term, membership: &Membership) -> Checked {
        if self.checked_leaders.insert(term, leader) == Some(leader) {
            return Ok(());
        }
        let voted = |voter| self.votes_cast.get(&(term, voter)) == Some(&leader);
        if membership.majority(voted) {
            return Ok(());
        }
        let voters = membership.members().filter(|&member| voted(member)).count();
        fails(format!("{leader} leads {term} with {voters} votes on disk, of {membership:?}"))
    }
}

fn fails(message: String) -> Checked {
    Err(Violation::new("Votes are durable and cast once", message))
}

#[cfg(test)]
mod tests {
    use kontiki_types::{Incarnation, NodeId, ReplicaId};

    use super::*;

    fn member(node: u64) -> Member {
        Member::new(NodeId(node), Incarnation(node), ReplicaId(1))
    }

    #[test]
    fn leader_needs_durable_majority() {
        let group = Membership::new([1, 2, 3].map(member), []);
        let mut votes = Votes::default();
        votes.votes(member(1), Term(1), member(1)).expect("the first");
        assert!(votes.leads(member(1), Term(1), &group).is_err());
        let mut votes = Votes::default();
        votes.votes(member(1), Term(1), member(1)).expect("the first");
        votes.votes(member(2), Term(1), member(1)).expect("the first");
        votes.leads(member(1), Term(1), &group).expect("two of three");
        votes.votes(member(2), Term(1), member(1)).expect("the same");
        assert!(votes.votes(member(2), Term(1), member(3)).is_err());
        votes.votes(member(2), Term(2), member(3)).expect("another term");
    }
}
