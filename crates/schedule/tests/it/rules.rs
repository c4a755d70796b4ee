//! One test per rule.

use std::time::Duration;

use kontiki_schedule::{
    Cause, Config, Failure, JobSpec, Outcome, Output, Report, Scheduler, TaskId, Verdict, Work,
};
use kontiki_types::Instant;

use crate::harness::{Harness, counters, tasks, user_failure, worker};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn each_task_runs_once_without_failures() {
    let mut harness = Harness::new();
    let job = harness.submit(3, 2);
    harness.register(1);
    let maps = harness.run_maps(1, 3);
    assert_eq!(tasks(&maps), [TaskId::map(0), TaskId::map(1), TaskId::map(2)]);
    for _ in 0..2 {
        let reduce = harness.take(1);
        harness.commit(1, reduce);
    }
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    let status = harness.scheduler.job(job, harness.now).expect("job is retained");
    assert_eq!((status.maps.counts.started, status.reduces.counts.started), (3, 2));
    assert_eq!(status.counters, counters(5));
    assert_eq!(harness.assigned.len(), 5);
}

#[test]
fn reduces_wait_for_all_maps() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    let (first, second) = (harness.take(1), harness.take(1));
    harness.map_done(1, first);
    assert_eq!(harness.pull(1, 4, &[second]), []);
    harness.map_done(1, second);
    let reduce = harness.pull(1, 4, &[]);
    let (list, next) = harness.scheduler.map_outputs(reduce[0].attempt.job, 0).expect("live");
    assert_eq!((list.len(), reduce[0].outputs), (2, next));
}

#[test]
fn assignments_are_shared_among_workers() {
    let mut harness = Harness::new();
    harness.submit(8, 1);
    harness.register(1);
    harness.register(2);
    assert_eq!(harness.pull(1, 4, &[]).len(), 2);
    assert_eq!(harness.pull(2, 4, &[]).len(), 1);
}

#[test]
fn heartbeats_keep_long_task_alive() {
    let mut harness = Harness::with(Config { backup_percent: 0, ..Config::default() });
    harness.submit(1, 1);
    harness.register(1);
    harness.register(2);
    let map = harness.take(1);
    harness.advance(35 * SECOND, &[(1, &[map]), (2, &[])]);
    assert_eq!(harness.pull(2, 4, &[]), []);
    assert_eq!(harness.map_done(1, map), Some(Verdict::Accepted));
}

#[test]
fn silent_worker_task_is_reassigned() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    harness.register(2);
    let map = harness.take(1);
    harness.advance(9 * SECOND, &[(2, &[])]);
    assert_eq!(harness.pull(2, 4, &[]), []);
    harness.advance(2 * SECOND, &[(2, &[])]);
    let retry = harness.take(2);
    assert_eq!(retry.task, map.task);
    assert_ne!(retry.attempt, map.attempt);
}

#[test]
fn unreported_attempt_is_lost() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    harness.take(1);
    harness.advance(11 * SECOND, &[(1, &[])]);
    assert_eq!(harness.pull(1, 1, &[])[0].attempt.task, TaskId::map(0));
}

/// Regression test: the pull was dropped as stale, and its worker waited until it timed out.
#[test]
fn pull_overtaken_by_heartbeat_is_answered() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    let pull = harness.next_heartbeat(worker(1), &[]);
    harness.heartbeat(1, &[]).expect("registered");
    harness.scheduler.pull(&pull, 1, harness.now).expect("registered");
    harness.scheduler.pull(&pull, 1, harness.now).expect("registered");
    harness.drain_outputs();
    assert_eq!(harness.assigned.len(), 1, "a duplicate pull is answered once");
}

/// Regression test: a coordinator that was paused for a minute considered all workers dead and all
/// map outputs lost.
#[test]
fn coordinator_pause_extends_leases() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 1);
    harness.register(1);
    let (done, running) = (harness.take(1), harness.take(1));
    harness.map_done(1, done);
    harness.now = harness.now + 60 * SECOND;
    harness.scheduler.tick(harness.now);
    harness.drain_outputs();
    assert_eq!(harness.heartbeat(1, &[running]).expect("registered").cancel, []);
    let maps = harness.scheduler.job(job, harness.now).expect("live").maps;
    assert_eq!((maps.done, maps.counts.lost), (1, 0));
    // After that, the lease has its normal duration.
    harness.advance(12 * SECOND, &[]);
    let maps = harness.scheduler.job(job, harness.now).expect("live").maps;
    assert_eq!((maps.done, maps.counts.lost), (0, 2));
}

#[test]
fn lost_assignment_is_resent() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    let first = harness.pull(1, 1, &[]);
    let retry = harness.pull(1, 1, &[]);
    assert_eq!(first, retry, "unconfirmed assignments are resent");
    let second = harness.pull(1, 1, &[first[0].attempt]);
    assert_eq!(second[0].attempt.task, TaskId::map(1));
    let status = harness.scheduler.jobs(harness.now).next().expect("one job");
    assert_eq!(status.maps.counts.started, 2);
}

#[test]
fn stale_and_duplicate_messages_are_ignored() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    let old = harness.next_heartbeat(worker(1), &[]);
    let map = harness.take(1);
    harness.heartbeat(1, &[map]).expect("registered");
    let before = harness.assigned.len();
    harness.scheduler.pull(&old, 4, harness.now).expect("registered");
    harness.drain_outputs();
    assert_eq!(harness.assigned.len(), before);
    assert_eq!(harness.map_done(1, map), Some(Verdict::Accepted));
    assert_eq!(harness.map_done(1, map), Some(Verdict::Accepted), "a retry gets the same verdict");
    let status = harness.scheduler.jobs(harness.now).next().expect("one job");
    assert_eq!((status.maps.done, status.counters), (1, counters(1)));
}

#[test]
fn late_heartbeat_does_not_revive_failed_attempt() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    let map = harness.take(1);
    let late = harness.next_heartbeat(worker(1), &[map]);
    harness.report(1, map, user_failure(None));
    let reply = harness.scheduler.heartbeat(&late, harness.now).expect("registered");
    assert_eq!(reply.cancel, [map]);
    assert_ne!(harness.take(1).attempt, map.attempt);
}

#[test]
fn first_output_wins() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    harness.register(2);
    let map = harness.take(1);
    harness.advance(11 * SECOND, &[(2, &[])]);
    let retry = harness.take(2);
    // The first worker was only paused.
    assert_eq!(harness.map_done(1, map), Some(Verdict::Unknown));
    assert_eq!(harness.register_with(1, &[map], &[]).cancel, []);
    assert_eq!(harness.map_done(1, map), Some(Verdict::Accepted));
    assert_eq!(harness.cancelled, [(worker(2), retry)]);
    assert_eq!(harness.map_done(2, retry), Some(Verdict::Superseded));
    assert_eq!(harness.heartbeat(2, &[retry]).expect("registered").cancel, [retry]);
    let status = harness.scheduler.jobs(harness.now).next().expect("one job");
    assert_eq!(status.counters, counters(1));
}

#[test]
fn lost_worker_loses_all_outputs() {
    let mut harness = Harness::new();
    let job = harness.submit(4, 1);
    harness.register(1);
    harness.register(2);
    harness.run_maps(1, 3);
    let last = harness.take(2);
    harness.map_done(2, last);
    let reduce = harness.take(2);
    harness.advance(11 * SECOND, &[(2, &[reduce])]);
    let retry: Vec<_> = (0..3).map(|_| harness.take_while_running(2, &[reduce]).task).collect();
    assert_eq!(retry, [TaskId::map(0), TaskId::map(1), TaskId::map(2)]);
    let status = harness.scheduler.job(job, harness.now).expect("live");
    assert_eq!(status.maps.counts.reruns, 3);
}

#[test]
fn finished_job_does_not_rerun_lost_maps() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 1);
    harness.register(1);
    harness.register(2);
    harness.run_maps(1, 2);
    let reduce = harness.take(2);
    harness.commit(2, reduce);
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    harness.advance(11 * SECOND, &[(2, &[])]);
    assert_eq!(harness.pull(2, 4, &[]), []);
}

#[test]
fn restarted_worker_keeps_its_outputs() {
    let mut harness = Harness::new();
    harness.submit(3, 1);
    harness.register(1);
    let held = harness.run_maps(1, 2);
    let unfinished = harness.take(1);
    let before = harness.scheduler.map_outputs(held[0].job, 0).expect("live").1;
    harness.address = "elsewhere:2";
    assert_eq!(harness.restart_worker(1, &held[..1]).cancel, []);
    let (moved, _) = harness.scheduler.map_outputs(held[0].job, before).expect("live");
    assert_eq!(moved.len(), 1, "reducers must learn the new address");
    assert_eq!(harness.scheduler.address(worker(1)), Some("elsewhere:2"));
    let retry = [harness.take(1), harness.take(1)];
    assert_eq!(tasks(&retry), [held[1].task, unfinished.task]);
}

#[test]
fn rerun_task_is_counted_once() {
    let mut harness = Harness::new();
    let job = harness.submit(1, 1);
    harness.register(1);
    harness.run_maps(1, 1);
    harness.restart_worker(1, &[]);
    harness.run_maps(1, 1);
    let reduce = harness.take(1);
    harness.commit(1, reduce);
    let status = harness.scheduler.job(job, harness.now).expect("job is retained");
    assert_eq!(status.counters, counters(2));
    assert_eq!((status.maps.counts.started, status.maps.counts.reruns), (2, 1));
}

#[test]
fn grant_passes_only_after_holder_is_lost() {
    let mut harness = Harness::new();
    harness.submit(0, 1);
    harness.register(1);
    harness.register(2);
    let first = harness.take(1);
    harness.advance(11 * SECOND, &[(2, &[])]);
    let second = harness.take(2);
    harness.register_with(1, &[first], &[]);
    assert_eq!(harness.report(1, first, Report::Ready), Some(Verdict::Granted));
    assert_eq!(
        harness.report(1, first, Report::Ready),
        Some(Verdict::Granted),
        "a retry keeps the grant"
    );
    assert_eq!(harness.report(2, second, Report::Ready), None, "another attempt holds the grant");
    harness.advance(11 * SECOND, &[(2, &[second])]);
    let last_verdict = harness.verdicts.last().copied();
    assert_eq!(last_verdict, Some((worker(2), second, Verdict::Granted)));
    harness.register_with(1, &[first], &[]);
    let late = harness.report(1, first, Report::Committed(counters(1)));
    assert_eq!(late, Some(Verdict::Superseded), "the second one replaces it");
    let verdict = harness.report(2, second, Report::Committed(counters(1)));
    assert_eq!(verdict, Some(Verdict::Accepted));
    assert_eq!(harness.ended.len(), 1);
}

#[test]
fn grant_of_a_late_assignment_lasts_as_long_as_the_workers_lease() {
    let mut harness = Harness::new();
    harness.submit(0, 1);
    harness.register(1);
    harness.register(2);
    let first = harness.take(1);
    // The assignment is delayed, so no heartbeat lists the attempt.
    harness.advance(8 * SECOND, &[(1, &[]), (2, &[])]);
    assert_eq!(harness.report(1, first, Report::Ready), Some(Verdict::Granted));
    harness.advance(9 * SECOND, &[(2, &[])]);
    assert_eq!(harness.pull(2, 1, &[]), [], "the first attempt may still commit");
    let verdict = harness.report(1, first, Report::Committed(counters(1)));
    assert_eq!(verdict, Some(Verdict::Accepted));
}

#[test]
fn late_commit_counts_without_other_grant() {
    let mut harness = Harness::new();
    harness.submit(0, 1);
    harness.register(1);
    let reduce = harness.take(1);
    assert_eq!(harness.report(1, reduce, Report::Ready), Some(Verdict::Granted));
    harness.advance(11 * SECOND, &[]);
    harness.register_with(1, &[reduce], &[]);
    let verdict = harness.report(1, reduce, Report::Committed(counters(1)));
    assert_eq!(verdict, Some(Verdict::Accepted));
    assert_eq!(harness.ended.len(), 1);
}

#[test]
fn map_only_tasks_commit() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 0);
    harness.register(1);
    let first = harness.take(1);
    assert_eq!(
        harness.map_done(1, first),
        Some(Verdict::Superseded),
        "a map-only task needs a grant"
    );
    harness.commit(1, first);
    harness.restart_worker(1, &[]);
    let second = harness.take(1);
    assert_eq!(second.task, TaskId::map(1), "committed output survives its worker");
    harness.commit(1, second);
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
}

#[test]
fn straggler_gets_one_backup_elsewhere() {
    let mut harness = Harness::new();
    let job = harness.submit(4, 1);
    harness.register(1);
    harness.register(2);
    let slow = harness.take(1);
    for _ in 0..3 {
        let quick = harness.take_while_running(2, &[]);
        harness.advance(2 * SECOND, &[(1, &[slow]), (2, &[quick])]);
        harness.map_done(2, quick);
    }
    harness.advance(SECOND, &[(1, &[slow]), (2, &[])]);
    assert_eq!(harness.pull(1, 1, &[slow]), [], "no backup on the same worker");
    let backup = harness.take(2);
    assert_eq!(backup.task, slow.task);
    assert_eq!(harness.pull(2, 4, &[backup]), [], "one is enough");
    harness.map_done(2, backup);
    assert_eq!(harness.cancelled, [(worker(1), slow)]);
    let status = harness.scheduler.job(job, harness.now).expect("live");
    assert_eq!((status.maps.counts.backups, status.maps.done), (1, 4));
}

#[test]
fn backups_are_limited() {
    let mut harness = Harness::new();
    harness.submit(30, 1);
    harness.register(1);
    harness.register(2);
    let slow: Vec<_> = (0..10).map(|_| harness.take_while_running(1, &[])).collect();
    for _ in 0..20 {
        let quick = harness.take(2);
        harness.advance(SECOND / 2, &[(1, &slow), (2, &[quick])]);
        harness.map_done(2, quick);
    }
    harness.advance(20 * SECOND, &[(1, &slow), (2, &[])]);
    let mut backups = Vec::new();
    while let [assignment] = &harness.pull(2, 1, &backups)[..] {
        backups.push(assignment.attempt);
    }
    assert_eq!(backups.len(), 3, "a tenth of 30");
}

#[test]
fn repeated_failure_fails_job() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 1);
    for number in 1..=3 {
        harness.register(number);
    }
    let other = harness.take(3);
    for round in 0..4 {
        assert_eq!(harness.ended, []);
        let attempt = harness.take_while_running(1 + round % 3, &[]);
        harness.report(1 + round % 3, attempt, user_failure(None));
    }
    let [(ended, Outcome::Failed(message))] = &harness.ended[..] else {
        panic!("{:?}", harness.ended)
    };
    assert_eq!(*ended, job);
    assert!(message.contains("map 1 failed 4 times") && message.contains("boom"), "{message}");
    assert!(message.ends_with("on worker 0000000000000001 (host:1)"), "{message}");
    assert_eq!(harness.heartbeat(3, &[other]).expect("registered").cancel, [other]);
    assert_eq!(harness.map_done(3, other), Some(Verdict::Superseded));
}

#[test]
fn retry_prefers_another_worker() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    harness.register(2);
    let first = harness.take(1);
    harness.report(1, first, user_failure(None));
    assert_eq!(harness.take(1).task, TaskId::map(1));
    assert_eq!(harness.take(2).task, first.task);
}

#[test]
fn failing_worker_is_avoided_while_others_exist() {
    let mut harness = Harness::new();
    harness.submit(10, 1);
    harness.register(1);
    for _ in 0..3 {
        let attempt = harness.take(1);
        let failure = Failure { error: "disk full".into(), cause: Cause::Worker };
        harness.report(1, attempt, Report::Failed(failure));
    }
    let alone = harness.take(1);
    harness.register(2);
    assert_eq!(harness.pull(1, 1, &[alone]), []);
    harness.take(2);
    harness.scheduler.leave(worker(2), kontiki_schedule::WorkerEpoch(1), harness.now);
    harness.drain_outputs();
    assert_eq!(
        harness.pull(1, 1, &[alone]).len(),
        1,
        "the only worker is used despite its failures"
    );
}

#[test]
fn repeated_loss_fails_job() {
    let mut harness = Harness::with(Config { losses_max: 5, ..Config::default() });
    harness.submit(1, 1);
    for _ in 0..5 {
        assert_eq!(harness.ended, []);
        harness.restart_worker(1, &[]);
        harness.take(1);
    }
    harness.restart_worker(1, &[]);
    assert!(matches!(&harness.ended[..], [(_, Outcome::Failed(_))]), "{:?}", harness.ended);
}

#[test]
fn corrupt_output_reruns_map() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    let maps = harness.run_maps(1, 2);
    let reduce = harness.take(1);
    let position = harness.scheduler.map_outputs(reduce.job, 0).expect("live").1;
    let cause = Cause::Fetch { map: 1, from: maps[1].attempt, corrupt: true };
    let failure = Failure { error: "checksum".into(), cause };
    harness.report(1, reduce, Report::Failed(failure));
    let retry = harness.take(1);
    assert_eq!(retry.task, TaskId::map(1));
    assert_eq!(harness.pull(1, 4, &[retry]), [], "the reduce waits for it");
    harness.map_done(1, retry);
    let job = retry.job;
    let (new, next) = harness.scheduler.map_outputs(job, position).expect("live");
    assert_eq!((new.len(), new[0].map, new[0].attempt, next), (1, 1, retry.attempt, position + 1));
    assert_eq!(harness.take(1).task, TaskId::reduce(0));
}

#[test]
fn unreachable_output_reruns_after_second_failure() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    harness.register(2);
    let maps = harness.run_maps(1, 1);
    for expected in [TaskId::reduce(0), TaskId::map(0)] {
        let reduce = harness.take(2);
        assert_eq!(reduce.task, TaskId::reduce(0));
        let cause = Cause::Fetch { map: 0, from: maps[0].attempt, corrupt: false };
        let failure = Failure { error: "connection refused".into(), cause };
        harness.report(2, reduce, Report::Failed(failure));
        let next = harness.scheduler.jobs(harness.now).next().expect("one job");
        let map_waits = next.maps.waiting == 1;
        assert_eq!(map_waits, expected == TaskId::map(0));
    }
}

fn skipping() -> JobSpec {
    JobSpec { skip_bad_records: true, ..JobSpec::new("test", 1, 1) }
}

/// Simulates a mapper that fails on the `bad` records out of 1000.
fn run_map(harness: &mut Harness, bad: &[u64]) -> (Vec<u64>, u32) {
    for probes in 0..200 {
        let assignment = harness.pull(1, 1, &[]).remove(0);
        let (attempt, skip) = (assignment.attempt, assignment.skip);
        let report = match assignment.work {
            Work::Run => match bad.iter().find(|record| !skip.contains(record)) {
                Some(first) => user_failure(Some(0..*first + 50)),
                None => {
                    harness.map_done(1, attempt);
                    return (skip, probes);
                }
            },
            Work::Probe(records) => {
                let mut fed = bad.iter().filter(|record| !skip.contains(record));
                match fed.any(|record| records.contains(record)) {
                    true => user_failure(None),
                    false => Report::ProbePassed,
                }
            }
        };
        harness.report(1, attempt, report);
        if let Some((_, outcome)) = harness.ended.last() {
            panic!("{outcome:?}");
        }
    }
    panic!("the search does not terminate");
}

#[test]
fn bad_records_are_found_and_skipped() {
    let mut harness = Harness::new();
    let job = harness.submit_spec(skipping());
    harness.register(1);
    let (skipped, attempts) = run_map(&mut harness, &[7, 400, 401, 999]);
    assert_eq!(skipped, [7, 400, 401, 999]);
    assert!(attempts < 4 * (2 + 12) + 1, "{attempts}");
    let status = harness.scheduler.job(job, harness.now).expect("live");
    assert_eq!(status.maps.counts.skipped, 4);
}

#[test]
fn bad_record_is_reported_without_skipping() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    while harness.ended.is_empty() {
        let assignment = harness.pull(1, 1, &[]).remove(0);
        let report = match assignment.work {
            Work::Run => user_failure(Some(0..100)),
            Work::Probe(records) if records.contains(&42) => user_failure(None),
            Work::Probe(_) => Report::ProbePassed,
        };
        harness.report(1, assignment.attempt, report);
    }
    let Some((_, Outcome::Failed(message))) = harness.ended.last() else { panic!() };
    assert!(message.contains("record 42") && message.contains("boom"), "{message}");
}

#[test]
fn unexplained_failures_fail_job() {
    let mut harness = Harness::new();
    harness.submit_spec(skipping());
    harness.register(1);
    for _ in 0..100 {
        let Some(assignment) = harness.pull(1, 1, &[]).pop() else { break };
        let report = match assignment.work {
            Work::Run => user_failure(Some(0..100)),
            Work::Probe(_) => Report::ProbePassed,
        };
        harness.report(1, assignment.attempt, report);
    }
    assert!(matches!(&harness.ended[..], [(_, Outcome::Failed(_))]), "{:?}", harness.ended);
}

#[test]
fn stalled_attempt_is_cancelled() {
    let mut harness = Harness::with(Config { stall: Some(5 * SECOND), ..Config::default() });
    harness.submit(1, 1);
    harness.register(1);
    let map = harness.take(1);
    harness.advance(20 * SECOND, &[(1, &[map])]);
    assert_eq!(harness.cancelled, [], "the harness's workers make progress");
    let mut heartbeat = harness.next_heartbeat(worker(1), &[map]);
    for _ in 0..12 {
        heartbeat.running[0].progress = 0;
        harness.now = harness.now + SECOND / 2;
        heartbeat = kontiki_schedule::Heartbeat {
            running: heartbeat.running,
            ..harness.next_heartbeat(worker(1), &[])
        };
        let _ = harness.scheduler.heartbeat(&heartbeat, harness.now);
        harness.scheduler.tick(harness.now);
        harness.drain_outputs();
    }
    assert_eq!(harness.cancelled, [(worker(1), map)]);
    assert_ne!(harness.take(1).attempt, map.attempt);
}

#[test]
fn outputs_wait_for_durability() {
    let now = Instant(0);
    let mut scheduler = Scheduler::new(Config::default(), 1, now);
    scheduler.submit(JobSpec::new("test", 1, 1), now).expect("valid spec");
    let mut receipts = Vec::new();
    while let Some(output) = scheduler.poll(now) {
        let Output::Write(batch) = output else { panic!("{output:?} left early") };
        receipts
            .push(kontiki_schedule::persist(&mut crate::harness::MemoryJournal::default(), batch));
    }
    assert_eq!(receipts.len(), 1);
    let other = Scheduler::new(Config::default(), 2, now);
    drop(other);
    for receipt in receipts {
        scheduler.persisted(receipt.expect("persisted"));
    }
    assert!(matches!(scheduler.poll(now), Some(Output::Submitted { .. })));
}

#[test]
fn restart_keeps_finished_maps() {
    let mut harness = Harness::new();
    let job = harness.submit(3, 1);
    harness.register(1);
    harness.register(2);
    let held = harness.run_maps(1, 2);
    let running = harness.take(2);
    harness.restart();
    assert_eq!(harness.heartbeat(1, &[]), Err(kontiki_schedule::UnknownWorker));
    harness.register_with(1, &[], &held);
    assert_eq!(harness.pull(1, 4, &[]), [], "other workers may still reattach");
    harness.register_with(2, &[running], &[]);
    harness.advance(2 * SECOND, &[(1, &[]), (2, &[running])]);
    assert_eq!(harness.pull(1, 4, &[]), []);
    assert_eq!(harness.map_done(2, running), Some(Verdict::Accepted));
    let reduce = harness.take(1);
    harness.commit(1, reduce);
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    let status = harness.scheduler.job(job, harness.now).expect("job is retained");
    assert_eq!((status.maps.counts.reruns, status.counters), (0, counters(4)));
}

#[test]
fn absent_worker_outputs_rerun_after_restart() {
    let mut harness = Harness::new();
    harness.submit(2, 1);
    harness.register(1);
    harness.run_maps(1, 2);
    harness.restart();
    harness.register(2);
    harness.advance(5 * SECOND, &[(2, &[])]);
    assert_eq!(harness.pull(2, 4, &[]), [], "it may come back");
    harness.advance(6 * SECOND, &[(2, &[])]);
    assert_eq!(harness.take(2).task, TaskId::map(0));
}

/// Found by `mr-all`, seed 141. A worker resumed from its position in the previous coordinator's
/// output list, missed the re-executed maps, and tried a hundred times to fetch a lost output.
#[test]
fn stale_output_position_returns_whole_list() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 1);
    harness.register(1);
    let held = harness.run_maps(1, 2);
    harness.address = "elsewhere:2";
    harness.restart_worker(1, &held);
    let (_, before) = harness.scheduler.map_outputs(job, 0).expect("live");
    harness.restart();
    harness.register_with(1, &[], &held[..1]);
    harness.advance(2 * SECOND, &[(1, &[])]);
    let retry = harness.take(1);
    harness.map_done(1, retry);
    let reduce = harness.pull(1, 4, &[]);
    assert!(reduce[0].outputs > before);
    let (list, next) = harness.scheduler.map_outputs(job, before).expect("live");
    assert_eq!(next, reduce[0].outputs);
    let last = list.iter().rfind(|output| output.map == held[1].task.number).expect("listed");
    assert_eq!(last.attempt, retry.attempt);
    assert!(list.iter().any(|output| output.map == held[0].task.number));
}

#[test]
fn grant_survives_restart() {
    let mut harness = Harness::new();
    let job = harness.submit(0, 1);
    harness.register(1);
    let first = harness.take(1);
    assert_eq!(harness.report(1, first, Report::Ready), Some(Verdict::Granted));
    harness.restart();
    harness.register(2);
    harness.advance(2 * SECOND, &[(2, &[])]);
    let second = harness.take(2);
    assert_eq!(
        harness.report(2, second, Report::Ready),
        None,
        "the first attempt may still commit"
    );
    harness.register_with(1, &[first], &[]);
    let verdict = harness.report(1, first, Report::Committed(counters(1)));
    assert_eq!(verdict, Some(Verdict::Accepted));
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
}

#[test]
fn old_grant_expires_with_lease() {
    let mut harness = Harness::new();
    harness.submit(0, 1);
    harness.register(1);
    let first = harness.take(1);
    harness.report(1, first, Report::Ready);
    harness.restart();
    harness.register(2);
    harness.advance(2 * SECOND, &[(2, &[])]);
    let second = harness.take(2);
    assert_eq!(harness.report(2, second, Report::Ready), None);
    harness.advance(9 * SECOND, &[(2, &[second])]);
    assert_eq!(harness.verdicts.last().copied(), Some((worker(2), second, Verdict::Granted)));
}

/// Found by `mr-moments`, seed 1000004. An attempt held the commit grant. The coordinator restarted
/// and adopted the attempt, but forgot the grant and gave it to another attempt.
#[test]
fn adopted_attempt_keeps_grant() {
    let mut harness = Harness::new();
    harness.submit(0, 1);
    harness.register(1);
    let first = harness.take(1);
    assert_eq!(harness.report(1, first, Report::Ready), Some(Verdict::Granted));
    harness.restart();
    harness.register(2);
    harness.advance(2 * SECOND, &[(2, &[])]);
    let second = harness.take(2);
    harness.register_with(1, &[first], &[]);
    assert_eq!(harness.report(2, second, Report::Ready), None);
    assert_eq!(harness.report(1, first, Report::Ready), Some(Verdict::Granted));
    // Once the first attempt is lost, the second one gets the grant.
    harness.advance(11 * SECOND, &[(2, &[second])]);
    assert_eq!(harness.verdicts.last().copied(), Some((worker(2), second, Verdict::Granted)));
}

/// Found by `mr-coordinator`, seed 110. A worker registered twice after a restart, the second time
/// while the verdict on a newly accepted output was in flight. The output was considered lost, the
/// verdict arrived, and the map task was re-executed when the attempt's lease expired.
#[test]
fn reregistration_keeps_output_with_pending_verdict() {
    let mut harness = Harness::new();
    let job = harness.submit(1, 1);
    harness.register(1);
    let map = harness.take(1);
    assert_eq!(harness.map_done(1, map), Some(Verdict::Accepted));
    harness.register_with(1, &[map], &[]);
    harness.advance(11 * SECOND, &[(1, &[])]);
    let maps = harness.scheduler.job(job, harness.now).expect("job is retained").maps;
    assert_eq!((maps.done, maps.waiting, maps.counts.lost), (1, 0, 0));
}

#[test]
fn attempt_ids_differ_across_restarts() {
    let mut harness = Harness::new();
    harness.submit(1, 1);
    harness.register(1);
    let first = harness.take(1);
    harness.restart();
    harness.advance(2 * SECOND, &[]);
    harness.restart_worker(1, &[]);
    assert_ne!(harness.take(1).attempt, first.attempt);
}

#[test]
fn checkpoint_matches_journal() {
    let mut harness = Harness::new();
    let job = harness.submit(3, 2);
    let cancelled = harness.submit(5, 5);
    harness.scheduler.cancel(cancelled, harness.now);
    harness.register(1);
    let maps = harness.run_maps(1, 3);
    let reduce = harness.take(1);
    harness.commit(1, reduce);
    let ready = harness.take(1);
    harness.report(1, ready, Report::Ready);
    harness.submit(1, 0);
    harness.restart_worker(1, &maps[1..]);
    let replay = |records| {
        let scheduler = Scheduler::recover(harness.config.clone(), 9, records, harness.now);
        scheduler.expect("valid records").checkpoint()
    };
    let short = harness.scheduler.checkpoint();
    let (from_short, from_journal) = (replay(short.clone()), replay(harness.journal.0.clone()));
    // The journal does not record lost outputs. The scheduler learns of them when workers
    // reconnect.
    let without_lost: Vec<_> =
        from_journal.iter().filter(|record| !from_short.contains(record)).collect();
    assert_eq!(without_lost.len(), 2, "{without_lost:?} against {from_short:?}");
    let status = Scheduler::recover(harness.config.clone(), 9, short, harness.now).expect("valid");
    let status = status.job(job, harness.now).expect("present");
    assert_eq!(status.counters, counters(4));
    assert_eq!((status.maps.done, status.reduces.done), (2, 1));
}

#[test]
fn outcome_is_emitted_again_after_restart() {
    let mut harness = Harness::new();
    let job = harness.submit(0, 1);
    harness.register(1);
    let reduce = harness.take(1);
    harness.commit(1, reduce);
    harness.ended.clear();
    harness.restart();
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    assert_eq!(harness.scheduler.outcome(job), Some(&Outcome::Done));
}

#[test]
fn cancelled_job_has_no_running_tasks() {
    let mut harness = Harness::new();
    let job = harness.submit(2, 1);
    harness.register(1);
    harness.take(1);
    let maps = |harness: &Harness| {
        let maps = harness.scheduler.jobs(harness.now).next().expect("the job").maps;
        (maps.waiting, maps.running, maps.done)
    };
    assert_eq!(maps(&harness), (1, 1, 0));
    assert!(harness.scheduler.cancel(job, harness.now));
    assert_eq!(maps(&harness), (2, 0, 0));
}

#[test]
fn old_jobs_are_evicted() {
    let mut harness = Harness::with(Config { ended_jobs_kept: 2, ..Config::default() });
    for _ in 0..5 {
        let job = harness.submit(1, 1);
        assert!(harness.scheduler.cancel(job, harness.now));
    }
    assert_eq!(harness.scheduler.jobs(harness.now).count(), 2);
}

#[test]
fn empty_job_completes_immediately() {
    let mut harness = Harness::new();
    let job = harness.submit(0, 0);
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
}

#[test]
fn rejects_invalid_spec() {
    let mut harness = Harness::new();
    let many = JobSpec::new("test", kontiki_schedule::TASKS_MAX + 1, 1);
    assert!(harness.scheduler.submit(many, harness.now).is_err());
    let none = JobSpec { failures_max: 0, ..JobSpec::new("test", 1, 1) };
    assert!(harness.scheduler.submit(none, harness.now).is_err());
}

#[test]
fn resubmission_returns_same_job() {
    let mut harness = Harness::new();
    let spec = JobSpec { token: 9, ..JobSpec::new("test", 2, 1) };
    let job = harness.submit_spec(spec.clone());
    assert_eq!(harness.submit_spec(spec.clone()), job);
    harness.restart();
    assert_eq!(harness.submit_spec(spec.clone()), job);
    assert_ne!(harness.submit_spec(JobSpec { token: 10, ..spec }), job);
}
