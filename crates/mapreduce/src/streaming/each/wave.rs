//! The program that runs a wave of items.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::manifest::{FAILED_DIR, Item};
use super::retry::run_with_retries;
use super::template::Template;
use super::{escape, unescape};
use crate::api::Output;
use crate::error::TaskError;
use crate::input::{InputFile, MapTask, logical_current_dir};
use crate::shuffle::Fetch;
use crate::streaming::command::CommandRunner;
use crate::streaming::files::{ShippedFile, WorkingDirectory};
use crate::streaming::{COUNTER_GROUP, Commands, copy_lines};
use crate::task::{
    Attempt, MapOutput, MapStats, Monitor, Program, ReduceOutput, ReduceTask, write_output,
};

/// The counter of failed items, in the framework's group.
pub const FAILED_COUNTER: &str = "items_failed";

/// The variable that turns a streaming job into a wave. Its value is a [`WaveSpec`] as JSON.
const WAVE: &str = "kontiki_each";

/// The settings of a job that runs a command for each item.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EachJob {
    /// The command.
    pub template: Template,
    /// The number of times that a failed item is run again.
    pub retries: u32,
    /// The time after which a command is killed.
    pub timeout: Option<Duration>,
    /// The maximum number of items that run at a time on a coordinator's workers.
    pub running_max: Option<u32>,
    /// The files of the commands' working directory. Without any, commands run in the driver's.
    pub code: Vec<ShippedFile>,
    /// Environment variables for the commands.
    pub environment: Vec<(String, String)>,
    /// An absolute directory that receives each item's full stderr.
    pub logs: Option<PathBuf>,
    /// An absolute path that exists for as long as this run owns the output. It keeps the job of a
    /// killed driver from starting more items.
    pub lease_file: PathBuf,
}

/// A wave's settings and items. Paths are escaped, since they need not be UTF-8.
#[derive(Debug, Serialize, Deserialize)]
struct WaveSpec {
    template: Template,
    retries: u32,
    timeout: Option<Duration>,
    current_dir: String,
    logs: Option<String>,
    lease_file: String,
    items: Vec<Item>,
}

fn to_path(escaped: &str) -> PathBuf {
    OsString::from_vec(unescape(escaped)).into()
}

impl EachJob {
    /// Creates a job without limits or retries.
    pub fn new(template: Template, lease_file: PathBuf) -> Self {
        let (timeout, running_max, code, environment, logs) = Default::default();
        Self { template, retries: 0, timeout, running_max, code, environment, logs, lease_file }
    }

    /// Encodes the wave of `items` as the commands of a streaming job.
    pub(crate) fn commands(&self, items: Vec<Item>) -> std::io::Result<Commands> {
        let escape_path = |path: &Path| escape(path.as_os_str().as_bytes());
        let spec = WaveSpec {
            template: self.template.clone(),
            retries: self.retries,
            timeout: self.timeout,
            current_dir: escape_path(&logical_current_dir()?),
            logs: self.logs.as_deref().map(escape_path),
            lease_file: escape_path(&self.lease_file),
            items,
        };
        let mut commands = Commands::new("false", "");
        commands.files.clone_from(&self.code);
        commands.environment = vec![(WAVE.to_owned(), serde_json::to_string(&spec)?)];
        commands.environment.extend_from_slice(&self.environment);
        Ok(commands)
    }
}

/// The program of a wave. Task N runs the wave's Nth item.
pub(crate) struct Wave {
    spec: WaveSpec,
    environment: Vec<(String, String)>,
    code: Vec<ShippedFile>,
    /// The shipped code, which is unpacked once per worker.
    code_dir: Mutex<Option<WorkingDirectory>>,
}

impl Wave {
    /// Returns the wave that a streaming job's commands describe, if any.
    pub(crate) fn from_commands(commands: &Commands) -> Option<Self> {
        let ((_, spec), environment) =
            commands.environment.split_first().filter(|((name, _), _)| name == WAVE)?;
        Some(Self {
            spec: serde_json::from_str(spec).ok()?,
            environment: environment.to_vec(),
            code: commands.files.clone(),
            code_dir: Mutex::default(),
        })
    }

    fn code_dir(&self, attempt: &Attempt) -> Result<Option<PathBuf>, TaskError> {
        let mut dir = self.code_dir.lock().unwrap_or_else(PoisonError::into_inner);
        if dir.is_none() {
            let created =
                WorkingDirectory::create(&self.code, attempt, &format!("{:x}", attempt.job));
            *dir = created.map_err(|source| TaskError::files("write", &attempt.folder, source))?;
        }
        Ok(dir.as_ref().map(|dir| dir.path().to_owned()))
    }

    fn command(&self, item: &Item, attempt: &Attempt) -> Result<Command, TaskError> {
        let words =
            self.spec.template.expand(&item.bytes(), item.number).map_err(TaskError::user)?;
        let mut words = words.iter().map(|word| OsStr::from_bytes(word));
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).envs(self.environment.iter().cloned());
        match self.code_dir(attempt)? {
            Some(dir) => {
                let configured = self.environment.iter().rfind(|(name, _)| name == "PATH");
                let rest =
                    configured.map(|(_, path)| path.into()).or_else(|| std::env::var_os("PATH"));
                let path = [dir.as_os_str(), &rest.unwrap_or_default()].join(OsStr::new(":"));
                command.current_dir(dir).env("PATH", path);
            }
            // A worker on another machine may lack the driver's directory.
            None if to_path(&self.spec.current_dir).is_dir() => {
                command.current_dir(to_path(&self.spec.current_dir));
            }
            None => {}
        }
        Ok(command)
    }

    /// Fails if the run has lost the output. Call it after creating the attempt's file: the next run
    /// then removes that file together with the lease, so it cannot be committed.
    fn check_lease(&self) -> Result<(), TaskError> {
        let lease_file = to_path(&self.spec.lease_file);
        if lease_file.exists() {
            return Ok(());
        }
        let reason = "another run has taken over the output, or the worker does not share it";
        Err(TaskError::Input {
            path: lease_file.display().to_string(),
            source: std::io::Error::other(reason),
        })
    }

    /// Runs an item once. A failure of its command is a [`TaskError::User`].
    fn run(
        &self,
        item: &Item,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let mut command = self.command(item, attempt)?;
        let name = command.get_program().to_string_lossy().into_owned();
        let log = self.spec.logs.as_ref().and_then(|dir| {
            // A log that cannot be opened does not fail the item.
            let path = to_path(dir).join(format!("{}.txt", item.number));
            File::options().create(true).append(true).open(path).ok()
        });
        let deadline = self.spec.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let timed = TimedMonitor { inner: monitor, deadline, stderr: Mutex::default() };
        let fill = |output: &mut Output<'_>| {
            self.check_lease()?;
            let mut consume = |stdout: &mut dyn std::io::Read| copy_lines(stdout, output);
            let result = CommandRunner::execute(
                &mut command,
                &name,
                log,
                None,
                &timed,
                &mut |_| Ok(()),
                &mut consume,
            );
            let ending = match result {
                Ok((status, stderr)) if status.success() => {
                    stderr
                        .counters
                        .iter()
                        .for_each(|(group, name, sum)| output.count(group, name, sum));
                    return Ok((MapStats { input_records: 1, ..MapStats::default() }, None));
                }
                Ok((status, _)) => format!("ended with {status}"),
                Err(TaskError::Cancelled) if !monitor.is_cancelled() => {
                    format!(
                        "timed out after {} s",
                        self.spec.timeout.unwrap_or_default().as_secs_f64()
                    )
                }
                Err(error) => return Err(error),
            };
            let stderr = timed.stderr.lock().unwrap_or_else(PoisonError::into_inner);
            Err(TaskError::user(format!("`{name}` {ending}\n{stderr}")))
        };
        write_output(task, attempt, Box::new(fill))
    }
}

/// A monitor that cancels a command at a deadline, and keeps its stderr.
struct TimedMonitor<'a> {
    inner: &'a dyn Monitor,
    deadline: Option<Instant>,
    stderr: Mutex<String>,
}

impl Monitor for TimedMonitor<'_> {
    fn advanced(&self, amount: u64) {
        self.inner.advanced(amount);
    }

    fn said(&self, status: &str) {
        self.inner.said(status);
    }

    fn wrote(&self, stderr: &str) {
        stderr.clone_into(&mut self.stderr.lock().unwrap_or_else(PoisonError::into_inner));
        self.inner.wrote(stderr);
    }

    fn is_cancelled(&self) -> bool {
        self.inner.is_cancelled()
            || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

fn only_maps<T>() -> Result<T, TaskError> {
    Err(TaskError::user("a wave of items has only map tasks"))
}

impl Program for Wave {
    /// Runs an item. If its command keeps failing, the task still succeeds, with a report as its
    /// output, so that the other items go on.
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let item = self.spec.items.get(task.number as usize).ok_or(TaskError::Cancelled)?;
        monitor.said(&item.line);
        let run = || self.run(item, task, attempt, monitor);
        let error = match run_with_retries(self.spec.retries, attempt, monitor, run)? {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        let report = |output: &mut Output<'_>| {
            self.check_lease()?;
            output.line(item.line.as_bytes())?;
            output.line(error.trim_end().as_bytes())?;
            output.count(COUNTER_GROUP, FAILED_COUNTER, 1);
            Ok((MapStats { input_records: 1, ..MapStats::default() }, None))
        };
        write_output(task, attempt, Box::new(report))
    }

    fn output_name(&self, task: u32, output: &MapOutput) -> Option<String> {
        let number = self.spec.items.get(task as usize)?.number;
        Some(match output.counters.get(COUNTER_GROUP, FAILED_COUNTER) {
            0 => format!("mr-out-{number}"),
            _ => format!("{FAILED_DIR}/{number}"),
        })
    }

    fn probe(
        &self,
        _: &MapTask,
        _: Range<u64>,
        _: &Attempt,
        _: &dyn Monitor,
    ) -> Result<(), TaskError> {
        only_maps()
    }

    fn reduce(
        &self,
        _: ReduceTask,
        _: &dyn Fetch,
        _: &Attempt,
        _: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError> {
        only_maps()
    }

    fn sequential(&self, _: &[InputFile], _: &Path) -> Result<(), TaskError> {
        only_maps()
    }

    fn sequential_maps(&self, _: &[InputFile], _: &Path) -> Result<(), TaskError> {
        only_maps()
    }
}
