//! The [liveness rule](kontiki_sim::liveness) on real processes: one gray failure at a time, which
//! lasts until the cluster has worked around it.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_client::Health;
use kontiki_sim::liveness::{SETTLING_TIME, check_majorities, probes};
use kontiki_terminal::Connector;
use kontiki_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Period;
use crate::connection::Connection;
use crate::faults::FaultKind;
use crate::testbed::Testbed;

const FAULTS: [FaultKind; 4] =
    [FaultKind::BrokenLink, FaultKind::SlowDisk, FaultKind::HungDisk, FaultKind::FullDisk];

/// The time for a probe of `/readyz`, or for one request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The number of consecutive passes that show that the cluster has settled.
const PASSES: u32 = 3;

/// Checks faults in turn until the period ends, and at least one.
pub(super) fn run(testbed: &mut Testbed<'_>, mut period: Period<'_>) -> Result<()> {
    if testbed.cluster.shape.replicas < 3 {
        println!("liveness: not checked, since the groups tolerate no fault");
        return Ok(());
    }
    let mut results = Vec::new();
    for kind in FAULTS.into_iter().cycle().skip(testbed.random.below(4) as usize) {
        let time = check_fault(testbed, kind)
            .with_context(|| format!("not live with a {}", kind.name()))?;
        results.push(format!("{} {:.1} s", kind.name(), time.as_secs_f64()));
        if !period.continues(format_args!("{} lasting faults", results.len())) {
            break;
        }
    }
    period.finish()?;
    println!("live during lasting faults, after: {}", results.join(", "));
    Ok(())
}

/// Injects a fault, and returns the time after which the rule held.
fn check_fault(testbed: &mut Testbed<'_>, kind: FaultKind) -> Result<Duration> {
    let addresses: Vec<SocketAddr> = testbed.cluster.nodes.iter().map(|node| node.http()).collect();
    let all_ready = async || {
        ensure!(ready_nodes(&addresses).await.len() == addresses.len(), "a node is not ready");
        Ok(())
    };
    testbed.eventually(all_ready)?;
    let operator = Connector::local(&testbed.cluster.nodes[0].grpc()).admin_client()?;
    let health = operator.health()?.context("the nodes give no verdict")?;

    testbed.faults.inject_kind(kind, &mut testbed.cluster, &testbed.links)?;
    let (start, mut settled, mut passes) = (Instant::now(), Duration::ZERO, 0);
    while passes < PASSES {
        testbed.cluster.check()?;
        match testbed.runtime.block_on(check_rule(testbed, &addresses, &health)) {
            Ok(()) => passes += 1,
            Err(error) if start.elapsed() >= SETTLING_TIME => return Err(error),
            Err(_) => (settled, passes) = (start.elapsed(), 0),
        }
        sleep(RETRY_PAUSE);
    }
    testbed.heal()?;
    testbed.eventually(all_ready).map(|()| settled)
}

async fn check_rule(
    testbed: &Testbed<'_>,
    addresses: &[SocketAddr],
    health: &Health,
) -> Result<()> {
    let ready = ready_nodes(addresses).await;
    check_majorities(health, &ready)?;
    for node in testbed.cluster.nodes.iter().filter(|node| ready.contains(&NodeId(node.id))) {
        let failure = || format!("node {} is ready, but does not serve every key", node.id);
        let mut connection = Connection::open(node.resp()).await.with_context(failure)?;
        for request in probes(testbed.cluster.shape.groups as u32) {
            let replies = timeout(ATTEMPT_TIMEOUT, connection.pipeline(&[request])).await;
            replies.with_context(failure)?.with_context(failure)?;
        }
    }
    // Otherwise the check could pass before the fault has had any effect.
    ensure!(ready.len() < addresses.len(), "the sick node is still ready");
    Ok(())
}

async fn ready_nodes(addresses: &[SocketAddr]) -> Vec<NodeId> {
    let mut ready = Vec::new();
    for (id, &address) in (1..).zip(addresses) {
        if matches!(timeout(ATTEMPT_TIMEOUT, is_ready(address)).await, Ok(Ok(true))) {
            ready.push(NodeId(id));
        }
    }
    ready
}

async fn is_ready(address: SocketAddr) -> Result<bool> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await?;
    stream.read_to_string(&mut response).await?;
    Ok(response.split(' ').nth(1) == Some("200"))
}
