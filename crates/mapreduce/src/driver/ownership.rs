//! A job's ownership of its output, from the claim to the cleanup. All calls block.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{env, fs, io};

use kontiki_platform::directories::create_dir_synced;
use kontiki_platform::names::FileName;
use kontiki_platform::random_u64;
use kontiki_schedule::driver::{Cleanup, Ending, OutputState};

use super::takeover::{in_output, inspect, is_claimed, recover, remove_files};
use crate::error::FenceLost;
use crate::job::completion::{content_of, remove_work_dir};
use crate::job::description::Description;
use crate::job::spec::Application;
use crate::output::descriptor::{self, Descriptor, LOCK_FILE};
use crate::output::destination::{Destination, resolve_file_url};
use crate::output::fence::DirectoryFence;
use crate::output::lock::{self, OutputLock};
use crate::output::names::{DESCRIPTOR_FILE, KEPT_WORK_DIR, is_part};
use crate::rpc::access::Security;
use crate::storage::scratch::ScratchDir;

/// The subdirectory with a local run's temporary files, in its fence or its scratch directory.
const LOCAL_WORK_DIR: &str = "local";

/// The settings of a claim.
#[derive(Clone, Debug, Default)]
pub struct ClaimOptions {
    /// Whether to replace the complete output of an earlier job.
    pub overwrites: bool,
    /// Whether the job runs sequentially, and so writes one part for all its tasks.
    pub is_sequential: bool,
    /// The parent of a local run's temporary files, if that is not to be the output.
    pub work: Option<PathBuf>,
    /// Whether those files outlive a job that succeeds.
    pub keeps_work: bool,
}

/// A job whose output is locked and fenced. Dropping it without [`OwnedOutput::settle`] leaves the output
/// as a killed driver would.
#[derive(Debug)]
pub struct OwnedOutput {
    description: Description,
    lock: Mutex<Option<OutputLock>>,
    /// Whether the claim has created the directory.
    is_created: bool,
    /// Whether the output's descriptor is up to this driver, and not to its caller.
    is_described: bool,
    options: ClaimOptions,
    /// The home of a local run's temporary files, if they are outside the output.
    scratch: Mutex<Option<ScratchDir>>,
}

impl OwnedOutput {
    /// Claims an empty or replaceable output, and marks it as unfinished. `name` is its path as the user wrote it.
    ///
    /// # Errors
    /// Fails if the output cannot be written, or another job has claimed it since
    /// [`check_output`](super::takeover::check_output).
    pub fn claim(description: Description, name: &Path, options: ClaimOptions) -> io::Result<Self> {
        let name = &resolve_file_url(name);
        let mut description = description.with_file_url_resolved();
        let destination = description.destination()?;
        let is_dir = matches!(destination, Destination::Directory(_));
        let mut files = description.inventory();
        if options.is_sequential {
            files.parts = 1;
        }
        files.others.extend((is_dir && options.keeps_work).then(|| KEPT_WORK_DIR.to_owned()));
        files.claim =
            matches!(destination, Destination::Objects(_)).then(random_u64).transpose()?;
        description.files = Some(files);
        let is_created = is_dir && !name.is_dir();
        if is_created {
            create_dir_synced(name).map_err(|error| {
                let name = name.escaped();
                io::Error::other(format!("cannot create the output directory {name}: {error}"))
            })?;
        }
        let mut owned = Self { is_created, options, ..Self::fence(description, name, is_dir)? };
        let result = owned.occupy(name);
        if result.is_err() {
            let _ = owned.settle(Ending::Unacknowledged);
        }
        result.map(|()| owned)
    }

    /// Claims an output whose content and descriptor are the caller's concern. A directory that is
    /// missing here may exist for the workers, and that of `mr each` has a lock of its own.
    pub(super) fn adopt(mut description: Description, security: &Security) -> io::Result<Self> {
        let output = resolve_file_url(description.output());
        let is_dir = output.is_dir() && description.profile.item_retries.is_none();
        if is_dir {
            description = description.with_file_url_resolved();
            recover(&output, security)?;
        }
        Self::fence(description, &output, is_dir)
    }

    fn fence(description: Description, name: &Path, is_dir: bool) -> io::Result<Self> {
        let mut lock = if is_dir { OutputLock::create(name)? } else { None };
        let description = description.into_fenced(is_dir.then(random_u64).transpose()?);
        let description = description.map_err(|error| in_output(name, &error))?;
        lock.iter_mut().for_each(|lock| lock.keep_file(true));
        let (lock, (options, scratch)) = (Mutex::new(lock), Default::default());
        Ok(Self { description, lock, is_created: false, is_described: false, options, scratch })
    }

    /// Marks the output as this job's, and removes the files that it replaces.
    fn occupy(&mut self, name: &Path) -> io::Result<()> {
        let (description, output) = (&self.description, self.description.fenced_output());
        let (destination, fence) =
            (description.destination_at(&output)?, description.directory_fence());
        // Planning takes time, so the check is repeated under the lock.
        let is_own = |name: &str| {
            fence.as_ref().is_some_and(|fence| name == LOCK_FILE || fence.dir().ends_with(name))
        };
        let previous = inspect(name, &destination, self.options.overwrites, &is_own)?;
        let own =
            Descriptor::new(content_of(&description.application), description.inherited(), true);
        let own = Descriptor { files: description.files.clone(), ..own };
        // The old inventory stays until its files are gone, in case this process is killed.
        let mut first = own.clone();
        if let Some(previous) = previous.as_ref().filter(|previous| !previous.files.is_empty()) {
            let (mut files, claim) =
                (previous.descriptor.files.clone(), own.files.as_ref().and_then(|it| it.claim));
            if claim.is_some() {
                files.get_or_insert_default().claim = claim;
            }
            first.files = files;
        }
        let failed = |error| in_output(name, &error);
        match (&destination, &previous) {
            (Destination::Objects(prefix), _) => {
                let etag = previous.as_ref().and_then(|previous| previous.etag.clone());
                let object = prefix.child(DESCRIPTOR_FILE);
                if !object.write_if(first.encode()?.into(), etag).map_err(failed)? {
                    return Err(is_claimed(name));
                }
            }
            // Committing a part syncs the directory, and an empty descriptor also means unfinished.
            (Destination::Directory(dir), None) => {
                fs::write(dir.join(DESCRIPTOR_FILE), first.encode()?).map_err(failed)?;
            }
            _ => first.write(&output).map_err(failed)?,
        }
        self.is_described = true;
        if let Some(mut files) = previous.map(|it| it.files).filter(|files| !files.is_empty()) {
            // `_SUCCESS` sorts before the parts.
            files.sort_unstable();
            remove_files(&destination, &files).and_then(|()| own.write(&output)).map_err(failed)?;
        }
        match &description.application {
            // A later run may have to complete the output, and would not know the columns.
            Application::Table(query) if description.directory_fence().is_some() => {
                query.schema().write(&output).map_err(failed)
            }
            _ => Ok(()),
        }
    }

    /// Returns the job's description.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Creates the directory for a local run's temporary files, which nothing else shares, unless it
    /// exists. [`OwnedOutput::settle`] removes it.
    ///
    /// # Errors
    /// Fails if it cannot be created.
    pub fn create_work_dir(&self) -> io::Result<PathBuf> {
        let mut scratch = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = match (&*scratch, &self.options.work, self.description.directory_fence()) {
            (Some(scratch), ..) => scratch.path().join(LOCAL_WORK_DIR),
            (None, None, Some(fence)) => fence.dir().join(LOCAL_WORK_DIR),
            (None, parent, _) => {
                let created = ScratchDir::create(&parent.clone().unwrap_or_else(env::temp_dir))?;
                scratch.insert(created).path().join(LOCAL_WORK_DIR)
            }
        };
        let failed = |error| io::Error::other(format!("cannot create {}: {error}", dir.escaped()));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed)?;
        Ok(dir)
    }

    /// Removes the temporary files outside the output, or keeps those of a job that has succeeded.
    fn release_work_dir(
        &self,
        fence: Option<&DirectoryFence>,
        is_complete: bool,
    ) -> io::Result<()> {
        let scratch = self.scratch.lock().unwrap_or_else(PoisonError::into_inner).take();
        if !is_complete || !self.options.keeps_work {
            return Ok(());
        }
        let Some(fence) = fence else { return scratch.map_or(Ok(()), ScratchDir::keep) };
        let work = scratch.as_ref().map_or(fence.dir(), ScratchDir::path).join(LOCAL_WORK_DIR);
        let kept = self.description.output().join(KEPT_WORK_DIR);
        fs::rename(work, &kept).map_err(|error| {
            let kept = kept.escaped();
            io::Error::other(format!(
                "the output is complete, but {kept} cannot be created: {error}"
            ))
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<OutputLock>> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the job in the lock file, for the next run.
    pub(super) fn record_job(&self, url: &str, job: u64, is_detached: bool) -> io::Result<()> {
        self.lock().as_ref().map_or(Ok(()), |lock| lock.record_job(url, job, is_detached))
    }

    /// Completes, deletes or keeps the output, as the job's ending demands. Returns whether it is
    /// complete.
    ///
    /// # Errors
    /// Fails if the output cannot be completed, or has been removed while the job ran.
    pub fn settle(&self, ending: Ending) -> io::Result<bool> {
        let mut lock = self.lock();
        let mut fence = self.description.directory_fence();
        let state = self.state(fence.as_ref(), lock.as_ref())?;
        if ending.cleanup(state) == Cleanup::Keep && state != OutputState::Foreign {
            lock.take();
            return Ok(false);
        }
        if let Some(fence) = &mut fence {
            *fence = fence.revoke()?;
        }
        let result = self.clean_up(ending, fence.as_ref(), &mut lock);
        // A failure leaves the seal for the next run.
        let is_released = lock.take().is_none_or(|mut lock| {
            let is_foreign = fence.as_ref().is_some_and(|fence| fence.check().is_err());
            let is_released = is_foreign || result.is_ok();
            lock.keep_file(!is_released);
            is_released
        });
        let kept = self.release_work_dir(fence.as_ref(), matches!(result, Ok(true)));
        // Best effort: leftovers are unused, and their names mark them as temporary.
        if is_released && let Some(fence) = &fence {
            let _ = fence.remove();
        } else if let Some(work) = self.description.work().filter(|_| fence.is_none()) {
            let _ = remove_work_dir(&work);
        }
        if self.is_created && !matches!(result, Ok(true)) {
            let _ = fs::remove_dir(self.description.output());
        }
        kept.and(result)
    }

    fn state(
        &self,
        fence: Option<&DirectoryFence>,
        lock: Option<&OutputLock>,
    ) -> io::Result<OutputState> {
        let held = match (fence, self.description.destination()?) {
            (Some(fence), _) => fence.check(),
            (None, Destination::Keys(keys)) => keys.check_fence(),
            (None, _) => self.description.check_claim(),
        };
        // The worker that removes the fence has marked the lock before.
        let is_sealed = fence.is_some_and(DirectoryFence::is_sealed)
            || lock.is_some_and(OutputLock::is_complete);
        match held {
            _ if is_sealed => Ok(OutputState::Sealed),
            Ok(()) => Ok(OutputState::Open),
            Err(error) if FenceLost::is(&error) => Ok(OutputState::Foreign),
            Err(error) => Err(error),
        }
    }

    /// Takes the last step, once `fence` is the driver's alone.
    fn clean_up(
        &self,
        ending: Ending,
        fence: Option<&DirectoryFence>,
        lock: &mut Option<OutputLock>,
    ) -> io::Result<bool> {
        let description = &self.description;
        let output = fence.map_or_else(|| description.output().to_owned(), DirectoryFence::output);
        let destination = description.destination_at(&output)?;
        let state = self.state(fence, lock.as_ref())?;
        match ending.cleanup(state) {
            Cleanup::Complete if lock.as_ref().is_some_and(OutputLock::is_complete) => Ok(true),
            Cleanup::Complete => {
                destination.end(description.outputs())?;
                if self.is_described || state == OutputState::Sealed {
                    description.complete_at(&output)?;
                }
                if fence.is_some() {
                    lock::release(&output)?;
                }
                Ok(true)
            }
            Cleanup::Delete => {
                // The items of a wave are results of their own.
                if description.profile.item_retries.is_none() && !descriptor::is_finished(&output) {
                    self.discard(&output, &destination)?;
                }
                destination.end(description.outputs()).map(|()| false)
            }
            Cleanup::Withdraw => {
                destination.end(description.outputs())?;
                if self.is_described {
                    if destination.file_names()?.iter().any(|name| is_part(name.as_bytes())) {
                        lock.take();
                    } else {
                        self.discard(&output, &destination)?;
                    }
                }
                Ok(false)
            }
            // The job's last worker has removed the fence.
            Cleanup::Keep
                if ending == Ending::Done && self.is_completed_by_worker(&destination) =>
            {
                destination.end(description.outputs()).map(|()| true)
            }
            Cleanup::Keep if matches!(ending, Ending::Done | Ending::Failed) => {
                Err(FenceLost.into())
            }
            Cleanup::Keep => Ok(false),
        }
    }

    fn is_completed_by_worker(&self, destination: &Destination) -> bool {
        self.description.profile.has_job_commit
            && (matches!(destination, Destination::Keys(_))
                || descriptor::is_finished(self.description.output()))
    }

    /// Removes the job's files or keys, and then its descriptor.
    fn discard(&self, output: &Path, destination: &Destination) -> io::Result<()> {
        destination.remove_listed(&self.description.inventory())?;
        if self.is_described {
            descriptor::discard(output);
        }
        Ok(())
    }
}
