//! Execution of the missing items in waves, on local threads or on a coordinator.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kontiki_mapreduce::client::{JOB_DONE, SubmitOptions};
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::local::{self, LocalJob, Progress};
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_mapreduce::streaming::each::{EachJob, Manifest};
use kontiki_mapreduce::task::MEMORY_BYTES_MIN;
use tokio::sync::Notify;

use super::EachArgs;
use crate::mr::cluster::runtime;
use crate::mr::interrupt::{GRACE_PERIOD, Interrupt};
use crate::mr::output_lock::OutputLock;
use crate::mr::progress::with_progress;
use crate::mr::remote::{RECONNECT_TIMEOUT, connect, supervise};

/// The limits on a wave's items, which bound the memory of the driver, the coordinator and the
/// workers. Slots idle only while a wave's last items finish.
const WAVE_ITEMS_MAX: usize = 10_000;
const WAVE_BYTES_MAX: usize = 4 << 20;

/// The state that the signal handler and the progress bar share with the waves.
#[derive(Default)]
struct Shared {
    /// Its `maps_done` counts the finished items of all waves.
    progress: Progress,
    cancel_requested: Notify,
}

/// Runs the items that have no output. Failed items are not an error.
pub(super) fn run(
    args: &EachArgs,
    job: &EachJob,
    manifest: &Manifest,
    output: &Path,
    lock: Option<&OutputLock>,
) -> Result<()> {
    let shared = Arc::new(Shared::default());
    let on_signal = Arc::clone(&shared);
    let interrupt = Interrupt::listen(GRACE_PERIOD, move || {
        on_signal.progress.cancelled.store(true, Relaxed);
        on_signal.cancel_requested.notify_one();
    })?;
    let (start, total) = (Instant::now(), manifest.missing_count());
    let status = || describe(shared.progress.maps_done.load(Relaxed), total, start.elapsed());
    let mut missing = manifest.missing()?;
    let result = with_progress(args.quiet, &status, || {
        loop {
            let (mut items, mut bytes) = (Vec::new(), 0);
            while items.len() < WAVE_ITEMS_MAX
                && bytes < WAVE_BYTES_MAX
                && let Some(item) = missing.next().transpose()?
            {
                bytes += item.bytes().len();
                items.push(item);
            }
            if items.is_empty() {
                return Ok(());
            }
            let wave = Description::for_items(job, items, output)?;
            match &args.coordinator {
                Some(url) => run_on_workers(args, url, &wave, &shared, lock)?,
                None => run_on_threads(args, &wave, &shared.progress)?,
            }
        }
    });
    interrupt.caught().map_or(result, |interrupted| Err(interrupted.into()))
}

fn run_on_threads(args: &EachArgs, wave: &Description, progress: &Progress) -> Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let job = LocalJob {
        program: &*Jobs::new().program(&wave.application)?,
        maps: &wave.maps,
        reduces: 0,
        workers: args.jobs.unwrap_or(cores),
        memory_bytes: MEMORY_BYTES_MIN,
        skip_bad_records: false,
        output: wave.output(),
        work: &wave.work().unwrap_or_default(),
    };
    local::run(&job, progress)?;
    Ok(())
}

fn run_on_workers(
    args: &EachArgs,
    url: &str,
    wave: &Description,
    shared: &Shared,
    lock: Option<&OutputLock>,
) -> Result<()> {
    let finished: &AtomicU64 = &shared.progress.maps_done;
    let before = finished.load(Relaxed);
    let on_status = |status: &JobStatus| {
        finished.store(before + u64::from(status.maps.unwrap_or_default().done), Relaxed);
    };
    let on_submitted = |job| lock.map_or(Ok(()), |lock| lock.record_job(url, job));
    let options = SubmitOptions {
        name: "each".into(),
        patience: RECONNECT_TIMEOUT,
        ..SubmitOptions::default()
    };
    let status = runtime()?.block_on(async {
        let client = connect(url, &args.access.client()?)?;
        supervise(&client, wave, &options, &shared.cancel_requested, on_submitted, on_status).await
    })?;
    on_status(&status);
    match status.state {
        JOB_DONE => Ok(()),
        _ if status.error.is_empty() => bail!("the job was cancelled"),
        _ => bail!("the job failed: {}", status.error),
    }
}

/// Returns the percentage done, and a line with an estimate of the remaining time.
fn describe(finished: u64, total: u64, elapsed: Duration) -> (u64, String) {
    let mut line = format!("{finished}/{total} items");
    if finished > 0 {
        let left = (elapsed.as_secs_f64() * total.saturating_sub(finished) as f64 / finished as f64)
            .ceil() as u64;
        line += &format!(", about {}:{:02}:{:02} left", left / 3600, left / 60 % 60, left % 60);
    }
    (finished * 100 / total.max(1), line)
}
