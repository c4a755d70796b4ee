//! Simulator speed in virtual time per CPU second, for a loaded three-node cluster and for bare
//! cores.

use anyhow::{Result, ensure};
use std::time::Duration;

use super::seeds::number_after;
use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::{Output, Program};

const TIMEOUT: Duration = Duration::from_secs(5 * 60);
const GOALS: [Goal; 3] = [
    // Three nodes under the swarm's workload, without faults.
    Goal::AtLeast("store_times_real_time", 5_000.0),
    // Five cores: idle, and with a proposal every 100 ms.
    Goal::AtLeast("idle_core_hours_per_second", 50.0),
    Goal::AtLeast("loaded_core_hours_per_second", 10.0),
];

#[test]
#[ignore = "nightly"]
fn nightly_simulator_speed() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let seeds = context.scaled(1_000, 30).to_string();
    let store = sim(context, &["--calm", "--seeds", &seeds])?;
    let cores = sim(context, &["--cores"])?;
    let seconds = number_after(&store.stdout, "virtual hours: ")? * 3600.0;
    let operations = number_after(&store.stdout, "operations: ")?;
    let ratio = number_after(&store.stderr, "ms a seed, ")?;
    let idle = rate(&cores.stderr, "idle")?;
    let loaded = rate(&cores.stderr, "loaded")?;
    ensure!(operations > 0.0 && ratio > 1.0 && loaded > 0.0, "{}{}", store.stdout, cores.stderr);
    let measurements = Measurements::from_iter([
        ("store_times_real_time".to_owned(), ratio.into()),
        ("store_operations_per_virtual_second".to_owned(), (operations / seconds).round().into()),
        ("idle_core_hours_per_second".to_owned(), idle.into()),
        ("loaded_core_hours_per_second".to_owned(), loaded.into()),
    ]);
    context.with_goals(measurements, &GOALS)
}

fn sim(context: &Context, arguments: &[&str]) -> Result<Output> {
    let finished = Program::new(&context.binary)
        .args(["sim"])
        .args(arguments)
        .current_dir(&context.scratch)
        .run_with_timeout(TIMEOUT)?;
    ensure!(finished.success, "kontiki sim: {}{}", finished.stdout, finished.stderr);
    Ok(finished)
}

/// Parses the rate from the line for `name`:
/// `idle: CPU 501.2ms, 99.8 cluster-hours per CPU second`.
fn rate(text: &str, name: &str) -> Result<f64> {
    let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    number_after(line, ", ")
}

#[cfg(test)]
mod tests {
    use super::rate;

    #[test]
    fn parses_core_rates() {
        let output = "idle: CPU 501.2ms, 99.8 cluster-hours per CPU second\n\
                    loaded: CPU 1.0s, 9.9 cluster-hours per CPU second\n";
        assert_eq!(rate(output, "idle").expect("there"), 99.8);
        assert_eq!(rate(output, "loaded").expect("there"), 9.9);
        assert!(rate(output, "other").is_err());
    }
}
