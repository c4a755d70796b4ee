//! The cost of a killed worker and of a straggler, in attempts. `bench/mr-slowdown.py` times it.

use std::time::Duration;

use super::support::cluster::{MrCluster, TIMEOUT, map_stat};
use super::support::job::SlowJob;
use super::{merged_output, sorted};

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
