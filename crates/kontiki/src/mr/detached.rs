//! Jobs that run without their driver, and `kontiki mr wait`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use kontiki_mapreduce::client::{ClientError, JOB_DONE};
use kontiki_mapreduce::output::descriptor::check_complete;
use kontiki_schedule::JobId;
use serde_json::Value;

use super::access::AccessArgs;
use super::cluster::{runtime, select_job};
use super::remote::{
    ProgressLine, RECONNECT_TIMEOUT, connect, failure, print_summary, summary_json,
};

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
        let mut progress = ProgressLine::new(args.quiet, None);
        loop {
            match client.poll(job, RECONNECT_TIMEOUT).await? {
                status if status.state == 0 => progress.update(&status),
                status if status.state == JOB_DONE => {
                    return Ok((status, client.job_status(job).await?));
                }
                status => return Err(failure(&status)),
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
            output.display()
        );
    }
    let seconds = details["seconds"].as_f64().unwrap_or_default();
    print_summary(&status, output, seconds, args.quiet);
    if args.json {
        println!("{}", summary_json(&status, seconds));
    }
    Ok(())
}

/// Fails if a detached job may still be writing to its output.
pub(super) fn check_ended(access: &AccessArgs, url: &str, job: u64) -> Result<()> {
    runtime()?.block_on(async {
        match connect(url, &access.client()?)?.wait(job, Duration::ZERO).await {
            Ok(status) if status.state == 0 => bail!(
                "job {} still writes to it\nhint: use `kontiki mr wait` or `kontiki mr cancel`",
                JobId(job)
            ),
            Ok(_) | Err(ClientError::NoJob) => Ok(()),
            Err(error) => bail!("job {} may still write to it: {error}\nhint: choose another output, or empty this one", JobId(job)),
        }
    })
}
