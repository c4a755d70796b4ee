//! Cluster tests over gRPC. The coordinator and workers run in this process with separate
//! directories and ports, like machines that share only the output directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_mapreduce::client::{Client, SubmitOptions};
use kontiki_mapreduce::coordinator::{Coordinator, CoordinatorConfig};
use kontiki_mapreduce::input::list;
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::rpc::access::Security;
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_mapreduce::streaming::Commands;
use kontiki_mapreduce::task::output_name;
use kontiki_mapreduce::worker::{Worker, WorkerConfig};
use kontiki_schedule::Config;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::{FIXTURE, sequential, sorted, tasks};

const REDUCES: u32 = 3;
/// A timeout that is longer than any of these jobs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct TestCluster {
    root: tempfile::TempDir,
    pub(crate) output: PathBuf,
    pub(crate) description: Description,
    expected: Vec<u8>,
}

pub(crate) fn start_coordinator(dir: &Path, listen: std::net::SocketAddr) -> Coordinator {
    start_secured_coordinator(dir, listen, Security::default())
}

/// Starts a coordinator that requires the credentials in `security`.
pub(crate) fn start_secured_coordinator(
    dir: &Path,
    listen: std::net::SocketAddr,
    security: Security,
) -> Coordinator {
    let schedule = Config { lease: Duration::from_secs(2), ..Config::default() };
    let directory = Some(dir.to_path_buf());
    let config = CoordinatorConfig { directory, listen, http: None, schedule, security };
    Coordinator::start(config).unwrap()
}

/// Starts a worker, which shuts down gracefully when the returned sender is used.
pub(crate) fn start_worker(dir: &Path, url: &str) -> oneshot::Sender<()> {
    let worker = Worker::open(worker_config(dir, url), Jobs::new()).unwrap();
    let (sender, stop) = oneshot::channel::<()>();
    tokio::spawn(worker.run(async {
        let _ = stop.await;
    }));
    sender
}

pub(crate) fn worker_config(dir: &Path, url: &str) -> WorkerConfig {
    WorkerConfig {
        coordinator: url.to_owned(),
        directory: dir.to_path_buf(),
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: None,
        slots: 2,
        memory_bytes: 16 << 20,
        patience: None,
        security: Security::default(),
    }
}

impl TestCluster {
    pub(crate) fn new(application: Application, split_bytes: u64) -> Self {
        let root = tempfile::tempdir().unwrap();
        let input = root.path().join("in.txt");
        std::fs::write(&input, FIXTURE.repeat(20)).unwrap();
        let files = list(&[input.to_str().unwrap()]).unwrap();
        let expected = sequential(&*Jobs::new().program(&application).unwrap(), &files);
        let expected = sorted(&[expected]);
        let output = root.path().join("out");
        std::fs::create_dir(&output).unwrap();
        let maps = tasks(&files, split_bytes);
        let description = Description::new(application, maps, REDUCES, &output);
        Self { root, output, description, expected }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub(crate) async fn submit(&self, client: &Client) -> u64 {
        let options = SubmitOptions {
            name: "test".into(),
            failures_max: 4,
            skip_bad_records: false,
            patience: TIMEOUT,
        };
        client.submit(&self.description, &options).await.unwrap()
    }

    pub(crate) fn check_output(&self) {
        let read = |reduce| std::fs::read(self.output.join(output_name(reduce))).unwrap();
        let outputs: Vec<Vec<u8>> = (0..REDUCES).map(read).collect();
        assert!(sorted(&outputs) == self.expected, "output differs from the sequential run");
    }
}

pub(crate) async fn wait_for_end(client: &Client, job: u64) -> JobStatus {
    let wait = async {
        loop {
            match client.wait(job, Duration::from_secs(1)).await {
                Ok(status) if status.state != 0 => return status,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(TIMEOUT, wait).await.expect("the job ends")
}

pub(crate) fn any_port() -> std::net::SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_workers_match_sequential_run() {
    let cluster = TestCluster::new(Application::WordCount, 2000);
    let coordinator = start_coordinator(&cluster.path("coordinator"), any_port());
    let url = format!("http://{}", coordinator.address());
    let client = Client::new(&url).unwrap();
    let job = cluster.submit(&client).await;
    let _workers =
        [start_worker(&cluster.path("w1"), &url), start_worker(&cluster.path("w2"), &url)];
    let status = wait_for_end(&client, job).await;
    assert_eq!((status.state, status.error.as_str()), (1, ""));
    cluster.check_output();
    let (maps, reduces) = (status.maps.unwrap(), status.reduces.unwrap());
    assert_eq!(maps.started, u64::from(maps.total), "each map once");
    assert_eq!(reduces.started, u64::from(REDUCES));
    let counter_value = |name: &str| {
        let mut counters = status.counters.iter();
        counters.find(|counter| counter.name == name).map_or(0, |counter| counter.sum)
    };
    assert_eq!(counter_value("map_input_bytes"), (FIXTURE.len() * 20) as i64);
    assert!(client.status().await.unwrap().contains("\"done\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_coordinator_keeps_finished_maps() {
    // Slow down each map task.
    let commands = Commands::new("sleep 0.3; cat", "sort");
    let cluster = TestCluster::new(Application::Streaming(commands), 2500);
    let dir = cluster.path("coordinator");
    let first = start_coordinator(&dir, any_port());
    let address = first.address();
    let url = format!("http://{address}");
    let client = Client::new(&url).unwrap();
    let job = cluster.submit(&client).await;
    let _workers =
        [start_worker(&cluster.path("w1"), &url), start_worker(&cluster.path("w2"), &url)];
    let some_done = async {
        loop {
            let status = client.wait(job, Duration::from_millis(20)).await.unwrap();
            let done = status.maps.unwrap().done;
            if done >= 2 {
                return done;
            }
        }
    };
    let done = timeout(TIMEOUT, some_done).await.expect("maps are done");
    drop(first);
    // The scheduler thread releases the journal only after its last call has ended.
    let restart = async {
        loop {
            let listen = std::net::TcpListener::bind(address).map(drop);
            let directory = Some(dir.clone());
            let schedule = Config { lease: Duration::from_secs(2), ..Config::default() };
            let config = CoordinatorConfig {
                directory,
                listen: address,
                http: None,
                schedule,
                security: Security::default(),
            };
            if listen.is_ok()
                && let Ok(coordinator) = Coordinator::start(config)
            {
                return coordinator;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let _second = timeout(TIMEOUT, restart).await.expect("coordinator restarts");
    let status = wait_for_end(&client, job).await;
    assert_eq!((status.state, status.error.as_str()), (1, ""));
    cluster.check_output();
    let maps = status.maps.unwrap();
    assert_eq!(maps.reruns, 0);
    assert!(maps.started + u64::from(done) <= u64::from(maps.total), "{maps:?} after {done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_of_departed_worker_are_rerun() {
    let commands = Commands::new("sleep 0.2; cat", "sleep 1; sort");
    let cluster = TestCluster::new(Application::Streaming(commands), 4000);
    let coordinator = start_coordinator(&cluster.path("coordinator"), any_port());
    let url = format!("http://{}", coordinator.address());
    let client = Client::new(&url).unwrap();
    let job = cluster.submit(&client).await;
    let first = start_worker(&cluster.path("w1"), &url);
    let half_done = async {
        loop {
            let maps = client.wait(job, Duration::from_millis(20)).await.unwrap().maps.unwrap();
            if maps.done * 2 >= maps.total {
                return;
            }
        }
    };
    timeout(TIMEOUT, half_done).await.expect("maps are done");
    let _second = start_worker(&cluster.path("w2"), &url);
    first.send(()).unwrap();
    let status = wait_for_end(&client, job).await;
    assert_eq!((status.state, status.error.as_str()), (1, ""));
    cluster.check_output();
    assert!(status.maps.unwrap().reruns > 0);
}
