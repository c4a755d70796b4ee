//! Clusters that bootstrap, grow and replace lost disks without an operator.

use kontiki_sim::scenarios::{AutomaticMembership, Bootstrap};

use crate::each_seed;

#[test]
fn one_configuration_bootstraps_one_cluster() {
    each_seed("one_configuration_bootstraps_one_cluster", 1000, |seed| {
        let nodes = [3, 3, 4, 5][seed as usize % 4];
        Bootstrap { nodes }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
fn emptied_and_new_nodes_become_voters() {
    each_seed("emptied_and_new_nodes_become_voters", 4, |seed| {
        let shards = [0, 2][seed as usize % 2];
        AutomaticMembership { shards }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
fn generated_operator_actions_lose_nothing() {
    each_seed("generated_operator_actions_lose_nothing", 100, |seed| {
        let scenario = &kontiki_sim::operations::SCENARIOS[seed as usize % 2];
        (scenario.run)(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
