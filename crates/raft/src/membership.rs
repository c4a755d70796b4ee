//! Group membership and quorums (§6).

use alloc::vec::Vec;

use kontiki_types::Member;

/// Maximum number of members in a configuration, summed over all its lists.
pub const MEMBERS_MAX: usize = 64;

/// A group configuration.
///
/// Each list is sorted and has no duplicates. A node appears at most once across `voters` and
/// `learners`. In a joint configuration, `outgoing` holds the old configuration's voters, and a
/// quorum needs a majority of both `voters` and `outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voting members, which count towards every quorum.
    pub voters: Vec<Member>,
    /// The old configuration's voters. Empty unless the configuration is joint.
    pub outgoing: Vec<Member>,
    /// The non-voting members, which only receive the log.
    pub learners: Vec<Member>,
}

impl Membership {
    /// Creates a non-joint configuration. Sorts and deduplicates the lists.
    pub fn new(voters: impl Into<Vec<Member>>, learners: impl Into<Vec<Member>>) -> Self {
        let sorted = |mut members: Vec<Member>| {
            members.sort_unstable();
            members.dedup();
            members
        };
        Self {
            voters: sorted(voters.into()),
            outgoing: Vec::new(),
            learners: sorted(learners.into()),
        }
    }

    /// Returns whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `member` is in `voters` or `outgoing`.
    pub fn is_voter(&self, member: Member) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Returns whether `member` is a voter, an outgoing voter or a learner.
    pub fn contains(&self, member: Member) -> bool {
        self.is_voter(member) || self.learners.contains(&member)
    }

    /// Returns all members, list by list. In a joint configuration, a member may appear twice.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied()
    }

    /// Returns whether the members that satisfy `predicate` form a quorum: a majority of `voters`,
    /// and also of `outgoing` if the configuration is joint. A configuration without voters has no
    /// quorum.
    pub fn majority(&self, mut predicate: impl FnMut(Member) -> bool) -> bool {
        let mut has_majority = |members: &[Member]| {
            members.iter().filter(|&&member| predicate(member)).count() > members.len() / 2
        };
        has_majority(&self.voters) && (self.outgoing.is_empty() || has_majority(&self.outgoing))
    }

    /// Returns whether the type's invariants hold. Configurations from messages, storage or the
    /// caller are validated before use.
    pub fn is_well_formed(&self) -> bool {
        let ascending = |members: &[Member]| members.windows(2).all(|pair| pair[0] < pair[1]);
        let one_replica_per_node = || {
            let mut nodes: Vec<_> =
                self.voters.iter().chain(&self.learners).map(|member| member.node).collect();
            nodes.sort_unstable();
            nodes.windows(2).all(|pair| pair[0] != pair[1])
        };
        self.members().count() <= MEMBERS_MAX
            && ascending(&self.voters)
            && ascending(&self.outgoing)
            && ascending(&self.learners)
            && (!self.voters.is_empty() || self.outgoing.is_empty())
            && one_replica_per_node()
    }
}
