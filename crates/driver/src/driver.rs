//! The event loop's state, and the phases of an iteration.

mod effects;
mod inputs;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_apply::SpaceBudget;
use kontiki_commands::command::settings::SettingValues;
use kontiki_kv::Limit;
use kontiki_raft::RestartError;
use kontiki_replica::health::SyncTotals;
use kontiki_replica::membership::AutomationSettings;
use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Core, CoreSettings, Effect, EventSetting, GroupConfig, MigratorLimits};
use kontiki_routing::{NodeInfo, Readiness, Response, RoutingTable};
use kontiki_session::host::ClientRegistry;
use kontiki_types::{GroupId, Instant, LogTime, NodeId};
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::Disk;

use crate::clients::ClientTables;
use crate::context::{Context, Requester};
use crate::output::{Exit, Notice, Output, ShutdownPhase};
use crate::stage_request::StageRequest;
use crate::startup::RecoveredReplicas;
use crate::tasks::anti_entropy::AntiEntropy;
use crate::tasks::barrier::Barriers;
use crate::tasks::failover::Failover;
use crate::tasks::keyspace_read::KeyspaceReads;
use crate::tasks::leftovers::Leftovers;
use crate::tasks::lifecycle::GroupLifecycle;
use crate::tasks::migration::Migrations;
use crate::tasks::record::RecordChanges;
use crate::tasks::shutdown::Shutdown;
use crate::tasks::state_recovery::StateRecovery;
use crate::tasks::throttle::Throttle;
use crate::tasks::topology::TopologyProbe;
use crate::tasks::view::ViewCalls;

/// The maximum interval between iterations, which the cluster view needs. It also bounds the
/// staleness of the state that the host publishes.
const ITERATION_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The interval between checks of the logs' sizes.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

/// The readings that the driver takes from its host during an iteration.
pub trait Host {
    /// Returns the connections, on which the peers' `CLIENT` commands execute.
    fn registry(&self) -> &dyn ClientRegistry;

    /// Returns the number of open Redis connections.
    fn connections(&self) -> usize;

    /// Returns the statistics of the log's syncs, or `None` to skip the health check.
    fn sync_totals(&self) -> Option<SyncTotals>;

    /// Returns whether reads currently wait for the disk.
    fn reads_are_slow(&self) -> bool;
}

/// A node's identity and settings at startup.
pub struct DriverSettings {
    pub me: NodeInfo,
    /// The last known addresses of the other nodes.
    pub peers: Vec<NodeInfo>,
    pub group: GroupConfig,
    pub migrations: MigratorLimits,
    pub automation: AutomationSettings,
    /// The cluster-wide settings in the node's configuration.
    pub files: SettingValues,
    /// `notify-keyspace-events`, as stored at cluster version 6.
    pub events: EventSetting,
    /// The size of the chunks in which large writes are sent and staged.
    pub chunk_bytes: usize,
    /// The limit on outgoing snapshots in bytes per second, or 0 for none.
    pub snapshot_rate: u64,
    /// The previous boot's final message counts, as far as they are known.
    pub messages_before_restart: Vec<(NodeId, u64)>,
    /// Whether migrations stop at each stage with [`Notice::Failpoint`].
    pub has_failpoints: bool,
    /// Whether to spread the coordinators of transactions without waiting for load.
    pub spreads_coordinators_eagerly: bool,
}

/// A node's event loop. See the [crate] for the order of calls.
pub struct Driver {
    context: Context,
    clients: Arc<ClientTables>,

    topology: TopologyProbe,
    migrations: Migrations,
    lifecycle: GroupLifecycle,
    state_recovery: StateRecovery,
    barriers: Barriers,
    keyspace_reads: KeyspaceReads,
    leftovers: Leftovers,
    record_changes: RecordChanges,
    views: ViewCalls,
    anti_entropy: AntiEntropy,
    failover: Failover,
    throttle: Throttle,
    shutdown: Shutdown,

    /// The earliest deadline of the tasks, which an input for any of them resets.
    tasks_at: Instant,
    save_counts_at: Instant,
    housekeeping_at: Instant,
    poll_view_at: Instant,
    /// The packets for the next step of the cluster view, each with its sender.
    view_packets: Vec<(NodeId, Bytes)>,
    /// Whether a subscription waits for the event feeds, so that every iteration steps the view.
    awaits_feeds: bool,
    has_membership: bool,
    budget: SpaceBudget,
    /// Whether the apply stage may have snapshots.
    has_snapshots: bool,
    routing_version: Option<u64>,
    peer_name_bytes: usize,
    /// The number of local clients' messages that the core has received.
    sequenced_publishes: u64,
    /// The limit that the apply stage has.
    limit: Limit,
    /// See [`Effect::Full`].
    is_store_full: bool,
    /// A reusable buffer, empty between flushes.
    effects: Vec<Effect>,
}

impl Driver {
    /// Opens the replicas. One whose state is lost or has diverged does not serve.
    ///
    /// # Errors
    /// Returns a group whose log and state do not match.
    pub fn new(
        settings: DriverSettings,
        replicas: RecoveredReplicas,
        clients: Arc<ClientTables>,
        (now, wall): (Instant, LogTime),
    ) -> Result<Self, (GroupId, RestartError)> {
        let migrations = Migrations::new(
            &settings.me,
            (settings.migrations, settings.chunk_bytes),
            settings.has_failpoints,
        );
        let barriers = Barriers::new(settings.group.request_timeout);
        let keyspace_reads = KeyspaceReads::new(settings.group.request_timeout);
        let mut core = Core::new(CoreSettings {
            me: settings.me,
            peers: settings.peers,
            tombstones: replicas.tombstones,
            group: settings.group,
            chunk_bytes: settings.chunk_bytes,
            files: settings.files,
            events: settings.events,
            messages_before_restart: settings.messages_before_restart,
            spreads_coordinators_eagerly: settings.spreads_coordinators_eagerly,
        });
        core.set_time(now, wall);
        core.set_automation(settings.automation);
        // A first report without the free space would offer any amount.
        core.set_free_disk_bytes(replicas.budget.offered(replicas.free_bytes));
        if let Some(configuration) = replicas.configuration {
            core.set_configuration(configuration);
        }
        let lost = replicas.lost.iter().map(|lost| lost.group);
        lost.chain(replicas.diverged).for_each(|group| core.withhold(group));
        for replica in replicas.opened {
            let group = replica.group;
            core.open(replica).map_err(|error| (group, error))?;
            clients.add_replica(group);
        }
        core.adopt_record(replicas.record);
        clients.set_events(core.settings().events);
        let mut driver = Self {
            context: Context::new(core, now, wall),
            clients,
            topology: TopologyProbe::default(),
            migrations,
            lifecycle: GroupLifecycle::new(replicas.claims),
            state_recovery: StateRecovery::new(replicas.lost, now),
            barriers,
            keyspace_reads,
            leftovers: Leftovers::default(),
            record_changes: RecordChanges::default(),
            views: ViewCalls::default(),
            anti_entropy: AntiEntropy::default(),
            failover: Failover::default(),
            throttle: Throttle::new(settings.snapshot_rate),
            shutdown: Shutdown::default(),
            tasks_at: now,
            save_counts_at: now,
            housekeeping_at: now,
            poll_view_at: now,
            view_packets: Vec::new(),
            awaits_feeds: false,
            has_membership: false,
            budget: replicas.budget,
            has_snapshots: true,
            routing_version: None,
            peer_name_bytes: 0,
            sequenced_publishes: 0,
            limit: Limit::default(),
            is_store_full: false,
            effects: Vec::new(),
        };
        if driver.core().replica(CONTROLLER).is_some() {
            driver.on_controller_changed();
        }
        driver.publish_routing_table();
        Ok(driver)
    }

    /// Enables automatic membership, placement and the bootstrap of groups, and durably records this
    /// start's random `token`. Call it before the first iteration.
    ///
    /// # Errors
    /// The directory cannot be read or written.
    pub fn enable_membership<D: Disk>(
        &mut self,
        storage: (&D, &mut Directory<D>),
        token: u64,
    ) -> Result<(), DirectoryError> {
        kontiki_apply::membership::enable(&mut self.context.core, storage, token)?;
        self.has_membership = true;
        self.publish_routing_table();
        Ok(())
    }

    /// Returns the core, for status reports and checks.
    #[inline]
    pub fn core(&self) -> &Core {
        &self.context.core
    }

    /// Returns the routing table as of the last flush.
    #[inline]
    pub fn routing_table(&self) -> &Arc<RoutingTable> {
        &self.context.routing
    }

    /// Starts an iteration at this monotonic time and wall clock.
    #[inline]
    pub fn set_time(&mut self, now: Instant, wall: LogTime) {
        (self.context.now, self.context.wall) = (now, wall);
        self.context.core.set_time(now, wall);
    }

    /// Fires the expired timers, and polls the tasks if any has work.
    pub fn tick(&mut self, host: &dyn Host) {
        let context = &mut self.context;
        context.core.tick();
        if context.core.is_health_check_due()
            && let Some(totals) = host.sync_totals()
        {
            if context.core.check_health(totals) {
                context.notify(Notice::ProbeDisk);
            }
            context.notify(Notice::HealthChecked);
            Failover::on_health_checked(context);
            self.wake_tasks();
        }
        // Any input may complete a leadership transfer.
        if self.is_ready() || self.shutdown.phase == ShutdownPhase::Transferring {
            self.tasks_at = self.poll_tasks(host);
        }
    }

    /// Swaps the actions since the last flush into `output`, which must be empty.
    ///
    /// # Errors
    /// The node must stop, without executing anything further.
    pub fn flush(&mut self, host: &dyn Host, output: &mut Output) -> Result<(), Exit> {
        debug_assert!(
            output.frames.is_empty() && output.log.is_empty() && output.work.is_empty(),
            "the last output was not executed"
        );
        self.clients.set_has_change_subscribers(self.context.core.has_change_subscribers());
        self.context.core.set_reads_slow(host.reads_are_slow());
        self.flush_core()?;
        // The view follows the effects, so that a feed is live before its client is woken.
        if self.poll_view(host) {
            self.flush_core()?;
        }
        std::mem::swap(&mut self.context.output, output);
        Ok(())
    }

    fn flush_core(&mut self) -> Result<(), Exit> {
        let mut effects = std::mem::take(&mut self.effects);
        self.context.core.flush(&mut effects);
        self.publish_routing_table();
        for effect in effects.drain(..) {
            self.dispatch(effect)?;
        }
        self.effects = effects;
        Ok(())
    }

    /// Returns whether a task has work, so that the next iteration should not wait for a timer.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.tasks_at <= self.context.now
    }

    /// Returns the latest time for the next iteration.
    #[inline]
    pub fn next_deadline(&self) -> Instant {
        self.context.core.next_deadline().min(self.tasks_at)
    }

    fn wake_tasks(&mut self) {
        self.tasks_at = self.context.now;
    }

    /// Polls all tasks, and returns their earliest deadline.
    fn poll_tasks(&mut self, host: &dyn Host) -> Instant {
        self.run_periodic_work();
        let context = &mut self.context;
        let mut deadline = [
            self.save_counts_at,
            self.shutdown.poll(context, self.sequenced_publishes > 0),
            self.topology.poll(context),
            self.barriers.poll(context),
            self.keyspace_reads.poll(context),
            self.views.poll(context),
            self.record_changes.poll(context),
            self.throttle.poll(context),
        ]
        .into_iter()
        .fold(Instant::MAX, Instant::min);
        if self.has_membership && self.shutdown.phase == ShutdownPhase::Running {
            deadline = deadline.min(self.lifecycle.poll(context));
        }
        if self.shutdown.phase < ShutdownPhase::Draining {
            deadline = deadline
                .min(self.migrations.poll(context))
                .min(self.state_recovery.poll(context))
                .min(self.failover.poll(context, host.connections()))
                .min(self.anti_entropy.poll(context));
        }
        deadline
    }

    fn run_periodic_work(&mut self) {
        let context = &mut self.context;
        if self.save_counts_at <= context.now {
            self.save_counts_at = context.now + ITERATION_INTERVAL_MAX;
            let (sequenced, counts) = (self.sequenced_publishes, context.core.messages_sent());
            context.notify(Notice::MessageCounts { sequenced, counts });
        }
        if self.housekeeping_at <= context.now {
            self.housekeeping_at = context.now + HOUSEKEEPING_INTERVAL;
            for group in context.core.enforce_log_retention() {
                context.submit(StageRequest::Flush { group });
            }
            if std::mem::take(&mut self.has_snapshots) {
                context.submit(StageRequest::RemoveUnusedSnapshots);
            }
            if let Some(group) = context.core.next_group_to_sample() {
                context.submit(StageRequest::SampleSizes { group });
            }
        }
    }

    fn on_task_answer(&mut self, task: Requester, ticket: u64, answer: Response) {
        let context = &mut self.context;
        match task {
            Requester::Migration => self.migrations.migrator(context).answer(ticket, answer),
            Requester::Topology => {
                self.topology.on_answer(context, &answer);
                self.update_cluster_settings();
            }
            Requester::Lifecycle => self.lifecycle.on_answer(context, ticket, answer),
            Requester::Barrier => self.barriers.on_answer(context, ticket, answer),
            Requester::KeyspaceRead => self.keyspace_reads.on_answer(context, ticket, answer),
            Requester::Leftovers => self.leftovers.on_answer(context, ticket, answer),
            Requester::Record => self.record_changes.on_answer(context, ticket, &answer),
            Requester::View => self.views.on_answer(context, ticket, answer),
        }
        self.wake_tasks();
    }

    /// Passes the nodes' settings to the planner, which must not place a group while it is unknown
    /// whether the store is sharded.
    fn update_cluster_settings(&mut self) {
        let Context { core, routing, metadata, .. } = &mut self.context;
        let has_metadata = metadata.own.node == core.me().id.0;
        if self.has_membership && has_metadata && (self.topology.is_known || routing.is_sharded()) {
            core.set_cluster_settings(metadata.cluster_settings(core.settings().replicas));
        }
    }

    /// Reports a change of the local controller replica's state to the migrator.
    fn on_controller_changed(&mut self) {
        let migrator = self.migrations.migrator(&self.context);
        migrator.set_has_controller_replica(true);
        migrator.controller_changed();
        self.wake_tasks();
    }

    /// Publishes the core's routing table, if it has changed.
    fn publish_routing_table(&mut self) {
        let context = &mut self.context;
        let version = Some(context.core.routing_table_version());
        if std::mem::replace(&mut self.routing_version, version) == version {
            return;
        }
        if context.core.me().readiness != Readiness::Starting {
            self.clients.on_caught_up(context.core.latest_log_time());
        }
        let routing = Arc::new(context.core.routing_table());
        let before = std::mem::replace(&mut context.routing, Arc::clone(&routing));
        self.clients.set_routing_table(&routing, &mut |it| context.output.clients.push(it));
        let has_new_epoch = before.epoch() != routing.epoch();
        let is_newly_sharded = routing.is_sharded() && !before.is_sharded();
        context.notify(Notice::Routing(routing));
        if has_new_epoch {
            self.migrations.migrator(context).controller_changed();
        }
        self.lifecycle.wake(context.now);
        if is_newly_sharded {
            self.update_cluster_settings();
        }
        self.wake_tasks();
    }
}
