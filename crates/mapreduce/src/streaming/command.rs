//! Execution of a streaming command as a child process.

use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{self, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::fs::fstat;
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::activity::{ActivityTimer, Stdin, TimedReader};
use super::files::WorkingDirectory;
use super::stderr::StderrSummary;
use super::{Commands, missing, pipeline, process_tree, watchdog};
use crate::error::TaskError;
use crate::input::{MapTask, Part};
use crate::task::{Attempt, Counters, Monitor, ReduceTask};

/// The variable that sets a command's inactivity timeout, in milliseconds. 0 disables it.
pub const TIME_LIMIT: &str = "mapreduce_task_timeout";

/// The variable that names a directory in which each attempt's stderr is saved.
pub const LOGS: &str = "kontiki_logs";

/// The interval at which a running command is checked for cancellation and timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A command's environment: the task's variables and its working directory.
pub(super) struct TaskEnv {
    variables: Vec<(String, String)>,
    /// The number of leading variables that are the same for all runs within the task.
    task_variable_count: usize,
    working_dir: Option<WorkingDirectory>,
}

impl TaskEnv {
    fn new(
        attempt: &Attempt,
        kind: char,
        number: u32,
        commands: &Commands,
    ) -> Result<TaskEnv, TaskError> {
        // The submitter may have set the job id.
        let configured_id =
            commands.environment.iter().rfind(|(name, _)| name == "mapreduce_job_id");
        let job = match configured_id.and_then(|(_, id)| id.strip_prefix("job_")) {
            Some(id) => id.to_owned(),
            None => format!("{:x}", attempt.job),
        };
        let task = format!("{job}_{kind}_{number:06}");
        // Each variable is also set under its Hadoop 1 name.
        let task_variables = [
            (["mapreduce_job_id", "mapred_job_id"], format!("job_{job}")),
            (["mapreduce_task_id", "mapred_tip_id"], format!("task_{task}")),
            (
                ["mapreduce_task_attempt_id", "mapred_task_id"],
                format!("attempt_{task}_{}", attempt.attempt),
            ),
            (["mapreduce_task_partition", "mapred_task_partition"], number.to_string()),
            (["mapreduce_task_ismap", "mapred_task_is_map"], (kind == 'm').to_string()),
            (["mapreduce_job_reduces", "mapred_reduce_tasks"], attempt.reduces.to_string()),
        ];
        let dir = WorkingDirectory::create(&commands.files, attempt, &format!("{kind}-{number}"));
        let dir = dir.map_err(|source| TaskError::files("write", &attempt.work_dir, source))?;
        let mut env = TaskEnv {
            variables: commands.environment.clone(),
            task_variable_count: 0,
            working_dir: dir,
        };
        task_variables.into_iter().for_each(|(names, value)| env.set(names, &value));
        env.task_variable_count = env.variables.len();
        Ok(env)
    }

    fn set(&mut self, names: [&str; 2], value: &str) {
        self.variables.extend(names.map(|name| (name.to_owned(), value.to_owned())));
    }

    /// Builds the environment of a map task's commands. The input file variables are only set if
    /// the task has a single part: see [`TaskEnv::start_part`].
    pub(super) fn for_map(
        task: &MapTask,
        attempt: &Attempt,
        commands: &Commands,
    ) -> Result<TaskEnv, TaskError> {
        let mut env = TaskEnv::new(attempt, 'm', task.number, commands)?;
        if let [part] = task.parts.as_slice() {
            env.set_input_file(part);
        }
        Ok(env)
    }

    /// Prepares for a run over `part`: sets the input file variables and resets the working
    /// directory.
    pub(super) fn start_part(&mut self, part: &Part) -> Result<(), TaskError> {
        self.variables.truncate(self.task_variable_count);
        self.set_input_file(part);
        let Some(dir) = &mut self.working_dir else { return Ok(()) };
        dir.reset().map_err(|source| TaskError::files("write", dir.path(), source))
    }

    fn set_input_file(&mut self, part: &Part) {
        let name = String::from_utf8_lossy(&part.name).into_owned();
        self.set(["mapreduce_map_input_file", "map_input_file"], &name);
        self.set(["mapreduce_map_input_start", "map_input_start"], &part.start.to_string());
        self.set(["mapreduce_map_input_length", "map_input_length"], &part.bytes().to_string());
    }

    pub(super) fn for_reduce(
        task: ReduceTask,
        attempt: &Attempt,
        commands: &Commands,
    ) -> Result<TaskEnv, TaskError> {
        TaskEnv::new(attempt, 'r', task.number, commands)
    }

    fn get(&self, name: &str) -> Option<&str> {
        let entry = self.variables.iter().rfind(|(other, _)| other == name);
        entry.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns the inactivity timeout, if any.
    fn time_limit(&self) -> Option<Duration> {
        let limit = self.get(TIME_LIMIT)?.parse().ok().filter(|limit| *limit > 0)?;
        Some(Duration::from_millis(limit))
    }

    /// Opens the attempt's stderr log, if logging is enabled.
    fn open_log(&self) -> Option<File> {
        let dir = Path::new(self.get(LOGS)?);
        let name = self.get("mapreduce_task_attempt_id")?;
        // A log that cannot be opened does not fail the job.
        let open = |path| File::options().create(true).append(true).open(path).ok();
        std::fs::create_dir_all(dir).ok()?;
        open(dir.join(format!("{name}.txt")))
    }

    /// Returns whether `command` or a shipped text file contains `word`.
    fn mentions(&self, word: &str, command: &str) -> bool {
        command.contains(word) || self.working_dir.as_ref().is_some_and(|dir| dir.mentions(word))
    }

    /// Builds a shell with these variables. If files are shipped, it runs in their directory, which
    /// is prepended to `PATH`.
    fn shell(&self) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.envs(self.variables.iter().map(|(name, value)| (name, value)));
        if let Some(dir) = &self.working_dir {
            let mut path = dir.path().as_os_str().to_owned();
            path.push(":");
            let job_path = self.variables.iter().rfind(|(name, _)| name == "PATH");
            let job_path = job_path.map(|(_, path)| path.into());
            path.push(job_path.or_else(|| std::env::var_os("PATH")).unwrap_or_default());
            shell.current_dir(dir.path()).env("PATH", path);
        }
        shell
    }
}

/// The command runner.
pub(super) struct CommandRunner;

impl CommandRunner {
    /// Runs `command`, with `feed` writing its stdin and `consume` reading its stdout concurrently.
    /// Returns the counters that it reported.
    ///
    /// # Errors
    /// Fails if `feed` or `consume` fails, or if the command cannot be started or fails.
    pub(super) fn run(
        command: &str,
        env: &TaskEnv,
        monitor: &dyn Monitor,
        feed: &mut (dyn FnMut(Stdin<'_>) -> Result<(), TaskError> + Send),
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<(), TaskError>,
    ) -> Result<Counters, TaskError> {
        let may_fail = env.get("stream_non_zero_exit_is_failure") == Some("false");
        let mut shell = env.shell();
        shell.arg("-c").arg(if may_fail { command.to_owned() } else { pipeline::guard(command) });
        let (log, limit) = (env.open_log(), env.time_limit());
        let (status, summary) =
            Self::execute(&mut shell, command, log, limit, monitor, feed, consume)?;
        if status.success() || may_fail {
            return Ok(summary.counters);
        }
        let mut text = format!("`{command}` ended with {status}: {}", summary.text());
        if status.code() == Some(1) && summary.text().is_empty() && env.mentions("grep", command) {
            text += "\nhint: `grep` exits with 1 if no line matches: use `grep ... || true`";
        }
        let dir = shell.get_current_dir().unwrap_or(Path::new("."));
        if let Some(hint) = missing::hint(command, &summary.text(), dir) {
            text = format!("{text}\nhint: {hint}");
        }
        Err(TaskError::user(text))
    }

    /// Runs `program`, which is called `command` in messages, and returns its exit status and
    /// stderr. `idle_limit` is the time for which it may neither read nor write.
    ///
    /// # Errors
    /// Fails if `feed` or `consume` fails, or if the program cannot be started or is killed.
    pub(super) fn execute(
        program: &mut Command,
        command: &str,
        log: Option<File>,
        idle_limit: Option<Duration>,
        monitor: &dyn Monitor,
        feed: &mut (dyn FnMut(Stdin<'_>) -> Result<(), TaskError> + Send),
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<(), TaskError>,
    ) -> Result<(ExitStatus, StderrSummary), TaskError> {
        if monitor.is_cancelled() {
            return Err(TaskError::Cancelled);
        }
        let failed = |message: String| TaskError::user(message);
        watchdog::start();
        let mut child = program
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Use a new process group, so that the command's children can be killed too.
            .process_group(0)
            .spawn()
            .map_err(|error| failed(format!("cannot start `{command}`: {error}")))?;
        let group = ProcessGroup::register(&child);
        let (Some(stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(failed(format!("cannot open pipes to `{command}`")));
        };
        let pipes = [fstat(&stdout), fstat(&stderr)].map(|pipe| pipe.map_or(0, |pipe| pipe.st_ino));
        let (done_sender, done_receiver) = mpsc::channel::<()>();
        let timer = &ActivityTimer::new(idle_limit);
        let mut stdout = TimedReader { inner: stdout, timer, monitor: Some(monitor) };
        // Serve stdin, stdout and stderr on separate threads, so that no full pipe blocks the
        // command.
        let (feed_result, consume_result, summary, kill_reason) = thread::scope(|scope| {
            let stdin_thread = scope.spawn(move || feed(Stdin { inner: stdin, timer }));
            let stderr_thread = scope.spawn(move || {
                // A command may log errors while it hangs, so only its status counts as progress.
                StderrSummary::read(
                    TimedReader { inner: stderr, timer, monitor: None },
                    log,
                    |status| {
                        monitor.advanced(0);
                        monitor.set_status(status)
                    },
                )
            });
            let watch_thread =
                scope.spawn(move || group.watch(monitor, &done_receiver, timer, pipes));
            let consume_result = consume(&mut stdout);
            // Closing the pipe makes a command that is still writing fail and exit.
            drop(stdout);
            let (feed_result, summary) = (stdin_thread.join(), stderr_thread.join());
            group.wait();
            drop(done_sender);
            (feed_result, consume_result, summary, watch_thread.join())
        });
        // Unregister the group before reaping the child, after which its id may be reused.
        watchdog::unregister(group.0);
        let status = child.wait();
        let panicked = |_| failed("a command's I/O thread panicked".into());
        let (feed_result, summary) = (feed_result.map_err(panicked)?, summary.map_err(panicked)?);
        monitor.set_stderr(&summary.text());
        match kill_reason.map_err(panicked)? {
            None => {}
            Some(KillReason::Cancelled) => return Err(TaskError::Cancelled),
            Some(KillReason::Prompted) => {
                let message = format!(
                    "`{command}` waited for input from the terminal, which commands cannot use\n\
                     hint: pass the password or answer in an option, a file or a variable\n{}",
                    summary.text()
                );
                return Err(TaskError::User { message, place: None, suspects: Some(0..0) });
            }
            Some(KillReason::TimedOut) => {
                let seconds = idle_limit.unwrap_or_default().as_secs_f64();
                let message = format!(
                    "`{command}` neither read nor wrote anything for {seconds} s (--task-timeout): {}",
                    summary.text()
                );
                // Empty suspects disable bisection, in which every probe would take the full
                // timeout.
                return Err(TaskError::User { message, place: None, suspects: Some(0..0) });
            }
        }
        consume_result?;
        feed_result?;
        let status =
            status.map_err(|error| failed(format!("cannot wait for `{command}`: {error}")))?;
        Ok((status, summary))
    }
}

/// The reason that a command was killed.
enum KillReason {
    Cancelled,
    TimedOut,
    Prompted,
}

/// A command's process group. It is safe to signal until the command has been reaped.
#[derive(Clone, Copy)]
struct ProcessGroup(Pid);

impl ProcessGroup {
    fn register(child: &process::Child) -> Self {
        let group = Pid::from_child(child);
        watchdog::register(group);
        Self(group)
    }

    /// Terminates the command if there is a [`KillReason`], or if it has failed and left children
    /// running. Returns early once the sender of `done_receiver` is dropped.
    fn watch(
        self,
        monitor: &dyn Monitor,
        done_receiver: &Receiver<()>,
        timer: &ActivityTimer,
        pipes: [u64; 2],
    ) -> Option<KillReason> {
        while done_receiver.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let reason = match monitor.is_cancelled() {
                true => Some(KillReason::Cancelled),
                false if self.awaits_terminal() => Some(KillReason::Prompted),
                false => timer.has_timed_out().then_some(KillReason::TimedOut),
            };
            if reason.is_some()
                || self.status(WaitIdOptions::NOHANG).is_some_and(|status| status != 0)
            {
                process_tree::terminate(self.0, pipes);
                return reason;
            }
        }
        None
    }

    /// Returns whether the kernel has stopped the group for using the terminal in the background.
    fn awaits_terminal(self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(self.0), options).ok().flatten();
        let signal = status.and_then(|status| status.stopping_signal());
        [Signal::TTIN, Signal::TTOU].iter().any(|stop| signal == Some(stop.as_raw()))
    }

    /// Waits for the command to exit, without reaping it.
    fn wait(self) {
        self.status(WaitIdOptions::empty());
    }

    /// Returns the command's exit code, -1 if a signal killed it, or `None` if it is still running.
    fn status(self, options: WaitIdOptions) -> Option<i32> {
        // `NOWAIT` leaves a zombie, which prevents reuse of the process id.
        let options = options | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = retry_on_intr(|| waitid(WaitId::Pid(self.0), options)).ok()??;
        Some(status.exit_status().unwrap_or(-1))
    }
}

/// Checks that the first program in `command` exists, as far as possible without running it.
///
/// # Errors
/// Returns a human-readable message if the command is empty or the program is missing.
pub fn check_command(command: &str) -> Result<(), String> {
    let Some(first) = command.split_whitespace().next() else {
        return Err("the command is empty".into());
    };
    // Leave quotes, variables, assignments and other syntax to the shell.
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    if !first.chars().all(is_plain) {
        return Ok(());
    }
    let status = Command::new("/bin/sh")
        .args(["-c", "command -v -- \"$0\"", first])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .map_err(|error| format!("cannot start a shell: {error}"))?;
    if status.success() {
        return Ok(());
    }
    let mut message = format!("there is no command `{first}`");
    if Path::new(first).is_file() {
        message += "\nhint: to run this file, name its interpreter, or ship it with --files \
                    (--code for `mr each`)";
    }
    Err(message)
}
