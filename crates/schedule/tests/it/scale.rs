//! A scale test with 10,000 map and 10,000 reduce tasks. Memory must not grow with their 100
//! million pairs.

use std::collections::BTreeMap;

use kontiki_platform::memory::peak_resident_bytes;
use kontiki_schedule::{AttemptRef, Outcome, Phase};

use crate::harness::Harness;

const TASKS: u32 = 10_000;
const WORKERS: u64 = 100;
const SLOTS: u32 = 4;

/// The memory limit: a share per task, plus a constant for everything else, including this test's
/// own lists.
const ALLOWED_BYTES: u64 = 200 * 2 * TASKS as u64 + (64 << 20);

#[test]
fn large_job_stays_within_memory() {
    let mut harness = Harness::unchecked();
    let job = harness.submit(TASKS, TASKS);
    (0..WORKERS).for_each(|worker| drop(harness.register(worker)));
    // Each worker's running attempts. A worker finishes half of them before it pulls again.
    let mut running: BTreeMap<u64, Vec<AttemptRef>> = BTreeMap::new();
    while harness.ended.is_empty() {
        for worker in 0..WORKERS {
            let attempts = running.entry(worker).or_default();
            let half = attempts.len() / 2;
            for attempt in attempts.drain(half..).collect::<Vec<_>>() {
                match attempt.task.phase {
                    Phase::Map => drop(harness.map_done(worker, attempt)),
                    Phase::Reduce => harness.commit(worker, attempt),
                }
            }
            let free = SLOTS - attempts.len() as u32;
            let new = harness.pull(worker, free, attempts);
            attempts.extend(new.into_iter().map(|assignment| assignment.attempt));
        }
    }
    assert_eq!(harness.ended, [(job, Outcome::Done)]);
    let status = harness.scheduler.job(job, harness.now).expect("job is retained");
    assert_eq!(status.maps.counts.started + status.reduces.counts.started, 2 * u64::from(TASKS));
    let peak = peak_resident_bytes().expect("the peak memory is known");
    println!("{} MiB at most", peak >> 20);
    assert!(peak <= ALLOWED_BYTES, "{peak} bytes");
}
