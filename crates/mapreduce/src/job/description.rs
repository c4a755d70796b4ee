//! The job description, which the coordinator stores as an opaque payload for the workers.

use std::ffi::OsStr;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::input::{InputFiles, InputIdentity, MapTask, logical_current_dir};
use crate::job::profile::Profile;
use crate::job::spec::Application;
use crate::output::destination::Destination;
use crate::output::names::Names;
use crate::storage::objects::is_url;
use crate::storage::store::Fence;
use crate::streaming::each::{EachJob, Item};

/// A planned job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The application to run.
    pub application: Application,
    /// The map tasks. Workers open the input files under the same names.
    pub maps: Vec<MapTask>,
    /// The number of reduce tasks, or 0 for a map-only job.
    pub reduces: u32,
    /// The output directory or URL, which every worker must be able to write to.
    output: Vec<u8>,
    /// The fence that rejects writes from stale attempts, if the output goes to a Kontiki store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
    /// The base directory and checksums with which workers locate and verify the input files.
    #[serde(default, rename = "originals")]
    identity: InputIdentity,
    /// Whether the output directory existed when the job was planned. If so, workers must see it.
    #[serde(default, rename = "has_folder")]
    has_output_dir: bool,
    /// The naming scheme for output files.
    #[serde(default)]
    names: Names,
    #[serde(default)]
    pub(crate) profile: Profile,
}

impl Description {
    /// Describes a job that writes to `output`. Relative input and output paths are resolved
    /// against the current directory.
    pub fn new(application: Application, maps: Vec<MapTask>, reduces: u32, output: &Path) -> Self {
        let has_output_dir = output.is_dir();
        let output = match logical_current_dir() {
            Ok(dir) if !is_url(output.as_os_str().as_bytes()) => dir.join(output),
            _ => output.to_path_buf(),
        };
        let output = output.into_os_string().into_vec();
        let identity = InputIdentity::in_current_dir();
        Self {
            profile: Profile::new(&application, &maps, &output),
            application,
            maps,
            reduces,
            output,
            fence: None,
            identity,
            has_output_dir,
            names: Names::default(),
        }
    }

    /// Sets the naming scheme for output files.
    #[must_use]
    pub fn with_names(self, names: Names) -> Self {
        Self { names, ..self }
    }

    /// Returns the naming scheme for output files.
    pub(crate) fn names(&self) -> Names {
        self.names
    }

    /// Returns the output directory, or the URL of the output prefix.
    pub fn output(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.output))
    }

    /// Returns the output destination.
    ///
    /// # Errors
    /// Fails if the URL does not name a supported store.
    pub fn destination(&self) -> std::io::Result<Destination> {
        Destination::parse_fenced(self.output(), self.fence.clone())
    }

    /// Returns a copy that is ready for submission: it has a fence, if the output needs one, and
    /// sampled checksums of the input files. Blocking.
    ///
    /// # Errors
    /// Fails if the output store is unreachable or an input file cannot be read.
    pub fn prepare(&self) -> std::io::Result<Self> {
        let identity = self.identity.with_samples(&self.maps)?;
        Ok(Self { fence: self.destination()?.begin()?, identity, ..self.clone() })
    }

    /// Describes the job that runs the command of `job` for each of `items`.
    ///
    /// # Errors
    /// Fails if the current directory is unknown.
    pub fn for_items(job: &EachJob, items: Vec<Item>, output: &Path) -> std::io::Result<Self> {
        let task = |number| MapTask { number, parts: Vec::new() };
        let maps = (0..items.len() as u32).map(task).collect();
        let [first, last] = [items.first(), items.last()].map(|item| item.map_or(0, Item::number));
        let input = format!("{} items, from {first} to {last}", items.len());
        let mut runs: Vec<(u32, u64)> = (0..).zip(items.iter().map(Item::number)).collect();
        runs.dedup_by_key(|(task, item)| item.wrapping_sub((*task).into()));
        let application = Application::Streaming(job.commands(items)?);
        let mut description = Self::new(application, maps, 0, output);
        let profile = &mut description.profile;
        (profile.command, profile.input) = (job.template.to_string(), input);
        // A command may have side effects, so it must not run twice merely for being slow.
        (profile.has_no_backups, profile.running_max) = (true, job.running_max);
        profile.item_runs = runs;
        profile.item_retries = Some(job.retries);
        // The waves of one run share their lease file.
        profile.pool = Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(&job.lease_file));
        Ok(description)
    }

    /// Returns the input file resolver for a worker.
    pub(crate) fn input_files(&self) -> InputFiles {
        InputFiles::new(self.identity.clone())
    }

    /// Creates `dir`, a directory for uncommitted output under [`Description::work`]. Fails if
    /// the driver's output directory is not visible on this machine.
    pub(crate) fn create_work_dir(&self, dir: &Path) -> std::io::Result<()> {
        if self.has_output_dir && dir.starts_with(self.output()) && !self.output().is_dir() {
            // Another machine may have just created it, and a network file system may have cached
            // its absence. Trying to create it asks the server.
            match std::fs::create_dir(self.output()) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                created => {
                    if created.is_ok() {
                        std::fs::remove_dir(self.output())?;
                    }
                    let message = "output directory not found: workers and driver must share it";
                    return Err(std::io::Error::new(std::io::ErrorKind::NotFound, message));
                }
            }
        }
        std::fs::create_dir_all(dir)
    }

    /// Returns the number of output files.
    pub fn outputs(&self) -> u32 {
        if self.reduces == 0 { self.maps.len() as u32 } else { self.reduces }
    }

    /// Returns the directory for uncommitted output. It is inside the output directory, so that a
    /// rename commits a file. Returns `None` if the output goes to a store, in which case workers
    /// stage it locally.
    pub fn work(&self) -> Option<PathBuf> {
        (!is_url(&self.output)).then(|| self.output().join("_work"))
    }

    /// Serializes the description.
    ///
    /// # Errors
    /// Not expected to fail, since all fields are plain data.
    pub fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(self)
    }

    /// Deserializes a description.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or come from an incompatible version.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}
