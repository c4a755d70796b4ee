//! Tasks that hang, are slow, or cannot succeed.

use std::time::Duration;

use kontiki_schedule::{
    AttemptId, AttemptRef, Config, CopyPhase, Failure, JobLimits, MapOutput, Outcome, Report,
};
use kontiki_types::Instant;

use crate::harness::{Harness, user_failure, worker};

/// Lets time pass while worker 1 reports `hung` without progress. Returns another worker's next task.
fn backup_after(
    harness: &mut Harness,
    seconds: u64,
    hung: AttemptRef,
    puller: u64,
) -> Option<AttemptRef> {
    let heartbeat = |harness: &mut Harness, number| {
        let mut heartbeat =
            harness.next_heartbeat(worker(number), &[hung][..usize::from(number == 1)]);
        heartbeat.running.iter_mut().for_each(|running| running.progress = 0);
        heartbeat
    };
    for _ in 0..seconds {
        harness.advance(Duration::from_secs(1), &[]);
        for number in [1, puller] {
            let heartbeat = heartbeat(harness, number);
            harness.scheduler.heartbeat(&heartbeat, harness.now).expect("registered");
        }
    }
    let (pull, before) = (heartbeat(harness, puller), harness.assigned.len());
    harness.scheduler.pull(&pull, 1, harness.now).expect("registered");
    harness.drain_outputs();
    harness.scheduler.withdraw(worker(puller), pull.sequence);
    harness.assigned.get(before).map(|(_, assignment)| assignment.attempt)
}

fn lone_task(config: Config, workers: u64) -> (Harness, AttemptRef) {
    let mut harness = Harness::with(config);
    harness.submit(1, 0);
    (1..=workers).for_each(|number| drop(harness.register(number)));
    let attempt = harness.take(1);
    (harness, attempt)
}

#[test]
fn lone_task_without_progress_gets_a_backup() {
    // The only worker backs up its own task.
    for workers in [1, 2] {
        let (mut harness, hung) = lone_task(Config::default(), workers);
        assert_eq!(backup_after(&mut harness, 9, hung, workers), None);
        let backup = backup_after(&mut harness, 1, hung, workers).expect("a backup");
        assert_eq!((backup.task, harness.cancelled.len()), (hung.task, 0));
        harness.commit(workers, backup);
        assert_eq!(harness.cancelled, [(worker(1), hung)]);
    }
}

#[test]
fn task_with_progress_or_without_backups_gets_none() {
    let (mut harness, slow) = lone_task(Config::default(), 2);
    harness.advance(Duration::from_secs(60), &[(1, &[slow]), (2, &[])]);
    assert_eq!(harness.pull(2, 1, &[]), []);

    let (mut harness, hung) = lone_task(Config { backup_percent: 0, ..Config::default() }, 2);
    assert_eq!(backup_after(&mut harness, 60, hung, 2), None);
}

#[test]
fn stalled_backup_is_replaced_ever_later() {
    let (mut harness, first) = lone_task(Config::default(), 2);
    let mut backup = backup_after(&mut harness, 10, first, 2).expect("a backup");
    for wait in [10, 20, 40] {
        for _ in 0..wait {
            assert_eq!(harness.cancelled, []);
            for (number, attempt) in [(1, first), (2, backup)] {
                let mut heartbeat = harness.next_heartbeat(worker(number), &[attempt]);
                heartbeat.running[0].progress = 0;
                harness.scheduler.heartbeat(&heartbeat, harness.now).expect("registered");
            }
            harness.advance(Duration::from_secs(1), &[]);
        }
        assert_eq!(std::mem::take(&mut harness.cancelled), [(worker(2), backup)]);
        backup = backup_after(&mut harness, 0, first, 2).expect("another backup");
    }
    harness.commit(2, backup);
    assert_eq!(harness.ended, [(first.job, Outcome::Done)]);
}

#[test]
fn backups_are_disabled_for_each_phase() {
    for is_map in [true, false] {
        let (mut harness, hung) = lone_task(Config::default(), 2);
        let mut limits = JobLimits::default();
        (limits.has_no_map_backups, limits.has_no_reduce_backups) = (is_map, !is_map);
        harness.scheduler.set_limits(hung.job, limits);
        assert_eq!(backup_after(&mut harness, 60, hung, 2).is_none(), is_map);
    }
}

#[test]
fn failing_backups_become_rarer_and_spare_the_first_attempt() {
    let (mut harness, first) = lone_task(Config::default(), 2);
    for wait in [10, 10, 20, 40, 80] {
        assert_eq!(backup_after(&mut harness, wait - 1, first, 2), None);
        let backup = backup_after(&mut harness, 1, first, 2).expect("a backup");
        harness.report(2, backup, user_failure(None));
    }
    harness.commit(1, first);
    assert_eq!(harness.ended, [(first.job, Outcome::Done)]);
}

#[test]
fn task_that_fits_on_no_disk_tries_each_twice() {
    let mut harness = Harness::new();
    harness.submit(1, 0);
    (1..=3).for_each(|number| drop(harness.register(number)));
    for _ in 0..2 {
        for number in 1..=3 {
            assert_eq!(harness.ended, []);
            let attempt = harness.take(number);
            harness.report(number, attempt, Report::Failed(Failure::no_space("9 GiB")));
        }
        harness.advance(Duration::from_secs(5), &[(1, &[]), (2, &[]), (3, &[])]);
    }
    let [(_, Outcome::Failed(error))] = &harness.ended[..] else { panic!("{:?}", harness.ended) };
    assert!(error.contains("fits on no worker's disk") && error.contains("9 GiB"), "{error}");
}

#[test]
fn worker_whose_calls_break_off_is_reported_only_if_they_always_do() {
    let mut now = Instant(0);
    let mut phase = CopyPhase::new(worker(1), 1, now);
    phase.add_output(MapOutput { map: 0, attempt: AttemptId(1), worker: worker(2) });
    let calls = (1..).find(|_| {
        now = now + Duration::from_secs(7);
        assert!(phase.next_call(now).is_some());
        phase.end_interrupted_call(worker(2), "reset".into(), now);
        phase.next_report(now).is_some_and(|report| !report.unreachable.is_empty())
    });
    assert_eq!(calls, Some(13));
}
