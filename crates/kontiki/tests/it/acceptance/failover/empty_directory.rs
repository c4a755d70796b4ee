//! Restart of a wiped node with its old id and flags. The node must not vote: it could elect a
//! leader that lacks writes it once acknowledged.

use anyhow::{Result, ensure};
use kontiki_testkit::resp::Reply;

use super::minority::expect_rejection;
use crate::acceptance::{Context, Measurements};

#[test]
#[ignore = "slow"]
fn emptied_directory_does_not_vote() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut cluster = context.cluster(1)?;
    let leader = cluster.leader(0, 1);
    let (wiped, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    ensure!(cluster.connect(leader)?.call(&["SET", "k", "kept"])?.is_ok(), "SET k");

    cluster.kill(wiped);
    let directory = cluster.directory(wiped);
    std::fs::remove_dir_all(&directory)?;
    std::fs::create_dir_all(&directory)?;
    // Refusing to start also counts as not voting.
    let starts = cluster.restart(wiped).is_ok();

    cluster.kill(leader);
    let waited = expect_rejection(&mut cluster.connect(witness)?, &["SET", "k", "lost"])?;

    cluster.restart(leader)?;
    cluster.leader(witness, 1);
    let value = cluster.connect(witness)?.call(&["GET", "k"])?;
    let allowed = [b"kept".to_vec(), b"lost".to_vec()].map(Reply::Bulk);
    ensure!(allowed.contains(&value), "GET k returned {value:?} after the quorum was restored");

    Ok(Measurements::from_iter([
        ("emptied_node_starts".to_string(), starts.into()),
        ("refused_after_seconds".to_string(), waited.as_secs_f64().into()),
    ]))
}
