//! All scenarios of `kontiki sim --list`, run with `--all`. In CI, Cargo tests run them, and only
//! the first goes through the CLI.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use crate::acceptance::runners::discovery;
use crate::acceptance::{Context, Figures};
use crate::program::Program;

const LIMIT: Duration = Duration::from_secs(15 * 60);
const LEAST: usize = 60;

fn is_scenario(word: &&str) -> bool {
    word.starts_with("lab-")
}

pub(super) fn run(context: &Context) -> Result<Figures> {
    let kontiki = || Program::new(&context.binary).in_directory(&context.scratch);
    let listed = kontiki().args(["sim", "--list"]).output()?;
    let named = listed.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(named >= LEAST, "{named} scenarios, less than {LEAST}");
    if context.small {
        let first = listed.lines().find_map(|line| line.split_whitespace().find(is_scenario));
        let first = first.context("no scenario")?;
        kontiki().args(["sim", "--scenario", first, "--seeds", "1"]).output_within(LIMIT)?;
        return discovery::run(context, "kontiki-sim", &["labs::", "mapreduce::"]);
    }
    // Use one seed per scenario. The swarm also runs here, but has its own item.
    let said = kontiki().args(["sim", "--all", "--seeds", "1"]).output_within(LIMIT)?;
    let ran = said.lines().filter(|line| line.starts_with("lab-")).count();
    ensure!(ran == named, "{ran} of {named} scenarios ran:\n{said}");
    Ok(Figures::from_iter([("scenarios".to_owned(), ran.into())]))
}
