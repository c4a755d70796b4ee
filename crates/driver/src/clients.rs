//! Pub/sub delivery and the invalidation of client-side caches (`CLIENT TRACKING`).
//!
//! A node sends invalidations for the entries that it applies, and for the changes that other
//! groups' replicas report to it. A key whose group it observes in neither way is invalidated as soon
//! as it is read. If changes may have been missed, all keys are invalidated. If messages may have
//! been missed, their subscribers are disconnected.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_apply::Stage;
use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::command::users::Users;
use kontiki_commands::{EventFlags, TxnId};
use kontiki_kv::{Applied, ChangedKeys};
use kontiki_replica::FeedOutput;
use kontiki_routing::{Message, MessageBytes, RoutingTable, Unserved};
use kontiki_session::cluster_view::ClusterView;
use kontiki_session::{Invalidations, Push, Subscriptions, Tracking};
use kontiki_storage::engine::Engine;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Incarnation, Index, Instant, LogTime, NodeId, Slot};
use kontiki_wal::disk::Disk;
use tracing::info;

use crate::input::Input;
use crate::users::UserCache;

/// The allowance for clock skew: entries up to this much older than the process, by log time, are
/// not taken for a replay at cluster version 6.
const EVENTS_MARGIN_MILLIS: u64 = 2000;

/// An action on connections, which the host executes at once and in order.
#[non_exhaustive]
pub enum ClientAction {
    /// Queues messages and invalidations for their connections.
    Push(Vec<(u64, Push)>),
    Close(Vec<u64>),
    /// Resumes connections that wait for the peers.
    Wake(Vec<u64>),
    /// Closes the connections that the change from these users to the cached ones affects.
    UsersChanged(Arc<Users>),
    /// Submits [`Input::PollView`].
    PollView,
    /// Invalidates the stored message counts, and submits [`Input::Publish`].
    Broadcast(Message, Vec<NodeId>),
}

/// The executor of the actions that an operation on the tables causes.
pub type Actions<'a> = &'a mut dyn FnMut(ClientAction);

/// The subscriptions and tracked keys of a node's connections, and its view of the peers' clients.
pub struct ClientTables {
    /// The incarnation and boot in the client ids of local connections.
    boot: (Incarnation, u32),
    pub users: UserCache,
    subscriptions: Mutex<Subscriptions>,
    /// Locked before `subscriptions` and the host's registry.
    view: Mutex<ClusterView>,
    tracking: Mutex<Tracking>,
    /// Locked after `tracking`.
    observed: Mutex<ObservedGroups>,
    /// Whether a peer subscribes to the changes of the local replicas.
    has_change_subscribers: AtomicBool,
    /// The enabled keyspace notifications, as [`EventFlags::bits`].
    events: AtomicU16,
    /// The log time before which entries predate this process's clients.
    events_since: AtomicU64,
}

/// The groups whose changes this node learns of. A change here precedes its invalidation.
#[derive(Default)]
struct ObservedGroups {
    routing: Arc<RoutingTable>,
    local: BTreeSet<GroupId>,
    /// The groups with a live change feed.
    fed: BTreeSet<GroupId>,
}

impl ObservedGroups {
    fn contains(&self, group: GroupId) -> bool {
        self.local.contains(&group) || self.fed.contains(&group)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

// The connections' interface.
impl ClientTables {
    /// Creates empty tables. `started` is the wall clock at process start.
    pub fn new(
        boot: (Incarnation, u32),
        started: LogTime,
        tracking: Tracking,
        view: ClusterView,
    ) -> Self {
        Self {
            boot,
            users: UserCache::default(),
            subscriptions: Mutex::new(Subscriptions::journaled()),
            view: Mutex::new(view),
            tracking: Mutex::new(tracking),
            observed: Mutex::default(),
            has_change_subscribers: AtomicBool::new(false),
            events: AtomicU16::new(0),
            events_since: AtomicU64::new(started.0.saturating_sub(EVENTS_MARGIN_MILLIS)),
        }
    }

    pub fn subscriptions(&self) -> MutexGuard<'_, Subscriptions> {
        lock(&self.subscriptions)
    }

    pub fn view(&self) -> MutexGuard<'_, ClusterView> {
        lock(&self.view)
    }

    pub fn tracking(&self) -> MutexGuard<'_, Tracking> {
        lock(&self.tracking)
    }

    /// Returns the enabled keyspace notifications.
    pub fn events(&self) -> EventFlags {
        EventFlags::from_bits(self.events.load(Ordering::Relaxed))
    }

    pub(crate) fn set_events(&self, flags: EventFlags) {
        self.events.store(flags.bits(), Ordering::Relaxed);
    }

    /// Caches users that are from their key, as at cluster version 6. With `replaces`, they need not
    /// be newer, if the cache is still at that version.
    pub fn update_users(&self, users: Users, replaces: Option<u64>, act: Actions<'_>) {
        self.users
            .update(users, replaces)
            .map(ClientAction::UsersChanged)
            .into_iter()
            .for_each(act);
    }

    /// Calls `update` on the cluster view, and wakes the driver if that leaves work for it.
    pub fn update_view(&self, update: impl FnOnce(&mut ClusterView), act: Actions<'_>) {
        let mut view = self.view();
        let was_woken = view.needs_poll();
        update(&mut view);
        if view.needs_poll() && !was_woken {
            act(ClientAction::PollView);
        }
    }

    /// Publishes a client's message on all nodes, and returns the number of local subscribers.
    pub fn publish(&self, message: Message, now: Instant, act: Actions<'_>) -> usize {
        if message.is_control() {
            return 0;
        }
        let receivers = self.deliver(&message, act);
        let mut skipped = Vec::new();
        let send = |view: &mut ClusterView| {
            view.charge_message(&message);
            skipped = view.peers_to_skip(&message, now);
        };
        self.update_view(send, act);
        act(ClientAction::Broadcast(message, skipped));
        receivers
    }

    /// Delivers a message to its local subscribers, and returns their number.
    pub(crate) fn deliver(&self, message: &Message, act: Actions<'_>) -> usize {
        let mut pushes = Vec::new();
        let count =
            self.subscriptions().for_each_match(message, |id, push| pushes.push((id, push)));
        if !pushes.is_empty() {
            act(ClientAction::Push(pushes));
        }
        count
    }

    /// Calls `update` on the tracking table, and delivers the invalidations that it returns, also to
    /// `REDIRECT` targets on other nodes.
    pub fn update_tracking(
        &self,
        update: impl FnOnce(&mut Tracking) -> Invalidations,
        act: Actions<'_>,
    ) {
        let mut invalidations = update(&mut self.tracking());
        if !invalidations.is_empty() {
            self.update_view(|view| view.relay(&mut invalidations), act);
            act(ClientAction::Push(invalidations));
        }
    }

    /// Ends everything that a closed connection subscribed to. It must have left the host's registry.
    pub fn remove_connection(&self, connection: u64, act: Actions<'_>) {
        self.subscriptions().unsubscribe_all(connection);
        self.update_tracking(|tracking| tracking.remove_connection(connection), act);
        self.update_view(|view| view.remove_connection(connection, &self.subscriptions()), act);
    }

    /// Returns whether this node learns of a key's changes.
    pub fn observes_key(&self, key: &[u8]) -> bool {
        let observed = lock(&self.observed);
        observed.routing.owner(Slot::of(key)).is_some_and(|group| observed.contains(group))
    }

    pub fn observes_all_keys(&self) -> bool {
        let observed = lock(&self.observed);
        observed.routing.owners().into_iter().all(|group| observed.contains(group))
    }
}

// The apply stage's interface.
impl ClientTables {
    /// Caches the users of a record, if it is newer. The apply stage does so before it executes reads,
    /// whose answers bypass the driver.
    #[inline]
    pub fn adopt_record(&self, record: &ClusterRecord, act: Actions<'_>) {
        self.users.adopt(record).map(ClientAction::UsersChanged).into_iter().for_each(act);
    }

    /// Makes the group's next batch record the events and changed keys that clients need. Returns
    /// the applied index if peers subscribe to the changes.
    pub fn begin_batch<E: Engine, D: Disk>(
        &self,
        stage: &mut Stage<E, D>,
        group: GroupId,
    ) -> Option<Index> {
        stage.set_events(self.events(), LogTime(self.events_since.load(Ordering::Relaxed)));
        let machine = stage.machines_mut().get_mut(group)?;
        let is_published = self.has_change_subscribers.load(Ordering::Relaxed);
        machine.track_changed_keys(is_published || !self.tracking().is_off());
        is_published.then(|| machine.applied().index)
    }

    /// Invalidates the keys that a batch has changed. Returns the report for the peers, which must
    /// reach the driver before the batch's results. `published` is the range from the index that
    /// [`Self::begin_batch`] has returned to the batch's last one.
    pub fn finish_batch(
        &self,
        group: GroupId,
        applied: &mut Applied,
        published: Option<(Index, Index)>,
        act: Actions<'_>,
    ) -> Option<Input> {
        let (txn, changed) = (applied.changing_txn, std::mem::take(&mut applied.changed_keys));
        let report =
            published.map(|range| Input::KeysChanged { group, range, txn, keys: changed.clone() });
        self.invalidate_keys(txn, changed, act);
        report
    }

    /// Invalidates the keys modified by applied entries, or by the transaction `txn` alone.
    fn invalidate_keys(&self, txn: Option<TxnId>, changed: ChangedKeys, act: Actions<'_>) {
        if let Some(txn) = txn.filter(|_| changed.all) {
            self.update_tracking(|tracking| tracking.invalidate_flushed(txn), act);
        } else if !changed.is_empty() {
            let connection =
                |id: ClientId| ((id.incarnation, id.boot) == self.boot).then_some(id.connection);
            self.update_tracking(|tracking| tracking.invalidate_changed(changed, connection), act);
        }
    }
}

// The driver's interface.
impl ClientTables {
    pub(crate) fn set_has_change_subscribers(&self, has_subscribers: bool) {
        self.has_change_subscribers.store(has_subscribers, Ordering::Relaxed);
    }

    /// Delivers the invalidations of the groups that this node does not serve.
    pub(crate) fn on_feed_output(&self, output: FeedOutput, act: Actions<'_>) {
        if injected(InjectedBug::BroadcastWithoutRemoteGroups) {
            return;
        }
        for (txn, changed) in output.changes {
            self.invalidate_keys(txn, changed, act);
        }
        if let Some(live) = output.live {
            lock(&self.observed).fed = live;
            self.invalidate_all(act);
        } else if output.is_incomplete {
            self.update_tracking(|tracking| tracking.invalidate_broadcast_clients(), act);
        }
    }

    /// Limits the suppression of old notifications to the past, once the node knows the log time. The
    /// wall clock may have been ahead at startup.
    pub(crate) fn on_caught_up(&self, now: LogTime) {
        self.events_since.fetch_min(now.0.saturating_sub(EVENTS_MARGIN_MILLIS), Ordering::Relaxed);
    }

    pub(crate) fn add_replica(&self, group: GroupId) {
        lock(&self.observed).local.insert(group);
    }

    pub(crate) fn remove_replica(&self, group: GroupId, act: Actions<'_>) {
        lock(&self.observed).local.remove(&group);
        self.invalidate_all(act);
    }

    /// Adopts a routing table, and empties the caches if slots have moved or the node may be cut off.
    pub(crate) fn set_routing_table(&self, routing: &Arc<RoutingTable>, act: Actions<'_>) {
        let before = std::mem::replace(&mut lock(&self.observed).routing, Arc::clone(routing));
        let isolation = possible_isolation(routing);
        if before.epoch() != routing.epoch()
            || isolation.is_some() && possible_isolation(&before) != isolation
        {
            self.invalidate_all(act);
        }
    }

    /// Wakes the publishers that have waited for the peers to receive these bytes.
    pub(crate) fn release_messages(&self, released: MessageBytes, act: Actions<'_>) {
        let woken = self.view().release_messages(released);
        if !woken.is_empty() {
            act(ClientAction::Wake(woken));
        }
    }

    /// Disconnects the subscribers of keyspace notifications, because they may have missed some.
    pub(crate) fn close_notification_subscribers(&self, act: Actions<'_>) {
        if self.events() != EventFlags::NONE {
            let subscribers = self.subscriptions().notification_subscribers().collect();
            close(subscribers, act);
        }
    }

    /// Disconnects all subscribers, because they may have missed messages.
    pub(crate) fn close_subscribers(&self, act: Actions<'_>) {
        let subscribers = self.subscriptions().subscribers().collect();
        close(subscribers, act);
    }

    pub(crate) fn invalidate_all(&self, act: Actions<'_>) {
        self.update_tracking(Tracking::invalidate_all, act);
    }
}

fn close(subscribers: Vec<u64>, act: Actions<'_>) {
    if !subscribers.is_empty() {
        info!(
            clients = subscribers.len(),
            "pub/sub messages may have been lost; disconnecting subscribers"
        );
        act(ClientAction::Close(subscribers));
    }
}

/// Returns a sign that this node may be missing a group's changes. An election among reachable nodes
/// is none, or every leadership transfer would empty all client-side caches.
fn possible_isolation(routing: &RoutingTable) -> Option<Unserved> {
    routing.unserved().filter(|_| routing.nodes.values().any(|(_, is_alive)| !is_alive))
}
