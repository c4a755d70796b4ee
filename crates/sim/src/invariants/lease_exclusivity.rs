//! Lease exclusivity (Raft thesis, §6.4.1; rule "leases"): while a leader holds a lease, no later
//! term has a leader.
//!
//! A stale read occurs only if a client reads at just the right time. This check detects the window
//! itself.

use kontiki_types::{Member, Term};

use super::{Checked, Violation};

/// The lease checker for one group.
#[derive(Debug, Default)]
pub struct LeaseExclusivity {
    latest: Option<(Term, Member)>,
}

impl LeaseExclusivity {
    /// Records that `member` is the leader of `term`.
    pub fn leads(&mut self, member: Member, term: Term) {
        self.latest = self.latest.max(Some((term, member)));
    }

    /// Returns whether a term after `term` has a leader.
    pub fn is_deposed(&self, term: Term) -> bool {
        self.latest.is_some_and(|(latest, _)| term < latest)
    }

    /// Checks `member`, the leader of `term`. `lease` is whether it considers its lease valid.
    ///
    /// # Errors
    /// It holds a lease although a later term has a leader.
    pub fn holds(&self, member: Member, term: Term, lease: bool) -> Checked {
        match self.latest {
            Some((latest, other)) if lease && term < latest => {
                let message =
                    format!("{member} holds a lease of {term}, and {other} leads {latest}");
                Err(Violation::new("A lease excludes other leaders", message))
            }
            _ => Ok(()),
        }
    }
}
