//! Execution of items on a coordinator, as a pipeline of jobs of bounded size.
//!
//! The next wave is submitted once all earlier items have started, so a slow item occupies only its
//! own slot.

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, bail};
use kontiki_mapreduce::client::{Client, JOB_DONE, SubmitOptions};
use kontiki_mapreduce::driver::supervision::supervise;
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::local::Progress;
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_mapreduce::streaming::each::{EachJob, FAILED_COUNTER, Item};
use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};

use super::EachArgs;
use crate::mr::cluster::runtime;
use crate::mr::remote::{RECONNECT_TIMEOUT, builtin_counter, connect};

/// The limits on a wave's items and on unfinished waves, which bound the memory of the driver, the
/// coordinator and the workers.
const WAVE_ITEMS_MAX: usize = 10_000;
const WAVE_BYTES_MAX: usize = 4 << 20;
const WAVES_MAX: usize = 16;

/// The prefix of a file in the work directory that records an unfinished wave. The job id follows,
/// and the content is the coordinator's URL.
const JOB_FILE_PREFIX: &str = "job-";

/// The state that the waves of a run share.
struct Pipeline {
    client: Client,
    url: String,
    finished: Cell<u64>,
    failed: Cell<u64>,
    status_changed: Notify,
}

/// The state of one wave.
#[derive(Default)]
struct WaveHandle {
    has_started_all: Cell<bool>,
    has_ended: Cell<bool>,
    cancel_requested: Notify,
}

/// Runs `items` until they are finished, too many have failed, or `interrupted` is notified.
pub(super) fn run(
    args: &EachArgs,
    url: &str,
    job: &EachJob,
    items: &mut dyn Iterator<Item = io::Result<Item>>,
    output: &Path,
    progress: &Progress,
    interrupted: &Notify,
) -> Result<()> {
    LocalSet::new().block_on(&runtime()?, async {
        let client = connect(url, &args.access.client()?)?;
        let (finished, failed, status_changed) = Default::default();
        let pipeline =
            Rc::new(Pipeline { client, url: url.to_owned(), finished, failed, status_changed });
        let (mut tasks, mut waves) = (JoinSet::new(), Vec::<Rc<WaveHandle>>::new());
        let mut items = items.peekable();
        let submit_all = async {
            while args.max_failures.is_none_or(|limit| pipeline.failed.get() < limit) {
                progress.maps_done.store(pipeline.finished.get(), Relaxed);
                waves.retain(|wave| !wave.has_ended.get());
                let has_room =
                    waves.len() < WAVES_MAX && waves.iter().all(|wave| wave.has_started_all.get());
                if items.peek().is_some() && has_room {
                    let description = Description::for_items(job, next_wave(&mut items)?, output)?;
                    let wave = Rc::default();
                    waves.push(Rc::clone(&wave));
                    tasks.spawn_local(Rc::clone(&pipeline).run_wave(description, wave));
                }
                tokio::select! {
                    biased;
                    ended = tasks.join_next() => match ended {
                        Some(status) => check_status(&status??)?,
                        None => break,
                    },
                    () = pipeline.status_changed.notified() => {}
                }
            }
            anyhow::Ok(())
        };
        let mut result = tokio::select! {
            result = submit_all => result,
            () = interrupted.notified() => Ok(()),
        };
        waves.iter().for_each(|wave| wave.cancel_requested.notify_one());
        while let Some(status) = tasks.join_next().await {
            result = result.and(status?.map(drop));
        }
        result
    })
}

impl Pipeline {
    async fn run_wave(
        self: Rc<Self>,
        description: Description,
        wave: Rc<WaveHandle>,
    ) -> Result<JobStatus> {
        let mut counted = [0, 0];
        let mut on_status = |status: &JobStatus| {
            let maps = status.maps.unwrap_or_default();
            let counts =
                [u64::from(maps.done), builtin_counter(status, FAILED_COUNTER).unsigned_abs()];
            self.finished.update(|total| total + counts[0] - counted[0]);
            self.failed.update(|total| total + counts[1] - counted[1]);
            counted = counts;
            // An item that waits for a retry must not hold back the list. Counting attempts may
            // submit the next wave early, which is harmless.
            let started = maps.started.max((maps.done + maps.running).into());
            wave.has_started_all.set(started >= maps.total.into());
            self.status_changed.notify_one();
        };
        let mut job_file = description.work().unwrap_or_default();
        let on_submitted = |job| {
            job_file.push(format!("{JOB_FILE_PREFIX}{job}"));
            fs::write(&job_file, &self.url)
        };
        let options = SubmitOptions {
            name: "each".into(),
            patience: RECONNECT_TIMEOUT,
            ..SubmitOptions::default()
        };
        let (job, cancel) = ((&description, &options), wave.cancel_requested.notified());
        let supervised = supervise(&self.client, job, false, cancel, on_submitted, &mut on_status);
        let status = supervised.await.status?;
        on_status(&status);
        wave.has_ended.set(true);
        // Best effort: it is harmless to cancel a job that has ended.
        let _ = fs::remove_file(job_file);
        Ok(status)
    }
}

fn next_wave(items: &mut impl Iterator<Item = io::Result<Item>>) -> io::Result<Vec<Item>> {
    let (mut wave, mut bytes) = (Vec::new(), 0);
    while wave.len() < WAVE_ITEMS_MAX
        && bytes < WAVE_BYTES_MAX
        && let Some(item) = items.next().transpose()?
    {
        bytes += item.bytes().len();
        wave.push(item);
    }
    Ok(wave)
}

fn check_status(status: &JobStatus) -> Result<()> {
    match status.state {
        JOB_DONE => Ok(()),
        _ if status.error.is_empty() => bail!("the job was cancelled"),
        _ => bail!("the job failed: {}", status.error),
    }
}

/// Returns the coordinator URLs and job ids of the waves that a killed run has left in `work`.
pub(super) fn abandoned(work: &Path) -> Vec<(String, u64)> {
    let read = |entry: fs::DirEntry| {
        let job = entry.file_name().to_str()?.strip_prefix(JOB_FILE_PREFIX)?.parse().ok()?;
        Some((fs::read_to_string(entry.path()).ok()?, job))
    };
    fs::read_dir(work).into_iter().flatten().flatten().filter_map(read).collect()
}
