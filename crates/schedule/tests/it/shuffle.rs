//! Scheduling around the reducers' copy phases.

use std::time::Duration;

use kontiki_schedule::{
    AttemptRef, CopyReport, CopyStage, JobLimits, TaskId, UnreachableWorker, WorkerEpoch,
};

use crate::harness::{Harness, worker};

/// Starts a job whose only map has run on worker 1, and returns it with four reducers on worker 2.
fn shuffling(reduces: u32) -> (Harness, Vec<AttemptRef>) {
    let mut harness = Harness::new();
    let job = harness.submit(1, reduces);
    let mut limits = JobLimits::default();
    limits.has_copy_phase = true;
    harness.scheduler.set_limits(job, limits);
    (1..=3).for_each(|number| drop(harness.register(number)));
    harness.run_maps(1, 1);
    let reducers = (0..4).map(|_| harness.take(2)).collect();
    (harness, reducers)
}

fn report(harness: &mut Harness, id: AttemptRef, stage: CopyStage, unreachable: &[u64]) -> bool {
    let outage = |number: &u64| UnreachableWorker {
        worker: worker(*number),
        duration: Duration::ZERO,
        error: "refused".into(),
    };
    let unreachable = unreachable.iter().map(outage).collect();
    let report = CopyReport { stage, unreadable: Vec::new(), unreachable, reaches_nobody: false };
    harness.scheduler.report_copy(worker(2), id, &report, harness.now)
}

#[test]
fn waiting_reducer_lends_its_slot_only_to_a_lost_map() {
    let (mut harness, reducers) = shuffling(5);
    assert!(reducers[1..].iter().all(|id| report(&mut harness, *id, CopyStage::Copied, &[])));
    report(&mut harness, reducers[0], CopyStage::Waiting, &[]);
    assert_eq!(harness.pull(2, 1, &reducers), []);
    harness.scheduler.leave(worker(1), WorkerEpoch(1), harness.now);
    let map = harness.take(2);
    assert_eq!(map.task, TaskId::map(0));
    assert!(!report(&mut harness, reducers[0], CopyStage::Copied, &[]), "the slot is in use");
    harness.map_done(2, map);
    assert!(report(&mut harness, reducers[0], CopyStage::Copied, &[]));
}

#[test]
fn lost_map_stays_lost_if_all_reducers_have_copied_it() {
    let (mut harness, reducers) = shuffling(4);
    assert!(reducers.iter().all(|id| report(&mut harness, *id, CopyStage::Copied, &[])));
    harness.scheduler.leave(worker(1), WorkerEpoch(1), harness.now);
    assert_eq!(harness.pull(3, 1, &[]), []);
    harness.scheduler.leave(worker(2), WorkerEpoch(1), harness.now);
    assert_eq!([harness.take(3).task, harness.take(3).task], [TaskId::map(0), TaskId::reduce(0)]);
}

#[test]
fn silent_and_unreachable_worker_is_replaced_within_its_lease() {
    let (mut harness, reducers) = shuffling(5);
    let stranded = harness.take(1);
    harness.advance(Duration::from_secs(3), &[(1, &[stranded]), (2, &reducers), (3, &[])]);
    report(&mut harness, reducers[0], CopyStage::Waiting, &[1]);
    assert_eq!(harness.pull(3, 1, &[]), [], "the outage is short");
    harness.advance(Duration::from_secs(2), &[(2, &reducers), (3, &[])]);
    report(&mut harness, reducers[0], CopyStage::Waiting, &[1]);
    assert_eq!([harness.take(3).task, harness.take(3).task], [TaskId::map(0), stranded.task]);
}
