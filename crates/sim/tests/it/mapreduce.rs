//! The MapReduce scenarios, with a few seeds each.

use kontiki_sim::mapreduce_cluster::SCENARIOS;
use kontiki_sim::observe::Observation;

use crate::each_seed;

#[test]
fn mapreduce() {
    for scenario in SCENARIOS {
        let seeds = match scenario.name {
            "mr-large" => 1,
            "mr-short-jobs" => 4,
            "mr-hung" | "mr-random" | "mr-overlap" => 16,
            _ => 40,
        };
        each_seed(scenario.name, seeds, |seed| {
            (scenario.run)(seed)
                .unwrap_or_else(|violation| panic!("{}: {violation}", scenario.name));
        });
    }
}

#[test]
fn trace_follows_a_job() {
    let scenario = SCENARIOS.iter().find(|it| it.name == "mr-firewalls").expect("the scenario");
    let mut observation = Observation::default().with_trace(true);
    (0..6).for_each(|seed| observation.run(|| (scenario.run)(seed)).expect("no violation"));
    let trace = observation.trace().join("\n");
    for event in [
        "is assigned",
        "waits for map output",
        "it is unreachable",
        "has copied",
        "has ended: Done",
    ] {
        assert!(trace.contains(event), "{event}: {trace}");
    }
}
