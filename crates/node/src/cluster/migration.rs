//! The logs, metrics and failpoints of slot migrations.

mod failpoints;

use std::sync::Arc;

use kontiki_replica::Report;
use kontiki_shard::{Side, Stage};
use tracing::{debug, info};

use crate::cluster::reshard::cancel_reason;
use crate::input::Input;
use crate::metrics::side_name;
use crate::recorder::journal::EventKind;
use crate::shared::LocalNode;
use failpoints::Failpoints;

/// Resumes the node's migrations, once the stage's failpoint is not set.
pub(crate) async fn wait_at_failpoint(node: Arc<LocalNode>, side: Side, stage: Stage) {
    if let Some(failpoints) = Failpoints::new(node.settings.failpoint_dir.clone(), node.id) {
        failpoints.wait_if_set(side, stage).await;
    }
    node.events.send(Input::ResumeMigrations);
}

pub(crate) fn record_report(node: &LocalNode, report: Report) {
    let metrics = &node.metrics.migrations;
    let journal = |text| node.recorder.journal().record(EventKind::Migration, text);
    match report {
        Report::Stage { id, attempt, side, stage } => {
            debug!(%id, attempt, side = side_name(side), %stage, "migration stage changed");
            metrics.set_stage(id, side, Some(stage));
        }
        Report::Left { id, side } => metrics.set_stage(id, side, None),
        Report::Began { id, attempt } => {
            info!(%id, attempt, "migration attempt started");
            metrics.attempts.inc();
            journal(format!("Slot migration {} started.", id.0));
        }
        Report::Sent { id, bytes } => {
            debug!(%id, bytes, "migration data sent");
            metrics.record_sent(id, bytes);
        }
        Report::Freezing { id } => info!(%id, "migration cutover: freezing slots"),
        Report::Committed { id } => info!(%id, "migration committed"),
        Report::Done { id, bytes, freeze } => {
            let freeze_ms = freeze.map(|freeze| freeze.as_secs_f64() * 1000.0);
            info!(%id, bytes, freeze_ms, "migration completed");
            metrics.completed.inc();
            let cutover = freeze_ms.map(|ms| format!(", with a cutover of {ms:.1} ms"));
            journal(format!("Slot migration {} completed{}.", id.0, cutover.unwrap_or_default()));
            if let Some(freeze) = freeze {
                metrics.record_cutover(id, freeze);
            }
        }
        Report::GivenUp { id, why } => {
            info!(%id, reason = ?why, "migration attempt aborted");
            metrics.aborted.inc();
            journal(format!("Slot migration {} aborted: {}.", id.0, cancel_reason(why)));
        }
    }
}
