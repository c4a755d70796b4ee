//! All scenarios of `kontiki sim --list`, run with `--all`.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const SCENARIOS_MIN: usize = 60;

#[test]
#[ignore = "nightly"]
fn nightly_every_scenario_passes() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let kontiki = || Program::new(&context.binary).current_dir(&context.scratch);
    let listed = kontiki().args(["sim", "--list"]).output()?;
    let count = listed.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(count >= SCENARIOS_MIN, "{count} scenarios, less than {SCENARIOS_MIN}");
    // Use one seed per scenario.
    let output = kontiki().args(["sim", "--all", "--seeds", "1"]).output_with_timeout(TIMEOUT)?;
    let ran = output.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(ran == count, "{ran} of {count} scenarios ran:\n{output}");
    Ok(Measurements::from_iter([("scenarios".to_owned(), ran.into())]))
}
