//! Generated programs against the serializability oracle.

use kontiki_sim::oracle::{self, Feature, OracleConfig};
use kontiki_sim::seeds::each_seed;
use kontiki_types::ClusterVersion;

fn passes(name: &str, seeds: u64, config: &OracleConfig) {
    each_seed(name, seeds, |seed| {
        let coverage = oracle::run(seed, config).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(coverage.operations >= 100, "{coverage:?}");
    });
}

#[test]
fn one_group_is_serializable() {
    passes("one_group_is_serializable", 100, &OracleConfig::supported(1));
}

#[test]
fn three_groups_are_serializable() {
    passes("three_groups_are_serializable", 40, &OracleConfig::supported(3));
}

#[test]
fn undeclared_keys_are_serializable_without_pipelines() {
    let config = OracleConfig::new(3, [Feature::UndeclaredKeys, Feature::Watch]);
    passes("undeclared_keys_are_serializable_without_pipelines", 40, &config);
}

/// The transaction protocol of cluster version 3 has known anomalies, which test the oracle itself.
#[test]
fn detects_the_anomalies_of_version_3() {
    use Feature::*;
    let cases: [(&[Feature], &str); 6] = [
        (&[SortPatterns], "Strict serializability"),
        (&[KeyspaceWrites], "Strict serializability"),
        (&[KeyspaceInTransactions], "Strict serializability"),
        (&[KeyspaceInTransactions], "Valid transactions run"),
        (&[UndeclaredKeys, Pipelines], "Valid transactions run"),
        (&[ClockSkew], "No request fails without a fault"),
    ];
    for (features, property) in cases {
        let config = OracleConfig {
            version: ClusterVersion::THIRD,
            ..OracleConfig::new(3, features.iter().copied())
        };
        let violates = |seed| oracle::run(seed, &config).is_err_and(|it| it.property == property);
        assert!((1..=400).any(violates), "{features:?} never violates \"{property}\"");
    }
}
