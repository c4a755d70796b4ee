//! Node metrics, exported at `/metrics` in the OpenMetrics text format.

pub(crate) mod exposition;
mod migrations;
pub(crate) mod slow_log;
pub(crate) mod stages;
mod start;
pub(crate) mod statistics;

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use kontiki_kv::TxnCounts;
use kontiki_replica::GroupStatus;
use kontiki_types::GroupId;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use tracing::error;

use crate::metrics::slow_log::SlowEvents;
use crate::metrics::stages::Stages;
use crate::metrics::statistics::Statistics;
use migrations::MigrationMetrics;
pub(crate) use migrations::side_name;
pub(crate) use start::StartMetrics;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GroupLabel {
    group: u32,
}

type PerGroup = Family<GroupLabel, Gauge>;

/// Counters that mirror totals which the replicas keep.
type PerGroupTotal = Family<GroupLabel, Counter>;

fn set_total(counters: &PerGroupTotal, label: &GroupLabel, total: u64) {
    counters.get_or_create(label).inner().store(total, Ordering::Relaxed);
}

/// All metrics of a node.
pub(crate) struct Metrics {
    /// The counters reported by `INFO`.
    pub(crate) statistics: Statistics,
    pub(crate) slow: SlowEvents,
    registry: Mutex<Registry>,
    commands: Counter,
    events: Counter,
    event_batches: Counter,
    frames_sent: Counter,
    frame_bytes_sent: Counter,
    frames_dropped: Counter,
    role_changes: Counter,
    leader: Gauge,
    quiescent: Gauge,
    pub(crate) checks: Counter,
    pub(crate) backup_failures: Counter,
    pub(crate) scrubs: Counter,
    pub(crate) damaged_files: Counter,
    contradictions: Counter,
    pub(crate) replicas_without_state: Gauge,
    pub(crate) disk_full: Gauge,
    fdatasyncs: Counter,
    pub(crate) log_bytes_written: Counter,
    pub(crate) snapshot_bytes_written: Counter,
    pub(crate) snapshot_bytes_sent: Counter,
    pub(crate) snapshot_bytes_received: Counter,
    pub(crate) snapshot_bytes_resumed: Counter,
    pub(crate) sync_seconds: Histogram,
    pub(crate) stages: Stages,
    pub(crate) start: StartMetrics,
    pub(crate) iteration_seconds: Histogram,
    pub(crate) command_bytes_applied: Counter,
    pub(crate) entries_applied: Counter,
    pub(crate) apply_seconds: Histogram,
    pub(crate) queries: Counter,
    pub(crate) connections: Gauge,
    pub(crate) keys: Gauge,
    term: PerGroup,
    commit: PerGroup,
    applied: PerGroup,
    last_index: PerGroup,
    first_index: PerGroup,
    log_bytes: PerGroup,
    cached_bytes: PerGroup,
    uncommitted_bytes: PerGroup,
    pending_writes: PerGroup,
    waiting_reads: PerGroup,
    throttled_writes: PerGroupTotal,
    garbage_slots: PerGroup,
    garbage_rows_deleted: PerGroupTotal,
    txns: PerGroupTotal,
    txn_conflicts: PerGroupTotal,
    txn_longest_lock: Family<GroupLabel, Gauge<f64, AtomicU64>>,
    pub(crate) migrations: MigrationMetrics,
    certificate_renewal: OnceLock<Gauge>,
    certificate_expiry: OnceLock<Gauge>,
    /// The size of all groups' cached log entries, in bytes.
    pub(crate) log_cached: AtomicU64,
}

impl Metrics {
    /// Sets the certificate's deadlines as Unix timestamps. The metrics are registered on first use,
    /// so a node without a certificate does not export them.
    pub(crate) fn set_certificate_times(&self, renewal: u64, expiry: u64) {
        let set = |gauge: &OnceLock<Gauge>, name: &str, help: &str, time: u64| {
            let gauge = gauge.get_or_init(|| {
                let gauge = Gauge::default();
                let mut registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner);
                registry.register_with_unit(name, help, Unit::Seconds, gauge.clone());
                gauge
            });
            gauge.set(time.cast_signed());
        };
        let help = "Time by which the node's certificate should be renewed, as a Unix timestamp";
        set(&self.certificate_renewal, "certificate_renewal", help, renewal);
        let help = "Expiry of the node's certificate, as a Unix timestamp";
        set(&self.certificate_expiry, "certificate_expiry", help, expiry);
    }

    /// Returns the Unix timestamp by which the certificate should be renewed, if the node has one.
    pub(crate) fn certificate_renewal(&self) -> Option<i64> {
        self.certificate_renewal.get().map(Gauge::get)
    }

    /// Returns the certificate's expiry as a Unix timestamp, if the node has a certificate.
    pub(crate) fn certificate_expiry(&self) -> Option<i64> {
        self.certificate_expiry.get().map(Gauge::get)
    }

    /// Returns a group's numbers of decided cross-group transactions and of lock conflicts.
    pub(crate) fn transactions(&self, group: GroupId) -> [u64; 2] {
        let label = GroupLabel { group: group.0 };
        [&self.txns, &self.txn_conflicts].map(|it| it.get(&label).map_or(0, |it| it.get()))
    }

    pub(crate) fn new() -> Self {
        let mut registry = Registry::with_prefix("kontiki");
        macro_rules! metric {
            ($name:literal, $help:literal, $make:expr) => {{
                let metric = $make;
                registry.register($name, $help, metric.clone());
                metric
            }};
        }
        let seconds = || Histogram::new(exponential_buckets(0.000_02, 2.0, 18));
        let sync_seconds = seconds();
        registry.register_with_unit(
            "log_sync",
            "Time for one log write and its fdatasync",
            Unit::Seconds,
            sync_seconds.clone(),
        );
        let (stages, family) = Stages::new();
        registry.register_with_unit(
            "stage",
            "Latency of each request stage, observed once per batch",
            Unit::Seconds,
            family,
        );
        let turn_seconds = seconds();
        registry.register_with_unit(
            "event_loop_turn",
            "Duration of an event loop iteration; a long one stalls the whole node",
            Unit::Seconds,
            turn_seconds.clone(),
        );
        let apply_seconds = seconds();
        registry.register_with_unit(
            "apply_batch",
            "Time to apply one batch",
            Unit::Seconds,
            apply_seconds.clone(),
        );
        Self {
            commands: metric!(
                "commands",
                "Data requests submitted for clients",
                Counter::default()
            ),
            events: metric!("events", "Events processed by the event loop", Counter::default()),
            event_batches: metric!("event_batches", "Event loop iterations", Counter::default()),
            frames_sent: metric!("frames_sent", "Frames sent to peers", Counter::default()),
            frame_bytes_sent: metric!(
                "frame_bytes_sent",
                "Bytes of frames sent to peers",
                Counter::default()
            ),
            frames_dropped: metric!(
                "frames_dropped",
                "Outgoing frames dropped because the queue was full or the peer was disconnected",
                Counter::default()
            ),
            role_changes: metric!("role_changes", "Changes of role or leader", Counter::default()),
            leader: metric!("leader", "Groups that this node leads", Gauge::default()),
            quiescent: metric!(
                "replicas_quiescent",
                "Quiescent replicas, which are idle and run no timers",
                Gauge::default()
            ),
            checks: metric!(
                "replica_checks",
                "Checksums computed for replica consistency checks",
                Counter::default()
            ),
            backup_failures: metric!(
                "backup_failures",
                "Scheduled backups that failed on this node",
                Counter::default()
            ),
            scrubs: metric!("scrubs", "Scrub passes", Counter::default()),
            damaged_files: metric!(
                "damaged_files",
                "Corrupt files found by scrubbing",
                Counter::default()
            ),
            contradictions: metric!(
                "contradictions",
                "Log entries or stored records that contradict the commit protocol",
                Counter::default()
            ),
            disk_full: metric!(
                "disk_full",
                "1 while the disk is full and only writes that delete data are accepted",
                Gauge::default()
            ),
            replicas_without_state: metric!(
                "replicas_without_state",
                "Replicas that are not serving because their state is lost or has diverged",
                Gauge::default()
            ),
            fdatasyncs: metric!(
                "log_fdatasyncs",
                "Completed fdatasync calls on the log",
                Counter::default()
            ),
            log_bytes_written: metric!(
                "log_bytes_written",
                "Bytes written to the log",
                Counter::default()
            ),
            snapshot_bytes_written: metric!(
                "snapshot_bytes_written",
                "Bytes written to snapshot files, whether built locally or received",
                Counter::default()
            ),
            snapshot_bytes_sent: metric!(
                "snapshot_bytes_sent",
                "Snapshot bytes read for sending to followers",
                Counter::default()
            ),
            snapshot_bytes_received: metric!(
                "snapshot_bytes_received",
                "Snapshot bytes received, excluding duplicates",
                Counter::default()
            ),
            snapshot_bytes_resumed: metric!(
                "snapshot_bytes_resumed",
                "Snapshot bytes already on disk when a transfer resumed after a restart",
                Counter::default()
            ),
            entries_applied: metric!("entries_applied", "Entries applied", Counter::default()),
            command_bytes_applied: metric!(
                "command_bytes_applied",
                "Bytes of commands applied",
                Counter::default()
            ),
            queries: metric!(
                "queries",
                "Reads served from the local state machines",
                Counter::default()
            ),
            connections: metric!("connections", "Open client connections", Gauge::default()),
            keys: metric!("keys", "Live keys", Gauge::default()),
            term: metric!("raft_term", "Current term", PerGroup::default()),
            commit: metric!("raft_commit_index", "Commit index", PerGroup::default()),
            applied: metric!("raft_applied_index", "Applied index", PerGroup::default()),
            last_index: metric!("raft_last_index", "Last log index", PerGroup::default()),
            first_index: metric!(
                "raft_first_index",
                "First retained log index",
                PerGroup::default()
            ),
            log_bytes: metric!("raft_log_bytes", "Bytes of retained log", PerGroup::default()),
            cached_bytes: metric!(
                "raft_log_cached_bytes",
                "Bytes of log in memory",
                PerGroup::default()
            ),
            uncommitted_bytes: metric!(
                "raft_uncommitted_bytes",
                "Bytes appended but not yet committed",
                PerGroup::default()
            ),
            pending_writes: metric!(
                "pending_writes",
                "Writes from local clients that this node has not yet applied",
                PerGroup::default()
            ),
            waiting_reads: metric!(
                "waiting_reads",
                "Pending reads from local clients",
                PerGroup::default()
            ),
            garbage_slots: metric!(
                "slots_with_dead_rows",
                "Slots that may contain garbage rows from FLUSHALL, FLUSHDB or a slot migration",
                PerGroup::default()
            ),
            garbage_rows_deleted: metric!(
                "garbage_rows_deleted",
                "Garbage rows collected since startup",
                PerGroupTotal::default()
            ),
            txns: metric!(
                "cross_group_transactions",
                "Cross-group transactions that this group decided as coordinator since startup",
                PerGroupTotal::default()
            ),
            txn_conflicts: metric!(
                "cross_group_conflicts",
                "Times since startup that a write waited for a key locked by a cross-group \
                 transaction",
                PerGroupTotal::default()
            ),
            txn_longest_lock: metric!(
                "cross_group_longest_lock_seconds",
                "Longest time since startup that a cross-group transaction held its locks",
                Family::default()
            ),
            throttled_writes: metric!(
                "throttled_writes",
                "Writes that were throttled because writers were outpacing a migration or compaction",
                PerGroupTotal::default()
            ),
            migrations: MigrationMetrics::new(&mut registry),
            sync_seconds,
            stages,
            start: StartMetrics::new(&mut registry),
            iteration_seconds: turn_seconds,
            apply_seconds,
            certificate_renewal: OnceLock::new(),
            certificate_expiry: OnceLock::new(),
            log_cached: AtomicU64::new(0),
            statistics: Statistics::new(),
            slow: SlowEvents::new(),
            registry: Mutex::new(registry),
        }
    }

    pub(crate) fn count_event_batch(&self, events: usize) {
        self.event_batches.inc();
        self.events.inc_by(events as u64);
    }

    pub(crate) fn count_commands(&self, commands: usize) {
        self.commands.inc_by(commands as u64);
    }

    pub(crate) fn frame_sent(&self, bytes: usize) {
        self.frames_sent.inc();
        self.frame_bytes_sent.inc_by(bytes as u64);
    }

    pub(crate) fn frame_dropped(&self) {
        self.frames_dropped.inc();
    }

    /// Updates the log's counters from its totals since it was opened.
    pub(crate) fn update_log(&self, fdatasyncs: u64, bytes_written: u64) {
        self.fdatasyncs.inc_by(fdatasyncs.saturating_sub(self.fdatasyncs.get()));
        self.log_bytes_written.inc_by(bytes_written.saturating_sub(self.log_bytes_written.get()));
    }

    /// Counts a role change. `led` is the number of groups that this node now leads.
    pub(crate) fn role_changed(&self, led: usize) {
        self.role_changes.inc();
        self.leader.set(led as i64);
    }

    /// Updates a group's garbage collection metrics: slots that may have dead rows, and rows
    /// deleted.
    pub(crate) fn update_garbage(&self, group: GroupId, (slots, deleted): (usize, u64)) {
        let label = GroupLabel { group: group.0 };
        self.garbage_slots.get_or_create(&label).set(i64::try_from(slots).unwrap_or(i64::MAX));
        set_total(&self.garbage_rows_deleted, &label, deleted);
    }

    /// Updates a group's cross-group transaction metrics.
    pub(crate) fn update_transactions(&self, group: GroupId, counts: TxnCounts) {
        let label = GroupLabel { group: group.0 };
        let TxnCounts { decided, conflicts, longest_ms } = counts;
        set_total(&self.txns, &label, decided);
        set_total(&self.txn_conflicts, &label, conflicts);
        self.txn_longest_lock.get_or_create(&label).set(longest_ms as f64 / 1e3);
    }

    /// Logs and counts a report from [`kontiki_kv::Applied::contradictions`].
    pub(crate) fn record_contradiction(&self, group: GroupId, what: &str) {
        error!(%group, what, "commit protocol contradiction; a transaction may be partly applied");
        self.contradictions.inc();
    }

    pub(crate) fn set_quiescent(&self, groups: usize) {
        self.quiescent.set(i64::try_from(groups).unwrap_or(i64::MAX));
    }

    pub(crate) fn update_group(&self, status: &GroupStatus) {
        let label = GroupLabel { group: status.group.0 };
        let raft = &status.raft;
        let set = |gauge: &PerGroup, value: u64| {
            gauge.get_or_create(&label).set(value.cast_signed());
        };
        set(&self.term, raft.term.0);
        set(&self.commit, raft.commit.0);
        set(&self.applied, raft.applied.0);
        set(&self.last_index, raft.last.index.0);
        set(&self.first_index, raft.first.0);
        set(&self.log_bytes, raft.log_bytes);
        set(&self.cached_bytes, raft.cached_bytes);
        set(&self.uncommitted_bytes, raft.uncommitted_bytes);
        set(&self.pending_writes, status.pending_writes as u64);
        set(&self.waiting_reads, status.waiting_reads as u64);
        set_total(&self.throttled_writes, &label, status.held_writes);
    }

    /// Drops the series of a removed replica, which would otherwise keep their last values.
    pub(crate) fn remove_group(&self, group: GroupId) {
        let label = GroupLabel { group: group.0 };
        for gauge in [
            &self.term,
            &self.commit,
            &self.applied,
            &self.last_index,
            &self.first_index,
            &self.log_bytes,
            &self.cached_bytes,
            &self.uncommitted_bytes,
            &self.pending_writes,
            &self.waiting_reads,
            &self.garbage_slots,
        ] {
            gauge.remove(&label);
        }
        for total in
            [&self.throttled_writes, &self.garbage_rows_deleted, &self.txns, &self.txn_conflicts]
        {
            total.remove(&label);
        }
        self.txn_longest_lock.remove(&label);
    }

    /// Records the total size of the groups' log caches.
    pub(crate) fn update_log_memory(&self, statuses: &[GroupStatus]) {
        let cached = statuses.iter().map(|status| status.raft.cached_bytes).sum();
        self.log_cached.store(cached, Ordering::Relaxed);
    }

    /// Renders all metrics, appending `extra` to the registered ones.
    pub(crate) fn render(&self, extra: &str) -> String {
        let mut text = String::new();
        let registry = self.registry.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if encode(&mut text, &registry).is_err() {
            text.clear();
        }
        // Process metrics use the conventional, unprefixed names.
        let (user, system) = cpu_seconds();
        let process = format!(
            "# HELP process_cpu_seconds CPU time of the process\n\
             # TYPE process_cpu_seconds counter\n\
             process_cpu_seconds_total {}\n\
             # HELP process_resident_memory_bytes Resident memory\n\
             # TYPE process_resident_memory_bytes gauge\n\
             process_resident_memory_bytes {}\n",
            user + system,
            resident_bytes()
        );
        let end = "# EOF\n";
        if let Some(body) = text.strip_suffix(end).map(str::len) {
            text.truncate(body);
        }
        let _ = write!(text, "{extra}{process}{end}");
        text
    }
}

/// Returns the process's resident size in bytes, or 0 if it is unavailable.
pub(crate) fn resident_bytes() -> u64 {
    kontiki_platform::memory::resident_bytes().unwrap_or(0)
}

/// Returns the process's user and system CPU seconds.
pub(crate) fn cpu_seconds() -> (f64, f64) {
    let (user, system) = kontiki_platform::clock::process_cpu_times();
    (user.as_secs_f64(), system.as_secs_f64())
}
