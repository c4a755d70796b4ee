//! The shuffle beside departing and faulty workers, and jobs without a driver.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use serde_json::Value;

use super::support::cluster::{MrCluster, TIMEOUT};
use super::support::directory::Directory;
use super::{assert_no_partial_output, kontiki, merged_output, sorted, until};
use crate::support::previous_release;

const LEASE: Duration = Duration::from_secs(3);

/// Returns a directory whose file `in` has 3,000 distinct lines of 5 bytes.
fn input() -> Directory {
    let lines: String = (1000..4000).map(|number| format!("{number}\n")).collect();
    Directory::with_files(&[("in", &lines)])
}

/// Returns a shell command that waits for the file `go`.
fn gate(dir: &Directory) -> String {
    format!("until [ -e {} ]; do sleep 0.05; done", dir.path("go").display())
}

/// Starts a job without a driver, and returns the command that waits for it.
fn detach(dir: &Directory, url: &str, job: &str) -> String {
    let (id, _) =
        dir.succeed(&format!("mr run {job} --input in --output out --coordinator {url} --detach"));
    format!("mr wait {} --json --coordinator {url}", id.trim())
}

/// Waits for a job that copies its input, and returns its report.
fn await_copy(dir: &Directory, wait: &str) -> Value {
    let (report, _) = dir.succeed(wait);
    assert!(sorted(dir.succeed("mr cat out").0.as_bytes()) == dir.read("in").as_bytes());
    assert_no_partial_output(&dir.path("out"));
    serde_json::from_str(&report).expect("JSON")
}

fn start(program: &Path, dir: &Directory, name: &str, arguments: &str) -> Process {
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(dir.path(""));
    Process::start(command, &dir.path(name))
}

#[test]
#[ignore = "slow"]
fn running_reducers_outlive_a_worker() {
    let (dir, mut cluster) = (input(), MrCluster::start(3, Duration::from_secs(10)));
    dir.write("starts", "");
    let reducer = format!("echo >>{}; {}; cat", dir.path("starts").display(), gate(&dir));
    let wait = detach(
        &dir,
        &cluster.url(),
        &format!("--mapper cat --reducer '{reducer}' --reduces 3 --split-size 500"),
    );
    until("all reducers", TIMEOUT, || (dir.read("starts").len() == 3).then_some(()));
    dir.fail("mr run wc --input in --output out", &["still writes to it"]);
    cluster.workers[0].signal("TERM");
    cluster.workers[0].wait(TIMEOUT);
    dir.write("go", "");
    let report = await_copy(&dir, &wait);
    assert_eq!(report["reduces"]["lost"], 1, "{report}");
}

/// Each worker has map output, and one reducer is done, when a worker leaves.
#[test]
#[ignore = "slow"]
fn random_keys_lose_and_double_no_row() {
    let (dir, mut cluster) = (input(), MrCluster::start(2, Duration::from_secs(10)));
    dir.write("starts", "");
    dir.write("map", r#"{ print ($0 * ENVIRON["seed"]) % 997 "\t" $0 }"#);
    let mapper = format!("sleep 0.1; seed=$$ awk -f {}", dir.path("map").display());
    let reducer = format!(
        "echo >>{}; [ $mapreduce_task_partition = 0 ] || {}; cut -f2",
        dir.path("starts").display(),
        gate(&dir)
    );
    let job = format!("--mapper '{mapper}' --reducer '{reducer}' --reduces 4 --split-size 2500");
    let wait = detach(&dir, &cluster.url(), &job);
    until("three reducers", TIMEOUT, || (dir.read("starts").len() == 3).then_some(()));
    cluster.workers[0].signal("TERM");
    cluster.workers[0].wait(TIMEOUT);
    dir.write("go", "");
    let report = await_copy(&dir, &wait);
    let mut counters = report["counters"].as_array().expect("counters").iter();
    let lines = counters.find(|it| it["name"] == "reduce_output_records").map(|it| &it["sum"]);
    assert!(lines == Some(&3000.into()) && report["maps"]["reruns"] != 0, "{report}");
    let (status, _) = dir.succeed(&format!("mr status --coordinator {}", cluster.url()));
    assert!(status.contains("its output has changed"), "{status}");
}

#[test]
#[ignore = "slow"]
fn reducers_are_not_charged_for_faulty_workers() {
    let (dir, cluster) = (input(), MrCluster::start(3, LEASE));
    let (url, nowhere) = (cluster.url(), free_address().expect("a port"));
    let arguments = format!("mr worker --coordinator {url} --dir hidden --advertise {nowhere}");
    let _unreachable = start(kontiki().as_ref(), &dir, "log", &arguments);
    let status = format!("mr status --coordinator {url}");
    until("all workers", TIMEOUT, || (dir.succeed(&status).0.lines().count() == 4).then_some(()));
    let mapper = format!("sleep 0.02; [ $mapreduce_task_partition != 59 ] || {}; cat", gate(&dir));
    let wait = detach(
        &dir,
        &url,
        &format!("--mapper '{mapper}' --reducer cat --reduces 6 --split-size 250"),
    );
    cluster.await_maps_done(59);
    dir.succeed(&format!("rm {}/jobs/*/map-*[0-9a-f]", cluster.worker_dir(0).display()));
    dir.write("go", "");
    let report = await_copy(&dir, &wait);
    assert!(report["reduces"]["lost"] == 0 && report["reduces"]["failed"] == 0, "{report}");
    let (status, _) = dir.succeed(&status);
    assert!(status.contains("it is unreachable") && status.contains("is lost"), "{status}");
}

#[test]
#[ignore = "slow"]
fn large_plan_completes_without_a_driver_and_with_few_calls() {
    let (dir, mut cluster) =
        (Directory::with_files(&[]), MrCluster::start(0, Duration::from_secs(10)));
    dir.succeed("mkdir in; for n in $(seq 600); do printf 'city,amount\\nOslo,1\\n' >in/$n.csv; done; echo a,b,c >>in/7.csv");
    let job = "sum --by city --of amount --bad-rows 1 --reduces 4 --output-names hadoop";
    let wait = detach(&dir, &cluster.url(), job);
    dir.fail("mr cat out", &["is not complete"]);
    cluster.replace_coordinator(Duration::ZERO);
    (0..2).for_each(|_| cluster.add_worker());
    let (report, warnings) = dir.succeed(&wait);
    assert!(warnings.contains("warning: bad rows set aside: 1"), "{warnings}");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert_eq!(dir.succeed("mr cat --header out").0, "city,sum_amount\nOslo,600\n");
    assert!(dir.read("out/_bad-rows.csv").contains("7.csv") && dir.path("out/_SUCCESS").exists());
    let mut counters = report["counters"].as_array().expect("counters").iter();
    let calls =
        counters.find(|it| it["name"] == "reduce_shuffle_calls").and_then(|it| it["sum"].as_u64());
    assert!(calls.is_some_and(|calls| calls <= 4), "{report}");
}

/// Replaces the coordinator while a job of the previous release is in its reduce phase. The old driver
/// waits for it.
#[test]
#[ignore = "slow"]
fn upgrade_resumes_the_journal_and_declines_the_old_workers() {
    let Some(release) = previous_release() else { return };
    let (dir, address) = (input(), free_address().expect("a port"));
    let coordinator = format!("mr coordinator --insecure --dir journal --listen {address}");
    let worker = format!("mr worker --dir scratch --coordinator {address}");
    let job = format!(
        "mr run --mapper cat --reducer ./reduce --split-size 50 --input in --output out --coordinator {address}"
    );
    dir.write("reduce", &format!("#!/bin/sh\ntouch reducing; {}; cat\n", gate(&dir)));
    dir.succeed("chmod +x reduce");
    let mut old_coordinator = start(&release, &dir, "old-coordinator", &coordinator);
    let mut old_worker = start(&release, &dir, "old-worker", &worker);
    let mut driver = start(&release, &dir, "driver", &job);
    until("a reducer", TIMEOUT, || dir.path("reducing").exists().then_some(()));
    old_coordinator.kill();
    let _coordinator = start(kontiki().as_ref(), &dir, "coordinator", &coordinator);
    assert!(!old_worker.wait(TIMEOUT).success());
    assert!(old_worker.stderr().contains("run the same release"), "{}", old_worker.stderr());
    dir.write("go", "");
    let _worker = start(kontiki().as_ref(), &dir, "worker", &worker);
    assert!(driver.wait(TIMEOUT).success(), "{}", driver.stderr());
    assert!(merged_output(&dir.path("out")) == dir.read("in").as_bytes());

    // A new driver reads that output.
    dir.succeed(&format!("mr run sort --input out --output sorted --coordinator {address}"));
    assert_eq!(dir.succeed("mr cat sorted").0, dir.read("in"));
    assert_no_partial_output(&dir.path("sorted"));
}
