//! Rolling upgrades, with two cluster versions in one store.

use kontiki_sim::scenarios::Upgrade;
use kontiki_testkit::form::scaled;

use crate::each_seed;

fn run_upgrade(name: &str, shards: u32) {
    each_seed(name, scaled(2, 1), |seed| {
        Upgrade { shards }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
fn rolling_upgrade() {
    run_upgrade("rolling_upgrade", 0);
}

#[test]
fn sharded_rolling_upgrade() {
    run_upgrade("sharded_rolling_upgrade", 2);
}
