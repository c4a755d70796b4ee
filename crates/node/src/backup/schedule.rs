//! Scheduled backups, taken once per cluster.
//!
//! When a backup is due, the nodes with a schedule poll each other, and the one with the lowest id
//! takes it. After a failure it steps aside for a while, so that another node can try.
//!
//! The cluster remembers the time of its last backup, but not the destination. So each node also
//! checks after startup that its own destination has a current backup, and takes one otherwise.

use std::sync::Arc;
use std::time::Duration;

use kontiki_driver::metadata::{successor, value};
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::access::{client_settings, on_thread};
use crate::audit::Actor;
use crate::cluster::metadata_exchange::exchange_with_all;
use crate::config::management::BackupSchedule;
use crate::recorder::journal::EventKind;
use crate::runtime::clock;
use crate::shared::ControlPlane;

/// The interval between checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a failed backup, unless the schedule's interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Takes the backups that fall to this node.
pub(crate) async fn run(node: Arc<ControlPlane>, schedule: BackupSchedule) {
    let mut is_destination_checked = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        if node.loading().is_some() || node.local.routing_table().unserved().is_some() {
            continue;
        }
        if is_due(&node, &schedule) {
            // The exchange also reveals a backup that this node has missed.
            let peers = exchange_with_all(&node).await;
            let yields = peers
                .iter()
                .any(|it| it.is_backing_up || it.has_backup_schedule && it.node < node.local.id.0);
            if yields || !is_due(&node, &schedule) {
                continue;
            }
        } else if is_destination_checked {
            continue;
        } else {
            // Nodes that restart together take turns, so that only the first finds no backup.
            let rank =
                node.local.routing_table().nodes.keys().filter(|id| **id < node.local.id).count();
            sleep(CHECK_INTERVAL * rank as u32).await;
            if exchange_with_all(&node).await.iter().any(|it| it.is_backing_up) {
                continue;
            }
            if has_current_backup(&node, &schedule).await {
                is_destination_checked = true;
                node.backups.send_modify(|status| status.has_failed = false);
                continue;
            }
        }
        if back_up(&node, &schedule).await {
            is_destination_checked = true;
        } else {
            sleep(RETRY_DELAY.min(schedule.interval)).await;
            node.metadata.update(|own| own.has_backup_schedule = true);
        }
    }
}

/// Returns whether the last backup is an interval old, or as far in the future because of a wrong
/// clock.
fn is_due(node: &ControlPlane, schedule: &BackupSchedule) -> bool {
    let last = value(node.metadata.own().backup);
    Duration::from_millis(clock::wall_time().0.abs_diff(last)) >= schedule.interval
}

/// Returns whether the destination has the cluster's last backup, or one that is under an interval
/// old.
async fn has_current_backup(node: &ControlPlane, schedule: &BackupSchedule) -> bool {
    let oldest = clock::wall_time().0.saturating_sub(schedule.interval.as_millis() as u64);
    let (prefix, since) = name(node, oldest.min(value(node.metadata.own().backup)));
    let destination = Arc::clone(&schedule.destination);
    on_thread("backup", move || Ok(destination.has_backup_since(&prefix, &since))).await == Ok(true)
}

/// Takes a backup, and publishes the outcome. Returns whether it succeeded.
async fn back_up(node: &ControlPlane, schedule: &BackupSchedule) -> bool {
    let started = clock::wall_time().0;
    node.metadata.update(|own| own.is_backing_up = true);
    let (addresses, options) = client_settings(node);
    let (prefix, timestamp) = name(node, started);
    let destination = Arc::clone(&schedule.destination);
    let work = move || destination.back_up(&addresses, options, &prefix, &timestamp);
    let result = on_thread("backup", work).await;

    let warnings = schedule.destination.warnings();
    warnings.iter().for_each(|warning| warn!("{warning}"));
    node.backups.send_modify(|status| {
        (status.attempted_at, status.has_failed) = (started, result.is_err());
        status.lacks_barrier = schedule.destination.lacks_barrier();
        status.is_retention_blocked = schedule.destination.is_retention_blocked();
        status.warnings = warnings;
    });
    node.metadata.update(|own| {
        (own.is_backing_up, own.has_backup_schedule) = (false, result.is_ok());
        if result.is_ok() {
            own.backup = successor(own.backup, started);
        } else if own.backup.unwrap_or_default().version == 0 {
            // This makes all nodes include backups in their health verdicts.
            own.backup = successor(own.backup, 0);
        }
    });
    let text = match &result {
        Ok(location) => {
            info!(location, "scheduled backup completed");
            node.local.audit.record(Actor::Node, &["backup", location]);
            format!("Scheduled backup completed: {location}")
        }
        Err(reason) => {
            error!("scheduled backup failed: {reason}");
            node.local.metrics.backup_failures.inc();
            format!("Scheduled backup failed: {reason}")
        }
    };
    node.local.recorder.journal().record(EventKind::Backup, text);
    result.is_ok()
}

/// Returns the prefix and the timestamp in the name of a backup that starts at `time`.
fn name(node: &ControlPlane, time: u64) -> (String, String) {
    // With the cluster id in the name, a new cluster never deletes the backups of a lost one.
    (format!("kontiki-{:016x}-", node.cluster), clock::rfc3339(time).replace(['-', ':'], ""))
}
