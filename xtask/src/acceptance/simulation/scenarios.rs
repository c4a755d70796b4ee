//! All scenarios of `kontiki sim --list`, run with `--all`. In CI, Cargo tests run them, and only
//! the first goes through the CLI.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use crate::acceptance::runners::discovery;
use crate::acceptance::{Context, Measurements};
use crate::program::Program;

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const SCENARIOS_MIN: usize = 60;

fn is_scenario(word: &&str) -> bool {
    word.starts_with("lab-")
}

pub(super) fn run(context: &Context) -> Result<Measurements> {
    let kontiki = || Program::new(&context.binary).current_dir(&context.scratch);
    let listed = kontiki().args(["sim", "--list"]).output()?;
    let count = listed.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(count >= SCENARIOS_MIN, "{count} scenarios, less than {SCENARIOS_MIN}");
    if context.small {
        let first = listed.lines().find_map(|line| line.split_whitespace().find(is_scenario));
        let first = first.context("no scenario")?;
        kontiki()
            .args(["sim", "--scenario", first, "--seeds", "1"])
            .output_with_timeout(TIMEOUT)?;
        return discovery::run(context, "kontiki-sim", &["labs::", "mapreduce::"]);
    }
    // Use one seed per scenario. The swarm also runs here, but has its own item.
    let output = kontiki().args(["sim", "--all", "--seeds", "1"]).output_with_timeout(TIMEOUT)?;
    let ran = output.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(ran == count, "{ran} of {count} scenarios ran:\n{output}");
    Ok(Measurements::from_iter([("scenarios".to_owned(), ran.into())]))
}
