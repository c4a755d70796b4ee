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
    passes("one_group_is_serializable", 100, &OracleConfig::all(1));
}

#[test]
fn three_groups_are_serializable() {
    passes("three_groups_are_serializable", 100, &OracleConfig::all(3));
}

#[test]
fn groups_on_separate_nodes_are_serializable() {
    let config = OracleConfig { is_spread: true, ..OracleConfig::all(3) };
    passes("groups_on_separate_nodes_are_serializable", 40, &config);
}

#[test]
fn rolling_upgrade_is_serializable() {
    passes("rolling_upgrade_is_serializable", 30, &OracleConfig::upgrade(3));
}

/// These seeds have found rare bugs. They must run with the features that they had then.
#[test]
fn rare_interleavings_are_serializable() {
    let features = Feature::ALL.into_iter().filter(|feature| *feature != Feature::ReadForwarding);
    let shards = OracleConfig::new(3, features);
    let spread = OracleConfig { is_spread: true, ..shards.clone() };
    for (seed, config, situation) in [
        (1218, &shards, "a restarted leader replays a prepare together with an upgrade"),
        (2283, &shards, "WATCH is pipelined behind a snapshot read"),
        (2261, &shards, "a blocked XREAD names a stream twice"),
        (3471, &spread, "a restarted group learns the log time from gossip"),
        (40360, &OracleConfig { is_spread: true, ..OracleConfig::all(3) }, "a new key expires"),
        (51225, &OracleConfig::all(3), "a batch flushes, then checks an absent watched key"),
        (20191, &OracleConfig::upgrade(3), "a script reaches its group just before the upgrade"),
    ] {
        oracle::run(seed, config).unwrap_or_else(|violation| panic!("{situation}: {violation}"));
    }
}

/// The transaction protocol of cluster version 2 has known anomalies, which test the oracle itself.
#[test]
fn detects_the_anomalies_of_version_2() {
    use Feature::*;
    let cases: [(&[Feature], &str); 5] = [
        (&[SortPatterns], "Strict serializability"),
        (&[KeyspaceWrites], "Strict serializability"),
        (&[KeyspaceInTransactions], "Strict serializability"),
        (&[KeyspaceInTransactions], "Valid transactions run"),
        (&[UndeclaredKeys, Pipelines], "Valid transactions run"),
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
