//! Workers without shared storage for map output, as on separate machines.

use std::fs;
use std::time::Duration;

use super::support::cluster::{MrCluster, map_stat};
use super::{assert_no_partial_output, figure, merged_output, sorted};

const MAPS: u64 = 8;

/// The first worker is killed and loses its disk while it has all map outputs but one. The second
/// worker re-executes those tasks.
#[test]
#[ignore = "slow"]
fn maps_of_lost_worker_are_rerun() {
    let mut cluster = MrCluster::start(1, Duration::from_secs(2));
    let input = cluster.path("input");
    fs::create_dir(&input).expect("a directory");
    let mut text = String::new();
    for file in 0..MAPS {
        let lines: String =
            (0..100).map(|line| format!("{:04} of {file}\n", line * 61 % 997)).collect();
        fs::write(input.join(format!("f{file}")), &lines).expect("an input");
        text.push_str(&lines);
    }
    let go = cluster.path("go");
    let mapper = format!(
        "case $mapreduce_map_input_file in */f7) while [ ! -e '{}' ]; do sleep 0.02; done;; esac; cat",
        go.display()
    );
    let mut run = cluster
        .run("out", ["--mapper", &mapper, "--reducer", "cat", "--input", &input.to_string_lossy()]);
    cluster.await_maps_done(MAPS - 1);
    cluster.add_worker();
    cluster.workers[0].kill();
    fs::remove_dir_all(cluster.worker_dir(0)).expect("its disk");
    fs::write(&go, "").expect("release the last map task");
    let report = run.await_report();
    assert!(merged_output(&run.output) == sorted(text.as_bytes()), "wrong output: {report}");
    assert_no_partial_output(&run.output);
    assert_eq!(map_stat(&report, "reruns"), MAPS - 1, "{report}");
    figure("maps_run_again", MAPS - 1);
}

/// Both workers have map output, and each reduce task fetches the other worker's over the network.
#[test]
#[ignore = "slow"]
fn reducers_fetch_remote_map_output() {
    let cluster = MrCluster::start(2, Duration::from_secs(10));
    let input = cluster.path("input");
    let text: String = (0..2000).map(|line| format!("{:05} line\n", line * 7919 % 9973)).collect();
    fs::write(&input, &text).expect("an input");
    let arguments =
        ["--mapper", "sleep 0.1; cat", "--reducer", "cat", "--split-size", "1500", "--input"];
    let mut run = cluster.run("out", arguments.into_iter().chain([&*input.to_string_lossy()]));
    // Make sure that both workers have some of the map output before the reduce phase starts.
    super::until("both to hold map outputs", super::support::cluster::TIMEOUT, || {
        let has_output = |worker| {
            let jobs = fs::read_dir(cluster.worker_dir(worker).join("jobs"))
                .into_iter()
                .flatten()
                .flatten();
            jobs.flat_map(|job| fs::read_dir(job.path()).into_iter().flatten()).count() > 0
        };
        (has_output(0) && has_output(1)).then_some(())
    });
    let report = run.await_report();
    assert!(merged_output(&run.output) == sorted(text.as_bytes()), "wrong output: {report}");
    let counters = report["counters"].as_array().expect("counters");
    let fetched = counters.iter().find(|counter| counter["name"] == "reduce_fetched_bytes");
    let stored = counters.iter().find(|counter| counter["name"] == "map_stored_bytes");
    let sum = |counter: Option<&serde_json::Value>| counter.and_then(|c| c["sum"].as_u64());
    assert!(sum(fetched) > Some(0) && sum(fetched) <= sum(stored), "{report}");
    figure("bytes_fetched", sum(fetched).unwrap_or_default());
}
