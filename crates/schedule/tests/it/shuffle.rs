//! Scheduling around the reducers' copy phases.

use std::time::Duration;

use kontiki_schedule::{
    AttemptRef, Cause, CopyReport, CopyStage, Failure, JobLimits, MapOutput, Report, TaskId,
    UnreachableWorker, Verdict, WorkerEpoch,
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

#[test]
fn retransmission_does_not_revive_a_discarded_output() {
    for fault in ["unreachable", "unreadable", "failed fetch"] {
        let (mut harness, reducers) = shuffling(4);
        let map = harness.assigned[0].1.attempt;
        // Worker 1 has missed its verdict, so it still lists the attempt.
        harness.advance(Duration::from_secs(4), &[(1, &[map]), (2, &reducers), (3, &[])]);
        if fault == "failed fetch" {
            let cause = Cause::Fetch { map: 0, from: map.attempt, corrupt: true };
            harness.report(2, reducers[0], Report::Failed(Failure { error: fault.into(), cause }));
        } else {
            let output = MapOutput { map: 0, attempt: map.attempt, worker: worker(1) };
            let duration = Duration::from_secs(4);
            let outage = UnreachableWorker { worker: worker(1), duration, error: fault.into() };
            let report = CopyReport {
                stage: CopyStage::Waiting,
                unreadable: Vec::from_iter((fault == "unreadable").then(|| (output, fault.into()))),
                unreachable: Vec::from_iter((fault == "unreachable").then_some(outage)),
                reaches_nobody: false,
            };
            harness.scheduler.report_copy(worker(2), reducers[0], &report, harness.now);
        }
        let rerun = harness.take(3);
        assert_eq!(rerun.task, map.task, "{fault}");
        assert_eq!(harness.map_done(1, map), Some(Verdict::Superseded), "{fault}");
        assert_eq!(harness.heartbeat(1, &[map]).unwrap().cancel, [map], "{fault}");
        assert_eq!(harness.map_done(3, rerun), Some(Verdict::Accepted), "{fault}");
    }
}

#[test]
fn rerun_that_no_reducer_needs_returns_its_slot() {
    let (mut harness, reducers) = shuffling(4);
    assert!(reducers[1..].iter().all(|id| report(&mut harness, *id, CopyStage::Copied, &[])));
    report(&mut harness, reducers[0], CopyStage::Waiting, &[]);
    harness.scheduler.leave(worker(1), WorkerEpoch(1), harness.now);
    let map = harness.take(2);
    let running = [&reducers[..], &[map]].concat();
    assert_eq!(harness.heartbeat(2, &running).unwrap().cancel, []);
    // A call that was in flight delivers the lost output after all.
    assert!(!report(&mut harness, reducers[0], CopyStage::Copied, &[]), "the slot is in use");
    for _ in 0..2 {
        assert_eq!(harness.heartbeat(2, &running).unwrap().cancel, [map]);
    }
    assert!(report(&mut harness, reducers[0], CopyStage::Copied, &[]));
    assert_eq!(harness.map_done(2, map), Some(Verdict::Superseded), "its output is deleted");
}

#[test]
fn lost_map_does_not_wait_for_a_worker_whose_slots_hang() {
    let (mut harness, hung) = shuffling(5);
    harness.scheduler.leave(worker(3), WorkerEpoch(1), harness.now);
    let waiting = harness.take(1);
    harness.advance(Duration::from_secs(4), &[(1, &[waiting]), (2, &hung)]);
    // Worker 1 is excluded from maps, and its own reducer lacks the discarded output.
    let duration = Duration::from_secs(4);
    let mut copy = CopyReport {
        stage: CopyStage::Copying,
        unreadable: Vec::new(),
        unreachable: vec![UnreachableWorker { worker: worker(1), duration, error: "lost".into() }],
        reaches_nobody: false,
    };
    harness.scheduler.report_copy(worker(2), hung[0], &copy, harness.now);
    assert!(hung.iter().all(|id| report(&mut harness, *id, CopyStage::Copied, &[])));
    (copy.stage, copy.unreachable) = (CopyStage::Waiting, Vec::new());
    harness.scheduler.report_copy(worker(1), waiting, &copy, harness.now);
    assert_eq!(harness.pull(1, 1, &[waiting]), [], "worker 2 may soon have a slot");
    for _ in 0..11 {
        let mut heartbeat = harness.next_heartbeat(worker(2), &hung);
        heartbeat.running.iter_mut().for_each(|it| it.progress = 0);
        harness.scheduler.heartbeat(&heartbeat, harness.now).unwrap();
        harness.advance(Duration::from_secs(1), &[(1, &[waiting])]);
    }
    assert_eq!(harness.take(1).task, TaskId::map(0));
}
