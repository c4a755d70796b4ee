//! The slot migration driver: the task that runs the [`Migrator`].
//!
//! The task submits the migrator's requests like native client calls, and has the apply stage
//! execute its state reads. The event loop notifies it of local leadership changes and of changes
//! to the controller's state.

mod failpoints;

use std::sync::Arc;
use std::time::Duration;

use kontiki_replica::{
    Answer, Caller, Failure, InspectionResult, Migrator, MigratorLimits, MigratorOutput, Report,
    Target,
};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{debug, info};

use crate::cluster::reshard::cancel_reason;
use crate::input::Input;
use crate::metrics::side_name;
use crate::recorder::journal::EventKind;
use crate::runtime::clock;
use crate::runtime::wakeups::Wakeup;
use crate::shared::LocalNode;
use failpoints::Failpoints;

/// The migrator's connection number in its client id. Real connections count up from 1.
const CONNECTION_ID: u64 = u64::MAX;

/// The maximum time between two polls of the migrator.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// The result of a request or a state read, with its ticket.
enum Completion {
    Answer(u64, Answer),
    StateRead(u64, Option<Box<InspectionResult>>),
}

/// Drives the migrator until the node stops.
pub(crate) async fn run(node: Arc<LocalNode>, mut stop: watch::Receiver<bool>) {
    let mut migrator = Migrator::new(node.client_id(CONNECTION_ID), MigratorLimits::default());
    let failpoints = Failpoints::new(node.settings.failpoint_dir.clone(), node.id);
    let mut pending = JoinSet::new();
    loop {
        let now = clock::now();
        migrator.set_time(now, node.log_time());
        for output in migrator.poll() {
            if let (Some(failpoints), MigratorOutput::Report(Report::Stage { side, stage, .. })) =
                (&failpoints, &output)
            {
                tokio::select! {
                    _ = stop.changed() => return,
                    () = failpoints.wait_if_set(*side, *stage) => {}
                }
            }
            dispatch(&node, output, &mut pending);
        }
        let wait = migrator.next_deadline().since(now).min(SLEEP_MAX);
        tokio::select! {
            _ = stop.changed() => return,
            () = node.migration_wakeups.arrived() => {}
            Some(Ok(completion)) = pending.join_next(), if !pending.is_empty() => {
                complete(&mut migrator, completion);
            }
            () = tokio::time::sleep(wait) => {}
        }
        migrator.set_time(clock::now(), node.log_time());
        for wakeup in node.migration_wakeups.take() {
            match wakeup {
                Wakeup::Role(group, term) => migrator.role(group, term),
                Wakeup::Controller => {
                    migrator.set_has_controller_replica(true);
                    migrator.controller_changed();
                }
                Wakeup::Epoch => migrator.controller_changed(),
                Wakeup::NoController => migrator.set_has_controller_replica(false),
            }
        }
        while let Some(Ok(completion)) = pending.try_join_next() {
            complete(&mut migrator, completion);
        }
    }
}

fn complete(migrator: &mut Migrator, completion: Completion) {
    match completion {
        Completion::Answer(ticket, answer) => migrator.answer(ticket, answer),
        Completion::StateRead(ticket, found) => {
            migrator.inspected(ticket, found.map(|found| *found))
        }
    }
}

fn dispatch(node: &Arc<LocalNode>, output: MigratorOutput, pending: &mut JoinSet<Completion>) {
    match output {
        MigratorOutput::Ask { ticket, to, ask } => {
            let (sender, answer) = oneshot::channel();
            let caller = Caller { connection: 0, ticket: node.registry.register_call(sender) };
            node.events.send(Input::Ask { to: Target::Group(to), caller, ask });
            pending.spawn(async move {
                // The sender is dropped only when the node shuts down.
                let answer = answer.await.unwrap_or(Answer::Failed(Failure::Unknown));
                Completion::Answer(ticket, answer)
            });
        }
        MigratorOutput::Look { ticket, group, look } => {
            let (sender, found) = oneshot::channel();
            node.events.send(Input::ReadState { group, look, reply: sender });
            pending.spawn(async move {
                Completion::StateRead(ticket, found.await.unwrap_or_default().map(Box::new))
            });
        }
        MigratorOutput::Hush => node.events.send(Input::PauseIo),
        MigratorOutput::Slow { group, slots } => {
            node.events.send(Input::ThrottleSlots { group, slots })
        }
        MigratorOutput::Report(report) => record_report(node, report),
    }
}

fn record_report(node: &LocalNode, report: Report) {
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
