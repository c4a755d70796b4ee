//! Assertions of the replica's volatile invariants, in all builds.
//!
//! Only the replica's own code can break them: they hold for any messages, for any recovered state
//! that [`Raft::new`] accepts, and for any order of driver calls. A restart rebuilds all that they
//! cover, so a failure causes no crash loop. Properties that depend on correct peers, such as Log
//! Matching, must not be asserted.

use kontiki_types::injection::{InjectedBug, injected};

use super::Raft;
use crate::{Payload, Role};

impl<P: Payload> Raft<P> {
    /// Checks the invariants. Runs once per drain, before its writes and committed entries are
    /// returned.
    pub(super) fn assert_invariants(&mut self) {
        // This bug corrupts the log, which the simulator's checkers must detect without help.
        if injected(InjectedBug::EmptyAppendMerged) {
            return;
        }
        let Self { applied, emitted, commit, role, .. } = *self;
        let (base, last, term) = (self.log.base().id.index, self.log.last().index, self.term());
        assert!(
            base <= applied && applied <= emitted && emitted <= commit && commit <= last,
            "indexes out of order: base {base}, applied {applied}, emitted {emitted}, commit \
             {commit}, last {last}"
        );
        let durable = self.durability.durable();
        assert!(durable <= last, "durable index {durable} is beyond the last index {last}");

        let (term_before, commit_before) = (self.checked_term, self.checked_commit);
        assert!(term >= term_before, "term decreased from {term_before} to {term}");
        assert!(commit >= commit_before, "commit index decreased from {commit_before} to {commit}");
        (self.checked_term, self.checked_commit) = (term, commit);

        let leads = self.lead.is_some();
        assert!(leads == (role == Role::Leader), "role {role:?}, but has leader state: {leads}");
        for peer in self.lead.iter().flat_map(|lead| &lead.peers) {
            let (matched, next) = (peer.matched, peer.next);
            // Not `matched < next`: a forged snapshot can make both saturate.
            assert!(
                matched.next() <= next && matched <= last,
                "progress of {} out of order: match {matched}, next {next}, last {last}",
                peer.member
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use kontiki_types::{Incarnation, Index, Instant, Member, NodeId, ReplicaId};

    use crate::{Config, Raft, Recovered};

    #[test]
    #[should_panic(expected = "commit 3, last 0")]
    fn drain_stops_on_a_broken_invariant() {
        let config = Config::new(Member::new(NodeId(1), Incarnation(1), ReplicaId(1)));
        let mut raft = Raft::<Vec<u8>>::new(config, Recovered::default(), 1, Instant(0)).unwrap();
        raft.commit = Index(3);
        let _ = raft.poll(Instant(0));
    }
}
