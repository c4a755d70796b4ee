use kontiki_testkit::form::scaled;

use super::*;

fn run_seeds(seeds: std::ops::RangeInclusive<u64>) -> Summary {
    let mut summary = Summary::default();
    for seed in seeds {
        let report = run(seed, &SwarmConfig::default());
        if let Some(violation) = &report.violation {
            panic!("{violation}\nreplay: kontiki sim --scenario swarm --seed {seed}");
        }
        assert!(report.completed >= OPERATIONS_MIN, "seed {seed}: {} done", report.completed);
        assert!(report.virtual_time >= Duration::from_secs(30), "seed {seed} is short");
        summary.add(&report);
    }
    summary
}

#[test]
fn first_seeds_pass() {
    assert_eq!(run_seeds(1..=3).no_verdict, 0);
}

#[test]
#[ignore = "nightly"]
fn seeds_inject_faults_and_cause_elections() {
    let summary = run_seeds(1..=60);
    assert!(summary.all_faults() >= 60 * 4, "only {} faults", summary.all_faults());
    // A quiesced group may not notice a lost leader until it gets a request.
    assert!(summary.with_election >= 54, "only {} with an election", summary.with_election);
    assert_eq!(summary.no_verdict, 0);
}

#[test]
fn same_seed_gives_same_run() {
    for seed in [3, 8] {
        let config = SwarmConfig { keep_trace: true, ..SwarmConfig::default() };
        let (first, second) = (run(seed, &config), run(seed, &config));
        assert_eq!(first.trace, second.trace);
        assert_eq!(first.trace_hash, second.trace_hash);
        assert_eq!(first.history, second.history);
        assert_ne!(first.trace_hash, run(seed + 1, &config).trace_hash);
    }
}

#[test]
fn tracing_does_not_change_run() {
    let config = SwarmConfig { keep_trace: true, ..SwarmConfig::default() };
    assert_eq!(run(5, &config).trace_hash, run(5, &SwarmConfig::default()).trace_hash);
}

#[test]
fn faults_can_be_selected() {
    let config = SwarmConfig { only_faults: Some(vec![0]), ..SwarmConfig::default() };
    let report = run(4, &config);
    assert_eq!(report.violation, None);
    assert!(report.faults.iter().sum::<u64>() <= 1);
}

#[test]
fn sharded_seeds_pass() {
    let mut moves = 0;
    for seed in 1..=scaled(8, 2) {
        let config = SwarmConfig { is_sharded: true, ..SwarmConfig::default() };
        let report = run(seed, &config);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nreplay: kontiki sim --scenario shards --seed {seed}");
        }
        moves += report.moves;
    }
    assert!(moves >= scaled(30, 1), "only {moves} moves");
}

#[test]
#[ignore = "nightly"]
fn cross_group_transactions_are_atomic() {
    let config = SwarmConfig { has_ledgers: true, is_sharded: true, ..SwarmConfig::default() };
    for seed in 1..=scaled(4, 2) {
        let report = run(seed, &config);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.transactions > 100, "seed {seed}: only {}", report.transactions);
    }
}

#[test]
#[ignore = "nightly"]
fn jobs_are_delivered_once() {
    let config = SwarmConfig { has_types: true, ..SwarmConfig::default() };
    for seed in 1..=scaled(4, 1) {
        let report = run(seed, &config);
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// `kontiki sim --seeds` orders the reports by their seeds, and would drop one with another.
#[test]
fn report_names_its_seed() {
    let config = super::SwarmConfig { is_calm: true, ..super::SwarmConfig::default() };
    assert_eq!(super::run(3, &config).seed, 3);
}
