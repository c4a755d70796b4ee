//! Killing and suspending processes during a job must not affect its output.

use std::thread;
use std::time::Duration;

use super::support::cluster::{MrCluster, of_maps};
use super::support::job::Work;
use super::{amount, figure, random};

const LEASE: Duration = Duration::from_secs(1);

fn moment(most: u64) -> Duration {
    Duration::from_millis(20 + random(most))
}

#[test]
fn workers_killed_at_random() {
    let mut cluster = MrCluster::start(3, LEASE);
    let work = Work::new(cluster.root.path());
    let mut run = work.run(&cluster, "out");
    let mut kills = 0;
    // Bound the number of kills, so that the job finishes.
    while run.process.exit_status().is_none() && kills < 30 {
        thread::sleep(moment(amount(300, 600)));
        cluster.replace_worker(random(3) as usize);
        kills += 1;
    }
    let report = work.check(&mut run);
    figure("workers_killed_at_random", kills);
    println!("{kills} kills: {report}");
}

#[test]
fn both_of_two_workers_killed_in_turn() {
    let mut cluster = MrCluster::start(2, LEASE);
    let work = Work::new(cluster.root.path());
    let mut run = work.run(&cluster, "out");
    for turn in 0..4 {
        thread::sleep(moment(amount(500, 800)));
        cluster.replace_worker(turn % 2);
    }
    let report = work.check(&mut run);
    println!("{report}");
}

/// Map tasks that completed before a kill are not re-executed.
#[test]
fn the_coordinator_killed_twice_runs_no_finished_map_again() {
    let mut cluster = MrCluster::start(2, Duration::from_secs(10));
    let work = Work::new(cluster.root.path());
    for round in 0..amount(5, 1) {
        let mut run = work.run(&cluster, &format!("out-{round}"));
        let total = of_maps(&cluster.some_job(), "total");
        let mut done = 0;
        for _ in 0..2 {
            thread::sleep(moment(amount(600, 1500)));
            done = cluster.job().map_or(done, |job| of_maps(&job, "done"));
            cluster.replace_coordinator(moment(200));
        }
        let report = work.check(&mut run);
        assert_eq!(of_maps(&report, "reruns"), 0, "{report}");
        // Attempt counts restart with the coordinator.
        let started = of_maps(&report, "attempts") - of_maps(&report, "backups");
        assert!(started + done <= total, "{done} of {total} were done: {report}");
        figure("maps_done_before_the_second_kill", format!("{done} of {total}"));
    }
}

#[test]
fn a_worker_stopped_beyond_its_lease_reports_late() {
    let cluster = MrCluster::start(2, LEASE);
    let work = Work::new(cluster.root.path());
    let mut run = work.run(&cluster, "out");
    cluster.maps_done(1);
    cluster.workers[0].signal("STOP");
    thread::sleep(LEASE.mul_f64(1.6));
    assert!(run.process.exit_status().is_none(), "the job was over before the worker came back");
    cluster.workers[0].signal("CONT");
    let report = work.check(&mut run);
    let lost = of_maps(&report, "lost") + report["reduces"]["lost"].as_u64().unwrap_or_default();
    assert!(lost > 0, "it was not missed: {report}");
}
