//! Scheduled backups, taken once per cluster.
//!
//! When a backup is due, the nodes with a schedule poll each other, and the one with the lowest id
//! takes it. After a failure it steps aside for a while, so that another node can try.

use std::sync::Arc;
use std::time::Duration;

use kontiki_replica::host::Topology;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::{error, info};

use super::access::client_settings;
use crate::cluster::metadata_exchange::exchange_with;
use crate::config::management::BackupSchedule;
use crate::metadata::{successor, value};
use crate::recorder::journal::EventKind;
use crate::runtime::clock;
use crate::shared::Shared;

/// The interval between checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a failed backup, unless the schedule's interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Takes the backups that fall to this node.
pub(crate) async fn run(node: Arc<Shared>, schedule: BackupSchedule) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if !is_due(&node, &schedule) || node.routing_table().unserved().is_some() {
            continue;
        }
        // The exchange also reveals a backup that this node has missed.
        let peers = exchange_with(&node, |_| true).await;
        let yields = peers
            .iter()
            .any(|it| it.is_backing_up || it.has_backup_schedule && it.node < node.id.0);
        if yields || !is_due(&node, &schedule) {
            continue;
        }
        let started = clock::wall_time().0;
        node.metadata.update(|own| own.is_backing_up = true);
        let result = back_up(&node, &schedule, started).await;
        node.metadata.update(|own| {
            (own.is_backing_up, own.has_backup_schedule) = (false, result.is_ok());
            if result.is_ok() {
                own.backup = successor(own.backup, started);
            }
        });
        let text = match &result {
            Ok(location) => format!("Scheduled backup completed: {location}"),
            Err(reason) => format!("Scheduled backup failed: {reason}"),
        };
        node.recorder.journal().record(EventKind::Backup, text);
        match result {
            Ok(location) => info!(location, "scheduled backup completed"),
            Err(reason) => {
                error!("scheduled backup failed: {reason}");
                node.metrics.backup_failures.inc();
                sleep(RETRY_DELAY.min(schedule.interval)).await;
                node.metadata.update(|own| own.has_backup_schedule = true);
            }
        }
    }
}

/// Returns whether the last backup is an interval old, or as far in the future because of a wrong
/// clock.
fn is_due(node: &Shared, schedule: &BackupSchedule) -> bool {
    let last = value(node.metadata.own().backup);
    Duration::from_millis(clock::wall_time().0.abs_diff(last)) >= schedule.interval
}

async fn back_up(node: &Shared, schedule: &BackupSchedule, started: u64) -> Result<String, String> {
    let (addresses, options) = client_settings(node);
    // With the cluster id in the name, a new cluster never deletes the backups of a lost one.
    let prefix = format!("kontiki-{:016x}-", node.cluster);
    let timestamp = clock::rfc3339(started).replace(['-', ':'], "");
    let destination = Arc::clone(&schedule.destination);
    let (sender, result) = oneshot::channel();
    // Unlike a blocking task, a thread does not delay the shutdown.
    let work =
        move || drop(sender.send(destination.back_up(&addresses, options, &prefix, &timestamp)));
    std::thread::Builder::new()
        .name("backup".into())
        .spawn(work)
        .map_err(|error| error.to_string())?;
    result.await.map_err(|_| "the backup thread panicked".to_owned())?
}
