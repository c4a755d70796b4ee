use std::time::{Duration, Instant};

use kontiki_client::{Client, Error, Op, Options, Outcome, Version};

use crate::fake::{Cluster, Fault};

/// The timeouts of a request and of an attempt, for the tests that wait for them.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1500);
const SHORT_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(150);

/// Returns options without discovery, and with timeouts that a busy machine does not reach.
fn options() -> Options {
    let timeout = Duration::from_secs(30);
    Options { timeout, attempt_timeout: timeout, discover: false, ..Options::default() }
}

async fn client(cluster: &Cluster) -> Client {
    client_with(cluster, options()).await
}

async fn client_with(cluster: &Cluster, options: Options) -> Client {
    Client::connect(&cluster.addresses, options).await.expect("reachable")
}

#[tokio::test]
async fn retry_applies_once() {
    for fault in [Fault::LoseResponse, Fault::UnknownOutcome, Fault::NoLeader, Fault::Hang] {
        let cluster = Cluster::start(3);
        let options = Options { attempt_timeout: SHORT_ATTEMPT_TIMEOUT, ..options() };
        let client = client_with(&cluster, options).await;
        cluster.inject(1, &[fault]);
        assert_eq!(client.append("k", "x").await, Ok(1), "{fault:?}");
        assert_eq!(client.append("k", "x").await, Ok(2), "{fault:?}");
        let store = cluster.store();
        assert_eq!(store.value("k"), Some("xx".into()), "{fault:?}");
        // The retry carried exactly the request id of the first attempt.
        let with_seq = |seq| store.request_ids.iter().rfind(|id| id.seq == seq).expect("sent");
        let (retry, next) = (with_seq(1), with_seq(2));
        assert!(store.request_ids.iter().filter(|id| id.seq == 1).all(|id| id == retry));
        assert_eq!(next.low, 2, "{fault:?}");
    }
}

#[tokio::test]
async fn retried_compare_and_set_returns_first_result() {
    let cluster = Cluster::start(2);
    let client = client(&cluster).await;
    cluster.inject(1, &[Fault::LoseResponse]);
    // The first attempt is applied, so a retry without deduplication would see a version mismatch.
    let version = client.put_if_version("k", "v", Version::ABSENT).await.expect("put");
    cluster.inject(2, &[Fault::LoseResponse]);
    let stale = client.put_if_version("k", "w", Version(version.0 + 5)).await;
    assert_eq!(stale, Err(Error::VersionMismatch { version }));
}

#[tokio::test]
async fn no_leader_is_retryable() {
    let cluster = Cluster::start(2);
    let client = client_with(&cluster, Options { timeout: SHORT_TIMEOUT, ..options() }).await;
    for node in [1, 2] {
        cluster.inject(node, &[Fault::NoLeader; 1000]);
    }
    let start = Instant::now();
    let mut error = client.set("k", "v").await.expect_err("no leader");
    assert!(start.elapsed() < SHORT_TIMEOUT + Duration::from_secs(5));
    for _ in 0..5 {
        if error.outcome() == Outcome::MayRetry {
            break;
        }
        // On a loaded machine, the last attempt may still be in flight at the timeout.
        error = client.set("k", "v").await.expect_err("no leader");
    }
    assert_eq!(error.outcome(), Outcome::MayRetry, "{error}");
    assert_eq!(client.get("k").await.expect_err("no leader").outcome(), Outcome::MayRetry);
    assert_eq!(cluster.store().value("k"), None);
}

#[tokio::test]
async fn no_response_is_unknown_outcome() {
    let cluster = Cluster::start(2);
    let client = client_with(&cluster, Options { timeout: SHORT_TIMEOUT, ..options() }).await;
    for fault in [Fault::LoseResponse, Fault::UnknownOutcome, Fault::Hang] {
        for node in [1, 2] {
            cluster.inject(node, &[fault; 100]);
        }
        let error = client.append("k", "x").await.expect_err("no response");
        assert_eq!(error.outcome(), Outcome::Unknown, "{fault:?}: {error}");
        for node in [1, 2] {
            cluster.store().clear_faults(node);
        }
    }
    // Each write was applied at most once.
    assert_eq!(cluster.store().value("k"), Some("xx".into()));
}

#[tokio::test]
async fn rejected_retry_is_unknown_outcome() {
    let cluster = Cluster::start(2);
    let client = client(&cluster).await;
    cluster.inject(1, &[Fault::LoseResponse]);
    cluster.inject(2, &[Fault::Reject]);
    let error = client.set("k", "v").await.expect_err("retry is rejected");
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    assert_eq!(cluster.store().value("k"), Some("v".into()), "the first attempt had applied it");
}

#[tokio::test]
async fn skips_unreachable_nodes() {
    let cluster = Cluster::start(1);
    let closed = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut addresses = vec![closed.local_addr().expect("bound").to_string()];
    drop(closed);
    addresses.extend(cluster.addresses.clone());
    let client = Client::connect(&addresses, options()).await.expect("second address is reachable");
    assert_eq!(client.append("k", "x").await, Ok(1));
    assert_eq!(client.transfer(1, 1).await, Ok(1));
    let options = Options { timeout: SHORT_TIMEOUT, ..options() };
    let error = Client::connect(&addresses[..1], options).await.expect_err("unreachable");
    assert_eq!(error.outcome(), Outcome::MayRetry, "{error}");
    assert!(error.to_string().contains(&addresses[0]), "{error}");
}

#[tokio::test]
async fn discovers_other_nodes() {
    let cluster = Cluster::start(3);
    let options = Options { discover: true, ..options() };
    let client = Client::connect(&cluster.addresses[2..], options).await.expect("reachable");
    // Node 1 is the leader and is tried first, then the others.
    cluster.inject(1, &[Fault::NoLeader]);
    cluster.inject(3, &[Fault::NoLeader]);
    cluster.inject(2, &[Fault::NoLeader; 100]);
    assert_eq!(client.append("k", "x").await, Ok(1));
}

#[tokio::test]
async fn retries_leadership_transfer() {
    let cluster = Cluster::start(2);
    let client = client(&cluster).await;
    cluster.inject(1, &[Fault::LoseResponse, Fault::NoLeader]);
    cluster.inject(2, &[Fault::NoLeader]);
    assert_eq!(client.transfer(1, 2).await, Ok(2));
    // The client retried the unanswered call instead of querying its outcome.
    assert_eq!(cluster.store().contacted, [1, 2, 1, 2]);
}

#[tokio::test]
async fn membership_change_is_not_retried() {
    let cluster = Cluster::start(2);
    let client = client(&cluster).await;
    cluster.inject(1, &[Fault::LoseResponse]);
    let error = client.add_replica(1, 4).await.expect_err("no response");
    assert_eq!(error.outcome(), Outcome::Unknown);
    cluster.inject(2, &[Fault::NoLeader]);
    assert_eq!(client.add_replica(1, 4).await.expect("retried").voters, vec![4]);
}

#[tokio::test]
async fn cancelled_write_advances_low_water_mark() {
    let cluster = Cluster::start(1);
    let client = client(&cluster).await;
    cluster.inject(1, &[Fault::Hang]);
    let received = async {
        while cluster.store().contacted.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        result = client.set("k", "v") => panic!("the write has not hung: {result:?}"),
        () = received => {}
    }
    client.set("k", "w").await.expect("set");
    let store = cluster.store();
    let last = store.request_ids.last().expect("a request id");
    assert_eq!((last.seq, last.low), (2, 2));
}

#[tokio::test]
async fn idle_client_refreshes_deadline() {
    let cluster = Cluster::start(1);
    cluster.store().retention_ms = 400;
    let client = client(&cluster).await;
    client.set("k", "v").await.expect("set");
    // Log time advances past the retention while the client is idle.
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.store().log_time_ms += 500;
    client.batch([Op::set("k", "w")]).await.expect("a fresh deadline");
}

#[tokio::test]
async fn expired_deadline_is_unknown_outcome() {
    let cluster = Cluster::start(2);
    let client = client(&cluster).await;
    cluster.store().log_time_ms += 601_000;
    let error = client.set("k", "v").await.expect_err("too late");
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    client.set("k", "v").await.expect("a fresh deadline");
}

/// A node must accept a connection promptly, but may take longer to open a view.
#[tokio::test]
async fn open_views_waits_for_slow_node() {
    let cluster = Cluster::start(1);
    let client = Client::connect(&cluster.addresses, Options::default()).await.expect("reachable");
    // The first two attempts time out after one and two seconds.
    cluster.inject(1, &[Fault::Hang, Fault::Hang]);
    let views = client.open_views().await.expect("third attempt succeeds");
    assert_eq!(views.groups.len(), 1);
}

#[tokio::test]
async fn snapshot_barrier_is_retried_until_the_timeout() {
    for (failures, seconds, are_whole) in [(7, 60, true), (usize::MAX, 1, false)] {
        let cluster = Cluster::start(1);
        cluster.store().expiring_barriers = Some(failures);
        let options = Options { timeout: Duration::from_secs(seconds), ..Options::default() };
        let client = Client::connect(&cluster.addresses, options).await.expect("reachable");
        assert_eq!(client.open_views().await.expect("views").are_whole, are_whole);
    }
}
