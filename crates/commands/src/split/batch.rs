//! The parts of a batch of split requests, and its commit.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, CollectBTree, GroupId, LogTime};
use kontiki_values::Reply;

use super::SplitRequest;
use crate::budget::reply_weight;
use crate::command::run::REPLY_BYTES_MAX;
use crate::command::txn::encoding::encode_field;
use crate::command::txn::locks::{KeyHash, LockSet};
use crate::command::txn::protocol::{Part, Reads};
use crate::command::txn::vote::Vote;
use crate::command::{Parsed, Write};
use crate::{Plan, PlannedPart, Run, ScriptEffects};

/// The coordinator's state for a batch whose replies come from its groups.
#[derive(Debug)]
pub struct SplitBatch {
    own: GroupId,
    now: LogTime,
    /// Whether all commands are blind writes, whose replies are known in advance.
    is_blind: bool,
    /// The coordinator's encoded part, unless it needs no dry run.
    own_part: Option<Bytes>,
    votes: BTreeMap<GroupId, Vote>,
}

/// A group's commands and keys.
#[derive(Default)]
struct Share {
    /// The commands of each request, as a transaction of its client.
    writes: Vec<(ClientId, Write)>,
    /// The position of the request that the last of them belongs to.
    last_request: Option<usize>,
    hashes: Vec<KeyHash>,
}

impl SplitBatch {
    /// Plans the parts of at least one request, to be executed at `now`. The coordinator's payload
    /// stays empty until [`SplitBatch::finish`].
    pub fn new(requests: &[&SplitRequest], own: GroupId, now: LogTime) -> (Self, Plan) {
        let (mut shares, mut is_blind) = (BTreeMap::<GroupId, Share>::new(), true);
        for (position, request) in requests.iter().enumerate() {
            for (group, piece) in request.pieces() {
                is_blind &= matches!(piece, Parsed::Write(Write::Data(write)) if write.is_blind());
                shares.entry(*group).or_default().push(position, request.header.client, piece);
            }
            for (group, hash) in request.keys() {
                shares.entry(*group).or_default().hashes.push(*hash);
            }
        }
        let own_share = shares.remove(&own).unwrap_or_default();
        let is_encoded = !is_blind && !own_share.writes.is_empty();
        let mut own_plan = own_share.plan(now, is_encoded);
        own_plan.slot = requests[0].header.slot;
        let own_part = is_encoded.then(|| std::mem::take(&mut own_plan.payload));
        let participants = shares.into_iter().map(|(group, share)| (group, share.plan(now, true)));
        let plan = Plan {
            timestamp: now,
            own: own_plan,
            keyspace: None,
            participants: participants.collect_btree(),
            needs_memory: false,
            has_read_time: false,
        };
        (Self { own, now, is_blind, own_part, votes: BTreeMap::new() }, plan)
    }

    /// Returns whether the participants must vote with their replies.
    pub fn needs_replies(&self) -> bool {
        !self.is_blind
    }

    /// Takes the coordinator's encoded part, if it needs a dry run.
    pub fn take_own_part(&mut self) -> Option<Bytes> {
        self.own_part.take()
    }

    /// Records a group's vote.
    pub fn add_vote(&mut self, group: GroupId, vote: Vote) {
        self.votes.insert(group, vote);
    }

    /// Merges the votes into the coordinator's payload. Returns `None` if the requests must be
    /// speculated instead.
    pub fn finish(mut self, requests: &[&SplitRequest], plan: &mut Plan) -> Option<()> {
        let valid_until = self.votes.values().filter_map(|vote| vote.valid_until).min();
        plan.timestamp = self.votes.values().map(|vote| vote.log_time).fold(self.now, Ord::max);
        // Otherwise a client may have seen another key with that expiry gone, before the batch.
        if valid_until.is_some_and(|expiry| expiry <= plan.timestamp)
            && !injected(InjectedBug::VoteOutlivesExpiry)
        {
            return None;
        }
        plan.own.valid_until = valid_until.filter(|_| !plan.own.locks.is_empty());
        let own_vote = self.votes.get_mut(&self.own);
        let keys = own_vote.map(|vote| std::mem::take(&mut vote.reads)).unwrap_or_default();
        let votes = self.votes.into_iter().map(|(group, vote)| (group, vote.replies.into_iter()));
        let mut replies: BTreeMap<_, _> = votes.collect_btree();
        let mut runs = Vec::with_capacity(requests.len());
        for request in requests {
            let (mut merged, mut has_effect) = (Vec::with_capacity(request.pieces().len()), false);
            for (group, _) in request.pieces() {
                let (reply, has_modified) = match self.is_blind {
                    true => (Reply::Ok, true),
                    false => replies.get_mut(group)?.next()?,
                };
                has_effect |= has_modified;
                merged.push(reply);
            }
            let reply = request.merge(&mut merged.into_iter());
            let reply = reply.filter(|reply| reply_weight(reply) <= REPLY_BYTES_MAX as u64)?;
            let commands = own_commands(request, self.own, has_effect);
            runs.push(Run { commands, reply, ..request.header.clone() });
        }
        let (now, versions, scripts) = (self.now, Vec::new(), Vec::new());
        let effects = ScriptEffects { now, directly_after: None, keys, versions, scripts, runs };
        plan.own.payload = encode_field(&effects);
        Some(())
    }
}

/// Returns the commands that the commit replays for a request, in the form that
/// [`Run::has_effects`] expects.
fn own_commands(request: &SplitRequest, own: GroupId, has_effect: bool) -> Vec<Write> {
    let is_read = |command: &Parsed| matches!(command, Parsed::Read(_));
    // Reads are always replayed, because they count for eviction and in the statistics.
    let pieces = request.pieces().iter().filter(|(group, _)| *group == own).map(|(_, it)| it);
    let commands: Vec<Parsed> = pieces.filter(|it| has_effect || is_read(it)).cloned().collect();
    let marker = (has_effect && commands.iter().all(is_read)).then(Vec::new);
    let transactions = (!commands.is_empty()).then_some(commands).into_iter().chain(marker);
    transactions.map(|commands| Write::Exec { watched: Vec::new(), commands }).collect()
}

impl Share {
    fn push(&mut self, request: usize, client: ClientId, piece: &Parsed) {
        if self.last_request.replace(request) != Some(request) {
            self.writes.push((client, Write::Exec { watched: Vec::new(), commands: Vec::new() }));
        }
        if let Some((_, Write::Exec { commands, .. })) = self.writes.last_mut() {
            commands.push(piece.clone());
        }
    }

    fn plan(self, now: LogTime, is_encoded: bool) -> PlannedPart {
        let Self { writes, hashes, .. } = self;
        let slot = hashes.first().map(|hash| hash.slot()).unwrap_or_default();
        let frees = writes.iter().all(|(_, write)| write.only_frees(now));
        let part = Part { now, valid_until: None, reads: Reads::default(), writes };
        let payload = if is_encoded { encode_field(&part) } else { Bytes::new() };
        PlannedPart { locks: LockSet::of_hashes(hashes), slot, frees, valid_until: None, payload }
    }
}
