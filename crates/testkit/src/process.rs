//! A guard that stops a child process on drop, and signal delivery.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::wait;

/// The time between SIGTERM and SIGKILL, for a program to stop its children.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// A child process. Dropping it sends a signal, SIGKILL by default, and reaps the process.
pub struct Process {
    child: Child,
    /// Whether the child leads its own process group, which then receives all signals.
    is_group: bool,
    drop_signal: &'static str,
    /// The files that capture stdout and stderr, if any.
    logs: Option<[LogFile; 2]>,
}

/// The output files of a process, opened for appending.
pub struct Logs([LogFile; 2]);

struct LogFile {
    path: PathBuf,
    /// The file's length when it was opened. Earlier bytes are from previous processes.
    start: usize,
}

impl Logs {
    /// Redirects the command's stdout and stderr to `base`, with the extensions `.out` and `.err`.
    pub fn redirect(command: &mut Command, base: &Path) -> io::Result<Self> {
        Self::redirect_to(command, &base.with_extension("out"), &base.with_extension("err"))
    }

    /// Redirects the command's stdout and stderr to the given files.
    pub fn redirect_to(command: &mut Command, stdout: &Path, stderr: &Path) -> io::Result<Self> {
        let open = |path: &Path| -> io::Result<(File, LogFile)> {
            let file = File::options().create(true).append(true).open(path)?;
            let start = file.metadata()?.len() as usize;
            Ok((file, LogFile { path: path.to_owned(), start }))
        };
        let ((stdout, stdout_log), (stderr, stderr_log)) = (open(stdout)?, open(stderr)?);
        command.stdout(stdout).stderr(stderr);
        Ok(Self([stdout_log, stderr_log]))
    }
}

impl LogFile {
    fn read(&self) -> String {
        let bytes = fs::read(&self.path).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.start..).unwrap_or_default()).into_owned()
    }
}

impl Process {
    /// Spawns the command with its stdio as configured.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { child: command.spawn()?, is_group: false, drop_signal: "KILL", logs: None })
    }

    /// Spawns the command as the leader of a new process group, so that signals also reach its
    /// descendants.
    pub fn spawn_group(command: &mut Command) -> io::Result<Self> {
        let mut process = Self::spawn(command.process_group(0))?;
        process.is_group = true;
        Ok(process)
    }

    /// Spawns the command without stdin, and appends its output to `log` with the extensions `.out`
    /// and `.err`.
    ///
    /// # Panics
    /// Panics if the command cannot be spawned.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let logs = Logs::redirect(&mut command, log).expect("open the log files");
        Self::spawn(command.stdin(Stdio::null())).expect("spawn the process").with_logs(logs)
    }

    /// Attaches the files that [`Process::stdout`] and [`Process::stderr`] read.
    pub fn with_logs(mut self, logs: Logs) -> Self {
        self.logs = Some(logs.0);
        self
    }

    /// Sets the signal to send on drop. The drop blocks until the process has exited.
    pub fn with_drop_signal(mut self, signal: &'static str) -> Self {
        self.drop_signal = signal;
        self
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the underlying child, for access to its pipes.
    pub fn child_mut(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Returns the captured stdout so far.
    pub fn stdout(&self) -> String {
        self.logs.as_ref().map(|[stdout, _]| stdout.read()).unwrap_or_default()
    }

    /// Returns the captured stderr so far.
    pub fn stderr(&self) -> String {
        self.logs.as_ref().map(|[_, stderr]| stderr.read()).unwrap_or_default()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Returns whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the process to exit. Returns `None` after `timeout`.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<ExitStatus> {
        // Poll quickly at first, so that a short-lived process does not cost a full interval.
        let quick = wait::POLL_INTERVAL.min(timeout);
        wait::poll(quick, Duration::from_millis(1), || self.exit_status())
            .or_else(|| wait::poll(timeout - quick, wait::POLL_INTERVAL, || self.exit_status()))
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// Panics after `timeout`.
    #[track_caller]
    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        match self.wait_timeout(timeout) {
            Some(status) => status,
            None => panic!("process {} did not exit within {timeout:?}", self.id()),
        }
    }

    /// Waits for the process to exit. After `timeout`, stops it and fails.
    pub fn finish(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        if let Some(status) = self.wait_timeout(timeout) {
            return Ok(status);
        }
        let _ = self.try_signal("TERM");
        self.wait_timeout(GRACE_PERIOD);
        self.kill();
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("did not exit within {timeout:?}")))
    }

    /// Closes the process's stdin, if it is a pipe.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Sends a signal, named without the `SIG` prefix, to the process or its group.
    pub fn try_signal(&self, signal: &str) -> io::Result<()> {
        let sign = if self.is_group { "-" } else { "" };
        send_signal(&[format!("{sign}{}", self.id())], signal)
    }

    /// Like [`Process::try_signal`].
    ///
    /// # Panics
    /// Panics if the process is gone.
    #[track_caller]
    pub fn signal(&self, signal: &str) {
        self.try_signal(signal).expect("signal the process");
    }

    /// Sends SIGKILL, and reaps the process.
    pub fn kill(&mut self) {
        if self.is_group {
            // The descendants may outlive the leader, so the group is killed either way.
            let _ = self.try_signal("KILL");
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.drop_signal != "KILL" && self.is_running() {
            let _ = self.try_signal(self.drop_signal);
            let _ = self.child.wait();
        }
        self.kill();
    }
}

/// Sends a signal, named without the `SIG` prefix, to all `targets` at once. A target is a process
/// id, or a process group id with a leading `-`.
pub fn send_signal(targets: &[impl Display], signal: &str) -> io::Result<()> {
    // Use the shell's builtin `kill`: it is always available, and std has no equivalent.
    const KILL: &str = "signal=$1; shift; kill -s \"$signal\" -- \"$@\" 2>/dev/null";
    let targets: Vec<String> = targets.iter().map(ToString::to_string).collect();
    if Command::new("sh").args(["-c", KILL, "kill", signal]).args(&targets).status()?.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("cannot send SIG{signal} to {}", targets.join(", "))))
}

/// Returns the last `count` lines of a log.
pub fn tail(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::procfs;

    pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

    /// A temporary directory for shell scripts, removed on drop.
    pub(crate) struct Scratch(tempfile::TempDir);

    impl Scratch {
        pub(crate) fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        pub(crate) fn start(&self, script: &str) -> Process {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir(&self.0);
            Process::start(command, &self.0.path().join("log"))
        }
    }

    #[test]
    fn output_excludes_earlier_processes() {
        let scratch = Scratch::new();
        for word in ["first", "second"] {
            let mut process = scratch.start(&format!("printf {word}; printf error >&2; exit 3"));
            assert_eq!(process.wait(TIMEOUT).code(), Some(3));
            assert_eq!((&*process.stdout(), &*process.stderr()), (word, "error"));
        }
    }

    #[test]
    fn drop_kills_process() {
        let mut process = Process::spawn(Command::new("sleep").arg("600")).unwrap();
        assert_eq!(process.wait_timeout(Duration::from_millis(20)), None);
        let pid = process.id();
        drop(process);
        assert!(procfs::has_exited(pid));
    }

    #[test]
    fn drop_awaits_graceful_shutdown() {
        let scratch = Scratch::new();
        let script = "trap ': >stopped; exit' TERM; echo ready; while :; do sleep 0.05; done";
        let process = scratch.start(script).with_drop_signal("TERM");
        wait::until("the trap", TIMEOUT, || process.stdout().contains("ready").then_some(()));
        drop(process);
        assert!(scratch.0.path().join("stopped").exists());
    }

    #[test]
    fn drop_kills_group_after_leader_exits() {
        let scratch = Scratch::new();
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!"]);
        let logs = Logs::redirect(&mut command, &scratch.0.path().join("log")).unwrap();
        let mut process = Process::spawn_group(&mut command).unwrap().with_logs(logs);
        process.wait(TIMEOUT);
        let orphan: u32 = process.stdout().trim().parse().unwrap();
        assert!(!procfs::has_exited(orphan));
        drop(process);
        wait::until("the orphan to exit", TIMEOUT, || procfs::has_exited(orphan).then_some(()));
    }
}
