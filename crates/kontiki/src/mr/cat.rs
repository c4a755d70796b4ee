//! `kontiki mr cat`: prints a job's output files as one text.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use kontiki_mapreduce::output::descriptor::{check_complete, explain_empty};
use kontiki_mapreduce::output::results::outputs;
use kontiki_mapreduce::table::Schema;
use kontiki_platform::names::FileName;

use super::export::ExportArgs;

#[derive(Args, Debug)]
#[command(after_help = "Example:\n  kontiki mr cat counts\n  kontiki mr cat --header totals")]
pub(super) struct CatArgs {
    /// The --output of a finished job.
    #[arg(required = true, value_name = "DIR")]
    output: Vec<PathBuf>,
    /// Print a table job's output as CSV with a header, like `--output-file -`.
    #[arg(long)]
    header: bool,
    #[command(flatten)]
    export: ExportArgs,
}

pub(super) fn run(args: &CatArgs) -> Result<()> {
    let mut parts = Vec::new();
    for dir in &args.output {
        parts.extend(list_outputs(dir)?);
    }
    let is_exported = args.export.output_file.is_some();
    let is_table =
        args.header || is_exported && parts.first().is_some_and(|part| Schema::exists_for(part));
    ensure!(is_table || !args.export.bom, "--bom requires a table, with --header or --output-file");
    args.export.write(&parts, is_table)
}

/// Returns the files of a complete output, in order.
pub(super) fn list_outputs(dir: &Path) -> Result<Vec<Vec<u8>>> {
    let display = dir.escaped();
    let warning = check_complete(dir)?;
    let files = outputs(dir).with_context(|| format!("cannot read the directory {display}"))?;
    if files.is_empty() {
        let cause = explain_empty(dir).map(|cause| format!(": {cause}")).unwrap_or_default();
        bail!("there is no output of a job in {display}{cause}");
    }
    if let Some(warning) = warning {
        eprintln!("warning: {warning}");
    }
    Ok(files)
}
