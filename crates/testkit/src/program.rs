//! Subprocess execution with output capture and timeouts.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::process::{Logs, Process};

/// The output and exit status of a finished program.
pub struct Output {
    /// Whether the exit code is 0.
    pub success: bool,
    /// The exit code, or `None` if a signal killed the program.
    pub code: Option<i32>,
    /// The standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// The standard error, likewise.
    pub stderr: String,
}

/// A subprocess builder.
pub struct Program {
    command: Command,
    name: String,
    input: Option<Vec<u8>>,
}

impl From<Command> for Program {
    fn from(command: Command) -> Self {
        Program { name: format!("{command:?}"), command, input: None }
    }
}

impl Program {
    /// Starts to build a command that runs `program`.
    pub fn new(program: impl AsRef<OsStr>) -> Program {
        let name = program.as_ref().to_string_lossy().into_owned();
        let mut command = Command::new(program);
        // Cargo sets these variables for the program that it runs. If nested Cargo calls inherited
        // them, build scripts that read them (such as ring's) would rerun and force rebuilds.
        for (key, _) in std::env::vars_os() {
            let name = key.to_string_lossy();
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&key);
            }
        }
        Program { command, name, input: None }
    }

    /// Appends arguments.
    pub fn args<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(mut self, arguments: I) -> Program {
        for argument in arguments {
            let _ = write!(self.name, " {}", argument.as_ref().to_string_lossy());
            self.command.arg(argument);
        }
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, key: &str, value: impl AsRef<OsStr>) -> Program {
        self.command.env(key, value);
        self
    }

    /// Replaces the whole environment.
    pub fn environment(mut self, variables: &[(String, String)]) -> Program {
        self.command.env_clear().envs(variables.iter().cloned());
        self
    }

    /// Sets the working directory.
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
    pub fn succeeds(mut self) -> io::Result<bool> {
        let status = self.command.stdin(Stdio::null()).status();
        Ok(status.map_err(|error| self.failure(&error))?.success())
    }

    /// Like [`Program::output_with_timeout`], with a 60 s timeout.
    pub fn output(self) -> io::Result<String> {
        self.output_with_timeout(Duration::from_secs(60))
    }

    /// Runs the program and returns its stdout. Fails if the program fails or exceeds `limit`.
    pub fn output_with_timeout(self, limit: Duration) -> io::Result<String> {
        let name = self.name.clone();
        let Output { success, stdout, stderr, .. } = self.run_with_timeout(limit)?;
        match success {
            true => Ok(stdout),
            false => Err(io::Error::other(format!("`{name}` failed:\n{stdout}{stderr}"))),
        }
    }

    /// Runs the program to completion. After `limit`, kills it and its children.
    pub fn run_with_timeout(mut self, limit: Duration) -> io::Result<Output> {
        let input = self.input.take();
        self.command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
        self.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let process = Process::spawn_group(&mut self.command);
        let mut process = process.map_err(|error| self.failure(&error))?;
        let child = process.child_mut();
        let writer = input.zip(child.stdin.take()).map(|(bytes, mut pipe)| {
            // Ignore write errors: if the program exits early, its exit code decides.
            std::thread::spawn(move || drop(io::Write::write_all(&mut pipe, &bytes)))
        });
        let stdout = read_all(child.stdout.take());
        let stderr = read_all(child.stderr.take());
        let status = process.finish(limit).map_err(|error| self.failure(&error))?;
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
    /// `.err`. It stays in the caller's process group, so a test runner that stops the test stops
    /// it too.
    pub fn spawn_logged(mut self, log: &Path) -> io::Result<Process> {
        self.command.stdin(Stdio::null());
        self.spawn_with_output(log)
    }

    /// Like [`Program::spawn_logged`], but keeps stdin open until [`Process::close_stdin`].
    pub fn spawn_logged_with_stdin(mut self, log: &Path) -> io::Result<Process> {
        self.command.stdin(Stdio::piped());
        self.spawn_with_output(log)
    }

    fn spawn_with_output(mut self, log: &Path) -> io::Result<Process> {
        let logs = Logs::redirect(&mut self.command, log).map_err(|error| self.failure(&error))?;
        let process = Process::spawn(&mut self.command).map_err(|error| self.failure(&error))?;
        Ok(process.with_logs(logs))
    }

    fn failure(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("`{}`: {error}", self.name))
    }
}

/// Returns whether `name` is on the `PATH`.
pub fn is_installed(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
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
