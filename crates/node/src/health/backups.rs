//! The part of the health verdict that concerns backups. It is public, so it names no location.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_net::proto::{Condition, HealthResponse};
use kontiki_types::NodeId;

use crate::backup::peers;
use crate::backup_status::BackupStatus;
use crate::shared::ControlPlane;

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
    if statuses.values().any(|status| status.has_failed) {
        qualify(health, "Degraded", "scheduled backups are failing");
    }
    for (id, status) in statuses {
        if status.has_failed {
            let advice = format!("Check `backup-to` on node {id}. Its log has the backup's error.");
            health.advice.push(advice);
        }
        health.advice.extend(status.warnings);
    }
}

/// Adds a problem to the summary, in which `label` replaces "Healthy".
pub(super) fn qualify(health: &mut HealthResponse, label: &str, problem: &str) {
    health.summary = match health.summary.strip_prefix("Healthy: ") {
        Some(tolerance) => format!("{label}: {problem}; {tolerance}"),
        None => format!("{}; {problem}", health.summary),
    };
}
