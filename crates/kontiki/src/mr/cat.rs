//! `kontiki mr cat`: prints a job's output files as one text.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use kontiki_mapreduce::client::{Client, JOB_DONE};
use kontiki_mapreduce::driver::remote::describe_failure;
use kontiki_mapreduce::output::descriptor::{check_complete, explain_empty, missing_parts};
use kontiki_mapreduce::output::lock::{self, LockHolder};
use kontiki_mapreduce::output::results::outputs;
use kontiki_mapreduce::table::Schema;
use kontiki_platform::names::FileName;
use kontiki_schedule::JobId;

use super::cluster::runtime;
use super::export::ExportArgs;

/// How long a coordinator may take to report the state of an unfinished job.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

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
    if let Some(writer) = lock::writer(dir) {
        bail!("{display} is not complete: {}", describe(writer));
    }
    let warning = check_complete(dir)?;
    let files = outputs(dir).with_context(|| format!("cannot read the directory {display}"))?;
    if files.is_empty() {
        let cause = explain_empty(dir).map(|cause| format!(": {cause}")).unwrap_or_default();
        bail!("there is no output of a job in {display}{cause}");
    }
    if let Some(reason) = missing_parts(dir) {
        bail!("{reason}\nhint: copy the output again, or rerun its job");
    }
    if let Some(warning) = warning {
        eprintln!("warning: {warning}");
    }
    Ok(files)
}

/// Describes the job of an unfinished output, with a hint.
fn describe(writer: LockHolder) -> String {
    const RUNNING: &str = "its job is still running\nhint: wait for that job";
    let (url, job) = match writer {
        LockHolder::Running => return RUNNING.to_owned(),
        LockHolder::Gone => return "its job was killed\nhint: run it again".to_owned(),
        LockHolder::Remote(url, job) => (url, job),
    };
    // The URL comes from a file, so the coordinator gets no credentials but its own token.
    let query = async {
        let client = Client::new(&url).ok()?;
        tokio::time::timeout(STATUS_TIMEOUT, client.wait(job, Duration::ZERO)).await.ok()?.ok()
    };
    match runtime().ok().and_then(|runtime| runtime.block_on(query)) {
        Some(status) if status.state == 0 => RUNNING.to_owned(),
        Some(status) if status.state != JOB_DONE => {
            format!("{}\nhint: run it again", describe_failure(&status))
        }
        _ => format!(
            "job {} has no driver, and may have failed\nhint: `kontiki mr status --coordinator {}` shows \
             its state",
            JobId(job),
            url.escape_debug()
        ),
    }
}
