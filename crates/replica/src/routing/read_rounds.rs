//! Read rounds: the batching of all connections' validated reads by group.
//!
//! A run's first phase gets its keys' versions from any replicas. Its second is linearizable, and gets
//! replies and versions. A key with the same version in both had that value at the instant between
//! the phases. In either phase, the reads of one group share a request, a *round*. While
//! [`ROUNDS_MAX`] are in flight, reads accumulate, so load makes rounds larger rather than more
//! frequent.
//!
//! Invariants
//! - A read joins only an unsent round. One in flight may have been executed before a write that was
//!   acknowledged since.
//! - A run's second phase starts after all of its first has been answered.
//! - A round waits for no lock, slot, hand-off or expiry. The read that would is skipped, which ends
//!   its run, and its connection sends it directly.
//! - Each of a run's `awaited` reads is a member of exactly one round.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Read;
use kontiki_commands::command::read_round::{
    ANSWER_BYTES_MAX, ReadRound, ReadTraits, RoundResult, RoundResults, RunAnswer, RunRead,
    RunVerdict, ValidatedRun, Version,
};
use kontiki_commands::command::run::WEIGHT_MAX;
use kontiki_routing::{Caller, Failure, Response};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Instant, Slot};
use kontiki_values::Reply;

/// The most rounds in flight for one group and phase. Two keep the pipeline full.
const ROUNDS_MAX: usize = 2;

/// The same for rounds that cannot grow. Their replies fit into a [window](super::reply_window).
const FULL_ROUNDS_MAX: usize = 8;

/// The size of reads, or the expected size of their answer, at which a round is full.
const ROUND_BYTES_MAX: usize = ANSWER_BYTES_MAX / 2;

/// About the bytes that an answer has for each key, besides its value.
const KEY_OVERHEAD_BYTES: usize = 24;

/// The gateway's state, as far as rounds depend on it.
#[derive(Clone, Copy)]
pub(crate) struct RoundContext<'a> {
    pub(crate) now: Instant,
    pub(crate) timeout: Duration,
    pub(crate) owner_of: &'a dyn Fn(Slot) -> Option<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Versions,
    Replies,
}

/// The id of a round in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundId {
    pub(crate) group: GroupId,
    phase: Phase,
    number: u64,
}

/// A [`ValidatedRun`] in progress.
#[derive(Debug)]
struct Run {
    caller: Caller,
    records: Bytes,
    traits: ReadTraits,
    reads: usize,
    /// The expected size of the replies, for each key.
    key_bytes: usize,
    /// The keys' versions in the first phase.
    versions: Vec<Version>,
    phase: Phase,
    /// The end of the current phase's timeout.
    deadline: Instant,
    /// The number of reads that the current phase still waits for.
    awaited: usize,
    answer: RunAnswer,
    /// The position of the first read that has no reply, and of the first with a changed key. Without
    /// one, it is `reads`.
    first_skipped: usize,
    first_changed: usize,
    /// The log times that explain all replies.
    window: Range<u64>,
    unavailable: Vec<GroupId>,
}

/// A read in a round.
#[derive(Clone, Copy, Debug)]
struct Member {
    run: u32,
    /// The offset of its record, its position among the run's reads, and that of its first key.
    offset: u32,
    position: u32,
    first_key: u32,
    keys: u16,
    slot: Slot,
}

#[derive(Debug)]
struct Round {
    members: Vec<Member>,
    /// The encoded reads, until the round is sent.
    reads: Vec<u8>,
    traits: ReadTraits,
    keys: usize,
    answer_bytes: usize,
    /// The earliest deadline of a member.
    deadline: Instant,
}

/// The rounds of one group and phase.
#[derive(Debug, Default)]
struct Lane {
    /// All but the last are full.
    unsent: VecDeque<Round>,
    in_flight: Vec<(u64, Round)>,
}

/// A gateway's validated runs, and the rounds that serve them.
#[derive(Debug, Default)]
pub(crate) struct ReadRounds {
    /// A slab, whose vacant indexes are in `vacant`.
    runs: Vec<Option<Run>>,
    vacant: Vec<usize>,
    lanes: BTreeMap<(GroupId, Phase), Lane>,
    /// The lanes that may be able to send a round.
    due: Vec<(GroupId, Phase)>,
    last_number: u64,
    answers: Vec<(Caller, Response)>,
}

impl ReadRounds {
    /// Returns the number of runs in progress.
    pub(crate) fn len(&self) -> usize {
        self.runs.len() - self.vacant.len()
    }

    /// Starts the first phase of a run.
    pub(crate) fn start(&mut self, caller: Caller, run: &ValidatedRun, context: RoundContext<'_>) {
        let run = Run::new(caller, run);
        if run.reads == 0 {
            return self.answers.push(run.finish());
        }
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.runs.push(None);
            self.runs.len() - 1
        });
        self.runs[index] = Some(run);
        self.begin_phase(index, Phase::Versions, context);
    }

    /// Returns whether [`Self::next_round`] may return a round.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Returns the next round to send, with its request and its deadline.
    pub(crate) fn next_round(&mut self) -> Option<(RoundId, Read, Instant)> {
        while let Some(&(group, phase)) = self.due.last() {
            let lane = self.lanes.entry((group, phase)).or_default();
            let limit = if lane.unsent.len() > 1 { FULL_ROUNDS_MAX } else { ROUNDS_MAX };
            let Some(mut round) = lane.unsent.pop_front_if(|_| lane.in_flight.len() < limit) else {
                if lane.in_flight.is_empty() {
                    self.lanes.remove(&(group, phase));
                }
                self.due.pop();
                continue;
            };
            let request = ReadRound {
                reads: std::mem::take(&mut round.reads).into(),
                is_first_phase: phase == Phase::Versions,
                answer_bytes: round.answer_bytes as u64,
                traits: round.traits,
            };
            self.last_number += 1;
            let (id, deadline) =
                (RoundId { group, phase, number: self.last_number }, round.deadline);
            lane.in_flight.push((id.number, round));
            return Some((id, request.into(), deadline));
        }
        None
    }

    /// Handles the answer to a round, unless the round was dissolved.
    pub(crate) fn on_answer(&mut self, id: RoundId, answer: Response, context: RoundContext<'_>) {
        let Some(lane) = self.lanes.get_mut(&(id.group, id.phase)) else { return };
        let Some((_, round)) = lane.in_flight.extract_if(.., |it| it.0 == id.number).next() else {
            return;
        };
        self.due.push((id.group, id.phase));
        match (answer, id.phase) {
            (Response::Reply(Reply::Bulk(answer)), Phase::Versions)
                if answer.len() == round.keys * size_of::<Version>() =>
            {
                self.on_versions(&round.members, answer.as_chunks().0, context);
            }
            (Response::Reply(Reply::Bulk(answer)), Phase::Replies) => {
                self.on_replies(&round.members, RoundResults::new(&answer), context);
            }
            (Response::Failed(Failure::Unavailable), _) if round.deadline <= context.now => {
                round.members.into_iter().for_each(|member| self.on_timeout(member, id, context));
            }
            _ => round.members.into_iter().for_each(|member| self.fail(member, context)),
        }
    }

    /// Skips the reads of each round that has a slot which its group has lost. That group may never
    /// answer.
    pub(crate) fn dissolve_moved(&mut self, context: RoundContext<'_>) {
        let mut members = Vec::new();
        for (&(group, phase), lane) in &mut self.lanes {
            let mut retain = |round: &mut Round| {
                let stays =
                    round.members.iter().all(|it| (context.owner_of)(it.slot) == Some(group));
                if !stays {
                    members.append(&mut round.members);
                    self.due.push((group, phase));
                }
                stays
            };
            lane.unsent.retain_mut(&mut retain);
            lane.in_flight.retain_mut(|(_, round)| retain(round));
        }
        members.into_iter().for_each(|member| self.fail(member, context));
    }

    /// Removes the answers to the runs that have ended.
    pub(crate) fn take_answers(&mut self) -> Vec<(Caller, Response)> {
        std::mem::take(&mut self.answers)
    }

    fn begin_phase(&mut self, index: usize, phase: Phase, context: RoundContext<'_>) {
        let run = run_mut(&mut self.runs, index as u32);
        (run.phase, run.awaited, run.deadline) = (phase, run.reads, context.now + context.timeout);
        let records = run.records.clone();
        let (mut offset, mut position, mut first_key) = (0, 0, 0);
        while let Some(RunRead { slot, keys, encoding }) = RunRead::at(&records, offset as usize) {
            let member =
                Member { run: index as u32, offset, position, first_key, keys: keys as u16, slot };
            (offset, position, first_key) =
                (encoding.end as u32, position + 1, first_key + keys as u32);
            self.enqueue(member, phase, context);
        }
    }

    /// Adds a read to the last unsent round of its group.
    fn enqueue(&mut self, member: Member, phase: Phase, context: RoundContext<'_>) {
        let Some(group) = (context.owner_of)(member.slot) else {
            return self.fail(member, context);
        };
        let (run, read) = (run_of(&self.runs, member.run), encoding(&self.runs, member));
        let lane = self.lanes.entry((group, phase)).or_default();
        if injected(InjectedBug::ReadJoinsSentRound) && phase == Phase::Replies {
            let is_same = |other: &Member| encoding(&self.runs, *other) == read;
            let mut rounds = lane.in_flight.iter_mut().map(|(_, round)| &mut round.members);
            if let Some(members) = rounds.find(|members| members.iter().any(is_same)) {
                return members.push(member);
            }
        }
        let keys = usize::from(member.keys);
        let has_room = |round: &&mut Round| {
            round.keys + keys <= WEIGHT_MAX
                && round.answer_bytes.max(round.reads.len()) < ROUND_BYTES_MAX
        };
        let round = match lane.unsent.back_mut().filter(has_room) {
            Some(round) => round,
            None => {
                self.due.push((group, phase));
                lane.unsent.push_back_mut(Round::new(run.deadline))
            }
        };
        round.members.push(member);
        round.reads.extend_from_slice(read);
        round.keys += keys;
        round.deadline = round.deadline.min(run.deadline);
        match phase {
            Phase::Versions => round.answer_bytes += keys * size_of::<Version>(),
            Phase::Replies => {
                round.answer_bytes += keys * (run.key_bytes + KEY_OVERHEAD_BYTES);
                round.traits.add(run.traits);
            }
        }
    }

    fn on_versions(
        &mut self,
        members: &[Member],
        mut versions: &[Version],
        context: RoundContext<'_>,
    ) {
        for &member in members {
            let (own, rest) = versions.split_at(member.keys.into());
            run_mut(&mut self.runs, member.run).versions[member.key_range()].copy_from_slice(own);
            versions = rest;
            if injected(InjectedBug::SecondPhaseEarly) {
                run_mut(&mut self.runs, member.run).phase = Phase::Replies;
                self.enqueue(member, Phase::Replies, context);
            } else {
                self.settle(member, context);
            }
        }
    }

    fn on_replies(
        &mut self,
        members: &[Member],
        mut results: RoundResults<'_>,
        context: RoundContext<'_>,
    ) {
        let mut earlier = BTreeMap::new();
        for &member in members {
            let mut result = results.take(member.keys.into());
            if injected(InjectedBug::ReadJoinsSentRound) {
                result = *earlier.entry(encoding(&self.runs, member).to_vec()).or_insert(result);
            }
            match result {
                Some(result) => {
                    run_mut(&mut self.runs, member.run).accept(member, result, results.log_time);
                    self.settle(member, context);
                }
                None => self.fail(member, context),
            }
        }
    }

    /// Handles a member of a round that has reached the deadline of its oldest member.
    fn on_timeout(&mut self, member: Member, round: RoundId, context: RoundContext<'_>) {
        let run = run_mut(&mut self.runs, member.run);
        if run.deadline > context.now {
            return self.enqueue(member, round.phase, context);
        }
        if !run.unavailable.contains(&round.group) {
            run.unavailable.push(round.group);
        }
        self.fail(member, context);
    }

    /// Leaves a read without a reply.
    fn fail(&mut self, member: Member, context: RoundContext<'_>) {
        let run = run_mut(&mut self.runs, member.run);
        run.first_skipped = run.first_skipped.min(member.position as usize);
        self.settle(member, context);
    }

    /// Records that a read's phase has ended. After the last, starts the next phase or ends the run.
    fn settle(&mut self, member: Member, context: RoundContext<'_>) {
        let (index, run) = (member.run as usize, run_mut(&mut self.runs, member.run));
        run.awaited -= 1;
        if run.awaited > 0 {
            return;
        }
        if run.phase == Phase::Versions {
            if run.first_skipped == run.reads {
                return self.begin_phase(index, Phase::Replies, context);
            }
            run.first_skipped = 0;
        }
        self.answers.extend(self.runs[index].take().map(Run::finish));
        self.vacant.push(index);
    }
}

impl Round {
    fn new(deadline: Instant) -> Self {
        // Room for a few connections saves most of the reallocations.
        let (members, reads) = (Vec::with_capacity(64), Vec::with_capacity(2 << 10));
        Self { members, reads, traits: ReadTraits::default(), keys: 0, answer_bytes: 0, deadline }
    }
}

impl Member {
    /// Returns the positions of the read's keys among those of its run.
    fn key_range(self) -> Range<usize> {
        self.first_key as usize..self.first_key as usize + usize::from(self.keys)
    }
}

impl Run {
    fn new(caller: Caller, run: &ValidatedRun) -> Self {
        let (reads, keys) =
            run.iter().fold((0, 0), |(reads, keys), it| (reads + 1, keys + it.keys));
        let reply_bytes = run.reply_bytes.min(ROUND_BYTES_MAX as u64) as usize;
        Self {
            caller,
            records: run.records.clone(),
            traits: run.traits,
            reads,
            key_bytes: reply_bytes / keys.max(1),
            versions: vec![Version::default(); keys],
            phase: Phase::Versions,
            deadline: Instant::MAX,
            awaited: 0,
            answer: RunAnswer::new(reads, reply_bytes),
            first_skipped: reads,
            first_changed: reads,
            window: 0..u64::MAX,
            unavailable: Vec::new(),
        }
    }

    /// Records a read's result from a group that has reached `log_time`.
    fn accept(&mut self, member: Member, result: RoundResult<'_>, log_time: u64) {
        self.answer.set(member.position as usize, result.reply);
        self.window = self.window.start.max(log_time)..self.window.end.min(result.valid_until);
        if *result.versions != self.versions[member.key_range()]
            && !injected(InjectedBug::ReadGroupByGroup)
        {
            self.first_changed = self.first_changed.min(member.position as usize);
        }
    }

    /// Answers with the replies up to the first read that is skipped, or has a changed key.
    fn finish(self) -> (Caller, Response) {
        let verdict = RunVerdict {
            length: self.first_skipped.min(self.first_changed + 1),
            has_conflict: self.first_changed < self.first_skipped,
            share_a_time: !self.window.is_empty(),
            unavailable: self.unavailable,
        };
        (self.caller, Response::Reply(self.answer.finish(verdict)))
    }
}

fn run_of(runs: &[Option<Run>], index: u32) -> &Run {
    runs[index as usize].as_ref().expect("a run outlives its members")
}

fn run_mut(runs: &mut [Option<Run>], index: u32) -> &mut Run {
    runs[index as usize].as_mut().expect("a run outlives its members")
}

/// Returns a member's encoded read.
fn encoding(runs: &[Option<Run>], member: Member) -> &[u8] {
    let records = &run_of(runs, member.run).records[..];
    &records[RunRead::at(records, member.offset as usize).expect("a member has a record").encoding]
}

#[cfg(test)]
mod tests;
