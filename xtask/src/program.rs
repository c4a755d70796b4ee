//! Subprocess execution with output capture, timeouts and kill-on-drop process groups.

use anyhow::{Context, Result, bail};
use kontiki_testkit::process::{Logs, Process, send_signal};
use kontiki_testkit::wait::{self, POLL_INTERVAL};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Grace period between SIGTERM and SIGKILL, for a program to stop its children.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// The output and exit status of a finished program.
pub struct Output {
    pub success: bool,
    /// The exit code, or `None` if a signal killed the program.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// A subprocess builder.
pub struct Program {
    command: Command,
    name: String,
    input: Option<Vec<u8>>,
}

impl Program {
    pub fn new(program: impl AsRef<OsStr>) -> Program {
        let name = program.as_ref().to_string_lossy().into_owned();
        let mut command = Command::new(program);
        // `cargo xtask` sets these variables for xtask itself. If nested Cargo calls inherited
        // them, build scripts that read them (such as ring's) would rerun and force rebuilds.
        for (key, _) in std::env::vars_os() {
            let name = key.to_string_lossy();
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&key);
            }
        }
        Program { command, name, input: None }
    }

    pub fn args<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(mut self, arguments: I) -> Program {
        for argument in arguments {
            let _ = write!(self.name, " {}", argument.as_ref().to_string_lossy());
            self.command.arg(argument);
        }
        self
    }

    pub fn env(mut self, key: &str, value: impl AsRef<OsStr>) -> Program {
        self.command.env(key, value);
        self
    }

    /// Replaces the whole environment.
    pub fn environment(mut self, variables: &[(String, String)]) -> Program {
        self.command.env_clear().envs(variables.iter().cloned());
        self
    }

    pub fn current_dir(mut self, directory: &Path) -> Program {
        self.command.current_dir(directory);
        self
    }

    /// Sets the bytes to write to stdin.
    pub fn input(mut self, bytes: Vec<u8>) -> Program {
        self.input = Some(bytes);
        self
    }

    /// Runs the program with inherited stdout and stderr, and returns whether it succeeded.
    pub fn succeeds(mut self) -> Result<bool> {
        let status = self.command.stdin(Stdio::null()).status();
        Ok(status.with_context(|| format!("cannot run `{}`", self.name))?.success())
    }

    /// Like [`Program::output_with_timeout`], with a 60 s timeout.
    pub fn output(self) -> Result<String> {
        self.output_with_timeout(Duration::from_secs(60))
    }

    /// Runs the program and returns its stdout. Fails if the program fails or exceeds `limit`.
    pub fn output_with_timeout(self, limit: Duration) -> Result<String> {
        let name = self.name.clone();
        let finished = self.run_with_timeout(limit)?;
        if !finished.success {
            bail!("`{name}` failed:\n{}{}", finished.stdout, finished.stderr);
        }
        Ok(finished.stdout)
    }

    /// Runs the program to completion. After `limit`, kills it and its children.
    pub fn run_with_timeout(mut self, limit: Duration) -> Result<Output> {
        let input = self.input.take();
        self.command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
        self.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let name = self.name.clone();
        let mut group = self.spawn_group()?;
        let child = group.process.child_mut();
        let writer = input.zip(child.stdin.take()).map(|(bytes, mut pipe)| {
            // Ignore write errors: if the program exits early, its exit code decides.
            std::thread::spawn(move || drop(std::io::Write::write_all(&mut pipe, &bytes)))
        });
        let stdout = read_all(child.stdout.take());
        let stderr = read_all(child.stderr.take());
        let status = group.wait(limit).with_context(|| format!("`{name}`"))?;
        if let Some(writer) = writer {
            let _ = writer.join();
        }
        Ok(Output {
            success: status.success(),
            code: status.code(),
            stdout: join_reader(stdout),
            stderr: join_reader(stderr),
        })
    }

    /// Spawns the program, appending its stdout and stderr to `log` with extensions `.out` and
    /// `.err`.
    pub fn spawn_logged(mut self, log: &Path) -> Result<Group> {
        self.command.stdin(Stdio::null());
        self.spawn_with_output(log)
    }

    /// Like [`Program::spawn_logged`], but keeps stdin open until [`Group::close_stdin`].
    pub fn spawn_logged_with_stdin(mut self, log: &Path) -> Result<Group> {
        self.command.stdin(Stdio::piped());
        self.spawn_with_output(log)
    }

    fn spawn_with_output(mut self, log: &Path) -> Result<Group> {
        let logs = Logs::redirect(&mut self.command, log)
            .with_context(|| format!("cannot open the logs at {}", log.display()))?;
        let Group { process, _registration } = self.spawn_group()?;
        Ok(Group { process: process.with_logs(logs), _registration })
    }

    /// Spawns the program as the leader of a new process group.
    fn spawn_group(mut self) -> Result<Group> {
        let process = Process::spawn_group(&mut self.command)
            .with_context(|| format!("cannot run `{}`", self.name))?;
        Ok(Group { _registration: Registration::new(process.id()), process })
    }
}

/// Returns whether `name` is on the `PATH`.
pub fn is_installed(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

/// A process group: a program and its descendants. Dropping it kills them all.
pub struct Group {
    process: Process,
    /// Declared last, so that the group stays registered until it has been killed.
    _registration: Registration,
}

impl Group {
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn process_mut(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Returns the program's stderr so far, if it is logged.
    pub fn stderr(&self) -> String {
        self.process.stderr()
    }

    /// Sends the signal to the whole group, as a terminal does.
    pub fn signal(&self, signal: &str) -> Result<()> {
        Ok(self.process.try_signal(signal)?)
    }

    /// Closes the program's stdin, if open.
    pub fn close_stdin(&mut self) {
        drop(self.process.child_mut().stdin.take());
    }

    /// Waits for the group leader to exit. On timeout, sends the group SIGTERM, then SIGKILL if
    /// necessary, and fails.
    pub fn wait(&mut self, limit: Duration) -> Result<ExitStatus> {
        if let Some(status) = self.process.wait_timeout(limit) {
            return Ok(status);
        }
        let _ = self.signal("TERM");
        if self.process.wait_timeout(GRACE_PERIOD).is_none() {
            self.process.kill();
        }
        bail!("did not exit within {} s", limit.as_secs_f32());
    }

    /// Returns whether the group leader is still running.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }
}

/// A group's entry in the set of running groups, removed on drop.
struct Registration(u32);

impl Registration {
    fn new(group: u32) -> Registration {
        running().insert(group);
        write_mirror();
        Registration(group)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        running().remove(&self.0);
        write_mirror();
    }
}

/// Terminates all running groups. This is the last resort when an item times out.
pub fn terminate_all_groups() {
    let signal_all = |signal| {
        let groups: Vec<String> = running().iter().map(|id| format!("-{id}")).collect();
        let _ = send_signal(&groups, signal);
    };
    signal_all("TERM");
    // A group is deregistered when its owner drops it.
    wait::poll(GRACE_PERIOD, POLL_INTERVAL, || running().is_empty().then_some(()));
    signal_all("KILL");
}

/// Mirrors the running group ids to `file`, so that a script can clean up if xtask itself is
/// killed.
pub fn mirror_groups_to(file: PathBuf) {
    *mirror_file() = Some(file);
    write_mirror();
}

static RUNNING: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());
static MIRROR_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

fn running() -> MutexGuard<'static, BTreeSet<u32>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn mirror_file() -> MutexGuard<'static, Option<PathBuf>> {
    MIRROR_FILE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_mirror() {
    if let Some(file) = mirror_file().as_ref() {
        let ids: String = running().iter().map(|id| format!("{id}\n")).collect();
        // Best effort: the list is rarely needed.
        let _ = std::fs::write(file, ids);
    }
}

fn read_all(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

fn join_reader(reader: JoinHandle<Vec<u8>>) -> String {
    String::from_utf8_lossy(&reader.join().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_stdin_to_stdout() {
        let output = Program::new("cat").input(b"hello".to_vec()).output().expect("cat runs");
        assert_eq!(output, "hello");
    }

    #[test]
    fn timeout_kills_process_group() {
        let started = std::time::Instant::now();
        let result = Program::new("sh")
            .args(["-c", "sleep 60 & sleep 60"])
            .run_with_timeout(Duration::from_millis(200));
        assert!(result.is_err());
        assert!(started.elapsed() < Duration::from_secs(20));
    }

    #[test]
    fn error_includes_stderr() {
        let error = Program::new("sh").args(["-c", "echo why >&2; exit 3"]).output();
        assert!(error.expect_err("exit 3").to_string().contains("why"));
    }
}
