//! The submission of [write rounds](crate::routing::write_rounds), and the answers to their members.

use kontiki_commands::Proposal;
use kontiki_commands::command::write_round::{MemberOutcome, RoundResults};
use kontiki_routing::{Failure, RequestBody, Response, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, GroupId};
use kontiki_values::Reply;

use super::Core;
use super::internal::InternalCaller;
use crate::routed_request::Routed;
use crate::routing::write_rounds::{MEMBER_BYTES_MAX, Round, Submission};

impl Core {
    /// Enables rounds once a local replica has cluster version 7, which all nodes then support.
    pub(super) fn enable_write_rounds(&mut self) {
        let mut versions = self.context.replicas.values().map(|group| group.cluster_version());
        self.write_rounds.are_enabled |= versions.any(|it| it >= ClusterVersion::SEVENTH);
    }

    /// Routes a new write, or keeps it for the next round of its group.
    #[inline]
    pub(super) fn route_write(&mut self, routed: Routed) {
        match self.group_of_round(&routed) {
            Some(group) => self.write_rounds.push(group, routed),
            None => self.route(routed),
        }
    }

    /// Returns the group whose round a write may join.
    fn group_of_round(&self, routed: &Routed) -> Option<GroupId> {
        let RequestBody::Write(write) = &routed.request else { return None };
        // Any other caller may repeat its request id, and so needs a completion record of its own.
        let may_join = self.write_rounds.are_enabled
            && routed.attempts == 0
            && write.proposal.len() <= MEMBER_BYTES_MAX
            && Proposal::may_join_round(&write.proposal)
            && self.is_own_connection(routed.caller, write.client)
            && !self.maxmemory.is_full()
            && !self.router.is_parked(routed.to);
        self.context.gossip.owner(routed.to).filter(|_| may_join)
    }

    /// Submits the writes that wait for a round.
    #[inline]
    pub(super) fn send_write_rounds(&mut self) {
        if let Some(routed) = self.write_rounds.take_lone() {
            self.route(routed);
        } else if self.write_rounds.has_waiting() {
            self.write_rounds.form(self.chunk_bytes).into_iter().for_each(|it| self.send_round(it));
        }
    }

    fn send_round(&mut self, submission: Submission) {
        let (round, write) = match submission {
            Submission::Alone(routed) => return self.route(routed),
            Submission::Round(round, write) => (round, write),
        };
        let (to, mut deadline) = (Target::Group(round.group), round.members[0].deadline);
        if injected(InjectedBug::MemberLeavesEarly) {
            deadline = self.context.now + self.config.retry_after;
        }
        let caller = self.internal.register(InternalCaller::WriteRound(round));
        self.route(Routed {
            caller,
            to,
            request: RequestBody::Write(write),
            deadline,
            attempts: 0,
        });
    }

    /// Answers the members of a round, and sends those alone that cannot have taken effect in it.
    pub(super) fn on_round_answer(&mut self, round: Round, answer: Response) {
        self.write_rounds.finish(&round);
        let results = match answer {
            Response::Reply(reply) => {
                RoundResults::read(reply, round.members.len()).ok_or(Failure::Unknown)
            }
            Response::Failed(failure) => Err(failure),
        };
        match results {
            Ok(results) => {
                for (member, (outcome, reply)) in round.members.into_iter().zip(results) {
                    self.answer_member(member, outcome, reply);
                }
            }
            // Not every member need meet this limit.
            Err(Failure::StorageFull | Failure::OutOfMemory | Failure::TooLarge) => {
                round.members.into_iter().for_each(|member| self.route(member));
            }
            Err(_) if injected(InjectedBug::MemberLeavesEarly) => {
                round.members.into_iter().for_each(|member| self.route(member));
            }
            Err(failure) => {
                for member in round.members {
                    self.answer(member.caller, Response::Failed(failure));
                }
            }
        }
    }

    fn answer_member(&mut self, member: Routed, outcome: MemberOutcome, reply: Reply) {
        match outcome {
            MemberOutcome::Skipped => return self.route(member),
            MemberOutcome::WithoutEffect => {
                self.answer(member.caller.no_effect_hint(), Response::Reply(Reply::Nil));
            }
            MemberOutcome::Applied => {}
        }
        self.answer(member.caller, Response::Reply(reply));
    }
}
