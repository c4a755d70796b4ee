//! The program that runs a wave of items.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::manifest::{FAILED_DIR, Item};
use super::retry::run_with_retries;
use super::slots::CommandSlot;
use super::template::Template;
use super::versions::{NO_FILES, VersionLog, version};
use super::{code, escape, unescape};
use crate::api::Output;
use crate::error::TaskError;
use crate::input::{InputFile, MapTask, logical_current_dir};
use crate::shuffle::Fetch;
use crate::streaming::command::CommandRunner;
use crate::streaming::files::ShippedFile;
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
    /// An absolute directory that receives each item's full stderr, and its stdout if it fails.
    pub logs: Option<PathBuf>,
    /// An absolute path that exists for as long as this run owns the output. It keeps the job of a
    /// killed driver from starting more items.
    pub lease_file: PathBuf,
    /// The absolute output directory, if it should keep the versions of the items' files and the
    /// copies of the code. The driver must then call [`super::collect_written_files`].
    pub state_dir: Option<PathBuf>,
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
    /// The real lease file, in a journal of releases 0.4.0 to 0.6.0 whose `lease_file` is a dummy.
    extended_lease_file: Option<String>,
    state_dir: Option<String>,
    items: Vec<Item>,
}

fn to_path(escaped: &str) -> PathBuf {
    OsString::from_vec(unescape(escaped)).into()
}

impl EachJob {
    /// Creates a job without limits or retries.
    pub fn new(template: Template, lease_file: PathBuf) -> Self {
        let (timeout, running_max, code, environment, logs) = Default::default();
        Self {
            template,
            retries: 0,
            timeout,
            running_max,
            code,
            environment,
            logs,
            lease_file,
            state_dir: None,
        }
    }

    fn spec(&self, items: Vec<Item>) -> std::io::Result<WaveSpec> {
        let escape_path = |path: &Path| escape(path.as_os_str().as_bytes());
        Ok(WaveSpec {
            template: self.template.clone(),
            retries: self.retries,
            timeout: self.timeout,
            current_dir: escape_path(&logical_current_dir()?),
            logs: self.logs.as_deref().map(escape_path),
            lease_file: escape_path(&self.lease_file),
            extended_lease_file: None,
            state_dir: self.state_dir.as_deref().map(escape_path),
            items,
        })
    }

    /// Encodes the wave of `items` as the commands of a streaming job.
    pub(crate) fn commands(&self, items: Vec<Item>) -> std::io::Result<Commands> {
        let spec = self.spec(items)?;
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
    code_dir: Mutex<Option<PathBuf>>,
    versions: VersionLog,
}

impl Wave {
    /// Returns the wave that a streaming job's commands describe, if any.
    pub(crate) fn from_commands(commands: &Commands) -> Option<Self> {
        let ((_, spec), environment) =
            commands.environment.split_first().filter(|((name, _), _)| name == WAVE)?;
        Some(Self::new(serde_json::from_str(spec).ok()?, environment, &commands.files))
    }

    /// Returns a wave without a list, whose items are passed to [`Wave::run_item`].
    pub(super) fn local(job: &EachJob) -> std::io::Result<Self> {
        Ok(Self::new(job.spec(Vec::new())?, &job.environment, &job.code))
    }

    fn new(mut spec: WaveSpec, environment: &[(String, String)], code: &[ShippedFile]) -> Self {
        spec.lease_file = spec.extended_lease_file.take().unwrap_or(spec.lease_file);
        let (code_dir, versions) = Default::default();
        Self { spec, environment: environment.to_vec(), code: code.to_vec(), code_dir, versions }
    }

    /// Returns the directory for copies of the code and version logs. It is temporary if the driver
    /// would not read them.
    fn state_dir(&self, attempt: &Attempt) -> PathBuf {
        self.spec.state_dir.as_deref().map_or_else(|| attempt.work_dir.clone(), to_path)
    }

    fn code_dir(&self, attempt: &Attempt) -> Result<Option<PathBuf>, TaskError> {
        let mut dir = self.code_dir.lock().unwrap_or_else(PoisonError::into_inner);
        if dir.is_none() && !self.code.is_empty() {
            let parent = self.state_dir(attempt);
            let copy = code::unpack(&self.code, &parent, &to_path(&self.spec.lease_file), attempt);
            *dir = Some(copy.map_err(|source| TaskError::files("write", &parent, source))?);
        }
        Ok(dir.clone())
    }

    fn log_path(&self, item: &Item, extension: &str) -> Option<PathBuf> {
        Some(to_path(self.spec.logs.as_ref()?).join(format!("{}.{extension}", item.number)))
    }

    fn command(
        &self,
        item: &Item,
        slot: &CommandSlot,
        attempt: &Attempt,
    ) -> Result<Command, TaskError> {
        let words = self.spec.template.expand_in_slot(&item.bytes(), item.number, slot.0);
        let words = words.map_err(TaskError::user)?;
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

    /// Runs an item. If its command keeps failing, the task still succeeds, with a report as its
    /// output, so that the other items go on.
    pub(super) fn run_item(
        &self,
        item: &Item,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        monitor.set_status(&item.line);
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

    /// Runs an item once. A failure of its command is a [`TaskError::User`].
    fn run(
        &self,
        item: &Item,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let slot = CommandSlot::acquire(monitor)?;
        let (base, names) =
            (to_path(&self.spec.current_dir), self.spec.template.file_names(&item.bytes()));
        let before = version(&base, &names);
        let (stdout_log, mut failure) = (self.log_path(item, "out"), None);
        let fill = |output: &mut Output<'_>| {
            self.check_lease()?;
            match self.execute(self.command(item, &slot, attempt)?, item, output, monitor) {
                // Complete the file, so that it can be saved.
                Err(error @ TaskError::User { .. }) if stdout_log.is_some() => {
                    failure = Some(error)
                }
                result => result?,
            }
            Ok((MapStats { input_records: 1, ..MapStats::default() }, None))
        };
        let output = write_output(task, attempt, Box::new(fill))?;
        if let Some((error, log)) = failure.zip(stdout_log) {
            // Best effort, and the logs may be on another file system.
            let _ = fs::copy(&output.file, log);
            let _ = fs::remove_file(&output.file);
            return Err(error);
        }
        let versions = [before, version(&base, &names)];
        if versions != [NO_FILES; 2] {
            self.check_lease()?;
            // A lost record is no reason to repeat the command: detection falls back on file times.
            let _ = self.versions.append(&self.state_dir(attempt), attempt, item.number, versions);
        }
        Ok(output)
    }

    /// Executes an item's command, and copies its stdout to `output`.
    fn execute(
        &self,
        mut command: Command,
        item: &Item,
        output: &mut Output<'_>,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError> {
        let name = command.get_program().to_string_lossy().into_owned();
        // A log that cannot be opened does not fail the item.
        let open = |path| File::options().create(true).append(true).open(path).ok();
        let log = self.log_path(item, "txt").and_then(open);
        let deadline = self.spec.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let timed = TimedMonitor { inner: monitor, deadline, stderr: Mutex::default() };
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
                return Ok(());
            }
            Ok((status, _)) => format!("ended with {status}"),
            Err(TaskError::Cancelled) if !monitor.is_cancelled() => {
                format!("timed out after {} s", self.spec.timeout.unwrap_or_default().as_secs_f64())
            }
            Err(error) => return Err(error),
        };
        let stderr = timed.stderr.lock().unwrap_or_else(PoisonError::into_inner);
        Err(TaskError::user(format!("`{name}` {ending}\n{stderr}")))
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

    fn set_status(&self, status: &str) {
        self.inner.set_status(status);
    }

    fn set_stderr(&self, stderr: &str) {
        stderr.clone_into(&mut self.stderr.lock().unwrap_or_else(PoisonError::into_inner));
        self.inner.set_stderr(stderr);
    }

    fn is_cancelled(&self) -> bool {
        self.inner.is_cancelled()
            || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

/// Returns the name under which an item's output or failure report is committed.
pub(super) fn output_name(number: u64, output: &MapOutput) -> String {
    match output.counters.get(COUNTER_GROUP, FAILED_COUNTER) {
        0 => format!("mr-out-{number}"),
        _ => format!("{FAILED_DIR}/{number}"),
    }
}

fn only_maps<T>() -> Result<T, TaskError> {
    Err(TaskError::user("a wave of items has only map tasks"))
}

impl Program for Wave {
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let item = self.spec.items.get(task.number as usize).ok_or(TaskError::Cancelled)?;
        self.run_item(item, task, attempt, monitor)
    }

    fn output_name(&self, task: u32, output: &MapOutput) -> Option<String> {
        Some(output_name(self.spec.items.get(task as usize)?.number, output))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journaled_wave_finds_its_real_lease_file() {
        let spec = r#"{"template":{"words":["echo","{%}"],"column_separator":null,"is_extended":true},
            "retries":0,"timeout":null,"current_dir":"/","logs":null,"lease_file":"(upgrade)",
            "extended_lease_file":"/out/_work/lease","state_dir":null,"items":[]}"#;
        let mut commands = Commands::new("false", "");
        commands.environment = vec![(WAVE.to_owned(), spec.to_owned())];
        assert_eq!(Wave::from_commands(&commands).unwrap().spec.lease_file, "/out/_work/lease");
    }
}
