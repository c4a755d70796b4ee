//! Maps whose output changes when they run again.

use std::time::Duration;

use kontiki_schedule::{
    AttemptRef, Config, CopyReport, CopyStage, JobId, JobLimits, MapDigest, Outcome, Report,
    TaskId, Verdict, WorkerEpoch,
};

use crate::harness::{Harness, counters, worker};

fn limits(is_store: bool) -> JobLimits {
    let mut limits = JobLimits::default();
    (limits.has_copy_phase, limits.has_irrevocable_commits) = (true, is_store);
    limits
}

/// Runs the only map on a new worker, which then leaves.
fn run_map(harness: &mut Harness, pairs: u64, keys: u64) -> Option<Verdict> {
    harness.restart_worker(1, &[]);
    let map = harness.take(1);
    assert_eq!(map.task, TaskId::map(0));
    let mut counters = counters(1);
    MapDigest { pairs, keys }.add_to(&mut counters);
    harness.report(1, map, Report::MapDone(counters))
}

fn lose_map(harness: &mut Harness) {
    harness.scheduler.leave(worker(1), WorkerEpoch(2), harness.now);
}

/// Returns a job whose map is lost. Of its reducers, one is done, one is granted and one is copying.
fn interrupted_shuffle(is_store: bool) -> (Harness, JobId, Vec<AttemptRef>) {
    let mut harness = Harness::with(Config { backup_percent: 0, ..Config::default() });
    let job = harness.submit(1, 3);
    harness.scheduler.set_limits(job, limits(is_store));
    harness.register(2);
    run_map(&mut harness, 10, 10);
    let reducers: Vec<_> = (0..3).map(|_| harness.take(2)).collect();
    harness.commit(2, reducers[0]);
    assert_eq!(harness.report(2, reducers[1], Report::Ready), Some(Verdict::Granted));
    lose_map(&mut harness);
    (harness, job, reducers)
}

/// Restarts the coordinator, from its journal or from a checkpoint.
fn restart(harness: &mut Harness, job: JobId, is_compacted: bool, running: &[AttemptRef]) {
    if is_compacted {
        harness.journal.0 = harness.scheduler.checkpoint();
    }
    harness.restart();
    harness.scheduler.set_limits(job, limits(false));
    harness.register_with(2, running, &[]);
    harness.advance(Duration::from_secs(11), &[(2, running)]);
}

fn reduces_done(harness: &Harness, job: JobId) -> u32 {
    harness.scheduler.job(job, harness.now).expect("the job").reduces.done
}

#[test]
fn equal_output_repeats_nothing() {
    let (mut harness, job, reducers) = interrupted_shuffle(false);
    assert_eq!(run_map(&mut harness, 10, 10), Some(Verdict::Accepted));
    reducers[1..].iter().for_each(|id| harness.commit(2, *id));
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    let counters = harness.scheduler.job(job, harness.now).expect("the job").counters;
    assert_eq!(counters, crate::harness::counters(4), "digests are not summed");
}

#[test]
fn changed_output_repeats_all_reducers_across_coordinator_restarts() {
    for [restarts_before, restarts_after, is_compacted] in
        (0..8).map(|it| [1, 2, 4].map(|bit| it & bit != 0))
    {
        let (mut harness, job, stale) = interrupted_shuffle(false);
        if restarts_before {
            restart(&mut harness, job, is_compacted, &stale[1..]);
        }
        assert_eq!(run_map(&mut harness, 20, 10), Some(Verdict::Accepted));
        if restarts_after {
            restart(&mut harness, job, is_compacted, &stale[1..2]);
            assert_eq!(run_map(&mut harness, 20, 10), Some(Verdict::Accepted));
        }
        assert_eq!(reduces_done(&harness, job), 0);
        assert_eq!(harness.heartbeat(2, &stale[1..]).expect("registered").cancel, [stale[2]]);
        assert_eq!(harness.report(2, stale[2], Report::Ready), Some(Verdict::Superseded));

        // The granted attempt may be renaming its output, so its task waits.
        harness.register(3);
        let fresh = [harness.take(3), harness.take(3)];
        assert_eq!(fresh.map(|it| it.task.number), [0, 2]);
        assert_eq!(harness.assigned.last().map(|(_, it)| it.outputs), Some(0));
        fresh.iter().for_each(|id| harness.commit(3, *id));
        assert_eq!(harness.pull(3, 1, &[]), []);
        let verdict = harness.report(2, stale[1], Report::Committed(counters(1)));
        assert_eq!(verdict, Some(Verdict::Superseded));
        let last = harness.take(3);
        harness.commit(3, last);
        assert_eq!(harness.ended, [(job, Outcome::Done)]);
        assert_eq!(harness.scheduler.job(job, harness.now).expect("the job").counters, counters(4));
    }
}

#[test]
fn store_tolerates_other_values_but_not_other_keys() {
    let (mut harness, job, _) = interrupted_shuffle(true);
    assert_eq!(run_map(&mut harness, 20, 10), Some(Verdict::Accepted));
    assert_eq!(reduces_done(&harness, job), 1);
    assert_eq!(run_map(&mut harness, 30, 30), Some(Verdict::Superseded));
    let [(_, Outcome::Failed(error))] = &harness.ended[..] else { panic!("{:?}", harness.ended) };
    assert!(error.starts_with("map 0 emitted other keys") && error.contains("store"), "{error}");
}

#[test]
fn restarts_are_limited() {
    let mut harness = Harness::new();
    let job = harness.submit(1, 1);
    harness.scheduler.set_limits(job, limits(false));
    harness.register(2);
    let runs = (1..).find(|run| {
        run_map(&mut harness, run * 2, *run);
        !harness.ended.is_empty() || harness.pull(2, 1, &[]).is_empty()
    });
    assert_eq!(runs, Some(12));
    assert!(matches!(&harness.ended[..], [(_, Outcome::Failed(it))] if it.contains("10 times")));
}

#[test]
fn changed_output_that_no_reducer_needs_is_discarded() {
    let (mut harness, job, reducers) = interrupted_shuffle(false);
    harness.restart_worker(1, &[]);
    let map = harness.take(1);
    let (unreadable, unreachable) = Default::default();
    let report =
        CopyReport { stage: CopyStage::Copied, unreadable, unreachable, reaches_nobody: false };
    assert!(harness.scheduler.report_copy(worker(2), reducers[2], &report, harness.now));
    let mut counters = counters(1);
    MapDigest { pairs: 20, keys: 20 }.add_to(&mut counters);
    assert_eq!(harness.report(1, map, Report::MapDone(counters)), Some(Verdict::Superseded));
    reducers[1..].iter().for_each(|id| harness.commit(2, *id));
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
}
