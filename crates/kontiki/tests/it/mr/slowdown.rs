//! The slowdown caused by a killed worker and by a straggler. Timings are only asserted in the full
//! form, since the small form runs an unoptimized binary on a shared machine.

use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::process::Process;
use serde_json::Value;

use super::support::cluster::{MrCluster, TIMEOUT, map_stat};
use super::support::job::SlowJob;
use super::{figure, is_full, scaled};

fn seconds(report: &Value) -> f64 {
    report["seconds"].as_f64().expect("seconds")
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Kills and immediately restarts one of two workers at 25%, 50% and 75% of the map tasks.
#[test]
fn killed_worker_slowdown_is_bounded() {
    let mut cluster = MrCluster::start(2, Duration::from_secs(10));
    let slow_job = SlowJob::new(cluster.root.path());
    let mut undisturbed = Vec::new();
    let mut killed: [Vec<f64>; 3] = Default::default();
    for round in 0..scaled(3, 1) {
        undisturbed
            .push(seconds(&slow_job.check(&mut slow_job.run(&cluster, &format!("out-{round}")))));
        for (quarter, times) in (1..).zip(&mut killed).skip(scaled(0, 2)) {
            let mut run = slow_job.run(&cluster, &format!("out-{round}-{quarter}"));
            let total = map_stat(&cluster.await_job(), "total");
            cluster.await_maps_done(total * quarter / 4);
            cluster.replace_worker(0);
            times.push(seconds(&slow_job.check(&mut run)));
        }
    }
    let undisturbed = median(undisturbed);
    figure("seconds_undisturbed", format!("{undisturbed:.2}"));
    for (quarter, times) in (1..).zip(killed).skip(scaled(0, 2)) {
        let cost = median(times) / undisturbed - 1.0;
        figure(&format!("cost_of_a_kill_at_{}_percent", quarter * 25), format!("{cost:.2}"));
        assert!(!is_full() || cost <= 0.35, "a kill costs {:.0} %", cost * 100.0);
    }
}

/// Throttles a process to a 10% duty cycle with SIGSTOP and SIGCONT, for one period.
fn slow_down(process: &Process) {
    process.signal("STOP");
    thread::sleep(Duration::from_millis(45));
    process.signal("CONT");
    thread::sleep(Duration::from_millis(5));
}

/// One of four workers is ten times slower than the others.
#[test]
fn straggler_slowdown_is_bounded() {
    let cluster = MrCluster::start(4, Duration::from_secs(10));
    let slow_job = SlowJob::new(cluster.root.path());
    let (mut baseline, mut slow, mut backup_shares) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..scaled(3, 1) {
        baseline
            .push(seconds(&slow_job.check(&mut slow_job.run(&cluster, &format!("even-{round}")))));
        let mut run = slow_job.run(&cluster, &format!("slow-{round}"));
        let start = Instant::now();
        while run.process.exit_status().is_none() && start.elapsed() < TIMEOUT {
            slow_down(&cluster.workers[0]);
        }
        let report = slow_job.check(&mut run);
        slow.push(seconds(&report));
        let tasks = map_stat(&report, "total") + report["reduces"]["total"].as_u64().unwrap_or(0);
        let backups =
            map_stat(&report, "backups") + report["reduces"]["backups"].as_u64().unwrap_or(0);
        backup_shares.push(backups as f64 / tasks as f64);
    }
    let cost = median(slow) / median(baseline) - 1.0;
    let backup_shares = backup_shares.into_iter().fold(0.0, f64::max);
    figure("cost_of_a_slow_worker", format!("{cost:.2}"));
    figure("share_of_tasks_run_twice", format!("{backup_shares:.3}"));
    assert!(!is_full() || cost <= 0.5, "a slow worker costs {:.0} %", cost * 100.0);
    assert!(backup_shares <= 0.1, "{:.0} % of the tasks ran twice", backup_shares * 100.0);
}
