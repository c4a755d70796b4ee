//! The start and the end of groups: bootstraps those that have joined a sharded store, and deletes
//! the replicas of those that have left it.
//!
//! **Bootstrap.** A newly joined group starts as a single replica on the first node of its desired
//! placement. That node records a claim in its directory, and then registers it with the
//! controller. The controller accepts only the first claim ([`Op::Observe`] at the log id after
//! which all such groups start). No other node can thus bootstrap the group (rule "who may vote").
//! The replica id encodes the group's generation. When an operator enables sharding, the first
//! group's log chooses among the claims for the controller in the same way.
//!
//! **Removal.** If a linearizable read shows that the controller no longer has a group, the local
//! replica is tombstoned and deleted. The group can never return; only a new generation can reuse
//! its id.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_apply::notes::INITIAL_REPLICA;
use kontiki_replica::ownership::{self, BEGINS_AFTER, CONTROLLER, InitialOwnership};
use kontiki_replica::placement::{first_replica, generation_of};
use kontiki_routing::{FIRST_GROUP, RequestBody, Response, Target};
use kontiki_shard::{Call, CallReply, Configuration, GroupRef, Observed, Op, Query};
use kontiki_types::{GroupId, Instant, Member, ReplicaId, Slot};
use kontiki_values::Reply;
use tracing::info;

use crate::context::{Context, Requester};
use crate::stage_request::StageRequest;

/// The initial retry interval while work remains. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The debounce delay after a change of the routing table.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// The interval between passes when nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The claim for the controller, which has only one generation.
const CONTROLLER_CLAIM: GroupRef = GroupRef { id: CONTROLLER, joined: 0 };

pub(crate) struct GroupLifecycle {
    /// The durable claims: the generation of each group.
    claims: BTreeMap<GroupId, u64>,
    wants_sharding: bool,
    /// The requests of the current pass by ticket, and the number of claims being stored.
    requests: BTreeMap<u64, LifecycleStep>,
    storing: usize,
    pass_at: Instant,
    backoff: Duration,
}

enum LifecycleStep {
    /// The registration of a claim.
    Register(GroupRef),
    /// The read that shows whether the claim has won.
    Confirm(GroupRef),
    /// The read that shows which groups have departed.
    FindDeparted,
}

impl GroupLifecycle {
    pub(crate) fn new(claims: BTreeMap<GroupId, u64>) -> Self {
        let (wants_sharding, requests, storing, pass_at) = Default::default();
        Self { claims, wants_sharding, requests, storing, pass_at, backoff: RETRY_MIN }
    }

    /// Schedules a pass, because the groups may have changed.
    pub(crate) fn wake(&mut self, now: Instant) {
        (self.pass_at, self.backoff) = (self.pass_at.min(now + DEBOUNCE), RETRY_MIN);
    }

    pub(crate) fn enable_sharding(&mut self, now: Instant) {
        self.wants_sharding = true;
        self.wake(now);
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        if !self.is_busy() && self.pass_at <= context.now {
            self.start_pass(context);
            let wait = if self.is_busy() { self.backoff } else { IDLE_INTERVAL };
            (self.pass_at, self.backoff) = (context.now + wait, (2 * self.backoff).min(RETRY_MAX));
        }
        if self.is_busy() { Instant::MAX } else { self.pass_at }
    }

    fn is_busy(&self) -> bool {
        self.storing > 0 || !self.requests.is_empty()
    }

    fn start_pass(&mut self, context: &mut Context) {
        let Some(configuration) = context.routing.configuration.clone() else {
            return self.claim(context, CONTROLLER_CLAIM, self.wants_sharding);
        };
        for (id, entry) in configuration.groups().filter(|(_, entry)| entry.joined > 0) {
            let is_first = entry.nodes.first() == Some(&context.id());
            self.claim(context, GroupRef { id, joined: entry.joined }, is_first);
        }
        // The cached configuration may predate a group, so confirm with a linearizable read.
        if !departed(context, &configuration).is_empty() {
            self.read_controller(context, LifecycleStep::FindDeparted);
        }
    }

    /// Pursues an earlier claim for a group, or makes one if `is_candidate`.
    fn claim(&mut self, context: &mut Context, group: GroupRef, is_candidate: bool) {
        if context.has_replica(group.id) || context.core.has_tombstone(group.id, replica_id(group))
        {
            return;
        }
        if self.claims.get(&group.id) == Some(&group.joined) {
            self.register(context, group);
        } else if is_candidate {
            self.storing += 1;
            context.submit(StageRequest::Claim { group: group.id, generation: group.joined });
        }
    }

    pub(crate) fn on_claimed(&mut self, context: &mut Context, group: GroupRef, is_durable: bool) {
        self.storing = self.storing.saturating_sub(1);
        if is_durable {
            self.claims.insert(group.id, group.joined);
            self.register(context, group);
        }
    }

    fn register(&mut self, context: &mut Context, group: GroupRef) {
        let me = context.id();
        let (to, call) = if group == CONTROLLER_CLAIM {
            let group = GroupRef { id: FIRST_GROUP, joined: 0 };
            (FIRST_GROUP, Call::Share { group, controller: me })
        } else {
            let op = Op::Observe { group, at: BEGINS_AFTER, nodes: vec![me] };
            (CONTROLLER, Call::Decide { op })
        };
        let body = context.write_once(&ownership::encode_command(&call), Slot::default());
        self.request(context, LifecycleStep::Register(group), to, body);
    }

    fn read_controller(&mut self, context: &mut Context, step: LifecycleStep) {
        let body = RequestBody::Read(ownership::encode_query(&Query::Overview));
        self.request(context, step, CONTROLLER, body);
    }

    fn request(
        &mut self,
        context: &mut Context,
        step: LifecycleStep,
        to: GroupId,
        body: RequestBody,
    ) {
        let ticket = context.next_number();
        self.requests.insert(ticket, step);
        context.request((Requester::Lifecycle, ticket), Target::Group(to), body);
    }

    /// Continues a pass. After a failure, the next pass starts over.
    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: Response) {
        let (Some(step), Response::Reply(reply)) = (self.requests.remove(&ticket), answer) else {
            return;
        };
        match step {
            LifecycleStep::Register(CONTROLLER_CLAIM) => self.on_share_reply(context, &reply),
            LifecycleStep::Register(group) => {
                self.read_controller(context, LifecycleStep::Confirm(group));
            }
            LifecycleStep::Confirm(group) => {
                let Some((configuration, observed)) = overview(&reply) else { return };
                let claim = Observed { at: BEGINS_AFTER, nodes: vec![context.id()] };
                if observed.get(&group.id) == Some(&claim)
                    && configuration.group_ref(group.id) == Some(group)
                {
                    bootstrap(context, group, InitialOwnership::Joined(group));
                }
            }
            LifecycleStep::FindDeparted => {
                let Some((configuration, _)) = overview(&reply) else { return };
                for (group, member) in departed(context, &configuration) {
                    info!(%group, %member, "removing the replica of a departed group");
                    context.core.remove(group, member);
                }
            }
        }
    }

    /// Bootstraps the controller, if the first group's log designates this node.
    fn on_share_reply(&mut self, context: &mut Context, reply: &Reply) {
        match ownership::decode_command_reply(reply) {
            Ok(CallReply::Shares { controller: Some(node), .. }) if node == context.id() => {
                // The designated node need not have a replica of the group.
                let placement = context.routing.groups.get(&FIRST_GROUP);
                if let Some(nodes) =
                    placement.map(|it| it.nodes.clone()).filter(|it| !it.is_empty())
                {
                    let state = InitialOwnership::AdoptingController { group: FIRST_GROUP, nodes };
                    bootstrap(context, CONTROLLER_CLAIM, state);
                }
            }
            Ok(_) => self.pass_at = context.now + IDLE_INTERVAL,
            Err(_) => {}
        }
    }
}

fn replica_id(group: GroupRef) -> ReplicaId {
    if group == CONTROLLER_CLAIM { INITIAL_REPLICA } else { first_replica(group.joined) }
}

fn bootstrap(context: &mut Context, group: GroupRef, state: InitialOwnership) {
    let member = Member::new(context.id(), context.core.me().incarnation, replica_id(group));
    info!(group = %group.id, %member, "bootstrapping group");
    context.bootstrap(group.id, member, state);
}

fn overview(reply: &Reply) -> Option<(Configuration, BTreeMap<GroupId, Observed>)> {
    match ownership::decode_query_reply(reply).ok()? {
        kontiki_shard::Answer::Overview { configuration, observed, .. } => {
            Some((configuration, observed))
        }
        _ => None,
    }
}

/// Returns the local replicas whose generation of their group is not in `configuration`.
fn departed(context: &Context, configuration: &Configuration) -> Vec<(GroupId, Member)> {
    let local = context.core.statuses().into_iter().map(|status| (status.group, status.raft.me));
    let has_departed = |(group, member): &(GroupId, Member)| {
        let joined = configuration.group(*group).map(|entry| entry.joined);
        *group != CONTROLLER && joined != Some(generation_of(member.replica))
    };
    local.filter(has_departed).collect()
}
