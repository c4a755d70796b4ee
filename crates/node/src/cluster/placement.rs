//! The placement reconciler, which converges replicas on the controller's desired placement. It
//! bootstraps newly joined groups, changes the membership of locally led groups, and deletes the
//! replicas of departed groups.
//!
//! [`kontiki_replica::placement`] decides each group's next step. This task executes the steps
//! until all groups have converged, and then sleeps until something changes.
//!
//! **Policy.** The controller's leader adapts the desired placement to the replication factor and
//! the zones. In an unsharded store, the group's leader does. With automatic membership, each leader
//! also readmits the nodes that have lost their disks.
//!
//! **Bootstrap.** A newly joined group starts as a single replica on the first node of its desired
//! placement. That node records a claim in its directory, and then registers it with the
//! controller. The controller accepts only the first claim ([`Op::Observe`] at the log id after
//! which all such groups start). No other node, and no other directory of the same node, can thus
//! bootstrap the group (rule "who may vote"). The replica id encodes the group's generation.
//!
//! **Removal.** If a linearizable read shows that the controller no longer has a group, the local
//! replica is tombstoned and deleted. The group can never return; only a new generation can reuse
//! its id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_apply::notes::INITIAL_REPLICA;
use kontiki_raft::Role;
use kontiki_replica::host::Topology;
use kontiki_replica::ownership::{BEGINS_AFTER, CONTROLLER, InitialOwnership};
use kontiki_replica::placement::{
    Pace, Placing, first_replica, generation_of, leaders, place, readmission,
};
use kontiki_replica::{ChangeKind, FIRST_GROUP, GroupStatus, NodeInfo, RoutingTable};
use kontiki_shard::{Call, Configuration, GroupEntry, GroupRef, Observed, Op, Told};
use kontiki_storage::directory::Directory;
use kontiki_storage::disk::RealDisk;
use kontiki_types::{GroupId, Instant, Member, NodeId, Term};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::audit::Actor;
use crate::cluster::{policy, reshard};
use crate::input::{Input, StatusReport};
use crate::runtime::clock;
use crate::shared::Shared;

/// The initial retry interval while placement has not converged. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The debounce delay after a wake-up.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// The interval between passes when nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The reconciler's state.
struct Reconciler {
    node: Arc<Shared>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
    /// The memberships recorded at the controller, as last read or reported.
    observed: BTreeMap<GroupId, Observed>,
    /// The changes in progress.
    changing: BTreeMap<GroupId, ChangeKind>,
    changes: JoinSet<(GroupId, ChangeKind)>,
    /// For each locally led group, the term and the time at which leadership began or a change was
    /// last attempted.
    led: BTreeMap<GroupId, (Term, Instant)>,
    pace: Pace,
}

/// Reconciles placement until the node stops.
pub(crate) async fn run(
    node: Arc<Shared>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
    mut stop: watch::Receiver<bool>,
) {
    let mut reconciler = Reconciler {
        node: Arc::clone(&node),
        directory,
        observed: BTreeMap::new(),
        changing: BTreeMap::new(),
        changes: JoinSet::new(),
        led: BTreeMap::new(),
        pace: Pace::default(),
    };
    let (mut wait, mut backoff) = (DEBOUNCE, RETRY_MIN);
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = node.placement_waker.woken() => {
                tokio::time::sleep(DEBOUNCE).await;
                backoff = RETRY_MIN;
            }
            Some(Ok(ended)) = reconciler.changes.join_next(), if !reconciler.changes.is_empty() => {
                reconciler.changing.retain(|group, kind| (*group, *kind) != ended);
                backoff = RETRY_MIN;
            }
            () = tokio::time::sleep(wait) => {}
        }
        let pass = reconciler.reconcile();
        let has_converged = tokio::select! {
            has_converged = pass => has_converged,
            _ = stop.changed() => return,
        };
        wait = if has_converged { IDLE_INTERVAL } else { backoff };
        backoff = if has_converged { RETRY_MIN } else { (2 * backoff).min(RETRY_MAX) };
    }
}

impl Reconciler {
    /// Runs one reconciliation pass. Returns whether placement has converged.
    async fn reconcile(&mut self) -> bool {
        if self.node.stopping.load(Ordering::Acquire) {
            // A stopping node only transfers its leaderships.
            return true;
        }
        let routing = self.node.routing_table();
        let Some(report) = self.node.status_report().await else { return true };
        let mut has_converged = self.reconcile_led_groups(&routing, &report).await;
        let Some(configuration) = routing.configuration.clone() else {
            return has_converged & self.bootstrap_controller().await;
        };
        if self.led.contains_key(&CONTROLLER) {
            has_converged &= self.apply_policy(&routing, &configuration).await;
        }
        let local: BTreeMap<GroupId, Member> =
            report.groups.iter().map(|status| (status.group, status.raft.me)).collect();
        for (id, entry) in configuration.groups() {
            if !local.contains_key(&id) && self.should_bootstrap(id, entry) {
                let group = GroupRef { id, joined: entry.joined };
                self.claim_and_bootstrap(group).await;
                has_converged = false;
            }
        }
        has_converged & self.remove_departed(&configuration, &local).await
    }

    /// Adapts the desired placement to the policy. Returns whether it already matched.
    async fn apply_policy(&self, routing: &RoutingTable, configuration: &Configuration) -> bool {
        let policy = policy::current(&self.node, routing);
        if !policy.is_active() || policy.plan(&policy::placements(configuration)).is_empty() {
            return true;
        }
        let plan = |state: &reshard::Overview, _: &[NodeId]| {
            Ok(policy.plan(&policy::placements(&state.configuration)))
        };
        if let Err(status) = reshard::set_placement(&self.node, plan).await {
            info!(reason = status.message(), "cannot adapt the desired placement to the policy");
        }
        false
    }

    async fn reconcile_led_groups(
        &mut self,
        routing: &RoutingTable,
        report: &StatusReport,
    ) -> bool {
        let mut has_converged = true;
        let leads = |status: &&GroupStatus| status.raft.role == Role::Leader;
        let led: BTreeSet<GroupId> =
            report.groups.iter().filter(leads).map(|status| status.group).collect();
        self.led.retain(|group, _| led.contains(group));
        let policy = policy::current(&self.node, routing);
        let configuration = routing.configuration.as_deref();
        // Operators alone change the members of an unsharded store without a replication factor.
        // The same goes for a node that does not know yet whether the store is sharded.
        if configuration.is_none() && (policy.replicas.is_none() || !self.node.knows_topology()) {
            return policy.replicas.is_none();
        }
        let controller = report.groups.iter().find(|status| status.group == CONTROLLER);
        let controller = controller.map(voter_nodes).unwrap_or_default();
        let preferred_leaders =
            configuration.map(|it| leaders(it, &controller, &report.nodes)).unwrap_or_default();
        let readmissible = self.readmissible_nodes(report);
        let now = clock::now();
        for status in report.groups.iter().filter(leads) {
            let group = status.group;
            let members = voter_nodes(status);
            let mut voters = members.clone();
            if configuration.is_none() {
                voters.sort_by_key(|voter| *voter != self.node.id);
            }
            let Some(desired) = policy::desired_nodes(routing, &policy, (group, &voters)) else {
                continue;
            };
            let term = status.raft.term;
            let since = self.led.entry(group).or_insert((term, now));
            if since.0 != term {
                *since = (term, now);
            }
            let may_transfer = self.pace.allows(group, since.1, now);
            let leader = preferred_leaders.get(&group).copied();
            let next = readmission(&status.raft, &readmissible).map_or_else(
                || place(&status.raft, &desired, leader, &report.nodes),
                Placing::Change,
            );
            match next {
                Placing::Settled => {}
                Placing::Wait => has_converged = false,
                Placing::Change(kind) => {
                    has_converged = false;
                    let is_transfer = matches!(kind, ChangeKind::Transfer(_));
                    if self.may_start(group, kind) && (may_transfer || !is_transfer) {
                        self.led.insert(group, (term, now));
                        if is_transfer {
                            self.pace.note(group, now);
                        }
                        self.start_change(group, kind);
                    }
                }
            }
            if let Some(configuration) = configuration {
                has_converged &= self.report_membership(configuration, status, members).await;
            }
        }
        has_converged
    }

    /// Returns the nodes that may replace their earlier incarnations without an operator. Both
    /// sides must have opted in.
    fn readmissible_nodes(&self, report: &StatusReport) -> Vec<(NodeInfo, bool)> {
        let metadata = self.node.metadata.view();
        let has_opted_in = |(info, _): &&(NodeInfo, bool)| {
            let profile = metadata.profile(info.id);
            metadata.own.cluster_size > 0
                && profile
                    .is_some_and(|it| it.cluster_size > 0 && it.incarnation == info.incarnation.0)
        };
        report.nodes.iter().filter(has_opted_in).cloned().collect()
    }

    /// Returns whether the group is free for a change. A change supersedes another one for the same
    /// node, which may have lost its disk again while it was catching up.
    fn may_start(&self, group: GroupId, kind: ChangeKind) -> bool {
        self.changing.get(&group).is_none_or(|running| {
            let is_addition = matches!(running, ChangeKind::Add(..));
            is_addition && *running != kind && running.node() == kind.node()
        })
    }

    fn start_change(&mut self, group: GroupId, kind: ChangeKind) {
        info!(%group, ?kind, "changing the group to match its desired placement");
        self.changing.insert(group, kind);
        let (done, result) = oneshot::channel();
        self.node.events.send(Input::Change { group, kind, done });
        let node = Arc::clone(&self.node);
        self.changes.spawn(async move {
            let action = match (result.await, kind) {
                (Ok(Ok(())), ChangeKind::Add(..)) => "add-replica",
                (Ok(Ok(())), ChangeKind::Remove(_)) => "remove-replica",
                (Ok(Err(failure)), _) => {
                    info!(%group, ?kind, ?failure, "placement change failed");
                    return (group, kind);
                }
                _ => return (group, kind),
            };
            let details = format!("group {group}, node {}", kind.node());
            node.audit.record(Actor::Node, &[action, &details]);
            (group, kind)
        });
    }

    /// Reports a group's committed membership to the controller. Returns whether the controller is
    /// up to date.
    async fn report_membership(
        &mut self,
        configuration: &Configuration,
        status: &GroupStatus,
        nodes: Vec<NodeId>,
    ) -> bool {
        let Some(group) = configuration.group_ref(status.group) else { return true };
        let (membership, at) = (&status.raft.membership, status.raft.membership_id);
        if membership.is_joint() || at.index > status.raft.commit {
            return false;
        }
        let is_known = |observed: &BTreeMap<GroupId, Observed>| {
            observed.get(&group.id).is_some_and(|known| known.at >= at || known.nodes == nodes)
        };
        if is_known(&self.observed) {
            return true;
        }
        // A previous leader may have reported it already.
        self.read_observed().await;
        if is_known(&self.observed) {
            return true;
        }
        let op = Op::Observe { group, at, nodes: nodes.clone() };
        let is_recorded = reshard::submit_op(&self.node, op).await.is_ok();
        if is_recorded {
            self.observed.insert(group.id, Observed { at, nodes });
        }
        is_recorded
    }

    /// Reads the controller's recorded memberships, and returns its configuration.
    async fn read_observed(&mut self) -> Option<Configuration> {
        let overview = reshard::read_overview(&self.node).await.ok()?;
        self.observed = overview.observed;
        Some(overview.configuration)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Directory<RealDisk>> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether this node should bootstrap a group, or has already claimed it.
    fn should_bootstrap(&self, id: GroupId, entry: &GroupEntry) -> bool {
        let directory = self.lock();
        let claimed = directory.note(&claim_note(id)) == Some(entry.joined.to_string().as_str());
        let is_first = entry.nodes.first() == Some(&self.node.id);
        entry.joined > 0
            && (claimed || is_first)
            && !directory.is_removed(id, first_replica(entry.joined))
    }

    /// Claims a group, and bootstraps it if the claim wins.
    async fn claim_and_bootstrap(&mut self, group: GroupRef) {
        if let Err(error) = self.lock().set_note(&claim_note(group.id), &group.joined.to_string()) {
            warn!(%error, group = %group.id, "cannot record the claim to bootstrap a group");
            return;
        }
        let op = Op::Observe { group, at: BEGINS_AFTER, nodes: vec![self.node.id] };
        if reshard::submit_op(&self.node, op).await.is_err() {
            return;
        }
        let Some(configuration) = self.read_observed().await else { return };
        let claim = Observed { at: BEGINS_AFTER, nodes: vec![self.node.id] };
        let is_claimed = self.observed.get(&group.id) == Some(&claim);
        if is_claimed && configuration.group_ref(group.id) == Some(group) {
            let member =
                Member::new(self.node.id, self.node.incarnation, first_replica(group.joined));
            info!(group = %group.id, %member, "bootstrapping group");
            let initial_state = InitialOwnership::Joined(group);
            self.node.events.send(Input::Bootstrap { group: group.id, member, initial_state });
        }
    }

    /// Bootstraps the controller of a single-group store, if sharding was requested. The group's
    /// log designates the node that does so, which has recorded its claim in its directory. Returns
    /// whether nothing is left to do.
    async fn bootstrap_controller(&mut self) -> bool {
        let note = claim_note(CONTROLLER);
        if self.node.placement_waker.wants_sharding()
            && let Err(error) = self.lock().set_note(&note, "0")
        {
            warn!(%error, "cannot record the claim to bootstrap the controller");
            return false;
        }
        let has_claimed = self.lock().note(&note).is_some();
        if !has_claimed || self.lock().is_removed(CONTROLLER, INITIAL_REPLICA) {
            return true;
        }
        let group = GroupRef { id: FIRST_GROUP, joined: 0 };
        let call = Call::Share { group, controller: self.node.id };
        let reply = reshard::submit_call(&self.node, FIRST_GROUP, &call).await;
        if !matches!(reply, Ok(Told::Shares { controller: Some(node), .. }) if node == self.node.id)
        {
            // Another node was designated, or the group is unavailable.
            return reply.is_ok();
        }
        let (sender, report) = oneshot::channel();
        self.node.events.send(Input::Status(sender));
        let Ok(report) = report.await else { return true };
        let is_group = |group| move |status: &&GroupStatus| status.group == group;
        let nodes = report.groups.iter().find(is_group(FIRST_GROUP)).map(voter_nodes);
        if let Some(nodes) = nodes
            && !report.groups.iter().any(|status| status.group == CONTROLLER)
        {
            let member = Member::new(self.node.id, self.node.incarnation, INITIAL_REPLICA);
            info!(%member, "bootstrapping the controller");
            let initial_state = InitialOwnership::AdoptingController { group: FIRST_GROUP, nodes };
            self.node.events.send(Input::Bootstrap { group: CONTROLLER, member, initial_state });
        }
        false
    }

    /// Removes the local replicas of departed groups.
    async fn remove_departed(
        &mut self,
        configuration: &Configuration,
        local: &BTreeMap<GroupId, Member>,
    ) -> bool {
        let has_departed = |configuration: &Configuration, group: GroupId, member: Member| {
            let joined = configuration.group(group).map(|entry| entry.joined);
            group != CONTROLLER && joined != Some(generation_of(member.replica))
        };
        let departed = |configuration: &Configuration| -> Vec<(GroupId, Member)> {
            let local = local.iter().map(|(group, member)| (*group, *member));
            local.filter(|(group, member)| has_departed(configuration, *group, *member)).collect()
        };
        if departed(configuration).is_empty() {
            return true;
        }
        // The cached configuration may predate the group, so confirm with a linearizable read.
        let Some(configuration) = self.read_observed().await else { return false };
        for (group, member) in departed(&configuration) {
            info!(%group, %member, "removing the replica of a departed group");
            self.node.events.send(Input::Remove { group, member });
        }
        true
    }
}

/// Returns the name of the directory note that records which generation of a group this node has
/// claimed.
fn claim_note(group: GroupId) -> String {
    format!("claims-{group}")
}

/// Returns the nodes of the group's voters.
fn voter_nodes(status: &GroupStatus) -> Vec<NodeId> {
    status.raft.membership.voters.iter().map(|voter| voter.node).collect()
}
