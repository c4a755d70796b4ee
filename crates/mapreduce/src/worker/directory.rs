//! A worker's directory, which holds its identity and its map outputs.
//!
//! ```text
//! .kontiki-worker/worker   hexadecimal id, a space, the worker epoch (higher at each start), a newline
//! .kontiki-worker/host     the kernel's boot id, and the device and inode of `lock`, at the last start
//! .kontiki-worker/lock     held while a worker runs
//! .kontiki-worker/token    a random token, which tells the job directories from the user's
//! jobs/JOB.TOKEN/          map-X-ATTEMPT           a shuffle file
//!                          map-X-ATTEMPT.counters  the attempt's counters as JSON, written afterwards
//! ```
//! An output without a counters file is incomplete.
//!
//! A worker keeps its id only if `host` still matches. The lock then proves that the previous process is
//! dead. Otherwise the directory may be a copy, as from a machine image, whose original is in use.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kontiki_platform::random_u64;
use kontiki_schedule::{AttemptId, AttemptRef, Counters, JobId, TaskId, WorkerEpoch, WorkerId};
use kontiki_wal::disk::{Disk, RealDisk, RealLock, replace_file};

use crate::runtime::spawn_blocking;

/// The largest random step of the epoch, which tells apart even clones of a running machine.
const EPOCH_STEP_MAX: u64 = 1 << 20;

const STATE_DIR: &str = ".kontiki-worker";

pub(super) struct WorkerDirectory {
    jobs: PathBuf,
    token: String,
    pub(super) worker: WorkerId,
    pub(super) epoch: WorkerEpoch,
    _lock: RealLock,
}

impl WorkerDirectory {
    /// Opens or creates the directory, and raises the worker epoch. Returns `None` if another
    /// worker has it locked.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        let (jobs, path) = (path.join("jobs"), &path.join(STATE_DIR));
        RealDisk.create_dir(&jobs)?;
        RealDisk.create_dir(path)?;
        let Some(lock) = RealDisk.lock(&path.join("lock"))? else { return Ok(None) };
        let (boot, file) = (kontiki_platform::clock::boot_id(), fs::metadata(path.join("lock"))?);
        let host = boot.map(|boot| format!("{} {} {}\n", boot.trim(), file.dev(), file.ino()));
        let is_restart = host.is_some() && fs::read_to_string(path.join("host")).ok() == host;
        let (worker, epoch) = match fs::read_to_string(path.join("worker")) {
            Ok(_) if !is_restart => (random_u64()?, 0),
            Ok(text) => parse_identity(&text).ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the file `worker` is corrupt")
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => (random_u64()?, 0),
            Err(error) => return Err(error),
        };
        let epoch = epoch + 1 + if epoch == 0 { 0 } else { random_u64()? % EPOCH_STEP_MAX };
        let text = format!("{worker:016x} {epoch}\n");
        replace_file(&RealDisk, path, "worker", text.as_bytes())?;
        if !is_restart {
            replace_file(&RealDisk, path, "host", host.unwrap_or_default().as_bytes())?;
        }
        if !path.join("token").try_exists()? {
            replace_file(&RealDisk, path, "token", format!("{:016x}", random_u64()?).as_bytes())?;
        }
        let token = fs::read_to_string(path.join("token"))?;
        Ok(Some(Self {
            jobs,
            token,
            worker: WorkerId(worker),
            epoch: WorkerEpoch(epoch),
            _lock: lock,
        }))
    }

    pub(super) fn job_dir(&self, job: JobId) -> PathBuf {
        self.jobs.join(format!("{job}.{}", self.token))
    }

    /// Returns the path of a map attempt's shuffle file.
    pub(super) fn output_path(&self, id: &AttemptRef) -> PathBuf {
        self.job_dir(id.job).join(output_name(id.task.number, id.attempt.0))
    }

    fn counters_path(&self, id: &AttemptRef) -> PathBuf {
        self.output_path(id).with_extension("counters")
    }

    /// Marks an output as complete by writing its counters file.
    pub(super) fn finish(&self, id: &AttemptRef, counters: &Counters) -> io::Result<()> {
        let list: Vec<_> = counters.iter().collect();
        let path = self.counters_path(id);
        let unfinished = path.with_extension("unfinished");
        fs::write(&unfinished, serde_json::to_vec(&list)?)?;
        fs::rename(unfinished, path)
    }

    /// Removes an output in the background, since deleting a large file can be slow.
    pub(super) fn remove(&self, id: &AttemptRef) {
        let files = [self.counters_path(id), self.output_path(id)];
        spawn_blocking(move || {
            // Best effort: leftovers are removed with their job.
            files.into_iter().for_each(|file| drop(fs::remove_file(file)));
        });
    }

    /// Removes a job's files in the background.
    pub(super) fn remove_job(&self, job: JobId) {
        let dir = self.job_dir(job);
        // Best effort: leftovers are found again on the next start.
        spawn_blocking(move || drop(fs::remove_dir_all(dir)));
    }

    /// Returns the complete outputs from earlier worker epochs, and removes incomplete ones.
    pub(super) fn recover_outputs(&self) -> io::Result<BTreeMap<AttemptRef, Counters>> {
        let mut outputs = BTreeMap::new();
        for dir in fs::read_dir(&self.jobs)? {
            let dir = dir?;
            let job = dir.path().file_stem().and_then(|name| name.to_str()?.parse().ok());
            let Some(job) = job.filter(|job| self.job_dir(*job) == dir.path()) else { continue };
            for file in fs::read_dir(dir.path())? {
                let path = file?.path();
                let id = path
                    .file_name()
                    .and_then(|name| parse_output_name(job, &name.to_string_lossy()));
                let finished =
                    id.and_then(|id| Some((id, read_counters(&self.counters_path(&id))?)));
                match finished {
                    Some((id, counters)) => {
                        outputs.insert(id, counters);
                    }
                    None if path.extension().is_some_and(|extension| extension == "counters") => {}
                    // A streaming command's working directory.
                    None if path.is_dir() => fs::remove_dir_all(path)?,
                    None => fs::remove_file(path)?,
                }
            }
        }
        Ok(outputs)
    }
}

fn parse_identity(text: &str) -> Option<(u64, u64)> {
    let (worker, epoch) = text.trim_end().split_once(' ')?;
    Some((u64::from_str_radix(worker, 16).ok()?, epoch.parse().ok()?))
}

pub(super) fn output_name(map: u32, attempt: u64) -> String {
    format!("map-{map}-{attempt:016x}")
}

/// Parses a shuffle file's name into its attempt.
fn parse_output_name(job: JobId, name: &str) -> Option<AttemptRef> {
    let (map, attempt) = name.strip_prefix("map-")?.split_once('-')?;
    let attempt = AttemptId(u64::from_str_radix(attempt, 16).ok()?);
    Some(AttemptRef { job, task: TaskId::map(map.parse().ok()?), attempt })
}

fn read_counters(path: &Path) -> Option<Counters> {
    let list: Vec<(String, String, i64)> = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    let mut counters = Counters::new();
    for (group, name, sum) in &list {
        counters.add(group, name, *sum);
    }
    Some(counters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_outputs_survive_restart() {
        let root = tempfile::tempdir().expect("temp dir");
        let id = |attempt| AttemptRef {
            job: JobId(1 << 32 | 7),
            task: TaskId::map(3),
            attempt: AttemptId(attempt),
        };
        let first = WorkerDirectory::open(root.path()).expect("opened").expect("not locked");
        assert!(WorkerDirectory::open(root.path()).expect("opened").is_none());
        fs::create_dir_all(first.job_dir(id(1).job)).expect("created");
        for attempt in [1, 2] {
            fs::write(first.output_path(&id(attempt)), "x").expect("written");
        }
        let mut counters = Counters::new();
        counters.add("g", "n", 5);
        first.finish(&id(1), &counters).expect("written");
        let (worker, epoch) = (first.worker, first.epoch);
        drop(first);
        let second = WorkerDirectory::open(root.path()).expect("opened").expect("not locked");
        assert!(second.worker == worker && second.epoch > epoch);
        assert_eq!(second.recover_outputs().expect("read"), BTreeMap::from([(id(1), counters)]));
        assert!(!second.output_path(&id(2)).exists());
    }

    #[test]
    fn copy_gets_its_own_id() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().expect("temp dir"));
        let first = WorkerDirectory::open(original.path()).expect("opened").expect("not locked");
        fs::create_dir(copy.path().join(STATE_DIR)).expect("created");
        for name in ["worker", "host", "lock", "token"] {
            let name = &Path::new(STATE_DIR).join(name);
            fs::copy(original.path().join(name), copy.path().join(name)).expect("copied");
        }
        let second = WorkerDirectory::open(copy.path()).expect("opened").expect("not locked");
        assert_ne!(first.worker, second.worker);
    }
}
