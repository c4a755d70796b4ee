//! Killing and suspending processes during a job must not affect its output.

use std::thread;
use std::time::Duration;

use super::support::cluster::{MrCluster, map_stat};
use super::support::job::SlowJob;
use super::{figure, random, scaled};

const LEASE: Duration = Duration::from_secs(1);

fn random_delay(max_ms: u64) -> Duration {
    Duration::from_millis(20 + random(max_ms))
}

#[test]
#[ignore = "slow"]
fn survives_random_worker_kills() {
    let mut cluster = MrCluster::start(3, LEASE);
    let slow_job = SlowJob::new(cluster.root.path());
    let mut run = slow_job.run(&cluster, "out");
    let mut kills = 0;
    // Bound the number of kills, so that the job finishes.
    while run.process.exit_status().is_none() && kills < 30 {
        thread::sleep(random_delay(600));
        cluster.replace_worker(random(3) as usize);
        kills += 1;
    }
    let report = slow_job.check(&mut run);
    figure("workers_killed_at_random", kills);
    println!("{kills} kills: {report}");
}

#[test]
#[ignore = "nightly"]
fn nightly_survives_killing_workers_in_turn() {
    let mut cluster = MrCluster::start(2, LEASE);
    let slow_job = SlowJob::new(cluster.root.path());
    let mut run = slow_job.run(&cluster, "out");
    for turn in 0..4 {
        thread::sleep(random_delay(800));
        cluster.replace_worker(turn % 2);
    }
    let report = slow_job.check(&mut run);
    println!("{report}");
}

/// Map tasks that completed before a kill are not re-executed.
#[test]
#[ignore = "slow"]
fn coordinator_restart_reruns_no_finished_map() {
    let mut cluster = MrCluster::start(2, Duration::from_secs(10));
    let slow_job = SlowJob::new(cluster.root.path());
    for round in 0..scaled(5, 1) {
        let mut run = slow_job.run(&cluster, &format!("out-{round}"));
        let total = map_stat(&cluster.await_job(), "total");
        let mut finished = 0;
        for _ in 0..2 {
            thread::sleep(random_delay(1500));
            finished = cluster.job().map_or(finished, |job| map_stat(&job, "done"));
            cluster.replace_coordinator(random_delay(200));
        }
        let report = slow_job.check(&mut run);
        assert_eq!(map_stat(&report, "reruns"), 0, "{report}");
        // Attempt counts restart with the coordinator.
        let started = map_stat(&report, "attempts") - map_stat(&report, "backups");
        assert!(started + finished <= total, "{finished} of {total} were done: {report}");
        figure("maps_done_before_the_second_kill", format!("{finished} of {total}"));
    }
}

#[test]
#[ignore = "slow"]
fn survives_late_report_after_lease_expiry() {
    let cluster = MrCluster::start(2, LEASE);
    let slow_job = SlowJob::new(cluster.root.path());
    let mut run = slow_job.run(&cluster, "out");
    cluster.await_maps_done(1);
    cluster.workers[0].signal("STOP");
    thread::sleep(LEASE.mul_f64(1.6));
    assert!(run.process.exit_status().is_none(), "the job was over before the worker came back");
    cluster.workers[0].signal("CONT");
    let report = slow_job.check(&mut run);
    let lost = map_stat(&report, "lost") + report["reduces"]["lost"].as_u64().unwrap_or_default();
    assert!(lost > 0, "no attempt was reported lost: {report}");
}
