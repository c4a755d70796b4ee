//! A watchdog that kills the commands if this process dies.
//!
//! A small shell script tracks the commands' process groups, which it reads from stdin. EOF means
//! that the parent process is gone, so the script kills the remaining groups.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::process::Pid;

/// The watchdog script. It reads lines of the form `+ GROUP` and `- GROUP`.
const SCRIPT: &str = "trap '' HUP INT TERM
groups=
while read -r sign group; do
  case $sign in
  +) groups=\"$groups $group\" ;;
  *)
    left=
    for other in $groups; do [ \"$other\" = \"$group\" ] || left=\"$left $other\"; done
    groups=$left
    ;;
  esac
done
for group in $groups; do kill -s KILL -- \"-$group\"; done";

/// Returns the watchdog's stdin, or `None` if it could not be started.
fn shell() -> &'static Mutex<Option<ChildStdin>> {
    static SHELL: OnceLock<Mutex<Option<ChildStdin>>> = OnceLock::new();
    SHELL.get_or_init(|| {
        let started = Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a separate process group, so that terminal signals do not kill the watchdog too.
            .process_group(0)
            .spawn();
        Mutex::new(started.ok().and_then(|mut shell| shell.stdin.take()))
    })
}

fn notify(sign: char, group: Pid) {
    let mut shell = shell().lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(stdin) = shell.as_mut() {
        // Without the watchdog, orphaned commands exit when they notice their closed pipes.
        let _ = stdin.write_all(format!("{sign} {}\n", group.as_raw_nonzero()).as_bytes());
    }
}

/// Starts the watchdog if it is not running. Call this before spawning a command, which would
/// otherwise be unguarded while the watchdog starts.
pub(super) fn start() {
    let _ = shell();
}

/// Registers a process group to be killed if this process dies.
pub(super) fn register(group: Pid) {
    notify('+', group);
}

/// Unregisters a process group. Must be called before its id can be reused.
pub(super) fn unregister(group: Pid) {
    notify('-', group);
}
