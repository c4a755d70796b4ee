//! Tests of secrets, passwords and TLS between the coordinator, workers and clients.

use std::time::Duration;

use kontiki_mapreduce::client::{Client, ClientError};
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::rpc::access::{Secret, Security, Tls};
use kontiki_mapreduce::worker::{Worker, WorkerConfig, WorkerError};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::time::timeout;

use crate::cluster::{
    TIMEOUT, TestCluster, any_port, start_secured_coordinator, wait_for_end, worker_config,
};

fn secret_and_password() -> Security {
    Security {
        secret: Some(Secret::new("among us")),
        password: Some(Secret::new("users")),
        tls: None,
    }
}

fn with_password(password: &str) -> Security {
    Security { password: Some(Secret::new(password)), ..Security::default() }
}

/// Runs a worker for up to three seconds, and returns its result if it exited.
async fn run_briefly(config: WorkerConfig) -> Option<Result<(), WorkerError>> {
    let worker = Worker::open(config, Jobs::new()).unwrap();
    timeout(Duration::from_secs(3), worker.run(std::future::pending())).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_needs_secret() {
    let cluster = TestCluster::new(Application::WordCount, 4000);
    let coordinator =
        start_secured_coordinator(&cluster.path("coordinator"), any_port(), secret_and_password());
    let url = format!("http://{}", coordinator.address());
    for (name, security) in [
        ("none", Security::default()),
        ("wrong", Security { secret: Some(Secret::new("guess")), ..Security::default() }),
        // The password for submitting jobs does not authenticate a worker.
        ("password", Security { secret: Some(Secret::new("users")), ..Security::default() }),
    ] {
        let config = WorkerConfig { security, ..worker_config(&cluster.path(name), &url) };
        let result = run_briefly(config).await;
        let Some(Err(WorkerError::Refused(message))) = result else { panic!("{name}: {result:?}") };
        assert!(message.contains("credentials"), "{message}");
    }
    for security in [Security::default(), with_password("guess")] {
        let refused = Client::with_security(&url, &security).unwrap().status().await;
        assert!(matches!(refused, Err(ClientError::Refused(_))), "{refused:?}");
    }
    let client = Client::with_security(&url, &with_password("users")).unwrap();
    let job = cluster.submit(&client).await;
    let refused = client.map_outputs(job).await.map(drop);
    assert!(matches!(refused, Err(ClientError::Refused(_))), "{refused:?}");
    let worker = |name| {
        let config = WorkerConfig {
            security: secret_and_password(),
            ..worker_config(&cluster.path(name), &url)
        };
        tokio::spawn(Worker::open(config, Jobs::new()).unwrap().run(std::future::pending()))
    };
    // Use two workers, so that they fetch map output from each other.
    let _workers = [worker("w1"), worker("w2")];
    assert_eq!(wait_for_end(&client, job).await.state, 1);
    cluster.check_output();
}

/// A certificate authority that issues certificates for the loopback address.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn tls(&self) -> Tls {
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap().pem();
        Tls {
            identity: Some((certificate.into_bytes(), key.serialize_pem().into_bytes())),
            authority: Some(self.0.pem().into_bytes()),
            server_name: None,
            peer_certificates: true,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_worker_needs_trusted_certificate() {
    let (trusted, untrusted) = (Authority::new(), Authority::new());
    let cluster = TestCluster::new(Application::Indexer, 4000);
    let signed_by =
        |authority: &Authority| Security { tls: Some(authority.tls()), ..Security::default() };
    let coordinator =
        start_secured_coordinator(&cluster.path("coordinator"), any_port(), signed_by(&trusted));
    let url = format!("https://{}", coordinator.address());
    let ca_only = Tls { identity: None, ..trusted.tls() };
    let client = Security { tls: Some(ca_only.clone()), ..Security::default() };
    let client = Client::with_security(&url, &client).unwrap();
    let job = cluster.submit(&client).await;
    // This worker trusts the coordinator, but presents a certificate from an untrusted CA.
    let untrusted_tls = Tls { authority: trusted.tls().authority, ..untrusted.tls() };
    let plain = format!("http://{}", coordinator.address());
    for (name, url, tls) in [("stranger", &url, Some(untrusted_tls)), ("plain", &plain, None)] {
        let security = Security { tls, ..Security::default() };
        let config = WorkerConfig { security, ..worker_config(&cluster.path(name), url) };
        let ended = run_briefly(config).await;
        assert!(!matches!(ended, Some(Ok(()))), "{name}");
        let status = client.status().await.unwrap();
        assert!(status.contains("\"workers\":[]"), "{name}: {status}");
    }
    let no_identity = Security { tls: Some(ca_only), ..Security::default() };
    let config =
        WorkerConfig { security: no_identity, ..worker_config(&cluster.path("none"), &url) };
    assert!(matches!(Worker::open(config, Jobs::new()), Err(WorkerError::Setting(_))));
    let worker = |name| {
        let config = WorkerConfig {
            security: signed_by(&trusted),
            ..worker_config(&cluster.path(name), &url)
        };
        tokio::spawn(Worker::open(config, Jobs::new()).unwrap().run(std::future::pending()))
    };
    let _workers = [worker("w1"), worker("w2")];
    let status = timeout(TIMEOUT, wait_for_end(&client, job)).await.unwrap();
    assert_eq!((status.state, status.error.as_str()), (1, ""));
    cluster.check_output();
}
