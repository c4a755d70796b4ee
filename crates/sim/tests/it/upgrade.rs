//! Rolling upgrades, with two cluster versions in one store.

use kontiki_sim::scenarios::Upgrade;
use kontiki_testkit::form::scaled;
use kontiki_types::ClusterVersion;

use crate::each_seed;

fn run_upgrade(name: &str, old: ClusterVersion, shards: u32) {
    each_seed(name, scaled(2, 1), |seed| {
        Upgrade { shards }.run_from(old, seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
fn rolling_upgrade() {
    run_upgrade("rolling_upgrade", ClusterVersion::FIRST, 0);
}

#[test]
#[ignore = "nightly"]
fn sharded_rolling_upgrade() {
    run_upgrade("sharded_rolling_upgrade", ClusterVersion::FIRST, 2);
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_from_version_4() {
    run_upgrade("rolling_upgrade_from_version_4", ClusterVersion::FOURTH, 0);
}

#[test]
fn sharded_rolling_upgrade_from_version_4() {
    run_upgrade("sharded_rolling_upgrade_from_version_4", ClusterVersion::FOURTH, 2);
}
