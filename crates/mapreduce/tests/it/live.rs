//! Tests of a running job's status, and of map-only jobs.

use std::time::Duration;

use kontiki_mapreduce::client::Client;
use kontiki_mapreduce::input::list;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::shuffle::{Fetch, RunReader};
use kontiki_mapreduce::streaming::Commands;
use kontiki_mapreduce::task::output_name;
use tokio::time::{sleep, timeout};

use crate::cluster::{
    TIMEOUT, TestCluster, any_port, start_coordinator, start_worker, wait_for_end,
};

#[tokio::test(flavor = "multi_thread")]
async fn running_job_exposes_status_and_buckets() {
    let mapper = "sed 's/^/key\t/'";
    // The status also shows the command, so the expected text must not occur in it.
    let reducer = "echo reporter:status:counting 'sheep' >&2; cat; sleep 2";
    let cluster = TestCluster::new(Application::Streaming(Commands::new(mapper, reducer)), 1 << 20);
    let coordinator = start_coordinator(&cluster.path("coordinator"), any_port());
    let url = format!("http://{}", coordinator.address());
    let client = Client::new(&url).unwrap();
    let job = cluster.submit(&client).await;
    let _worker = start_worker(&cluster.path("w1"), &url);
    let status_shown = async {
        while !client.status().await.unwrap().contains("counting sheep") {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, status_shown).await.expect("it is in the status");
    let outputs = client.map_outputs(job).await.unwrap();
    let records = tokio::task::spawn_blocking(move || {
        let mut records = Vec::new();
        for reduce in 0..cluster.description.reduces {
            let bucket = outputs.bucket(0, reduce).unwrap();
            for run in &bucket.runs {
                let mut reader = RunReader::new(&outputs, &bucket.file, reduce, *run, 1 << 20);
                while reader.advance().unwrap() {
                    records.push((reader.key().to_vec(), reader.value().to_vec()));
                }
            }
        }
        assert!(outputs.bucket(7, 0).is_err(), "there is one map");
        (cluster, records)
    });
    let (cluster, records) = records.await.unwrap();
    let lines = std::fs::read(cluster.path("in.txt")).unwrap().split(|byte| *byte == b'\n').count();
    assert!(lines - 1 <= records.len() && records.len() <= lines, "{} of {lines}", records.len());
    assert!(records.iter().all(|(key, value)| key == b"key" && value.starts_with(b"\t")));
    assert_eq!(wait_for_end(&client, job).await.state, 1);
    cluster.check_output();
}

#[tokio::test(flavor = "multi_thread")]
async fn map_only_job_commits_each_output() {
    let application = Application::Streaming(Commands::new("sleep 0.1; sed 's/a/b/'", ""));
    let mut cluster = TestCluster::new(application, 4000);
    cluster.description.reduces = 0;
    let coordinator = start_coordinator(&cluster.path("coordinator"), any_port());
    let url = format!("http://{}", coordinator.address());
    let client = Client::new(&url).unwrap();
    let job = cluster.submit(&client).await;
    // One worker leaves midway. Its committed output must remain.
    let first = start_worker(&cluster.path("w1"), &url);
    let first_map_done = async {
        while client.wait(job, Duration::from_millis(20)).await.unwrap().maps.unwrap().done == 0 {}
    };
    timeout(TIMEOUT, first_map_done).await.expect("a map is done");
    let _second = start_worker(&cluster.path("w2"), &url);
    first.send(()).unwrap();
    let status = wait_for_end(&client, job).await;
    assert_eq!((status.state, status.error.as_str()), (1, ""));
    assert_eq!(status.maps.unwrap().reruns, 0, "committed output survives its worker");
    let maps = cluster.description.maps.len() as u32;
    let read = |map| std::fs::read(cluster.output.join(output_name(map))).unwrap();
    let actual: Vec<u8> = (0..maps).flat_map(read).collect();
    let files = list(&[cluster.path("in.txt").to_str().unwrap()]).unwrap();
    let sequential_output = cluster.path("alone");
    let program = Jobs::new().program(&cluster.description.application).unwrap();
    program.sequential_maps(&files, &sequential_output).unwrap();
    assert!(maps > 3 && actual == std::fs::read(sequential_output).unwrap());
}
