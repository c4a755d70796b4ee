//! Conversions between protobuf messages and scheduler types. Decoding returns `None` if a required
//! field is missing.

use std::time::Duration;

use kontiki_schedule as schedule;
use kontiki_schedule::{
    AttemptId, AttemptRef, Cause, CopyStage, JobId, Outcome, Report, TaskId, Verdict, Work,
    WorkerEpoch, WorkerId,
};

use super::generated as wire;

pub(crate) fn attempt_to_proto(attempt: &AttemptRef) -> wire::Attempt {
    wire::Attempt {
        job: attempt.job.0,
        reduce: attempt.task.phase == schedule::Phase::Reduce,
        number: attempt.task.number,
        attempt: attempt.attempt.0,
    }
}

pub(crate) fn attempt_from_proto(attempt: &wire::Attempt) -> AttemptRef {
    let task =
        if attempt.reduce { TaskId::reduce(attempt.number) } else { TaskId::map(attempt.number) };
    AttemptRef { job: JobId(attempt.job), task, attempt: AttemptId(attempt.attempt) }
}

pub(crate) fn counters_to_proto(counters: &schedule::Counters) -> Vec<wire::Counter> {
    let list = counters.iter().map(|(group, name, sum)| wire::Counter {
        group: group.to_owned(),
        name: name.to_owned(),
        sum,
    });
    list.collect()
}

pub(crate) fn counters_from_proto(list: &[wire::Counter]) -> schedule::Counters {
    let mut counters = schedule::Counters::new();
    for counter in list {
        counters.add(&counter.group, &counter.name, counter.sum);
    }
    counters
}

pub(crate) fn heartbeat_to_proto(heartbeat: &schedule::Heartbeat) -> wire::HeartbeatRequest {
    let running = heartbeat.running.iter().map(|running| wire::RunningAttempt {
        attempt: Some(attempt_to_proto(&running.attempt)),
        progress: running.progress,
        permille: u32::from(running.permille),
        probe: running.is_probe,
        status: running.status.clone(),
    });
    wire::HeartbeatRequest {
        worker: heartbeat.worker.0,
        life: heartbeat.epoch.0,
        sequence: heartbeat.sequence,
        running: running.collect(),
    }
}

pub(crate) fn heartbeat_from_proto(
    heartbeat: &wire::HeartbeatRequest,
) -> Option<schedule::Heartbeat> {
    let running = heartbeat.running.iter().map(|running| {
        Some(schedule::RunningAttempt {
            attempt: attempt_from_proto(running.attempt.as_ref()?),
            progress: running.progress,
            permille: u16::try_from(running.permille).unwrap_or(1000),
            is_probe: running.probe,
            status: running.status.clone(),
        })
    });
    Some(schedule::Heartbeat {
        worker: WorkerId(heartbeat.worker),
        epoch: WorkerEpoch(heartbeat.life),
        sequence: heartbeat.sequence,
        running: running.collect::<Option<_>>()?,
    })
}

pub(crate) fn held_output_to_proto(output: &schedule::HeldOutput) -> wire::HeldOutput {
    wire::HeldOutput {
        attempt: Some(attempt_to_proto(&output.attempt)),
        counters: counters_to_proto(&output.counters),
    }
}

pub(crate) fn held_output_from_proto(output: &wire::HeldOutput) -> Option<schedule::HeldOutput> {
    Some(schedule::HeldOutput {
        attempt: attempt_from_proto(output.attempt.as_ref()?),
        counters: counters_from_proto(&output.counters),
    })
}

pub(crate) fn assignment_to_proto(assignment: &schedule::Assignment) -> wire::Assignment {
    let (probe, range) = match &assignment.work {
        Work::Run => (false, 0..0),
        Work::Probe(records) => (true, records.clone()),
    };
    wire::Assignment {
        attempt: Some(attempt_to_proto(&assignment.attempt)),
        skip: assignment.skip.clone(),
        outputs: assignment.outputs,
        probe,
        probe_from: range.start,
        probe_to: range.end,
    }
}

pub(crate) fn assignment_from_proto(assignment: &wire::Assignment) -> Option<schedule::Assignment> {
    let records = assignment.probe_from..assignment.probe_to;
    Some(schedule::Assignment {
        attempt: attempt_from_proto(assignment.attempt.as_ref()?),
        work: if assignment.probe { Work::Probe(records) } else { Work::Run },
        skip: assignment.skip.clone(),
        outputs: assignment.outputs,
    })
}

pub(crate) fn report_to_proto(report: &Report) -> wire::report_request::Report {
    use wire::report_request::Report as Wire;
    let counters = |counters| wire::Counters { counters: counters_to_proto(counters) };
    match report {
        Report::MapDone(report_counters) => Wire::MapDone(counters(report_counters)),
        Report::Ready => Wire::Ready(wire::Empty {}),
        Report::Committed(report_counters) => Wire::Committed(counters(report_counters)),
        Report::ProbePassed => Wire::ProbePassed(wire::Empty {}),
        Report::Failed(failure) => {
            use wire::failure::Cause as WireCause;
            let cause = match &failure.cause {
                Cause::User { suspects } => {
                    let range = suspects.clone().unwrap_or(0..0);
                    WireCause::User(wire::Suspects { from: range.start, to: range.end })
                }
                Cause::Fetch { map, from, corrupt } => WireCause::Fetch(wire::FetchFailure {
                    map: *map,
                    from: from.0,
                    corrupt: *corrupt,
                }),
                Cause::Worker => WireCause::Worker(wire::Empty {}),
            };
            Wire::Failed(wire::Failure { error: failure.error.clone(), cause: Some(cause) })
        }
    }
}

pub(crate) fn report_from_proto(report: wire::report_request::Report) -> Option<Report> {
    use wire::report_request::Report as Wire;
    Some(match report {
        Wire::MapDone(report_counters) => {
            Report::MapDone(counters_from_proto(&report_counters.counters))
        }
        Wire::Ready(_) => Report::Ready,
        Wire::Committed(report_counters) => {
            Report::Committed(counters_from_proto(&report_counters.counters))
        }
        Wire::ProbePassed(_) => Report::ProbePassed,
        Wire::Failed(failure) => {
            use wire::failure::Cause as WireCause;
            let cause = match failure.cause? {
                WireCause::User(range) => {
                    let suspects = range.from..range.to;
                    Cause::User { suspects: (!suspects.is_empty()).then_some(suspects) }
                }
                WireCause::Fetch(failure) => Cause::Fetch {
                    map: failure.map,
                    from: AttemptId(failure.from),
                    corrupt: failure.corrupt,
                },
                WireCause::Worker(_) => Cause::Worker,
            };
            Report::Failed(schedule::Failure { error: failure.error, cause })
        }
    })
}

/// The stages of a copy phase, by their number on the wire.
const COPY_STAGES: [CopyStage; 3] = [CopyStage::Copying, CopyStage::Waiting, CopyStage::Copied];

pub(crate) fn copy_report_to_proto(
    worker: WorkerId,
    attempt: &AttemptRef,
    report: schedule::CopyReport,
    since: u64,
) -> wire::CopyReport {
    let unreadable = report.unreadable.into_iter().map(|(output, error)| wire::UnreadableOutput {
        map: output.map,
        attempt: output.attempt.0,
        worker: output.worker.0,
        error,
    });
    let unreachable = report.unreachable.into_iter().map(|it| wire::UnreachableWorker {
        worker: it.worker.0,
        milliseconds: it.duration.as_millis() as u64,
        error: it.error,
    });
    wire::CopyReport {
        worker: worker.0,
        attempt: Some(attempt_to_proto(attempt)),
        stage: COPY_STAGES.iter().position(|stage| *stage == report.stage).unwrap_or(0) as u32,
        unreadable: unreadable.collect(),
        unreachable: unreachable.collect(),
        reaches_nobody: report.reaches_nobody,
        since,
    }
}

pub(crate) fn copy_report_from_proto(report: wire::CopyReport) -> Option<schedule::CopyReport> {
    let unreadable = report.unreadable.into_iter().map(|it| {
        (
            schedule::MapOutput {
                map: it.map,
                attempt: AttemptId(it.attempt),
                worker: WorkerId(it.worker),
            },
            it.error,
        )
    });
    let unreachable = report.unreachable.into_iter().map(|it| schedule::UnreachableWorker {
        worker: WorkerId(it.worker),
        duration: Duration::from_millis(it.milliseconds),
        error: it.error,
    });
    Some(schedule::CopyReport {
        stage: *COPY_STAGES.get(report.stage as usize)?,
        unreadable: unreadable.collect(),
        unreachable: unreachable.collect(),
        reaches_nobody: report.reaches_nobody,
    })
}

pub(crate) fn verdict_to_proto(verdict: Option<Verdict>) -> u32 {
    match verdict {
        None => 0,
        Some(Verdict::Accepted) => 1,
        Some(Verdict::Granted) => 2,
        Some(Verdict::Superseded) => 3,
        Some(Verdict::Unknown) => 4,
    }
}

pub(crate) fn verdict_from_proto(verdict: u32) -> Option<Verdict> {
    match verdict {
        1 => Some(Verdict::Accepted),
        2 => Some(Verdict::Granted),
        3 => Some(Verdict::Superseded),
        4 => Some(Verdict::Unknown),
        _ => None,
    }
}

pub(crate) fn status_to_proto(status: &schedule::JobStatus) -> wire::JobStatus {
    let (state, error) = match &status.outcome {
        None => (0, String::new()),
        Some(Outcome::Done) => (1, String::new()),
        Some(Outcome::Failed(message)) => (2, message.clone()),
        Some(Outcome::Cancelled) => (3, "cancelled".to_owned()),
    };
    let phase = |phase: &schedule::PhaseStatus| wire::Phase {
        total: phase.total,
        running: phase.running,
        done: phase.done,
        started: phase.counts.started,
        backups: phase.counts.backups,
        reruns: phase.counts.reruns,
        failed: phase.counts.failed,
        lost: phase.counts.lost,
    };
    wire::JobStatus {
        state,
        error,
        maps: Some(phase(&status.maps)),
        reduces: Some(phase(&status.reduces)),
        counters: counters_to_proto(&status.counters),
    }
}
