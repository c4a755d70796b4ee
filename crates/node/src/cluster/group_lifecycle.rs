//! The start and the end of groups: bootstraps those that have joined a sharded store, and deletes
//! the replicas of those that have left it.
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

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_apply::notes::INITIAL_REPLICA;
use kontiki_replica::FIRST_GROUP;
use kontiki_replica::ownership::{BEGINS_AFTER, CONTROLLER, InitialOwnership};
use kontiki_replica::placement::{first_replica, generation_of};
use kontiki_shard::{Call, Configuration, GroupEntry, GroupRef, Observed, Op, Told};
use kontiki_storage::directory::Directory;
use kontiki_storage::disk::RealDisk;
use kontiki_types::{CollectBTree, GroupId, Member};
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

use crate::cluster::reshard;
use crate::input::Input;
use crate::shared::LocalNode;

/// The initial retry interval while work remains. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The debounce delay after a wake-up.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// The interval between passes when nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

struct GroupLifecycle {
    node: Arc<LocalNode>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
}

/// Runs until the node stops.
pub(crate) async fn run(
    node: Arc<LocalNode>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
    mut stop: watch::Receiver<bool>,
) {
    let task = GroupLifecycle { node: Arc::clone(&node), directory };
    let (mut wait, mut backoff) = (DEBOUNCE, RETRY_MIN);
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = node.placement_waker.woken() => {
                tokio::time::sleep(DEBOUNCE).await;
                backoff = RETRY_MIN;
            }
            () = tokio::time::sleep(wait) => {}
        }
        let pass = task.reconcile();
        let has_converged = tokio::select! {
            has_converged = pass => has_converged,
            _ = stop.changed() => return,
        };
        wait = if has_converged { IDLE_INTERVAL } else { backoff };
        backoff = if has_converged { RETRY_MIN } else { (2 * backoff).min(RETRY_MAX) };
    }
}

impl GroupLifecycle {
    /// Runs one pass. Returns whether nothing is left to do.
    async fn reconcile(&self) -> bool {
        if self.node.stopping.load(Ordering::Acquire) {
            // A stopping node only transfers its leaderships.
            return true;
        }
        let routing = self.node.routing_table();
        let Some(report) = self.node.status_report().await else { return true };
        let Some(configuration) = routing.configuration.clone() else {
            return self.bootstrap_controller().await;
        };
        let mut has_converged = true;
        let local: BTreeMap<GroupId, Member> =
            report.groups.iter().map(|status| (status.group, status.raft.me)).collect_btree();
        for (id, entry) in configuration.groups() {
            if !local.contains_key(&id) && self.should_bootstrap(id, entry) {
                let group = GroupRef { id, joined: entry.joined };
                self.claim_and_bootstrap(group).await;
                has_converged = false;
            }
        }
        has_converged & self.remove_departed(&configuration, &local).await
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
    async fn claim_and_bootstrap(&self, group: GroupRef) {
        if let Err(error) = self.lock().set_note(&claim_note(group.id), &group.joined.to_string()) {
            warn!(%error, group = %group.id, "cannot record the claim to bootstrap a group");
            return;
        }
        let op = Op::Observe { group, at: BEGINS_AFTER, nodes: vec![self.node.id] };
        if reshard::submit_op(&self.node, op).await.is_err() {
            return;
        }
        let Ok(state) = reshard::read_overview(&self.node).await else { return };
        let claim = Observed { at: BEGINS_AFTER, nodes: vec![self.node.id] };
        let is_claimed = state.observed.get(&group.id) == Some(&claim);
        if is_claimed && state.configuration.group_ref(group.id) == Some(group) {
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
    async fn bootstrap_controller(&self) -> bool {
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
        // The designated node need not have a replica of the group.
        let routing = self.node.routing_table();
        let nodes = routing.groups.get(&FIRST_GROUP).map(|placement| placement.nodes.clone());
        if let Some(nodes) = nodes.filter(|nodes| !nodes.is_empty())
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
        &self,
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
        let Ok(state) = reshard::read_overview(&self.node).await else { return false };
        for (group, member) in departed(&state.configuration) {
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
