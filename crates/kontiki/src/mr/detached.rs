//! Jobs that run without their driver, and `kontiki mr wait`.

use std::path::Path;

use anyhow::{Result, bail};
use clap::Args;
use kontiki_mapreduce::client::JOB_DONE;
use kontiki_mapreduce::driver::remote::describe_failure;
use kontiki_mapreduce::driver::takeover::remove_job_files;
use kontiki_mapreduce::output::descriptor::check_complete;
use kontiki_platform::names::FileName;
use serde_json::Value;

use super::access::AccessArgs;
use super::cluster::{runtime, select_job};
use super::remote::{RECONNECT_TIMEOUT, connect, print_summary, progress_reporter, summary_json};

#[derive(Args, Debug)]
#[command(
    after_help = "The exit status is 0 if the job has succeeded. Ctrl-C leaves it running.\n\n\
                        Example:\n  kontiki mr wait 1-0a1b2c3d --coordinator http://10.0.0.1:7300"
)]
pub(super) struct WaitArgs {
    /// Job id, as printed by `mr run --detach` and `mr status` [default: the only running job].
    job: Option<String>,
    /// The coordinator's URL, or a comma-separated list that includes its standbys.
    #[arg(long, default_value = "http://127.0.0.1:7300", value_name = "URL")]
    coordinator: String,
    /// Print the job's statistics and counters as JSON on stdout.
    #[arg(long)]
    json: bool,
    /// Print only warnings and errors on stderr.
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    access: AccessArgs,
}

/// Waits for a job to end, and reports its result.
pub(super) fn wait(args: &WaitArgs) -> Result<()> {
    let (status, details) = runtime()?.block_on(async {
        let client = connect(&args.coordinator, &args.access.client()?)?;
        let job = select_job(&client, args.job.as_deref()).await?.0;
        let mut report_progress = progress_reporter(args.quiet, None);
        loop {
            match client.poll(job, RECONNECT_TIMEOUT).await? {
                status if status.state == 0 => report_progress(&status),
                status if status.state == JOB_DONE => {
                    return anyhow::Ok((status, client.job_status(job).await?));
                }
                status => bail!("{}", describe_failure(&status)),
            }
        }
    })?;
    let details: Value = serde_json::from_str(&details)?;
    if let Some(error) = details["error"].as_str() {
        bail!("the job failed: {error}");
    }
    // This machine need not see the output. A wave of `mr each` is only a part of one.
    let output = Path::new(details["output"].as_str().unwrap_or_default());
    if output.is_dir() && details["name"] != "each" && check_complete(output).is_err() {
        bail!(
            "the job is done, but {} is not marked as complete\nhint: `kontiki mr status` shows \
             the job's errors",
            output.escaped()
        );
    }
    remove_job_files(output);
    let seconds = details["seconds"].as_f64().unwrap_or_default();
    print_summary(&status, output, seconds, args.quiet);
    if args.json {
        println!("{}", summary_json(&status, seconds));
    }
    Ok(())
}
