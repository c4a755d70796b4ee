//! The retention of ended jobs, and the exclusive use of an output.

use kontiki_schedule::{Config, JobLimits, JobSpec, Outcome};

use crate::harness::Harness;

#[test]
fn jobs_are_evicted_in_the_order_of_their_ends() {
    let mut harness = Harness::with(Config { ended_jobs_kept: 3, ..Config::default() });
    let long = harness.submit(1, 0);
    let short: Vec<_> = (0..5).map(|_| harness.submit(0, 0)).collect();
    harness.scheduler.cancel(long, harness.now);
    harness.journal.0 = harness.scheduler.checkpoint();
    harness.restart();
    harness.submit(0, 0);
    assert_eq!(harness.scheduler.outcome(long), Some(&Outcome::Cancelled));
    let known: Vec<_> =
        short.iter().filter(|job| harness.scheduler.outcome(**job).is_some()).collect();
    assert_eq!(known, [&short[4]]);
}

#[test]
fn live_job_excludes_others_from_its_output() {
    let mut harness = Harness::new();
    let job = harness.submit_spec(JobSpec { token: 5, ..JobSpec::new("first", 1, 0) });
    let mut limits = JobLimits::default();
    limits.exclusive_output = Some(7);
    harness.scheduler.set_limits(job, limits);
    let writers =
        [(7, 6), (7, 5), (8, 6)].map(|(output, token)| harness.scheduler.writer_of(output, token));
    assert_eq!(writers, [Some(job), None, None]);
    harness.scheduler.cancel(job, harness.now);
    assert_eq!(harness.scheduler.writer_of(7, 6), None);
}
