//! Batches of seeds on the binary under test, and their determinism across processes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::program::Program;

use crate::acceptance::{Context, Measurements};

/// The limit for one batch, which only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[test]
#[ignore = "slow"]
fn seeds_pass_deterministically() {
    crate::acceptance::check(|context| {
        let mut measurements = Measurements::new();
        for (scenario, seeds) in [("swarm", 100), ("shards", 8)] {
            // The output includes a hash of all events.
            let run = || run_seeds(context, scenario, 1, seeds);
            let (first, second) = (run()?, run()?);
            ensure!(first == second, "two processes disagree:\n{first}\n{second}");
            measurements.insert(format!("{scenario} seeds"), seeds.into());
        }
        Ok(measurements)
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

/// Parses the number that follows `before`.
pub(super) fn number_after(text: &str, before: &str) -> Result<f64> {
    let (_, rest) = text.split_once(before).with_context(|| format!("no `{before}` in {text}"))?;
    let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
    rest[..end].parse().with_context(|| format!("no number after `{before}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_number_after_label() {
        let output = "2.4s, CPU 4.7s: 15.54 ms a seed\nvirtual hours: 2.6 (the shortest 30.5 s)\n";
        assert_eq!(number_after(output, "CPU ").expect("there"), 4.7);
        assert_eq!(number_after(output, "virtual hours: ").expect("there"), 2.6);
        assert!(number_after(output, "elections: ").is_err());
    }
}
