//! The part of the health verdict that concerns backups. It is public, so it names no location.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_health::qualify;
use kontiki_net::proto::{Condition, HealthResponse};
use kontiki_types::NodeId;

use crate::backup::peers;
use crate::shared::ControlPlane;
use crate::shared::backup_status::BackupStatus;

/// Adds an unfinished restore, failing backups and retention warnings to a verdict.
pub(super) async fn amend(node: &Arc<ControlPlane>, mut health: HealthResponse) -> HealthResponse {
    if let Some(reason) = node.loading() {
        qualify(&mut health, "Loading", &reason);
    }
    // The first attempt writes the register, so a cluster without backups is spared the poll.
    let register = node.metadata.own().backup.unwrap_or_default();
    if register.version > 0 {
        let is_up = |id: NodeId| {
            health.nodes.iter().any(|it| it.id == id.0 && it.condition() != Condition::Down)
        };
        let statuses = peers::poll(node, is_up).await;
        add_attempts(&mut health, statuses, register.value);
    }
    health
}

fn add_attempts(
    health: &mut HealthResponse,
    mut statuses: BTreeMap<NodeId, BackupStatus>,
    last_success: u64,
) {
    statuses.retain(|_, status| status.attempted_at >= last_success);
    let fails = |lacks_barrier| {
        statuses.values().any(|it| it.has_failed && it.lacks_barrier == lacks_barrier)
    };
    if fails(false) {
        qualify(health, "Degraded", "scheduled backups are failing");
    }
    if fails(true) {
        qualify(health, "Degraded", "scheduled backups get no snapshot barrier");
    }
    if statuses.values().any(|it| it.is_retention_blocked) {
        qualify(health, "Degraded", "backup retention is blocked");
    }
    for (id, status) in statuses {
        let advice = status.has_failed.then(|| match status.lacks_barrier {
            true => "Check that every group has a leader and a responsive majority. A snapshot \
                     barrier must lock all groups within `request-timeout`."
                .to_owned(),
            false => format!("Check `backup-to` on node {id}. Its log has the backup's error."),
        });
        let retention = status.is_retention_blocked.then(|| {
            format!("Check that node {id} may list, read and delete in `backup-to`. Its log has the error.")
        });
        // Nodes that share a destination have the same warnings.
        for advice in advice.into_iter().chain(status.warnings).chain(retention) {
            if !health.advice.contains(&advice) {
                health.advice.push(advice);
            }
        }
    }
}
