//! Minority partitions. A node without a quorum must reject reads and writes, and never serve stale
//! data.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::resp::{Client, Reply};
use std::time::{Duration, Instant};

use crate::acceptance::cluster::Cluster;
use crate::acceptance::{Context, Figures};

/// Deadline for the error reply: three times the default request timeout of 5 s.
const REFUSED_MAX: Duration = Duration::from_secs(15);

pub(super) fn run(context: &Context) -> Result<Figures> {
    let mut cluster = Cluster::start(context)?;
    let mut figures = Figures::new();
    ensure!(cluster.client(0)?.call(&["SET", "k", "old"])?.is_ok(), "SET k");

    let waited = follower_alone(context, &mut cluster).context("a follower alone")?;
    figures.insert("follower_refused_after_seconds".into(), waited.as_secs_f64().into());
    let waited = leader_alone(&cluster).context("the leader alone")?;
    figures.insert("leader_refused_after_seconds".into(), waited.as_secs_f64().into());
    let waited = deposed_leader_alone(&cluster).context("a deposed leader alone")?;
    figures.insert("deposed_leader_refused_after_seconds".into(), waited.as_secs_f64().into());
    cluster.stop()?;
    Ok(figures)
}

/// Isolates a follower by killing the other two nodes.
fn follower_alone(context: &Context, cluster: &mut Cluster) -> Result<Duration> {
    let leader = cluster.leader(0)?;
    let (alone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(other)?;
    cluster.kill(leader)?;
    let waited = refuses_both(cluster, alone)?;
    cluster.restart(context, leader)?;
    cluster.restart(context, other)?;
    cluster.await_whole(alone)?;
    Ok(waited)
}

/// Isolates the leader by freezing both followers.
fn leader_alone(cluster: &Cluster) -> Result<Duration> {
    let leader = cluster.leader(0)?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().try_for_each(|node| cluster.freeze(*node))?;
    let waited = refuses_both(cluster, leader)?;
    others.iter().try_for_each(|node| cluster.thaw(*node))?;
    cluster.await_whole(leader)?;
    Ok(waited)
}

/// Freezes the leader while the others elect a new one and write. Then freezes those two and
/// resumes the old leader, which still believes that it leads.
fn deposed_leader_alone(cluster: &Cluster) -> Result<Duration> {
    let deposed = cluster.leader(0)?;
    let others = [(deposed + 1) % 3, (deposed + 2) % 3];
    // Connect before the freeze, so that our request is the first that it answers on resuming.
    let mut client = cluster.client(deposed)?;
    cluster.freeze(deposed)?;
    let written = cluster.client(others[0])?.call(&["SET", "k", "new"])?;
    ensure!(written.is_ok(), "the majority answered SET with {written:?}");
    others.iter().try_for_each(|node| cluster.freeze(*node))?;
    cluster.thaw(deposed)?;
    let waited = refusal(&mut client, &["GET", "k"])?;
    others.iter().try_for_each(|node| cluster.thaw(*node))?;
    cluster.await_whole(deposed)?;
    let value = client.call(&["GET", "k"])?;
    ensure!(value == Reply::Bulk(b"new".to_vec()), "the deposed leader says {value:?} of k");
    Ok(waited)
}

fn refuses_both(cluster: &Cluster, alone: usize) -> Result<Duration> {
    let read = refusal(&mut cluster.client(alone)?, &["GET", "k"])?;
    let write = refusal(&mut cluster.client(alone)?, &["SET", "other", "x"])?;
    Ok(read.max(write))
}

/// Returns the time until the command fails. Any reply other than an error fails the test.
pub fn refusal(client: &mut Client, words: &[&str]) -> Result<Duration> {
    let asked = Instant::now();
    match client.call(words)? {
        Reply::Error(_) if asked.elapsed() <= REFUSED_MAX => Ok(asked.elapsed()),
        Reply::Error(text) => {
            bail!("{words:?} was refused only after {:?}: {text}", asked.elapsed())
        }
        other => bail!("without a majority, {words:?} was answered with {other:?}"),
    }
}
