//! Batches of seeds on the binary under test, and their determinism across processes.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_sim::labs::LABS;
use kontiki_testkit::program::Program;

use crate::acceptance::{Context, Measurements};
use crate::support::scaled;

/// The limit for one batch, which only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[test]
#[ignore = "nightly"]
fn nightly_seeds_pass_deterministically() {
    crate::acceptance::check(|context| {
        let mut measurements = Measurements::new();
        for (scenario, seeds) in [("swarm", 50), ("shards", 4)] {
            // The output includes a hash of all events.
            let run = || run_seeds(context, scenario, 1, seeds);
            let (first, second) = (run()?, run()?);
            ensure!(first == second, "two processes disagree:\n{first}\n{second}");
            measurements.insert(format!("{scenario} seeds"), seeds.into());
        }
        Ok(measurements)
    });
}

/// The simulator's own tests are unoptimised, and a seed costs them ten times as much.
#[test]
#[ignore = "slow"]
fn generated_scenarios_and_short_labs_pass() {
    const GENERATED: [(&str, u64); 7] = [
        ("swarm", 300),
        ("types", 4),
        ("transactions", 4),
        ("operations", 10),
        ("operations-shards", 10),
        ("operations-auto", 10),
        ("operations-churn", 20),
    ];
    const SUITES: [&str; 3] = ["lab-lock-", "lab-diskv-", "lab-shardctrler-"];
    crate::acceptance::check(|context| {
        let labs = LABS.iter().filter(|lab| SUITES.iter().any(|suite| lab.name.starts_with(suite)));
        let generated = GENERATED.map(|(scenario, seeds)| (scenario, scaled(seeds, seeds / 4)));
        for (scenario, seeds) in labs.map(|lab| (lab.name, 1)).chain(generated) {
            run_seeds(context, scenario, 1, seeds)?;
        }
        Ok(Measurements::new())
    });
}

/// Runs `count` seeds from `first` on, and returns the output. An error has a replay command.
pub(super) fn run_seeds(
    context: &Context,
    scenario: &str,
    first: u64,
    count: u64,
) -> Result<String> {
    let command = format!("sim --scenario {scenario} --from {first} --seeds {count}");
    let program = Program::new(&context.binary).args(command.split(' '));
    let output = program.current_dir(&context.scratch).run_with_timeout(TIMEOUT)?;
    if output.success {
        let verdict = format!("passed: no violation in {count} seed");
        ensure!(output.stdout.contains(&verdict), "no `{verdict}` in:\n{}", output.stdout);
        return Ok(output.stdout);
    }
    let progress = format!("{scenario}: seed ");
    let lines = output.stderr.lines().chain(output.stdout.lines());
    let mut report =
        lines.filter(|line| !line.starts_with(&progress)).collect::<Vec<_>>().join("\n");
    // The simulator prints a replay command after a violation, but not after a panic.
    if !report.contains("replay: ") {
        report += &format!("\nreplay: kontiki {command}");
    }
    Err(anyhow::Error::msg(report))
}
