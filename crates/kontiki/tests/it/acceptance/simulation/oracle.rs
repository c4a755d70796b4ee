//! The serializability oracle on the binary under test. The seeds are fixed, because these tests
//! gate merges. Each test uses one core.

use anyhow::Result;

use super::seeds::run_seeds;
use crate::acceptance::{Context, Measurements, check};

#[test]
#[ignore = "slow"]
fn one_group_is_serializable() {
    check(|context| run(context, "oracle", 100));
}

#[test]
#[ignore = "slow"]
fn three_groups_are_serializable() {
    check(|context| run(context, "oracle-shards", 100));
}

#[test]
#[ignore = "slow"]
fn groups_on_separate_nodes_are_serializable() {
    check(|context| run(context, "oracle-spread", 40));
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_is_serializable() {
    check(|context| run(context, "oracle-upgrade", 30));
}

fn run(context: &Context, scenario: &str, seeds: u64) -> Result<Measurements> {
    let seeds = context.scaled(seeds, seeds / 4);
    run_seeds(context, scenario, 1, seeds)?;
    Ok(Measurements::from_iter([(format!("{scenario} seeds"), seeds.into())]))
}
