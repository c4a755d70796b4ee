//! Shell completions and manual pages, generated from the command-line definitions.

use std::path::Path;

use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;

use crate::cli::Cli;

pub(crate) fn print_completions(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "kontiki", &mut script);
    print!("{}", String::from_utf8(script)?);
    Ok(())
}

/// Writes `kontiki.1`, and a page for each subcommand.
pub(crate) fn write_pages(dir: &Path) -> Result<()> {
    let written =
        std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.with_context(|| format!("cannot write the manual pages to {}", dir.display()))
}
