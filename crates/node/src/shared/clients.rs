//! The state that Redis connections share.

use super::LocalNode;
use std::sync::{Arc, Mutex, PoisonError};

use kontiki_commands::command::users::Users;
use kontiki_driver::{ClientAction, ClientTables};
use kontiki_session::cluster_view::ClusterView;
use kontiki_session::{QueueBudget, Tracking};
use tokio::sync::{Notify, Semaphore};

use crate::clients::acl_log::AclLog;
use crate::clients::backpressure::FlowControl;
use crate::clients::copy_pacer::CopyPacer;
use crate::clients::monitors::Monitors;
use crate::clients::output_limits::OutputLimits;
use crate::clients::pause::Pauses;
use crate::clients::publish_counts::PublishCounts;
use crate::config::memory::Budgets;
use crate::config::settings::LiveSettings;
use crate::input::Input;
use crate::runtime::clock;

/// The tracking table gets 1/`TRACKING_SHARE` of the connection memory.
const TRACKING_SHARE: usize = 8;

/// Subscriptions may use `SUBSCRIPTION_FACTOR` times as much as transactions. A server that fans out
/// messages has one or more for each of its users.
const SUBSCRIPTION_FACTOR: usize = 3;

/// The features through which one client's commands reach other clients.
pub(crate) struct ClientServices {
    pub(crate) local: Arc<LocalNode>,
    /// Pub/sub subscriptions and client tracking.
    pub(crate) pubsub: Arc<ClientTables>,
    output_limits: Mutex<OutputLimits>,
    pub(crate) pauses: Pauses,
    /// The `MONITOR` clients.
    pub(crate) monitors: Monitors,
    pub(crate) acl_log: AclLog,
    /// Signalled when a change of the users may have been missed, at cluster version 6.
    pub(crate) users_are_stale: Notify,
    pub(crate) publish_counts: PublishCounts,
}

impl ClientServices {
    pub(super) fn new(local: Arc<LocalNode>, budgets: &Budgets) -> Self {
        let connections = usize::try_from(budgets.connections).unwrap_or(usize::MAX);
        // A stream must have room for all subscriptions.
        let queue_bytes_max = subscription_bytes(&local.settings, budgets);
        let view = ClusterView::new(local.random(), queue_bytes_max);
        let (boot, tracking) =
            ((local.incarnation, local.boot), Tracking::new(connections / TRACKING_SHARE));
        Self {
            local,
            pubsub: Arc::new(ClientTables::new(boot, clock::wall_time(), tracking, view)),
            output_limits: Mutex::default(),
            pauses: Pauses::default(),
            monitors: Monitors::default(),
            acl_log: AclLog::default(),
            users_are_stale: Notify::new(),
            publish_counts: PublishCounts::default(),
        }
    }

    /// Executes an action that an operation on [`Self::pubsub`] has caused.
    pub(crate) fn execute(&self, action: ClientAction) {
        let LocalNode { registry, events, .. } = &*self.local;
        match action {
            ClientAction::Push(pushes) => {
                registry.deliver_messages(pushes, self.limits().subscribers())
            }
            ClientAction::Close(ids) => registry.kill_ids(&ids),
            ClientAction::Wake(ids) => registry.wake_ids(&ids),
            ClientAction::UsersChanged(before) => self.close_revoked(&before),
            ClientAction::PollView => events.send(Input::PollView),
            ClientAction::Broadcast(message, skipped) => {
                self.publish_counts.count_publish();
                events.send(Input::Publish(message, skipped));
            }
            _ => {}
        }
    }

    /// Closes the connections of deleted users, and of subscribers who have lost channels.
    fn close_revoked(&self, before: &Users) {
        let users = self.pubsub.users.users();
        self.local.registry.kill_users(|name, is_subscriber| {
            before.get(name.as_bytes()).is_some_and(|old| {
                users.current(old).is_none_or(|user| is_subscriber && !user.covers_channels_of(old))
            })
        });
    }

    pub(crate) fn limits(&self) -> OutputLimits {
        *self.output_limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the limits from a `client-output-buffer-limit` value.
    pub(crate) fn update_limits(&self, text: &str) -> Result<(), String> {
        let updated = self.limits().updated(text)?;
        *self.output_limits.lock().unwrap_or_else(PoisonError::into_inner) = updated;
        Ok(())
    }
}

/// The limits on the memory of all connections.
pub(crate) struct ConnectionBudgets {
    /// The permit for `SYNC`. Each download holds a whole value in memory.
    pub(crate) rdb_downloads: Semaphore,
    /// Flow control for in-flight writes.
    pub(crate) flow: FlowControl,
    pub(crate) copies: CopyPacer,
    /// The memory budget for all connections' queued transactions and watched keys.
    pub(crate) transactions: QueueBudget,
    /// The memory budget for all connections' subscriptions and tracking prefixes.
    pub(crate) subscriptions: QueueBudget,
}

impl ConnectionBudgets {
    pub(super) fn new(settings: &LiveSettings, budgets: &Budgets) -> Self {
        Self {
            rdb_downloads: Semaphore::new(1),
            flow: FlowControl::new(settings.writes_bytes_max),
            copies: CopyPacer::new(),
            transactions: QueueBudget::new(transaction_bytes(settings, budgets)),
            subscriptions: QueueBudget::new(subscription_bytes(settings, budgets)),
        }
    }
}

fn transaction_bytes(settings: &LiveSettings, budgets: &Budgets) -> usize {
    usize::try_from(budgets.connections).unwrap_or(usize::MAX).max(2 * settings.entry_bytes_max())
}

fn subscription_bytes(settings: &LiveSettings, budgets: &Budgets) -> usize {
    transaction_bytes(settings, budgets).saturating_mul(SUBSCRIPTION_FACTOR)
}
