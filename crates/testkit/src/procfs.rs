//! Process inspection through Linux's `/proc`. On other systems, `ps` provides the state and the
//! resident size, and the other functions fail.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

/// Whether the system has `/proc`, which [`Launch::from_pid`] and [`threads`] need.
pub const IS_AVAILABLE: bool = cfg!(target_os = "linux");

/// A process's launch parameters, captured to restart it identically.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The program, followed by its arguments.
    pub arguments: Vec<OsString>,
    /// The environment variables whose names and values are UTF-8.
    pub environment: Vec<(String, String)>,
    /// The working directory.
    pub directory: PathBuf,
}

impl Launch {
    /// Reads the launch parameters of a running process.
    pub fn from_pid(pid: u32) -> io::Result<Self> {
        let read_list = |file: &str| -> io::Result<Vec<OsString>> {
            let bytes = fs::read(format!("/proc/{pid}/{file}"))?;
            let parts = bytes.split(|byte| *byte == 0).filter(|part| !part.is_empty());
            Ok(parts.map(|part| OsString::from_vec(part.to_vec())).collect())
        };
        let environment = read_list("environ")?.into_iter().filter_map(|variable| {
            let (name, value) = variable.to_str()?.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        });
        Ok(Self {
            arguments: read_list("cmdline")?,
            environment: environment.collect(),
            directory: fs::read_link(format!("/proc/{pid}/cwd"))?,
        })
    }
}

/// Returns the thread ids of a process.
pub fn threads(pid: u32) -> io::Result<Vec<u32>> {
    let entries = fs::read_dir(format!("/proc/{pid}/task"))?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect())
}

/// Returns whether a process is gone or a zombie. Its files and locks stay open until the last
/// thread exits, even if the main thread already has.
pub fn has_exited(pid: u32) -> bool {
    if !IS_AVAILABLE {
        return ps(pid, "state=").is_none_or(|state| state.starts_with('Z'));
    }
    match read_state(&format!("/proc/{pid}/stat")) {
        None => true,
        Some('Z') => threads(pid).map_or(true, |threads| threads.len() <= 1),
        Some(_) => false,
    }
}

/// Returns whether all threads of a process are stopped. On a busy machine, some keep running for
/// many milliseconds after SIGSTOP.
pub fn is_suspended(pid: u32) -> io::Result<bool> {
    if !IS_AVAILABLE {
        return Ok(ps(pid, "state=").ok_or(io::ErrorKind::NotFound)?.starts_with('T'));
    }
    let is_stopped = |thread| read_state(&format!("/proc/{pid}/task/{thread}/stat")) == Some('T');
    Ok(threads(pid)?.into_iter().all(is_stopped))
}

/// Returns the state letter of a process or thread, or `None` if it is gone.
fn read_state(stat_path: &str) -> Option<char> {
    let stat = fs::read_to_string(stat_path).ok()?;
    // The state follows the parenthesized name, which may contain any character.
    stat.rsplit_once(") ")?.1.chars().next()
}

/// Returns the resident set size of a process, or `None` if it has exited.
pub fn rss_bytes(pid: u32) -> Option<u64> {
    read_status_bytes(pid, "VmRSS:")
}

/// Returns the peak resident set size of a process, or `None` if it has exited. Without `/proc`,
/// returns the current size.
pub fn peak_rss_bytes(pid: u32) -> Option<u64> {
    read_status_bytes(pid, "VmHWM:")
}

fn read_status_bytes(pid: u32, field: &str) -> Option<u64> {
    if !IS_AVAILABLE {
        // A zombie has size 0.
        return Some(ps(pid, "rss=")?.parse::<u64>().ok().filter(|kib| *kib > 0)? << 10);
    }
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// Returns one column of `ps`, or `None` if the process is gone.
fn ps(pid: u32, column: &str) -> Option<String> {
    let output = Command::new("ps").args(["-o", column, "-p", &pid.to_string()]).output();
    let value = String::from_utf8_lossy(&output.expect("run ps").stdout).trim().to_owned();
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inspects_own_process() {
        let pid = std::process::id();
        if IS_AVAILABLE {
            let launch = Launch::from_pid(pid).unwrap();
            assert_eq!(launch.arguments.first(), std::env::args_os().next().as_ref());
        }
        assert!(!has_exited(pid));
        assert!(!is_suspended(pid).unwrap());
        assert!(rss_bytes(pid) > Some(1 << 16) && peak_rss_bytes(pid) > Some(1 << 16));
    }

    #[test]
    fn missing_process_has_exited() {
        assert!(has_exited(u32::MAX));
        assert_eq!(peak_rss_bytes(u32::MAX), None);
    }
}
