//! The library's driver: its lock, its cancellation, and what it deletes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kontiki_mapreduce::client::{Client, ClientError, SubmitOptions};
use kontiki_mapreduce::coordinator::{Coordinator, CoordinatorConfig};
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::rpc::access::{Secret, Security};
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_mapreduce::streaming::Commands;
use kontiki_schedule::Config;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::cluster::{TIMEOUT, TestCluster, any_port, start_coordinator, start_worker};

/// Returns a job whose last reducer waits for the file `go` in `gate`.
fn gated_job(gate: &Path) -> TestCluster {
    let reducer = format!(
        "[ $mapreduce_task_partition != 2 ] || until [ -e {}/go ]; do sleep 0.02; done; sort",
        gate.display()
    );
    fs::write(gate.join("go"), "").unwrap();
    let cluster = TestCluster::new(Application::Streaming(Commands::new("cat", reducer)), 1 << 20);
    fs::remove_file(gate.join("go")).unwrap();
    cluster
}

/// Starts the job's driver, and waits for two parts. The sender cancels the job.
async fn start_driver(
    cluster: &TestCluster,
    url: &str,
) -> (JoinHandle<Result<JobStatus, ClientError>>, oneshot::Sender<()>) {
    let (client, description) = (Client::new(url).unwrap(), cluster.description.clone());
    let (cancel, cancelled) = oneshot::channel();
    let driver = tokio::spawn(async move {
        client
            .run_until(&description, &SubmitOptions::default(), async { cancelled.await.unwrap() })
            .await
    });
    let has_parts = async {
        while !["mr-out-0", "mr-out-1"].iter().all(|name| cluster.output.join(name).exists()) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, has_parts).await.expect("two parts");
    (driver, cancel)
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_the_output_and_removes_it_after_cancellation() {
    let gate = tempfile::tempdir().unwrap();
    let cluster = gated_job(gate.path());
    let coordinator = start_coordinator(&cluster.path("coordinator"), any_port());
    let url = format!("http://{}", coordinator.address());
    let _worker = start_worker(&cluster.path("worker"), &url);
    let (driver, cancel) = start_driver(&cluster, &url).await;

    let second =
        Client::new(&url).unwrap().run(&cluster.description, &SubmitOptions::default()).await;
    assert!(
        matches!(second, Err(ClientError::Local(it)) if it.to_string().contains("another run"))
    );
    cancel.send(()).unwrap();
    assert_eq!(driver.await.unwrap().unwrap().state, 3);
    assert_eq!(fs::read_dir(&cluster.output).unwrap().count(), 0);
    fs::write(gate.path().join("go"), "").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_the_output_if_the_coordinator_forgets_the_job_or_refuses_the_driver() {
    for password in [None, Some(Secret::new("new"))] {
        let gate = tempfile::tempdir().unwrap();
        let cluster = gated_job(gate.path());
        let first = start_coordinator(&cluster.path("coordinator"), any_port());
        let (listen, url) = (first.address(), format!("http://{}", first.address()));
        let _worker = start_worker(&cluster.path("worker"), &url);
        let (driver, _cancel) = start_driver(&cluster, &url).await;

        first.stop().await;
        let security = Security { password: password.clone(), ..Security::default() };
        let config = CoordinatorConfig {
            directory: None,
            listen,
            http: None,
            schedule: Config::default(),
            security,
        };
        let restart = async {
            loop {
                match Coordinator::start(config.clone()) {
                    Ok(coordinator) => return coordinator,
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let _second = timeout(TIMEOUT, restart).await.expect("the port is free");
        match (driver.await.unwrap(), password) {
            (Err(ClientError::NoJob), None) | (Err(ClientError::Refused(_)), Some(_)) => {}
            other => panic!("{other:?}"),
        }
        assert!(
            ["mr-out-0", "mr-out-1", "_running"].iter().all(|it| cluster.output.join(it).exists())
        );
        fs::write(gate.path().join("go"), "").unwrap();
    }
}
