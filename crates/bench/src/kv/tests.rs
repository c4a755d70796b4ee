use std::collections::HashMap;
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_testkit::ports::free_address;
use kontiki_testkit::wait;
use tonic::{Request, Response, Status};

use super::etcd::proto::kv_server::{Kv, KvServer};
use super::etcd::proto::{KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse};
use super::*;
use crate::testing::RespServer;

/// Returns options for a short run with few clients.
fn options(target: Target, address: String) -> KvOptions {
    let mut options = KvOptions::new(target, vec![address]);
    (options.clients, options.keys, options.ops) = (4, 100, Some(500));
    (options.seconds, options.warm_up_seconds) = (Some(20.0), 0.01);
    options
}

#[test]
fn counts_operations() {
    let server = RespServer::start();
    let mut options = options(Target::Redis, server.address());
    options.read_share = 0.5;
    let report = run_kv(&options).expect("a running server");
    assert_eq!((report.ops, report.errors), (500, 0));
    let (reads, writes) = (report.reads.expect("half of all"), report.writes.expect("the others"));
    assert_eq!(reads.ops + writes.ops, 500);
    assert!(reads.p50_us <= reads.p99_us && reads.p99_us <= reads.max_us);
    assert!(report.ops_per_second > 0.0 && report.seconds < 20.0);
}

#[test]
fn fixed_rate_limits_operations() {
    let server = RespServer::start();
    let mut options = options(Target::Redis, server.address());
    (options.pipeline, options.ops) = (2, Some(100));
    let start = std::time::Instant::now();
    assert_eq!(run_kv_at_rate(&options, 200.0).expect("a running server").ops, 100);
    // The 50th batch is due after 49 intervals.
    assert!(start.elapsed() >= Duration::from_millis(490));
    for rate in [0.0, -1.0, f64::NAN] {
        assert!(matches!(run_kv_at_rate(&options, rate), Err(KvError::Options(_))));
    }
}

#[test]
fn fills_store_before_reading() {
    let server = RespServer::start();
    let mut options = options(Target::Kontiki, server.address());
    (options.read_share, options.pipeline) = (1.0, 8);
    let report = run_kv(&options).expect("a running server");
    assert_eq!((report.writes, server.len()), (None, 100));
}

#[test]
fn measures_server_resources() {
    let server = RespServer::start();
    let report = run_kv(&options(Target::Redis, server.address())).expect("a running server");
    // Generator and server are the same process here.
    assert!(report.server_rss_bytes.is_some_and(|bytes| bytes > 1 << 16));
    assert!(report.server_cpu_seconds.is_some());
    assert!(report.table().contains("operations/s"));
}

#[test]
fn follows_cluster_redirects() {
    let (old, new) = (RespServer::start(), RespServer::start());
    old.move_to(&new);
    let report = run_kv(&options(Target::RedisCluster, old.address())).expect("a running server");
    assert_eq!((report.ops, report.errors, old.len()), (500, 0, 0));
    assert!(new.len() > 0);
}

#[test]
fn counts_errors_and_keeps_first() {
    let (old, new) = (RespServer::start(), RespServer::start());
    // The servers redirect to each other, so no operation succeeds.
    old.move_to(&new);
    new.move_to(&old);
    let mut options = options(Target::Redis, old.address());
    options.seconds = Some(0.1);
    let report = run_kv(&options).expect("a running server");
    assert_eq!(report.ops, 0);
    assert!(report.errors > 0);
    assert!(report.first_error.is_some_and(|error| error.starts_with("MOVED")));
    assert!(report.longest_gap_ms >= 100.0);
}

#[test]
fn fails_without_server() {
    let address = free_address().expect("a free port").to_string();
    for target in Target::ALL {
        let error = run_kv(&options(target, address.clone())).expect_err("no server");
        assert!(error.to_string().starts_with(&format!("cannot use {address}")), "{error}");
    }
}

#[test]
fn rejects_invalid_options() {
    let check = |change: fn(&mut KvOptions)| {
        let mut options = options(Target::Redis, "127.0.0.1:1".to_owned());
        change(&mut options);
        assert!(matches!(run_kv(&options), Err(KvError::Options(_))), "{options:?}");
    };
    check(|options| options.addresses.clear());
    check(|options| options.clients = 0);
    check(|options| options.pipeline = 0);
    check(|options| options.keys = 0);
    check(|options| options.read_share = 1.5);
    check(|options| options.read_share = f64::NAN);
    check(|options| options.seconds = Some(-1.0));
    check(|options| options.warm_up_seconds = f64::INFINITY);
}

#[test]
fn parses_target_names() {
    for target in Target::ALL {
        assert_eq!(target.name().parse(), Ok(target));
    }
    assert!("etcd3".parse::<Target>().is_err());
}

/// A fake etcd that implements only the RPCs used by the generator.
#[derive(Clone, Default)]
struct Etcd(Arc<Mutex<HashMap<Bytes, Bytes>>>);

#[tonic::async_trait]
impl Kv for Etcd {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let RangeRequest { key, serializable } = request.into_inner();
        assert!(!serializable, "reads must be linearizable");
        let value = self.0.lock().expect("not poisoned").get(&key).cloned();
        let kvs: Vec<KeyValue> = value.map(|value| KeyValue { key, value }).into_iter().collect();
        Ok(Response::new(RangeResponse { count: kvs.len() as i64, kvs }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let PutRequest { key, value } = request.into_inner();
        self.0.lock().expect("not poisoned").insert(key, value);
        Ok(Response::new(PutResponse {}))
    }
}

#[test]
fn drives_etcd_over_grpc() {
    let etcd = Etcd::default();
    let address = free_address().expect("a free port");
    let service = KvServer::new(etcd.clone());
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let server = tonic::transport::Server::builder().add_service(service);
        runtime.expect("a runtime").block_on(server.serve(address))
    });
    wait::until("etcd to listen", Duration::from_secs(60), || TcpStream::connect(address).ok());
    for pipeline in [1, 4] {
        let mut options = options(Target::Etcd, address.to_string());
        (options.read_share, options.pipeline, options.connections) = (0.5, pipeline, Some(2));
        let report = run_kv(&options).expect("a running server");
        assert!(report.ops >= 500 && report.errors == 0, "{report:?}");
    }
    assert_eq!(etcd.0.lock().expect("not poisoned").len(), 100);
}
