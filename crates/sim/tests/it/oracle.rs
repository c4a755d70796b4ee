//! Generated programs against the serializability oracle.

use kontiki_sim::oracle::{self, Feature, OracleConfig};
use kontiki_types::ClusterVersion;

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

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_from_version_4_is_serializable() {
    let config = OracleConfig::upgrade_from(ClusterVersion::FOURTH, 3);
    passes("rolling_upgrade_from_version_4_is_serializable", &config);
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_from_previous_version_is_serializable() {
    let config = OracleConfig::upgrade_from(kontiki_sim::scenarios::PREVIOUS_VERSION, 3);
    passes("rolling_upgrade_from_previous_version_is_serializable", &config);
}

#[test]
#[ignore = "nightly"]
fn version_2_reruns_pipelined_scripts_with_undeclared_keys() {
    let features = [Feature::UndeclaredKeys, Feature::Pipelines];
    let config = OracleConfig { version: ClusterVersion::SECOND, ..OracleConfig::new(3, features) };
    passes("version_2_reruns_pipelined_scripts_with_undeclared_keys", &config);
}

/// The transaction protocol of cluster version 2 has known anomalies, which test the oracle itself.
#[test]
#[ignore = "nightly"]
fn detects_the_anomalies_of_version_2() {
    use Feature::*;
    let cases: [(&[Feature], &str); 4] = [
        (&[SortPatterns], "Strict serializability"),
        (&[KeyspaceWrites], "Strict serializability"),
        (&[KeyspaceInTransactions], "Strict serializability"),
        (&[KeyspaceInTransactions], "Valid transactions run"),
    ];
    for (features, property) in cases {
        let config = OracleConfig {
            version: ClusterVersion::SECOND,
            ..OracleConfig::new(3, features.iter().copied())
        };
        let violates = |seed| oracle::run(seed, &config).is_err_and(|it| it.property == property);
        assert!((1..=400).any(violates), "{features:?} never violates \"{property}\"");
    }
}
