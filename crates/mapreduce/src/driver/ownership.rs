//! A job's ownership of its output, from the claim to the cleanup. All calls block.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{env, fs, io};

use kontiki_platform::names::FileName;
use kontiki_schedule::driver::{Cleanup, Ending, OutputState};
use kontiki_wal::random_u64;

use super::takeover::{in_output, not_empty, recover};
use crate::error::FenceLost;
use crate::job::completion::{content_of, remove_work_dir};
use crate::job::description::Description;
use crate::job::spec::Application;
use crate::output::descriptor::{self, LOCK_FILE};
use crate::output::destination::{Destination, resolve_file_url};
use crate::output::fence::DirectoryFence;
use crate::output::lock::{self, OutputLock};
use crate::output::names::{DESCRIPTOR_FILE, is_part};
use crate::rpc::access::Security;
use crate::storage::directories::create_dir_synced;
use crate::table::{BAD_ROWS_FILE, SCHEMA_FILE};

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
    /// A name for the work directory of a job whose output is no directory.
    token: u64,
}

impl OwnedOutput {
    /// Claims an empty output, and marks it as unfinished. `name` is its path as the user wrote it.
    ///
    /// # Errors
    /// Fails if the output cannot be written, or another job has claimed it since
    /// [`check_output`](super::takeover::check_output).
    pub fn claim(description: Description, name: &Path) -> io::Result<Self> {
        let name = &resolve_file_url(name);
        let description = description.with_file_url_resolved();
        let is_dir = matches!(description.destination()?, Destination::Folder(_));
        let is_created = is_dir && !name.is_dir();
        if is_created {
            create_dir_synced(name).map_err(|error| {
                let name = name.escaped();
                io::Error::other(format!("cannot create the output directory {name}: {error}"))
            })?;
        }
        let mut owned = Self { is_created, ..Self::fence(description, name, is_dir)? };
        // Planning takes time, so the check is repeated under the lock.
        let result = match owned.is_empty() {
            Ok(true) => {
                owned.is_described = true;
                owned.describe().map_err(|error| in_output(name, &error))
            }
            Ok(false) => Err(not_empty(name)),
            Err(error) => Err(in_output(name, &error)),
        };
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
        let token = random_u64()?;
        let description = description.into_fenced(is_dir.then_some(token));
        let description = description.map_err(|error| in_output(name, &error))?;
        lock.iter_mut().for_each(|lock| lock.keep_file(true));
        let lock = Mutex::new(lock);
        Ok(Self { description, lock, is_created: false, is_described: false, token })
    }

    /// Returns whether the output has nothing but this job's lock and fence.
    fn is_empty(&self) -> io::Result<bool> {
        let destination = self.description.destination()?;
        let Some(fence) = self.description.directory_fence() else { return destination.is_empty() };
        let is_own = |name: &String| {
            [LOCK_FILE, DESCRIPTOR_FILE].contains(&&**name) || fence.dir().ends_with(name)
        };
        Ok(destination.file_names()?.iter().all(is_own))
    }

    fn describe(&self) -> io::Result<()> {
        let (description, output) = (&self.description, self.description.fenced_output());
        descriptor::begin(&output, content_of(&description.application), description.inherited())?;
        match &description.application {
            // A later run may have to complete the output, and would not know the columns.
            Application::Table(query) if description.directory_fence().is_some() => {
                query.schema().write(&output)
            }
            _ => Ok(()),
        }
    }

    /// Returns the job's description.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Returns the default directory for a local run's temporary files, which no other run shares.
    pub fn work_dir(&self) -> PathBuf {
        match self.description.directory_fence() {
            Some(fence) => fence.dir().join("local"),
            None => env::temp_dir().join(format!("kontiki-mr-{:016x}", self.token)),
        }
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
        // Best effort: leftovers are unused, and their names mark them as temporary.
        if is_released && let Some(fence) = &fence {
            // Workers before 0.6.0 stage their output here.
            let _ = self
                .description
                .profile
                .has_job_commit
                .then(|| remove_work_dir(&fence.output().join("_work")));
            let _ = fence.remove();
        } else if let Some(work) = self.description.work().filter(|_| fence.is_none()) {
            let _ = remove_work_dir(&work);
        }
        if self.is_created && !matches!(result, Ok(true)) {
            let _ = fs::remove_dir(self.description.output());
        }
        result
    }

    fn state(
        &self,
        fence: Option<&DirectoryFence>,
        lock: Option<&OutputLock>,
    ) -> io::Result<OutputState> {
        let held = match (fence, self.description.destination()?) {
            (Some(fence), _) => fence.check(),
            (None, Destination::Keys(keys)) => keys.check_fence(),
            (None, _) => Ok(()),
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
                // The prefix stays this job's until its keys are deleted.
                if let Destination::Keys(keys) = &destination {
                    keys.revoke(description.outputs())?;
                }
                // The items of a wave are results of their own.
                if description.profile.item_retries.is_none() && !descriptor::is_finished(&output) {
                    destination.remove_named(description.outputs(), description.names());
                    self.discard_description(&output, &destination);
                }
                destination.end(description.outputs()).map(|()| false)
            }
            Cleanup::Withdraw => {
                destination.end(description.outputs())?;
                // Nothing fences off an object store, so its descriptor stays.
                if fence.is_some() && self.is_described {
                    if destination.file_names()?.iter().any(|name| is_part(name.as_bytes())) {
                        lock.take();
                    } else {
                        self.discard_description(&output, &destination);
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

    /// Removes the files that describe the output. Best effort.
    fn discard_description(&self, output: &Path, destination: &Destination) {
        if !self.is_described {
            return;
        }
        if matches!(self.description.application, Application::Table(_)) {
            for name in [SCHEMA_FILE, BAD_ROWS_FILE] {
                let _ = destination.remove_file(name);
            }
        }
        descriptor::discard(output);
    }
}
