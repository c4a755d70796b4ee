//! Faulty workers, tasks that kill workers, and jobs that share workers.

use std::time::Duration;

use kontiki_schedule::{
    AttemptRef, Counters, JobId, JobLimits, JobSpec, Outcome, Record, Report, TaskId, WaitReason,
    Work, WorkerEpoch,
};

use crate::harness::{Harness, user_failure, worker};

const SECOND: Duration = Duration::from_secs(1);
const BOTH: &[(u64, &[AttemptRef])] = &[(1, &[]), (2, &[])];

fn start(workers: u64, maps: u32, item_retries: Option<u32>) -> (Harness, JobId) {
    let mut harness = Harness::new();
    let job = harness.submit(maps, 0);
    harness.scheduler.set_limits(job, JobLimits::distributed(item_retries));
    (1..=workers).for_each(|number| drop(harness.register(number)));
    (harness, job)
}

fn fail_next(harness: &mut Harness, number: u64) {
    let attempt = harness.take(number);
    harness.report(number, attempt, user_failure(None));
}

fn finish_next(harness: &mut Harness, number: u64) -> AttemptRef {
    let attempt = harness.take(number);
    harness.commit(number, attempt);
    attempt
}

fn set_aside(harness: &mut Harness, number: u64, attempt: AttemptRef) {
    let mut counters = Counters::new();
    counters.add("kontiki", "items_failed", 1);
    harness.report(number, attempt, Report::Ready);
    harness.report(number, attempt, Report::Committed(counters));
}

#[test]
fn retry_waits_for_its_backoff_and_for_another_worker() {
    let (mut harness, job) = start(2, 1, Some(1));
    fail_next(&mut harness, 1);
    assert_eq!(harness.pull(2, 1, &[]), []);
    harness.advance(SECOND, BOTH);
    assert_eq!(harness.pull(1, 1, &[]), []);
    let last = harness.pull(2, 1, &[]).remove(0);
    assert_eq!(last.retries_left(), Some(0));
    set_aside(&mut harness, 2, last.attempt);
    assert!(harness.scheduler.workers(harness.now).all(|it| (it.done, it.failed) == (0, 1)));
    harness.restart();
    assert_eq!(harness.scheduler.job(job, harness.now).expect("retained").failed_items(), 1);
}

#[test]
fn worker_that_fails_what_others_finish_is_excluded_until_it_restarts() {
    let (mut harness, job) = start(2, 10, None);
    (0..3).for_each(|_| fail_next(&mut harness, 1));
    harness.advance(SECOND, BOTH);
    for number in 0..3 {
        assert_eq!(finish_next(&mut harness, 2).task, TaskId::map(number));
    }
    harness.advance(60 * SECOND, BOTH);
    assert_eq!(harness.pull(1, 1, &[]), []);
    assert_eq!(harness.scheduler.excluded_workers(job, harness.now), [worker(1)]);
    harness.restart_worker(1, &[]);
    harness.take(1);
}

#[test]
fn bad_items_suspend_a_sound_worker_only_briefly() {
    let (mut harness, _) = start(2, 100, Some(0));
    for _ in 0..3 {
        let attempt = harness.take(1);
        set_aside(&mut harness, 1, attempt);
    }
    assert_eq!(harness.pull(1, 4, &[]), []);
    harness.advance(SECOND, BOTH);
    let trial = harness.pull(1, 4, &[]);
    assert_eq!(trial.len(), 1);
    harness.commit(1, trial[0].attempt);
    assert_eq!(harness.pull(1, 4, &[]).len(), 4);
}

#[test]
fn item_that_kills_workers_runs_last_and_alone_and_is_set_aside() {
    let (mut harness, job) = start(1, 3, Some(0));
    for _ in 0..2 {
        assert_eq!([harness.take(1).task.number, harness.take(1).task.number], [0, 1]);
        harness.restart_worker(1, &[]);
    }
    let fresh = harness.take(1);
    assert_eq!((fresh.task, harness.pull(1, 1, &[fresh])), (TaskId::map(2), vec![]));
    harness.commit(1, fresh);
    for _ in 0..2 {
        let alone = harness.take(1);
        assert_eq!((alone.task, harness.pull(1, 1, &[alone])), (TaskId::map(0), vec![]));
        harness.restart_worker(1, &[]);
    }
    let skipped = harness.pull(1, 1, &[]).remove(0);
    assert_eq!(skipped.skip, [0]);
    set_aside(&mut harness, 1, skipped.attempt);
    let innocent = harness.pull(1, 1, &[]).remove(0);
    assert!(innocent.skip.is_empty());
    harness.commit(1, innocent.attempt);
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
}

#[test]
fn pauses_and_clean_shutdowns_are_not_crashes() {
    let (mut harness, _) = start(1, 1, Some(0));
    for _ in 0..8 {
        let assignment = harness.pull(1, 1, &[]).remove(0);
        assert!(assignment.skip.is_empty());
        harness.advance(11 * SECOND, &[]);
        harness.register_with(1, &[assignment.attempt], &[]);
        harness.scheduler.leave(worker(1), WorkerEpoch(1), harness.now);
        harness.register(1);
    }
}

#[test]
fn faulty_worker_gets_no_good_record_skipped() {
    let mut harness = Harness::new();
    harness.submit_spec(JobSpec { skip_bad_records: true, ..JobSpec::new("test", 1, 0) });
    (1..=2).for_each(|number| drop(harness.register(number)));
    for number in [1, 2].into_iter().cycle().take(200) {
        let Some(assignment) = harness.pull(number, 1, &[]).pop() else { continue };
        let report = match assignment.work {
            Work::Run if !assignment.skip.is_empty() => return assert_eq!(assignment.skip, [77]),
            Work::Probe(records) if number == 2 && !records.contains(&77) => Report::ProbePassed,
            _ => user_failure(Some(0..100)),
        };
        harness.report(number, assignment.attempt, report);
    }
    panic!("no record was skipped: {:?}", harness.ended);
}

#[test]
fn jobs_take_turns_and_share_slots() {
    let (mut harness, first) = start(1, 100, None);
    let second = harness.submit(100, 0);
    let turns = [(); 4].map(|()| finish_next(&mut harness, 1).job);
    assert_eq!(turns, [first, second, first, second]);
    assert_eq!(harness.take(1).job, first);
    assert_eq!([(); 3].map(|()| finish_next(&mut harness, 1).job), [second; 3]);
}

#[test]
fn pool_shares_one_limit_in_submission_order() {
    let (mut harness, first) = start(1, 2, None);
    let second = harness.submit(9, 0);
    let mut limits = JobLimits::default();
    (limits.pool, limits.running_max) = (Some(7), Some(3));
    for job in [first, second] {
        harness.scheduler.set_limits(job, limits);
    }
    let running = [(); 3].map(|()| harness.take(1));
    assert_eq!(running.map(|attempt| attempt.job), [first, first, second]);
    assert_eq!(harness.pull(1, 1, &running), []);
}

#[test]
fn lasting_waits_are_explained() {
    let (mut harness, first) = start(0, 4, None);
    let reason = |harness: &Harness, job| harness.scheduler.wait_reason(job, harness.now);
    assert_eq!(reason(&harness, first), None);
    harness.advance(3 * SECOND, &[]);
    assert_eq!(reason(&harness, first), Some(WaitReason::NoWorkers));
    harness.register(1);
    let running = [(); 4].map(|()| harness.take(1));
    let second = harness.submit(1, 0);
    harness.advance(3 * SECOND, &[(1, &running)]);
    assert_eq!(reason(&harness, first), None);
    assert_eq!(reason(&harness, second), Some(WaitReason::NoSlot));
}

/// Found by `mr-poison`, seed 412. A heartbeat crossed the assignment, so the attempt's lease expired
/// before its dead worker's.
#[test]
fn crash_counts_if_the_attempt_was_never_listed() {
    let (mut harness, _) = start(1, 1, Some(0));
    for _ in 0..4 {
        assert!(harness.pull(1, 1, &[])[0].skip.is_empty());
        harness.advance(SECOND, &[(1, &[])]);
        harness.advance(11 * SECOND, &[]);
        harness.restart_worker(1, &[]);
    }
    assert_eq!(harness.pull(1, 1, &[])[0].skip, [0]);
}

/// A job of 0.3.0 with two items, of which one has failed. Its workers retry in place.
#[test]
fn journal_in_the_released_format_resumes() {
    let records: [&[u8]; 4] = [
        b"\x01\x01",
        b"\x02\x07\x04each\x02\x00\x04\x00\x00\x00",
        b"\x04\x07\x00\x01",
        b"\x05\x07\x00\x01\x01\x07kontiki\x0citems_failed\x02",
    ];
    let mut harness = Harness::new();
    harness.journal.0 = records.map(|bytes| Record::decode(bytes).expect("a record")).into();
    harness.restart();
    harness.advance(SECOND, &[]);
    harness.register(1);
    let rest = harness.pull(1, 1, &[]).remove(0);
    assert_eq!((rest.attempt.task, rest.retries_left()), (TaskId::map(1), None));
    harness.commit(1, rest.attempt);
    let status = harness.scheduler.job(JobId(7), harness.now).expect("retained");
    assert_eq!((status.failed_items(), status.outcome), (1, Some(Outcome::Done)));
}
