//! Minority partitions. A node without a quorum must reject reads and writes, and never serve stale
//! data.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::resp::{Client, Reply};
use std::time::{Duration, Instant};

use crate::acceptance::{Context, Measurements};
use crate::support::Cluster;

/// Deadline for the error reply: three times the default request timeout of 5 s.
const REJECTION_DEADLINE: Duration = Duration::from_secs(15);

#[test]
#[ignore = "slow"]
fn minority_rejects_reads_and_writes() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut cluster = context.cluster(1)?;
    let mut measurements = Measurements::new();
    ensure!(cluster.connect(0)?.call(&["SET", "k", "old"])?.is_ok(), "SET k");

    let waited = isolate_follower(&mut cluster).context("isolated follower")?;
    measurements.insert("follower_refused_after_seconds".into(), waited.as_secs_f64().into());
    let waited = isolate_leader(&cluster).context("isolated leader")?;
    measurements.insert("leader_refused_after_seconds".into(), waited.as_secs_f64().into());
    let waited = isolate_deposed_leader(&cluster).context("isolated deposed leader")?;
    measurements.insert("deposed_leader_refused_after_seconds".into(), waited.as_secs_f64().into());
    cluster.stop()?;
    Ok(measurements)
}

/// Isolates a follower by killing the other two nodes.
fn isolate_follower(cluster: &mut Cluster) -> Result<Duration> {
    let leader = cluster.leader(0, 1);
    let (isolated, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(other);
    cluster.kill(leader);
    let waited = expect_read_and_write_rejected(cluster, isolated)?;
    cluster.restart(leader)?;
    cluster.restart(other)?;
    cluster.await_healthy(isolated)?;
    Ok(waited)
}

/// Isolates the leader by freezing both followers.
fn isolate_leader(cluster: &Cluster) -> Result<Duration> {
    let leader = cluster.leader(0, 1);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|node| cluster.freeze(*node));
    let waited = expect_read_and_write_rejected(cluster, leader)?;
    others.iter().for_each(|node| cluster.thaw(*node));
    cluster.await_healthy(leader)?;
    Ok(waited)
}

/// Freezes the leader while the others elect a new one and write. Then freezes those two and
/// resumes the old leader, which still believes that it leads.
fn isolate_deposed_leader(cluster: &Cluster) -> Result<Duration> {
    let deposed = cluster.leader(0, 1);
    let others = [(deposed + 1) % 3, (deposed + 2) % 3];
    // Connect before the freeze, so that our request is the first that it answers on resuming.
    let mut client = cluster.connect(deposed)?;
    cluster.freeze(deposed);
    let written = cluster.connect(others[0])?.call(&["SET", "k", "new"])?;
    ensure!(written.is_ok(), "the majority answered SET with {written:?}");
    others.iter().for_each(|node| cluster.freeze(*node));
    cluster.thaw(deposed);
    let waited = expect_rejection(&mut client, &["GET", "k"])?;
    others.iter().for_each(|node| cluster.thaw(*node));
    cluster.await_healthy(deposed)?;
    let value = client.call(&["GET", "k"])?;
    ensure!(value == Reply::Bulk(b"new".to_vec()), "the deposed leader returned {value:?} for k");
    Ok(waited)
}

fn expect_read_and_write_rejected(cluster: &Cluster, isolated: usize) -> Result<Duration> {
    let read = expect_rejection(&mut cluster.connect(isolated)?, &["GET", "k"])?;
    let write = expect_rejection(&mut cluster.connect(isolated)?, &["SET", "other", "x"])?;
    Ok(read.max(write))
}

/// Returns the time until the command fails. Any reply other than an error fails the test.
pub fn expect_rejection(client: &mut Client, args: &[&str]) -> Result<Duration> {
    let start = Instant::now();
    match client.call(args)? {
        Reply::Error(_) if start.elapsed() <= REJECTION_DEADLINE => Ok(start.elapsed()),
        Reply::Error(text) => {
            bail!("{args:?} was refused only after {:?}: {text}", start.elapsed())
        }
        other => bail!("without a majority, {args:?} was answered with {other:?}"),
    }
}
