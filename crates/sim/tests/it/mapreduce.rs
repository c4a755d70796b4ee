//! The MapReduce scenarios, with a few seeds each.

use kontiki_sim::mapreduce_cluster::SCENARIOS;

use crate::each_seed;

#[test]
fn mapreduce() {
    for scenario in SCENARIOS {
        each_seed(scenario.name, 40, |seed| {
            (scenario.run)(seed)
                .unwrap_or_else(|violation| panic!("{}: {violation}", scenario.name));
        });
    }
}
