//! Coverage, CPU cost and cross-process determinism of `kontiki sim --seeds`.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::{Output, Program};

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const GOALS: [Goal; 1] = [Goal::AtMost("cpu_seconds", 120.0)];

#[test]
#[ignore = "slow"]
fn seeds_pass_deterministically() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let count = context.scaled(10_000, 300);
    let all = sim(context, count)?;
    let repeat_count = context.scaled(1_000, 100);
    let (first, second) = (sim(context, repeat_count)?, sim(context, repeat_count)?);
    ensure!(
        first.stdout == second.stdout,
        "the same seeds gave different output in another process"
    );
    let mut measurements = Measurements::from_iter([
        ("seeds".to_owned(), count.into()),
        ("virtual_hours".to_owned(), number_after(&all.stdout, "virtual hours: ")?.into()),
        ("operations".to_owned(), number_after(&all.stdout, "operations: ")?.into()),
        ("elections".to_owned(), number_after(&all.stdout, "elections: ")?.into()),
        ("faults".to_owned(), number_after(&all.stdout, "\nfaults: ")?.into()),
    ]);
    let cpu = number_after(&all.stderr, "CPU ")?;
    measurements.insert("cpu_seconds".to_owned(), cpu.into());
    measurements.insert("ms_per_seed".to_owned(), (cpu * 1e3 / count as f64).into());
    context.with_goals(measurements, &GOALS)
}

fn sim(context: &Context, seeds: u64) -> Result<Output> {
    let finished = Program::new(&context.binary)
        .args(["sim", "--seeds", &seeds.to_string()])
        .current_dir(&context.scratch)
        .run_with_timeout(TIMEOUT)?;
    ensure!(finished.success, "kontiki sim: {}{}", finished.stdout, finished.stderr);
    Ok(finished)
}

/// Parses the number that follows `before`.
pub(in crate::acceptance) fn number_after(text: &str, before: &str) -> Result<f64> {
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
