//! `kontiki recover-with-loss` from a random majority of every group's voters.

use std::ffi::OsString;
use std::path::Path;

use anyhow::Result;
use kontiki_client::Health;
use kontiki_sim::random::Random;

use super::testbed::Testbed;

/// Recovers a stopped cluster, whose last verdict was `health`, into a new one.
pub(super) fn recover<'a>(
    testbed: &mut Testbed<'a>,
    health: &Health,
    dir: &Path,
) -> Result<Testbed<'a>> {
    let (file, nodes) = (dir.join("recovered.backup"), majority(health, &mut testbed.random));
    let consent = "--i-accept-that-acknowledged-writes-may-be-lost";
    let mut arguments: Vec<OsString> =
        vec!["recover-with-loss".into(), consent.into(), file.clone().into()];
    for &id in &nodes {
        arguments.extend(["--from".into(), testbed.cluster.node(id).dir.clone().into()]);
    }
    testbed.cluster.run_command(&arguments)?;
    println!("recovered from the directories of nodes {nodes:?}");
    testbed.restore_elsewhere(&file, dir)
}

/// Returns a random minimal set of nodes that includes a majority of every group.
fn majority(health: &Health, random: &mut Random) -> Vec<u64> {
    let mut nodes: Vec<u64> = health.nodes.iter().map(|node| node.id).collect();
    let mut candidates = nodes.clone();
    candidates.sort_by_cached_key(|_| random.number());
    for lost in candidates {
        let rest: Vec<u64> = nodes.iter().copied().filter(|node| *node != lost).collect();
        let mut groups = health.groups.iter().map(|group| &group.replicas);
        if groups.all(|all| 2 * all.iter().filter(|it| rest.contains(&it.node)).count() > all.len())
        {
            nodes = rest;
        }
    }
    nodes
}
