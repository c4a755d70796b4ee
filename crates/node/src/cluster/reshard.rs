//! Operator requests on groups, slots and placement, which any node can submit to the controller.
//!
//! Each call has a request id, like a client write, so it takes effect exactly once across leader
//! changes. Plans (which nodes, which slots) are computed from a single controller state, and the
//! controller rejects a plan that was computed from a stale one.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_driver::to_net_failure;
use kontiki_net::proto::reshape_request::Change;
use kontiki_net::{Failure, FailureCode, Outcome, proto};
use kontiki_routing::{
    Caller, RequestBody, Response as CoreAnswer, RoutingTable, SessionWrite, Target,
};
use kontiki_values::Reply as KvReply;

use kontiki_replica::ownership::{self, CONTROLLER, OwnershipError};
use kontiki_shard::balance::{self, BatchLimits, Loads, Placements};
use kontiki_shard::{
    AfterAbort, Answer, Call, CallReply, CancelReason, Configuration, GroupRef, Move, Observed, Op,
    Phase, Query, Refusal, Reply, SlotSet,
};
use kontiki_types::{CollectBTree, Epoch, GroupId, NodeId, Seq, Slot};
use tokio::sync::oneshot;
use tonic::Status;

use crate::cluster::decommission::{decommission, planner, recommission};
use crate::input::{Input, LoopInput};
use crate::shared::{ControlPlane, LocalNode};

/// The timeout for a group to reach a placement that an operator has set, and the polling interval.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(600);
const PLACEMENT_POLL: Duration = Duration::from_millis(100);

/// The timeout for bootstrapping the controller, and the polling interval.
const SHARDING_TIMEOUT: Duration = Duration::from_secs(20);
const SHARDING_POLL: Duration = Duration::from_millis(20);

/// The timeout for a specified node to become reachable, and the polling interval.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
const ALIVE_POLL: Duration = Duration::from_millis(20);

/// The maximum number of planning attempts when the epoch changes concurrently.
const PLAN_ATTEMPTS_MAX: usize = 8;

/// The most heavy slots that one `rebalance` swaps.
const SWAPS_MAX: usize = 128;

/// A consistent snapshot of the controller's state.
pub(crate) struct Overview {
    pub(crate) configuration: Configuration,
    pub(crate) migrations: Vec<Move>,
    pub(crate) observed: BTreeMap<GroupId, Observed>,
}

fn conflict(reason: impl Into<String>) -> Status {
    Failure::not_applied(FailureCode::Conflict, reason.into()).into()
}

fn invalid(reason: impl Into<String>) -> Status {
    Failure::not_applied(FailureCode::Invalid, reason.into()).into()
}

fn unexpected() -> Status {
    Failure::unknown(FailureCode::Internal, "unexpected response from a group").into()
}

fn not_sharded() -> Status {
    conflict(
        "the store is not sharded: a single group owns all keys\n\
         hint: use `kontiki cluster add-replica --node N` and `remove-replica` to change its \
         members, or `enable-sharding` to allow more groups. With `groups = \"auto\"`, the store \
         shards by itself once it has more nodes than replicas",
    )
}

async fn request(node: &LocalNode, to: GroupId, body: RequestBody) -> Result<KvReply, Status> {
    let (sender, receiver) = oneshot::channel();
    let caller = Caller { connection: 0, ticket: node.registry.register_call(sender) };
    node.events.send(Input::Ask { to: Target::Group(to), caller, body });
    match receiver.await {
        Ok(CoreAnswer::Reply(reply)) => Ok(reply),
        Ok(CoreAnswer::Failed(failure)) => Err(to_net_failure(failure).into()),
        Err(_) => {
            let message = "the node is shutting down";
            Err(Failure::unknown(FailureCode::ShuttingDown, message).into())
        }
    }
}

fn ownership_error_status(error: &OwnershipError) -> Status {
    match error {
        OwnershipError::Refused(line) => conflict(line.clone()),
        OwnershipError::Unreadable(_) => {
            Failure::unknown(FailureCode::Internal, error.to_string()).into()
        }
    }
}

async fn query_controller(node: &LocalNode, query: &Query) -> Result<Answer, Status> {
    let reply =
        request(node, CONTROLLER, RequestBody::Read(ownership::encode_query(query))).await?;
    ownership::decode_query_reply(&reply).map_err(|error| ownership_error_status(&error))
}

/// Submits an operation to the controller.
async fn submit_op(node: &LocalNode, op: Op) -> Result<Reply, Status> {
    match submit_call(node, CONTROLLER, &Call::Decide { op }).await? {
        CallReply::Decided { reply, .. } => Ok(reply),
        _ => Err(unexpected()),
    }
}

/// Submits a slot ownership command to a group, as an exactly-once write.
async fn submit_call(node: &LocalNode, to: GroupId, call: &Call) -> Result<CallReply, Status> {
    let write = ownership::encode_command(call);
    // Use a one-shot session.
    let (client, seq) = (node.client_id(node.registry.next_id()), Seq(1));
    let write = SessionWrite::new(&write, client, seq, seq, Slot::default(), node.log_time());
    let reply = request(node, to, RequestBody::Write(write)).await?;
    ownership::decode_command_reply(&reply).map_err(|error| ownership_error_status(&error))
}

pub(crate) async fn read_overview(node: &LocalNode) -> Result<Overview, Status> {
    node.await_topology().await.map_err(to_net_failure)?;
    if !node.routing_table().is_sharded() {
        return Err(not_sharded());
    }
    match query_controller(node, &Query::Overview).await? {
        Answer::Overview { configuration, moves, observed, .. } => {
            Ok(Overview { configuration, migrations: moves, observed })
        }
        _ => Err(unexpected()),
    }
}

/// Returns the requested configuration and the migrations in progress.
pub(crate) async fn slots(
    node: &ControlPlane,
    request: &proto::SlotsRequest,
) -> Result<proto::SlotsResponse, Status> {
    let state = read_overview(&node.local).await?;
    let at = request.epoch.map(Epoch);
    let Answer::Configuration { found, oldest } =
        query_controller(&node.local, &Query::Configuration { at }).await?
    else {
        return Err(unexpected());
    };
    let current = state.configuration.epoch();
    let Some(configuration) = found else {
        return Err(Failure::not_applied(
            FailureCode::NotFound,
            format!(
                "there is no configuration {}; epochs {oldest} to {current} are available",
                request.epoch.unwrap_or_default()
            ),
        )
        .into());
    };
    let groups = configuration.groups().map(|(id, group)| proto::SlotGroup {
        id: id.0,
        nodes: group.nodes.iter().map(|node| node.0).collect(),
        members: state
            .observed
            .get(&id)
            .map(|observed| observed.nodes.iter().map(|node| node.0).collect())
            .unwrap_or_default(),
        leaving: group.is_leaving,
        slots: configuration.slots_of(Some(id)).len() as u32,
    });
    let ranges = configuration
        .runs()
        .filter_map(|(first, last, owner)| owner.map(|owner| range(first, last, owner)));
    Ok(proto::SlotsResponse {
        epoch: configuration.epoch().0,
        oldest_epoch: oldest.0,
        current_epoch: current.0,
        groups: groups.collect(),
        ranges: ranges.collect(),
        moves: state.migrations.iter().map(migration_to_proto).collect(),
        controller_nodes: controller_nodes(node),
    })
}

/// Returns the nodes of the controller's voters.
fn controller_nodes(node: &ControlPlane) -> Vec<u64> {
    let routing = node.local.routing_table();
    let placement = routing.groups.get(&CONTROLLER);
    placement.into_iter().flat_map(|placement| &placement.nodes).map(|node| node.0).collect()
}

fn range(first: Slot, last: Slot, group: GroupId) -> proto::SlotRange {
    proto::SlotRange { first: first.get().into(), last: last.get().into(), group: group.0 }
}

fn migration_to_proto(migration: &Move) -> proto::SlotMove {
    let (phase, why) = match migration.phase {
        Phase::Planned => (proto::MovePhase::Planned, String::new()),
        Phase::Committed => (proto::MovePhase::Committed, String::new()),
        Phase::Cancelled { why } => (proto::MovePhase::Cancelled, cancel_reason(why)),
    };
    let from = migration.from.map_or(GroupId(0), |from| from.id);
    proto::SlotMove {
        id: migration.tag.id.0,
        attempt: migration.tag.attempt.0,
        from: from.0,
        to: migration.to.id.0,
        ranges: migration.slots.ranges().map(|(first, last)| range(first, last, from)).collect(),
        phase: phase.into(),
        why,
        part_of: migration.part_of.0,
    }
}

pub(super) fn cancel_reason(why: CancelReason) -> String {
    match why {
        CancelReason::Asked => {
            "cancelled on request, or because the target is low on disk space".to_owned()
        }
        CancelReason::Late => "timed out".to_owned(),
        CancelReason::SumsDiffer => "checksum mismatch between source and target".to_owned(),
        CancelReason::Unreadable => "the target cannot decode the transferred data".to_owned(),
        CancelReason::Skew { millis } => format!(
            "the target's log time is {millis} ms ahead of the source's: check the nodes' clocks"
        ),
        CancelReason::TooManyChanges => {
            "too many keys were modified during the migration".to_owned()
        }
    }
}

/// Executes an operator's change to the cluster's groups, slots or nodes.
pub(crate) async fn reshape(
    node: &ControlPlane,
    change: Change,
) -> Result<proto::ReshapeResponse, Status> {
    if matches!(change, Change::Join(_) | Change::Leave(_))
        && planner(&node.local).await?.roster().has_auto_groups()
    {
        return Err(conflict(
            "the store has `groups = \"auto\"`, so its groups follow the number of nodes\n\
             hint: add or remove a node, or set `groups` to a number on all nodes",
        ));
    }
    match change {
        Change::Join(join) => {
            let state = read_overview(&node.local).await?;
            let nodes = match join.nodes.is_empty() {
                true => planner(&node.local).await?.place_group(&state.configuration),
                false => wait_until_live(node, &join.nodes).await?,
            };
            let op = Op::Join { groups: vec![(GroupId(join.group), nodes)] };
            let epoch = epoch_or_error(submit_op(&node.local, op).await?)?;
            Ok(reshape_response(epoch, [], [GroupId(join.group)]))
        }
        Change::Leave(leave) => {
            let group = GroupId(leave.group);
            epoch_or_error(submit_op(&node.local, Op::Leave { groups: vec![group] }).await?)?;
            balance_slots(node, &read_loads(node).await).await
        }
        Change::Move(target) => move_slots(node, &target).await,
        Change::Rebalance(_) => rebalance(node).await,
        Change::EnableSharding(_) => enable_sharding(node).await,
        Change::Cancel(cancel) => cancel_migrations(node, &cancel.ids).await,
        Change::Forget(forgotten) => remove_node(node, NodeId(forgotten.node)).await,
        Change::AddNode(add) => {
            if recommission(&node.local, NodeId(add.node)).await? {
                return Ok(reshape_response(node.local.routing_table().epoch(), [], []));
            }
            wait_until_live(node, &[add.node]).await?;
            let planner = planner(&node.local).await?;
            if planner.roster().has_auto_groups() {
                return Ok(reshape_response(node.local.routing_table().epoch(), [], []));
            }
            set_placement(node, |state, _| Ok(planner.plan_spread(&state.configuration))).await
        }
        Change::Drain(drain) => drain_node(node, NodeId(drain.node)).await,
    }
}

/// Plans to move all replicas off a node.
async fn drain_node(node: &ControlPlane, id: NodeId) -> Result<proto::ReshapeResponse, Status> {
    let planner = planner(&node.local).await?;
    let routing = node.local.routing_table();
    let is_known = planner.roster().state(id).is_some()
        || routing.nodes.contains_key(&id)
        || routing.groups.values().any(|placement| placement.nodes.contains(&id));
    set_placement(node, |state, _| {
        let placements = planner.plan_drain(&state.configuration, id).map_err(conflict)?;
        let was_removed = state.configuration.gone().iter().any(|(gone, _)| *gone == id);
        // After a mistyped id, success would invite stopping a node that still has its replicas.
        if placements.is_empty() && !is_known && !was_removed {
            return Err(no_such_node(id));
        }
        Ok(placements)
    })
    .await
}

fn no_such_node(id: NodeId) -> Status {
    Failure::not_applied(FailureCode::NotFound, format!("there is no node {id}")).into()
}

/// Adds a node to a group's desired placement, or removes it, so that the reconciler does not undo
/// an operator's change. Returns the group's voters once they match, or `None` if the desired
/// placement need not change.
pub(crate) async fn set_replica(
    node: &ControlPlane,
    group: GroupId,
    target: NodeId,
    is_wanted: bool,
) -> Result<Option<Vec<NodeId>>, Status> {
    let planner = planner(&node.local).await?;
    let desired = planner.desired(group).filter(|nodes| nodes.contains(&target) != is_wanted);
    let Some(mut nodes) = desired else { return Ok(None) };
    if group == CONTROLLER {
        return Err(conflict(
            "the controller's replicas follow those of the data groups\n\
             hint: use `kontiki cluster add-node` or `drain`",
        ));
    }
    if planner.policy().replicas.is_some() {
        return Err(conflict(format!(
            "`replicas` or `cluster-size` fixes the number of replicas of group {group}\n\
             hint: change it with `CONFIG SET replicas N`"
        )));
    }
    if is_wanted {
        nodes.extend(wait_until_live(node, &[target.0]).await?);
    } else if nodes.len() == 1 {
        return Err(invalid("the node is the group's last voter"));
    } else {
        nodes.retain(|node| *node != target);
    }
    set_placement(node, |_, _| Ok(vec![(group, nodes.clone())])).await?;
    let deadline = tokio::time::Instant::now() + PLACEMENT_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        let observed =
            read_overview(&node.local).await.ok().and_then(|mut it| it.observed.remove(&group));
        if let Some(observed) = observed.filter(|it| it.nodes.contains(&target) == is_wanted) {
            return Ok(Some(observed.nodes));
        }
        tokio::time::sleep(PLACEMENT_POLL).await;
    }
    let message = "the desired placement is set, but the group has not reached it yet";
    Err(Failure::unknown(FailureCode::Timeout, message).into())
}

/// Removes a node from the cluster.
async fn remove_node(node: &ControlPlane, id: NodeId) -> Result<proto::ReshapeResponse, Status> {
    let routing = node.local.routing_table();
    let is_listed = planner(&node.local).await?.roster().state(id).is_some();
    if is_listed || routing.nodes.contains_key(&id) {
        decommission(&node.local, id).await?;
        let groups = routing.data_groups().filter(|(_, group)| group.nodes.contains(&id));
        return Ok(reshape_response(
            node.local.routing_table().epoch(),
            [],
            groups.map(|(id, _)| id),
        ));
    }
    // Stores that once had no roster list their removed nodes in the configuration.
    match routing.configuration.iter().flat_map(|it| it.gone()).any(|(gone, _)| *gone == id) {
        true => Ok(reshape_response(routing.epoch(), [], [])),
        false => Err(no_such_node(id)),
    }
}

/// Bootstraps a controller on this node unless one exists, and waits for its first configuration.
async fn enable_sharding(node: &ControlPlane) -> Result<proto::ReshapeResponse, Status> {
    node.local.await_topology().await.map_err(to_net_failure)?;
    node.local.events.send(Input::EnableSharding);
    let deadline = tokio::time::Instant::now() + SHARDING_TIMEOUT;
    while !node.local.routing_table().is_sharded() {
        if tokio::time::Instant::now() >= deadline {
            let message = "the controller has not started yet; this node keeps trying";
            return Err(Failure::unknown(FailureCode::Timeout, message).into());
        }
        tokio::time::sleep(SHARDING_POLL).await;
    }
    Ok(reshape_response(read_overview(&node.local).await?.configuration.epoch(), [], []))
}

/// Returns the live nodes in id order.
fn live_nodes(routing: &RoutingTable) -> Vec<NodeId> {
    routing.nodes.iter().filter(|(_, (_, alive))| *alive).map(|(id, _)| *id).collect()
}

/// Returns the given nodes once all are live, waiting briefly for any that has just started.
async fn wait_until_live(node: &ControlPlane, requested: &[u64]) -> Result<Vec<NodeId>, Status> {
    let deadline = tokio::time::Instant::now() + ALIVE_TIMEOUT;
    let requested: Vec<NodeId> = requested.iter().copied().map(NodeId).collect();
    let missing = || {
        let alive = live_nodes(&node.local.routing_table());
        requested.iter().copied().find(|node| !alive.contains(node))
    };
    while missing().is_some() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(ALIVE_POLL).await;
    }
    match missing() {
        None => Ok(requested),
        Some(missing) => Err(Failure::not_applied(
            FailureCode::NotFound,
            format!(
                "node {missing} is unreachable; start it with --join and the gRPC address of a \
                 node of this cluster"
            ),
        )
        .into()),
    }
}

fn reshape_response(
    epoch: Epoch,
    moves: impl IntoIterator<Item = u64>,
    groups: impl IntoIterator<Item = GroupId>,
) -> proto::ReshapeResponse {
    proto::ReshapeResponse {
        epoch: epoch.0,
        moves: moves.into_iter().collect(),
        groups: groups.into_iter().map(|group| group.0).collect(),
    }
}

/// Returns the epoch after an operation, or converts its rejection to an error.
fn epoch_or_error(reply: Reply) -> Result<Epoch, Status> {
    match reply {
        Reply::Done { epoch } | Reply::Planned { epoch, .. } => Ok(epoch),
        Reply::Refused { why } => Err(conflict(why.to_string())),
        Reply::Busy => {
            let message = "the controller has too many client sessions; try again later";
            Err(Failure::may_retry(FailureCode::Overloaded, message).into())
        }
        Reply::Unknown => Err(unexpected()),
    }
}

async fn move_slots(
    node: &ControlPlane,
    request: &proto::MoveSlots,
) -> Result<proto::ReshapeResponse, Status> {
    let (mut slots, to) = (Vec::new(), GroupId(request.to));
    for range in &request.ranges {
        let slot = |number: u32| {
            let slot = u16::try_from(number).ok().and_then(Slot::new);
            slot.ok_or_else(|| invalid(format!("invalid slot {number}: must be 0 to 16383")))
        };
        slots.extend(SlotSet::range(slot(range.first)?, slot(range.last)?).iter());
    }
    let slots: SlotSet = slots.into_iter().collect();
    let state = read_overview(&node.local).await?;
    // Skip the slots that the target already owns. The rest need one migration per current owner.
    let configuration = &state.configuration;
    let owners = configuration.groups().map(|(id, _)| Some(id)).chain([None]);
    let parts: Vec<(SlotSet, GroupId)> = owners
        .filter(|owner| *owner != Some(to))
        .map(|owner| configuration.slots_of(owner))
        .map(|owned| slots.iter().filter(|slot| owned.contains(*slot)).collect::<SlotSet>())
        .filter(|part| !part.is_empty())
        .map(|part| (part, to))
        .collect();
    start_migrations(node, configuration.epoch(), &parts).await
}

/// Splits a plan made at epoch `at` into batches, and opens a migration for each.
async fn start_migrations(
    node: &ControlPlane,
    at: Epoch,
    parts: &[(SlotSet, GroupId)],
) -> Result<proto::ReshapeResponse, Status> {
    let parts = balance::split_into_batches(parts, &Loads::new(), BatchLimits::default());
    if parts.is_empty() {
        return Ok(reshape_response(at, [], []));
    }
    let planner = planner(&node.local).await?;
    parts.iter().try_for_each(|(_, to)| planner.check_target(*to)).map_err(conflict)?;
    let count = parts.len() as u64;
    let reply = submit_op(&node.local, Op::Plan { at: Some(at), parts }).await?;
    let Reply::Planned { first, epoch } = reply else { return Err(rejection_status(reply)) };
    Ok(reshape_response(epoch, first.0..first.0 + count, []))
}

/// Converts a rejection to an error, which is retryable if the epoch has changed.
fn rejection_status(reply: Reply) -> Status {
    match reply {
        Reply::Refused { why: why @ Refusal::OtherEpoch { .. } } => {
            Failure::may_retry(FailureCode::Conflict, why.to_string()).into()
        }
        other => epoch_or_error(other).err().unwrap_or_else(unexpected),
    }
}

/// Rebalances slots, and then leaders. Both choices take the load into account.
async fn rebalance(node: &ControlPlane) -> Result<proto::ReshapeResponse, Status> {
    let loads = read_loads(node).await;
    let opened = balance_slots(node, &loads).await?;
    set_placement(node, |state, nodes| {
        let live = nodes.iter().copied().collect_btree();
        Ok(balance::balance_leaders_by_load(
            &state.configuration,
            state.migrations.iter(),
            &live,
            &loads,
        ))
    })
    .await?;
    Ok(opened)
}

/// Returns the known per-slot load, which is empty if the node is stopping.
async fn read_loads(node: &ControlPlane) -> Loads {
    let (sender, loads) = oneshot::channel();
    node.local.events.send(LoopInput::Loads(sender));
    loads.await.unwrap_or_default()
}

async fn balance_slots(
    node: &ControlPlane,
    loads: &Loads,
) -> Result<proto::ReshapeResponse, Status> {
    let mut attempts = 0;
    loop {
        let state = read_overview(&node.local).await?;
        let plan =
            balance::plan_weighted(&state.configuration, &state.migrations, loads, SWAPS_MAX);
        let opened = start_migrations(node, state.configuration.epoch(), &plan).await;
        attempts += 1;
        match opened {
            Err(status) if attempts < PLAN_ATTEMPTS_MAX && may_retry(&status) => {}
            opened => return opened,
        }
    }
}

fn may_retry(status: &Status) -> bool {
    Failure::from_status(status).is_some_and(|failure| {
        failure.outcome == Outcome::MayRetry && failure.code == FailureCode::Conflict
    })
}

/// Cancels the given migrations, except for parts that have already committed.
async fn cancel_migrations(
    node: &ControlPlane,
    ids: &[u64],
) -> Result<proto::ReshapeResponse, Status> {
    let state = read_overview(&node.local).await?;
    let open = state.migrations.iter().filter(|migration| ids.contains(&migration.part_of.0));
    let mut cancelled = Vec::new();
    let mut epoch = state.configuration.epoch();
    for migration in open.filter(|migration| migration.phase == Phase::Planned) {
        let (tag, then, why) = (migration.tag, AfterAbort::Cancel, CancelReason::Asked);
        // If the move was committed meanwhile, the controller refuses the abort, as it should.
        if let Reply::Done { epoch: after } =
            submit_op(&node.local, Op::Abort { tag, then, why }).await?
        {
            epoch = after;
            cancelled.push(tag.id.0);
        }
    }
    Ok(reshape_response(epoch, cancelled, []))
}

/// Sets the groups' desired placements to those returned by `plan`.
async fn set_placement(
    node: &ControlPlane,
    plan: impl Fn(&Overview, &[NodeId]) -> Result<Placements, Status>,
) -> Result<proto::ReshapeResponse, Status> {
    let state = read_overview(&node.local).await?;
    let placements = plan(&state, &live_nodes(&node.local.routing_table()))?;
    let mut epoch = state.configuration.epoch();
    let mut groups = Vec::new();
    for (id, nodes) in placements {
        let Some(entry) = state.configuration.group(id) else { continue };
        let group = GroupRef { id, joined: entry.joined };
        let instead_of = entry.nodes.clone();
        epoch =
            epoch_or_error(submit_op(&node.local, Op::Want { group, instead_of, nodes }).await?)?;
        groups.push(id);
    }
    Ok(reshape_response(epoch, [], groups))
}
