//! Restart of a wiped node with its old id and flags. The node must not vote: it could elect a
//! leader that lacks writes it once acknowledged.

use anyhow::{Result, ensure};
use kontiki_testkit::resp::Reply;

use super::minority::expect_rejection;
use crate::acceptance::cluster::Cluster;
use crate::acceptance::{Context, Measurements};

pub(super) fn run(context: &Context) -> Result<Measurements> {
    let mut cluster = Cluster::start(context)?;
    let leader = cluster.leader(0)?;
    let (wiped, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    ensure!(cluster.client(leader)?.call(&["SET", "k", "kept"])?.is_ok(), "SET k");

    cluster.kill(wiped)?;
    let directory = cluster.nodes()[wiped].directory()?;
    std::fs::remove_dir_all(&directory)?;
    std::fs::create_dir_all(&directory)?;
    // Refusing to start also counts as not voting.
    let starts = cluster.restart(context, wiped).is_ok();

    cluster.kill(leader)?;
    let waited = expect_rejection(&mut cluster.client(witness)?, &["SET", "k", "lost"])?;

    cluster.restart(context, leader)?;
    cluster.leader(witness)?;
    let value = cluster.client(witness)?.call(&["GET", "k"])?;
    let allowed = [b"kept".to_vec(), b"lost".to_vec()].map(Reply::Bulk);
    ensure!(allowed.contains(&value), "GET k returned {value:?} after the quorum was restored");

    Ok(Measurements::from_iter([
        ("emptied_node_starts".to_string(), starts.into()),
        ("refused_after_seconds".to_string(), waited.as_secs_f64().into()),
    ]))
}
