//! Invariants checked after every step of every test: the paper's five safety properties (Figure
//! 3), a naive recomputation of every commit from the disks, that no read misses a committed
//! entry, and that only a committed configuration removes a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_raft::{Entry, Membership, Role, WriteBatch};
use kontiki_types::{Index, LogId, Member, Term};

use crate::cluster::{Core, Node};
use crate::disk::State;

#[derive(Default)]
pub struct Invariants {
    leaders: BTreeMap<Term, Member>,
    /// The committed entries, each with the term of the leader that committed it.
    committed: BTreeMap<Index, (LogId, Term)>,
    entries: BTreeMap<Index, Entry<Vec<u8>>>,
    states: BTreeMap<u64, State>,
    /// The last observed commit index of each running replica.
    commits: BTreeMap<Member, Index>,
    /// The minimum valid read index for each pending read.
    reads: BTreeMap<u64, Index>,
    members: BTreeSet<Member>,
    /// The committed configurations, in log order.
    configurations: Vec<Arc<Membership>>,
    /// The replicas that reported their removal without ever being in a committed configuration.
    never_added: BTreeSet<Member>,
    steps: u64,
}

impl Invariants {
    pub fn highest(&self) -> Index {
        self.committed.last_key_value().map_or(Index(0), |(&index, _)| index)
    }

    pub fn is_committed(&self, id: LogId) -> bool {
        self.committed.get(&id.index).is_some_and(|&(committed, _)| committed == id)
    }

    /// Returns whether the initial configuration or any applied one contained this member.
    pub fn was_member(&self, member: Member) -> bool {
        self.members.contains(&member)
    }

    pub fn crashed(&mut self, member: Member) {
        self.commits.remove(&member);
    }

    /// Election Safety (§5.2): at most one leader per term.
    pub fn role(&mut self, member: Member, role: Role, term: Term) {
        if role == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(member);
            assert_eq!(leader, member, "two leaders in term {term}");
        }
    }

    /// Leader Append-Only (§5.3): a leader never overwrites its log.
    pub fn written(&self, raft: &Core, batch: &WriteBatch<Vec<u8>>) {
        if raft.role() == Role::Leader
            && let Some(from) = batch.truncate_from()
        {
            // A truncation from when it was a follower in an earlier term may still be pending.
            let foreign = batch.entries().next().is_some_and(|entry| entry.id.term < raft.term());
            assert!(foreign, "a leader truncates from {from}");
        }
    }

    /// State Machine Safety (§5.4.3): no two replicas apply different entries at the same index.
    pub fn applied(&mut self, member: Member, entry: &Entry<Vec<u8>>, state: State) {
        let known = self.entries.entry(entry.id.index).or_insert_with(|| entry.clone());
        assert_eq!(known, entry, "{member} applies a different entry at {}", entry.id.index);
        let known = *self.states.entry(state.index).or_insert(state);
        assert_eq!(known, state, "{member} has a different state at {}", state.index);
    }

    pub fn installed(&self, state: State) {
        if let Some(known) = self.states.get(&state.index) {
            assert_eq!(*known, state, "a snapshot has a different state");
        }
    }

    /// A replica reports its removal only if a committed configuration lacks it. Configurations from
    /// before its addition do not count. If its addition has not committed, it never may.
    pub fn removed(&mut self, member: Member) {
        match self.configurations.iter().position(|it| it.contains(member)) {
            Some(added) => assert!(
                self.configurations[added..].iter().any(|it| !it.contains(member)),
                "{member} reports its removal, but no committed configuration removes it"
            ),
            None => {
                self.never_added.insert(member);
            }
        }
    }

    fn configuration_committed(&mut self, membership: &Arc<Membership>) {
        for member in membership.members() {
            let is_removed = self.never_added.contains(&member);
            assert!(!is_removed, "{member} reported its removal before its addition committed");
        }
        self.configurations.push(membership.clone());
    }

    pub fn read_requested(&mut self, token: u64) {
        self.reads.insert(token, self.highest());
    }

    /// Linearizable reads (thesis §6.4).
    pub fn read_ready(&mut self, token: u64, index: Index) {
        if let Some(minimum) = self.reads.remove(&token) {
            assert!(index >= minimum, "read {token} at {index} misses committed entry {minimum}");
        }
    }

    /// Checks the invariants after an event at the replica `position`.
    pub fn check(&mut self, nodes: &[Node], position: usize) {
        self.steps += 1;
        let node = &nodes[position];
        if let Some(raft) = &node.raft {
            self.check_commit(node.me, raft, nodes);
            if raft.role() == Role::Leader {
                self.check_leader_completeness(raft);
                self.members.extend(raft.status().membership.members());
            }
        }
        if self.steps.is_multiple_of(256) {
            check_log_matching(nodes);
        }
    }

    fn check_commit(&mut self, me: Member, raft: &Core, nodes: &[Node]) {
        let commit = raft.commit();
        let previous = self.commits.insert(me, commit).unwrap_or(Index(0));
        assert!(commit >= previous, "the commit index of {me} decreased");
        if commit == previous {
            return;
        }
        // Only a leader may commit a new index, and only if a quorum has the entry on disk.
        if commit > self.highest() {
            assert_eq!(raft.role(), Role::Leader, "{me} commits {commit} before any leader");
            let term = raft.term();
            assert_eq!(raft.term_at(commit), Some(term), "commits an older term by count (§5.4.2)");
            let status = raft.status();
            let has_quorum = status.membership.majority(|member| {
                nodes
                    .iter()
                    .find(|node| node.me == member)
                    .is_some_and(|node| holds(node, LogId::new(term, commit)))
            });
            assert!(has_quorum, "{me} commits {commit} without a majority");
            for index in self.highest().0 + 1..=commit.0 {
                let index = Index(index);
                let id = LogId::new(raft.term_at(index).expect("the leader has it"), index);
                self.committed.insert(index, (id, term));
                if let Some((_, membership)) = raft.membership_at(index).filter(|it| it.0 == id) {
                    self.configuration_committed(membership);
                }
            }
        }
        for (&index, (id, _)) in self.committed.range(previous.next()..=commit) {
            if let Some(term) = raft.term_at(index) {
                assert_eq!(term, id.term, "{me} has a different entry committed at {index}");
            }
        }
    }

    /// Leader Completeness (§5.4): a committed entry is in the log of every later leader.
    fn check_leader_completeness(&self, raft: &Core) {
        let first = raft.status().first;
        for (&index, (id, committed_in)) in self.committed.iter().rev().take(50) {
            if *committed_in < raft.term() && index >= first {
                assert_eq!(
                    raft.term_at(index),
                    Some(id.term),
                    "the leader of {} lacks committed {id}",
                    raft.term()
                );
            }
        }
    }
}

fn holds(node: &Node, id: LogId) -> bool {
    node.disk.base_id().index > id.index || node.disk.term_at(id.index) == Some(id.term)
}

/// Log Matching (§5.3): logs with the same index and term are identical up to that index.
pub fn check_log_matching(nodes: &[Node]) {
    let logs: Vec<_> = nodes.iter().filter_map(|node| node.raft.as_ref()).collect();
    for (position, left) in logs.iter().enumerate() {
        for right in logs.iter().skip(position + 1) {
            let (a, b) = (left.status(), right.status());
            let first = a.first.max(b.first);
            let mut index = a.last.index.min(b.last.index);
            while index >= first && left.term_at(index) != right.term_at(index) {
                index = index.prev();
            }
            while index >= first {
                assert_eq!(left.term_at(index), right.term_at(index), "logs differ below a match");
                index = index.prev();
            }
        }
    }
}
