//! Fixtures that need root: mounts, memory cgroups and network namespaces.
//!
//! An ordinary user runs the privileged steps through `sudo -n`, and the programs under test keep
//! that user's identity. Only `#[ignore]`d tests may use this module, so that a plain `cargo test`
//! never calls sudo. Without the privilege, a fixture reports the test as skipped, even in CI.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::program::Program;
use crate::skip::report_skip;

static USER_ID: LazyLock<String> = LazyLock::new(|| id("-u"));
static GROUP_ID: LazyLock<String> = LazyLock::new(|| id("-g"));

fn id(flag: &str) -> String {
    Program::new("id").args([flag]).output().expect("run id").trim().to_owned()
}

/// Returns a builder for a program that runs as root.
pub fn program(name: &str) -> Program {
    command(&[], name).into()
}

fn command(sudo_flags: &[&str], name: &str) -> Command {
    if *USER_ID == "0" {
        return Command::new(name);
    }
    let mut sudo = Command::new("sudo");
    sudo.arg("-n").args(sudo_flags).args(["--", name]);
    sudo
}

/// Returns the result of a fixture's privileged setup, or reports the test as skipped. Even root may
/// lack the privilege, in a container.
fn or_skip<T>(purpose: &str, result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| report_skip(&format!("needs root to {purpose}: {error}"))).ok()
}

/// Returns a name that no other fixture on this machine has.
fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("kontiki-test-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// An empty file system that belongs to the current user, unmounted on drop.
pub struct Mount(PathBuf);

impl Mount {
    /// Creates the directory `path`, and mounts a tmpfs of `mib` MiB on it.
    pub fn tmpfs(path: &Path, mib: u64) -> Option<Self> {
        let mount = program("mount").args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"]);
        or_skip("mount a tmpfs", Self::new(mount, path))
    }

    /// Formats the file `image` as ext4, creates the directory `path`, and mounts the image on it.
    pub fn ext4(path: &Path, image: &Path) -> Option<Self> {
        let create = || {
            program("mkfs.ext4").args(["-q", "-F"]).args([image]).output()?;
            let mount = Self::new(program("mount").args(["-o", "loop"]).args([image]), path)?;
            std::fs::remove_dir(path.join("lost+found"))?;
            Ok(mount)
        };
        or_skip("mount an ext4 image", create())
    }

    fn new(mount: Program, path: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        mount.args([path]).output()?;
        let mount = Self(path.to_owned());
        program("chown").args([format!("{}:{}", *USER_ID, *GROUP_ID)]).args([path]).output()?;
        Ok(mount)
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, since an exiting process may still be using it.
        let _ = program("umount").args(["--lazy"]).args([&self.0]).output();
    }
}

/// A memory cgroup (v1 or v2), removed on drop. It must outlive its processes.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a cgroup with a limit of `bytes`, which includes the page cache.
    pub fn new(bytes: u64) -> Option<Self> {
        let v1 = Path::new("/sys/fs/cgroup/memory");
        let (parent, limit, swap) = match v1.is_dir() {
            true => (v1, "memory.limit_in_bytes", "memory.swappiness"),
            false => (Path::new("/sys/fs/cgroup"), "memory.max", "memory.swap.max"),
        };
        let create = || {
            let path = parent.join(unique_name());
            program("mkdir").args([&path]).output()?;
            let cgroup = Self(path);
            cgroup.write(limit, bytes)?;
            // Not every kernel accounts for swap.
            if cgroup.0.join(swap).exists() {
                cgroup.write(swap, 0)?;
            }
            Ok(cgroup)
        };
        or_skip("create a memory cgroup", create())
    }

    /// Moves a process into the cgroup. Only its later allocations are charged.
    pub fn attach(&self, pid: u32) -> io::Result<()> {
        self.write("cgroup.procs", pid)
    }

    fn write(&self, file: &str, value: impl Display) -> io::Result<()> {
        // If the directory is not a cgroup, fail instead of creating a plain file.
        let file = self.0.join(file).canonicalize()?;
        program("tee").args([file]).input(value.to_string().into_bytes()).output().map(drop)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = program("rmdir").args([&self.0]).output();
    }
}

/// A network namespace, deleted on drop.
pub struct Network(String);

impl Network {
    /// Creates a namespace without links.
    pub fn new() -> Option<Self> {
        let name = unique_name();
        let added = program("ip").args(["netns", "add", &name]).output();
        or_skip("create a network namespace", added).map(|_| Self(name))
    }

    /// Returns the namespace's name.
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Runs `ip` in the namespace, with space-separated arguments.
    ///
    /// # Panics
    /// Panics if it fails.
    pub fn ip(&self, arguments: &str) {
        program("ip").args(["-n", &self.0]).args(arguments.split(' ')).output().expect("run ip");
    }

    /// Returns a command that runs in the namespace, as the current user. The child may be sudo, so
    /// send signals to the program's own process id.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        // sudo replaces `PATH` even when it preserves the environment.
        let mut path = OsString::from("PATH=");
        path.extend(std::env::var_os("PATH"));
        let mut command = command(&["--preserve-env"], "ip");
        command.args(["netns", "exec", &self.0, "setpriv", "--init-groups"]);
        command.args(["--reuid", &USER_ID, "--regid", &GROUP_ID, "env"]).arg(path).arg(program);
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = program("ip").args(["netns", "delete", &self.0]).output();
    }
}
