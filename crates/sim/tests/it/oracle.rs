//! Generated programs against the serializability oracle.

use kontiki_sim::oracle::{self, OracleConfig};

use crate::each_seed;

/// A few seeds with debug assertions. The process tests run many more on the release binary.
const SEEDS: u64 = 8;

fn passes(name: &str, config: &OracleConfig) {
    each_seed(name, SEEDS, |seed| {
        let coverage = oracle::run(seed, config).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(coverage.operations >= 100, "{coverage:?}");
    });
}

#[test]
fn one_group_is_serializable() {
    passes("one_group_is_serializable", &OracleConfig::all(1));
}

#[test]
fn three_groups_are_serializable() {
    passes("three_groups_are_serializable", &OracleConfig::all(3));
}

#[test]
#[ignore = "nightly"]
fn groups_on_separate_nodes_are_serializable() {
    let config = OracleConfig { is_spread: true, ..OracleConfig::all(3) };
    passes("groups_on_separate_nodes_are_serializable", &config);
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_is_serializable() {
    passes("rolling_upgrade_is_serializable", &OracleConfig::upgrade(3));
}
