//! Requests forwarded to other nodes.
//!
//! A request is forwarded, with its request id, to the group's leader if known, or else to each of
//! the group's nodes in turn. It is resent if no answer arrives in time, or if another node
//! announces that it leads the group. The receiver serves it like a local request, except that it
//! returns a request that had no effect, so only the gateway chooses the group. A receiver that
//! loses its replica forwards the writes that may be in a log. Each forwarded request has a number
//! that is scoped to the gateway's boot, so late answers from before a restart are ignored.
//!
//! # Large replies
//! A request whose reply a replica has [deferred](super::reply_window) waits here for its grant. It is
//! waiting for other clients, not for a majority, so a client's request does not time out meanwhile.
//! If a granted request fails, those that wait for the same replica start over, with their timeouts.
//!
//! # Disk-bound reads
//! Any replica can serve a read, but then all nodes cache the same rows. When the data far exceeds
//! the caches, nodes that lead groups instead forward each read to the group's leader, which
//! multiplies the effective cache size. (With three nodes, 64 clients and page caches that hold
//! about a third of the rows, this gave 30% more reads per second.) A node that leads nothing reads
//! locally, or the leaders of a few groups would bear the whole load. Any node also reads locally
//! for a while after a large reply, which costs more to transfer than it saves.
//!
//! # Order of reads
//! A connection takes the order in which the answers to its pipelined reads arrive for the order in
//! which they were executed. That holds only for answers from one replica that arrive in order. A
//! forwarded read is therefore repeated if its connection has received a later answer since it was
//! sent, or one from another replica. Otherwise its answer is delivered, and the reads that are pending
//! at the local replica start over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_commands::command::Read;
use kontiki_routing::{RequestBody, Target};
use kontiki_shard::Configuration;
use kontiki_types::{GroupId, Instant, NodeId};

use super::reply_window::{ReplyLimits, delivery_timeout, is_covered, size_class};
use crate::cluster::{GossipState, Nodes};
use crate::group::{
    BYTES_PER_RETRY_EXTENSION, GroupConfig, QUEUED_MAX, retry_weight, staging_time,
};
use crate::peer::{BootId, Forwarded, ForwardedId, ForwardedRequest, Frames};
use crate::routed_request::{ReturnReason, Returned, Routed, remove_matching};

/// How long a node serves reads locally after a large reply.
const LOCAL_READS_DURATION: Duration = Duration::from_secs(1);

/// The connection of all native calls, which are independent of each other.
const NATIVE_CONNECTION: u64 = 0;

/// What the gateway knows of a request's reply, with its size.
#[derive(Clone, Copy, Debug)]
enum ReplyState {
    Unknown,
    Deferred(usize),
    Granted(usize),
}

/// A request that was forwarded to another node.
#[derive(Debug)]
pub(crate) struct InFlight {
    routed: Routed,
    group: GroupId,
    /// The node that it was last sent to.
    sent_to: Option<NodeId>,
    /// When it was first sent.
    since: Instant,
    /// Number of nodes tried.
    tries: usize,
    retry_at: Instant,
    /// The time after which the deadline is no longer extended, once the leader has queued the write.
    queued_until: Option<Instant>,
    reply: ReplyState,
}

impl InFlight {
    /// Returns the window that a grant of `bytes` uses. Writes and the node's own requests have separate
    /// ones, since their completion records and locks do not last.
    fn window(&self, bytes: usize) -> (Option<NodeId>, u32, bool) {
        (self.sent_to, size_class(bytes), self.is_read() && !self.routed.caller.is_in_event_loop())
    }

    /// Restarts a client's timeout at `from`. The node's own requests keep their deadlines.
    fn restart_timeout(&mut self, from: Instant, config: &GroupConfig) {
        if !self.routed.caller.is_in_event_loop() {
            let timeout = config.request_timeout + staging_time(&self.routed.request);
            self.routed.deadline = self.routed.deadline.max(from + timeout);
        }
    }

    /// Sends the request to its node, with its grant if it has one.
    fn transmit(&mut self, id: ForwardedId, now: Instant, frames: &mut Frames) {
        let Some(to) = self.sent_to else { return };
        let mut body = match &self.routed.request {
            RequestBody::Read(read) => encode_read(read),
            RequestBody::Write(write) => {
                self.routed.attempts += 1;
                ForwardedRequest::Write(write.proposal.clone())
            }
        };
        if let ReplyState::Granted(bytes) = self.reply {
            body = ForwardedRequest::Granted(bytes, Box::new(body));
        }
        let wait_ms = self.routed.deadline.since(now).as_millis();
        let wait_ms = u32::try_from(wait_ms).unwrap_or(u32::MAX);
        let message = Forwarded { forwarded_id: id, group: self.group, wait_ms, what: body };
        match &self.routed.request {
            RequestBody::Read(_) => frames.to(to).request(&message),
            RequestBody::Write(write) => {
                let write = ((write.client, write.seq), &write.proposal[..]);
                frames.forward_write(to, write, now, |frame| frame.request(&message));
            }
        }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn tries(&self) -> usize {
        self.tries
    }

    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.routed.request, RequestBody::Read(_))
    }

    /// Returns whether no node other than `node` can have put the request into a log.
    pub(crate) fn was_sent_only_to(&self, node: NodeId) -> bool {
        self.routed.attempts <= 1 && self.sent_to == Some(node)
    }

    pub(crate) fn routed(&self) -> &Routed {
        &self.routed
    }

    pub(crate) fn into_routed(self) -> Routed {
        self.routed
    }

    pub(crate) fn into_returned(self, reason: ReturnReason) -> Returned {
        Returned { group: self.group, routed: self.routed, reason }
    }
}

/// The forwarded requests, by request number, and the policy for disk-bound reads.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    requests: BTreeMap<u64, InFlight>,
    /// Whether reads are disk-bound.
    reads_are_slow: bool,
    /// End of the period in which reads are not forwarded to leaders for cache locality.
    local_reads_until: Instant,
    /// When each node last answered a reader's [ordered](crate::routed_request::is_ordered) read, and
    /// the number of that answer. Answers older than all requests are dropped.
    answered_at: BTreeMap<(Reader, NodeId), (Instant, u64)>,
    /// Whether some replies may be deferred.
    has_deferred: bool,
}

/// A connection, and a group that it reads.
type Reader = (u64, GroupId);

impl Forwarder {
    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(crate) fn get(&self, number: u64) -> Option<&InFlight> {
        self.requests.get(&number)
    }

    /// Adds a request that has not been sent yet.
    pub(crate) fn insert(&mut self, number: u64, group: GroupId, routed: Routed, now: Instant) {
        let (since, retry_at) = (now, now);
        let request = InFlight {
            routed,
            group,
            sent_to: None,
            since,
            tries: 0,
            retry_at,
            queued_until: None,
            reply: ReplyState::Unknown,
        };
        self.requests.insert(number, request);
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<InFlight> {
        self.requests.remove(&number)
    }

    /// Restarts the timeout of a write that its leader has queued.
    pub(crate) fn on_queued(&mut self, number: u64, now: Instant, config: &GroupConfig) {
        if let Some(InFlight { routed, queued_until, .. }) = self.requests.get_mut(&number) {
            let limit = *queued_until.get_or_insert(now + QUEUED_MAX);
            routed.deadline = routed.deadline.max(now.min(limit) + config.request_timeout);
        }
    }

    /// Sends the request with this `id` to a node. Without a node, only schedules another try.
    pub(crate) fn send(
        &mut self,
        id: ForwardedId,
        to: Option<NodeId>,
        now: Instant,
        config: &GroupConfig,
        frames: &mut Frames,
    ) {
        let Some(request) = self.requests.get_mut(&id.number) else { return };
        request.tries += 1;
        request.retry_at = now + to.map_or(config.retry_interval, |_| config.retry_after);
        let replica = (request.group, std::mem::replace(&mut request.sent_to, to));
        let before = std::mem::replace(&mut request.reply, ReplyState::Unknown);
        request.transmit(id, now, frames);
        // The replica may have lost its majority, and each waiting request would find that out in turn.
        if let ReplyState::Granted(_) = before {
            for other in self.requests.values_mut().filter(|it| (it.group, it.sent_to) == replica) {
                if let ReplyState::Deferred(_) = other.reply {
                    other.retry_at = now;
                }
            }
        }
    }

    /// Queues a request whose reply of `bytes` a node has deferred.
    pub(crate) fn on_deferred(
        &mut self,
        number: u64,
        from: NodeId,
        bytes: usize,
        now: Instant,
        config: &GroupConfig,
    ) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        match request.reply {
            // These answer an earlier attempt.
            ReplyState::Deferred(_) => return,
            ReplyState::Granted(granted) if is_covered(bytes, granted) => return,
            ReplyState::Unknown | ReplyState::Granted(_) => {}
        }
        (request.reply, request.sent_to) = (ReplyState::Deferred(bytes), Some(from));
        request.retry_at = Instant::MAX;
        request.restart_timeout(now, config);
        self.has_deferred = true;
    }

    /// Allows a reply the time to arrive, behind `bytes` of fragments.
    pub(crate) fn on_in_transit(
        &mut self,
        number: u64,
        from: NodeId,
        bytes: usize,
        now: Instant,
        config: &GroupConfig,
    ) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        if let ReplyState::Unknown = request.reply {
            request.sent_to = Some(from);
        }
        let due = now + delivery_timeout(bytes, config);
        request.retry_at = request.retry_at.max(due);
        request.restart_timeout(due, config);
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.has_deferred
    }

    /// Repeats the deferred requests whose windows have room, oldest first.
    pub(crate) fn grant(
        &mut self,
        boot_id: BootId,
        limits: ReplyLimits,
        now: Instant,
        config: &GroupConfig,
        frames: &mut Frames,
    ) {
        if !std::mem::take(&mut self.has_deferred) {
            return;
        }
        // Recounting is linear, but no way in which a request ends can leak its grant.
        let mut windows: BTreeMap<_, usize> = BTreeMap::new();
        for request in self.requests.values() {
            if let ReplyState::Granted(bytes) = request.reply {
                *windows.entry(request.window(bytes)).or_default() += bytes;
            }
        }
        for (&number, request) in &mut self.requests {
            let ReplyState::Deferred(bytes) = request.reply else { continue };
            let used = windows.entry(request.window(bytes)).or_default();
            let fits = limits.fits(*used, bytes);
            // One that does not fit counts too, so that no later one overtakes it.
            *used = used.saturating_add(bytes);
            if !fits {
                self.has_deferred = true;
                continue;
            }
            request.reply = ReplyState::Granted(bytes);
            request.retry_at = now + delivery_timeout(bytes.max(limits.window_bytes), config);
            request.restart_timeout(request.retry_at, config);
            request.transmit(ForwardedId { boot_id, number }, now, frames);
        }
    }

    /// Moves a request of which no node holds a copy to a new number, so that late answers to its
    /// earlier attempts are ignored.
    pub(crate) fn renumber(&mut self, old: u64, new: u64) {
        if let Some(mut request) = self.requests.remove(&old) {
            request.routed.attempts = 0;
            self.requests.insert(new, request);
        }
    }

    /// Records a rejection. Returns whether to try the next node immediately: after each full round
    /// of the peers, the request backs off until `retry_at`.
    pub(crate) fn on_rejected(
        &mut self,
        number: u64,
        peer_count: usize,
        retry_at: Instant,
    ) -> bool {
        let Some(request) = self.requests.get_mut(&number) else { return false };
        request.retry_at = retry_at;
        !request.tries.is_multiple_of(peer_count.max(1)) && request.sent_to.is_some()
    }

    /// Returns the requests that have gone unanswered for too long, or await a large reply from a node
    /// that is down.
    pub(crate) fn overdue(&self, nodes: &Nodes, now: Instant, retry_after: Duration) -> Vec<u64> {
        // Large writes take longer, and resending them would only add to their node's load.
        let mut pending: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
        for request in self.requests.values() {
            if let RequestBody::Write(write) = &request.routed.request {
                *pending.entry(request.sent_to).or_default() += retry_weight(&write.proposal);
            }
        }
        self.select(|request| {
            if request.retry_at > now + retry_after {
                return request.sent_to.is_some_and(|node| !nodes.is_alive(node, now));
            }
            let bytes = pending.get(&request.sent_to).copied().unwrap_or(0);
            let factor = u32::try_from(bytes / BYTES_PER_RETRY_EXTENSION).unwrap_or(u32::MAX);
            request.retry_at + retry_after.saturating_mul(factor) <= now
        })
    }

    /// Makes the requests for the affected groups start over with the leader, unless `leader` has
    /// them already. Returns them.
    pub(crate) fn restart_tries(
        &mut self,
        leader: NodeId,
        is_affected: impl Fn(GroupId) -> bool,
    ) -> Vec<u64> {
        let mut restarted = Vec::new();
        for (&number, request) in &mut self.requests {
            if request.sent_to != Some(leader) && is_affected(request.group) {
                request.tries = 0;
                restarted.push(number);
            }
        }
        restarted
    }

    /// Removes the reads for `groups`.
    pub(crate) fn take_reads(&mut self, groups: &BTreeSet<GroupId>) -> Vec<InFlight> {
        self.take(|request| request.is_read() && groups.contains(&request.group))
    }

    /// Removes the requests whose slot has another owner in `configuration`.
    pub(crate) fn take_moved(&mut self, configuration: &Configuration) -> Vec<InFlight> {
        self.take(|request| match request.routed.to {
            Target::Slot(slot) => configuration.owner(slot) != Some(request.group),
            Target::Group(_) | Target::Replica(_) => false,
        })
    }

    /// Removes the requests that have timed out, and the answers that no request can have as a rival.
    pub(crate) fn take_expired(&mut self, now: Instant, config: &GroupConfig) -> Vec<InFlight> {
        let mut oldest = Instant::MAX;
        for request in self.requests.values_mut() {
            oldest = oldest.min(request.since);
            if let ReplyState::Deferred(_) = request.reply {
                request.restart_timeout(now, config);
            }
        }
        self.answered_at.retain(|_, (at, _)| *at >= oldest);
        self.take(|request| request.routed.deadline <= now)
    }

    /// Returns when a reader last got an answer that may be newer than the answer `number` of `node`.
    pub(crate) fn last_rival_answer(
        &self,
        reader: Reader,
        (node, number): (NodeId, u64),
    ) -> Option<Instant> {
        let answers = self.answered_at.range((reader, NodeId(0))..=(reader, NodeId(u64::MAX)));
        let rivals = answers.filter(|((_, other), (_, last))| *other != node || *last > number);
        rivals.map(|(_, (at, _))| *at).max()
    }

    pub(crate) fn record_answer(
        &mut self,
        reader: Reader,
        (node, number): (NodeId, u64),
        now: Instant,
    ) {
        if reader.0 != NATIVE_CONNECTION {
            self.answered_at.insert((reader, node), (now, number));
        }
    }

    pub(crate) fn reads_are_slow(&self) -> bool {
        self.reads_are_slow
    }

    pub(crate) fn set_reads_slow(&mut self, slow: bool) {
        self.reads_are_slow = slow;
    }

    /// Returns whether reads should go to leaders for cache locality.
    pub(crate) fn prefers_leader_cache(&self, now: Instant) -> bool {
        self.reads_are_slow && now >= self.local_reads_until
    }

    /// Keeps reads local for a while after a large reply.
    pub(crate) fn on_large_reply(&mut self, now: Instant) {
        self.local_reads_until = now + LOCAL_READS_DURATION;
    }

    fn select(&self, predicate: impl Fn(&InFlight) -> bool) -> Vec<u64> {
        let selected = self.requests.iter().filter(|(_, request)| predicate(request));
        selected.map(|(&number, _)| number).collect()
    }

    fn take(&mut self, predicate: impl FnMut(&InFlight) -> bool) -> Vec<InFlight> {
        remove_matching(&mut self.requests, predicate)
            .into_iter()
            .map(|(_, request)| request)
            .collect()
    }
}

pub(crate) fn encode_read(read: &Read) -> ForwardedRequest {
    let mut bytes = Vec::with_capacity(64);
    read.encode(&mut bytes);
    ForwardedRequest::Read(bytes.into())
}

/// Returns the node to try for a group after `tries` attempts: first its leader, then the other
/// nodes that may have a replica. Live nodes are preferred.
pub(crate) fn next_node(
    group: GroupId,
    tries: usize,
    nodes: &Nodes,
    gossip: &GossipState,
    now: Instant,
) -> Option<NodeId> {
    let gossiped = gossip.remote_leader(group);
    let is_alive = |node: &NodeId| nodes.is_alive(*node, now);
    if let Some((leader, _)) = gossiped
        && tries == 0
        && leader != nodes.id()
        && is_alive(&leader)
    {
        return Some(leader);
    }
    let voters = gossiped
        .into_iter()
        .flat_map(|(leader, voters)| std::iter::once(leader).chain(voters.iter().copied()));
    let placement = gossip.configuration().and_then(|known| known.group(group));
    let placed = placement.into_iter().flat_map(|group| group.nodes.iter().copied());
    let mut candidates: Vec<NodeId> = Vec::new();
    for node in voters.chain(placed) {
        if node != nodes.id() && !candidates.contains(&node) {
            candidates.push(node);
        }
    }
    if candidates.is_empty() {
        candidates.extend(nodes.peer_ids());
    }
    if candidates.iter().any(is_alive) {
        candidates.retain(is_alive);
    }
    candidates.get(tries % candidates.len().max(1)).copied()
}
