//! The slowdown caused by a killed worker and by a straggler. Timings are only asserted in the full
//! form, since the small form runs an unoptimized binary on a shared machine.

use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::process::Process;
use serde_json::Value;

use super::support::cluster::{LIMIT, MrCluster, of_maps};
use super::support::job::Work;
use super::{amount, figure, is_full};

fn seconds(report: &Value) -> f64 {
    report["seconds"].as_f64().expect("seconds")
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Kills and immediately restarts one of two workers at 25%, 50% and 75% of the map tasks.
#[test]
fn a_kill_costs_little() {
    let mut cluster = MrCluster::start(2, Duration::from_secs(10));
    let work = Work::new(cluster.root.path());
    let mut undisturbed = Vec::new();
    let mut killed: [Vec<f64>; 3] = Default::default();
    for round in 0..amount(3, 1) {
        undisturbed.push(seconds(&work.check(&mut work.run(&cluster, &format!("out-{round}")))));
        for (quarter, times) in (1..).zip(&mut killed).skip(amount(0, 2)) {
            let mut run = work.run(&cluster, &format!("out-{round}-{quarter}"));
            let total = of_maps(&cluster.some_job(), "total");
            cluster.maps_done(total * quarter / 4);
            cluster.replace_worker(0);
            times.push(seconds(&work.check(&mut run)));
        }
    }
    let undisturbed = median(undisturbed);
    figure("seconds_undisturbed", format!("{undisturbed:.2}"));
    for (quarter, times) in (1..).zip(killed).skip(amount(0, 2)) {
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
fn a_slow_worker_costs_little() {
    let cluster = MrCluster::start(4, Duration::from_secs(10));
    let work = Work::new(cluster.root.path());
    let (mut even, mut slow, mut twice) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..amount(3, 1) {
        even.push(seconds(&work.check(&mut work.run(&cluster, &format!("even-{round}")))));
        let mut run = work.run(&cluster, &format!("slow-{round}"));
        let begun = Instant::now();
        while run.process.exit_status().is_none() && begun.elapsed() < LIMIT {
            slow_down(&cluster.workers[0]);
        }
        let report = work.check(&mut run);
        slow.push(seconds(&report));
        let tasks = of_maps(&report, "total") + report["reduces"]["total"].as_u64().unwrap_or(0);
        let backups =
            of_maps(&report, "backups") + report["reduces"]["backups"].as_u64().unwrap_or(0);
        twice.push(backups as f64 / tasks as f64);
    }
    let cost = median(slow) / median(even) - 1.0;
    let twice = twice.into_iter().fold(0.0, f64::max);
    figure("cost_of_a_slow_worker", format!("{cost:.2}"));
    figure("share_of_tasks_run_twice", format!("{twice:.3}"));
    assert!(!is_full() || cost <= 0.5, "a slow worker costs {:.0} %", cost * 100.0);
    assert!(twice <= 0.1, "{:.0} % of the tasks ran twice", twice * 100.0);
}
