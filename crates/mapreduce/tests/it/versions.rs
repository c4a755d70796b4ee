//! The protocol version check between a coordinator, its workers and its drivers.

use kontiki_mapreduce::client::Client;
use kontiki_mapreduce::rpc::proto::coordinator_client::CoordinatorClient;
use kontiki_mapreduce::rpc::proto::{HeartbeatRequest, RegisterRequest, SubmitRequest, VERSION};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::cluster::{any_port, start_coordinator};

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_admits_only_its_own_version() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start_coordinator(dir.path(), any_port());
    let url = format!("http://{}", coordinator.address());
    let rpc = CoordinatorClient::new(Endpoint::new(url.clone()).unwrap().connect_lazy());
    let sign = HeartbeatRequest { worker: 1, life: 1, ..HeartbeatRequest::default() };
    let join = async |version: &str| -> [Option<Status>; 2] {
        let worker = RegisterRequest {
            sign: Some(sign.clone()),
            address: "127.0.0.1:1".to_owned(),
            slots: 1,
            held: Vec::new(),
            version: version.to_owned(),
        };
        let version = version.to_owned();
        let job = SubmitRequest { maps: 1, failures_max: 1, version, ..SubmitRequest::default() };
        [rpc.clone().register(worker).await.err(), rpc.clone().submit(job).await.err()]
    };
    let counts = async || {
        let status = Client::new(&url).unwrap().status().await.unwrap();
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        ["workers", "jobs"].map(|name| status[name].as_array().unwrap().len())
    };

    // Drivers up to 0.6.0 send no version. The others are those of released workers, and a future one.
    for version in ["", "0.1.0+mapreduce.1", "0.5.0+mapreduce.2", "0.8.0+mapreduce.4"] {
        for (role, refusal) in ["worker", "driver"].into_iter().zip(join(version).await) {
            let refusal = refusal.expect("refused");
            assert_eq!(refusal.code(), Code::Unimplemented);
            for part in [&format!("the {role} speaks {version}"), VERSION, "same release"] {
                assert!(refusal.message().contains(part), "{refusal}");
            }
        }
    }
    // A refused worker cannot skip the registration.
    let heartbeat = rpc.clone().heartbeat(sign.clone()).await;
    assert_eq!(heartbeat.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(counts().await, [0, 0]);

    assert!(matches!(join(VERSION).await, [None, None]));
    assert_eq!(counts().await, [1, 1]);
}
