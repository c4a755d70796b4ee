//! The cost of a killed worker and of a straggler: in attempts, and on an idle machine in time.

use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::process::Process;
use serde_json::Value;

use super::support::cluster::{MrCluster, TIMEOUT, map_stat};
use super::support::job::SlowJob;
use super::{figure, merged_output, scaled, sorted};

/// A lease that outlasts the test, so that a job which waits for it fails.
const ENDLESS_LEASE: Duration = Duration::from_secs(2 * TIMEOUT.as_secs());

#[test]
#[ignore = "slow"]
fn killed_worker_costs_only_its_running_attempt() {
    let mut cluster = MrCluster::start(2, ENDLESS_LEASE);
    let slow_job = SlowJob::new(cluster.root.path());
    let mut run = slow_job.run(&cluster, "out");
    let total = map_stat(&cluster.await_job(), "total");
    cluster.await_maps_done(total / 4);
    cluster.replace_worker(0);
    let report = slow_job.check(&mut run);
    assert!(map_stat(&report, "attempts") - map_stat(&report, "backups") <= total + 1, "{report}");
}

#[test]
#[ignore = "slow"]
fn backup_attempt_overtakes_a_straggler() {
    let cluster = MrCluster::start(2, ENDLESS_LEASE);
    let text: String = (0..400).map(|number| format!("{number:04} line\n")).collect();
    std::fs::write(cluster.path("input"), &text).expect("an input");
    // Only the first attempt creates the directory.
    let mapper = format!("mkdir {:?} 2>/dev/null && sleep 600; cat", cluster.path("straggler"));
    let input = cluster.path("input").display().to_string();
    let arguments =
        ["--mapper", &mapper, "--reducer", "cat", "--split-size", "100", "--input", &input];
    let mut run = cluster.run("out", arguments);
    let report = run.await_report();
    assert!(merged_output(&run.output) == sorted(text.as_bytes()), "wrong output: {report}");
    let backups = map_stat(&report, "backups");
    assert!((1..=map_stat(&report, "total") / 10).contains(&backups), "{report}");
}

fn seconds(report: &Value) -> f64 {
    report["seconds"].as_f64().expect("seconds")
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Kills and immediately restarts one of two workers at 25%, 50% and 75% of the map tasks.
#[test]
#[ignore = "nightly"]
fn nightly_killed_worker_slowdown_is_bounded() {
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
        assert!(cost <= 0.35, "a kill costs {:.0} %", cost * 100.0);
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
#[ignore = "nightly"]
fn nightly_straggler_slowdown_is_bounded() {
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
    assert!(cost <= 0.5, "a slow worker costs {:.0} %", cost * 100.0);
    assert!(backup_shares <= 0.1, "{:.0} % of the tasks ran twice", backup_shares * 100.0);
}
