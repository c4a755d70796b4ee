//! Stock client libraries, and a cluster to run them against.
//!
//! The libraries are installed once, in the target directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_testkit::cluster::LocalCluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::shape::Shape;
use kontiki_testkit::skip::skipped;
use tempfile::TempDir;

use super::{await_balanced_leaders, kontiki, run, temp_dir};

/// A cluster in a directory of its own, killed on drop.
pub(crate) struct Store {
    pub(crate) cluster: LocalCluster,
    /// The nodes' Redis ports.
    pub(crate) ports: Vec<String>,
    _root: TempDir,
}

impl Store {
    pub(crate) fn start(groups: u32) -> Self {
        Self::with_memory(groups, "16MiB")
    }

    /// Starts three nodes, or the selected shape under the rule of [`super::Cluster::up`].
    pub(crate) fn with_memory(groups: u32, memory: &str) -> Self {
        let shape = Shape::new(3, groups);
        Self::with_shape(if groups == 1 { shape } else { shape.or_selected() }, memory)
    }

    pub(crate) fn with_shape(shape: Shape, memory: &str) -> Self {
        let (root, dir) = temp_dir();
        let mut command = Command::new(kontiki());
        command.args(["up", "--base-port", "0", "--memory", memory]);
        command.args(shape.flags()).arg("--dir").arg(dir.join("data"));
        let mut cluster = LocalCluster::launch(Process::start(command, &dir.join("log")));
        shape.put_gateway_first(&mut cluster.nodes);
        let ports = cluster.nodes.iter().map(|node| node.resp_port().to_owned()).collect();
        await_balanced_leaders(&cluster.nodes, shape);
        Self { cluster, ports, _root: root }
    }

    /// Runs a `kontiki cluster` command to completion.
    pub(crate) fn cluster(&self, arguments: &[&str]) {
        let mut command = Command::new(kontiki());
        command.arg("cluster").args(arguments);
        command.args(["--timeout", "120", "--addr", &self.cluster.nodes[0].grpc]);
        let (success, output) = run(&mut command).expect("run kontiki");
        assert!(success, "{arguments:?}: {output}");
    }
}

/// Returns the directory of the client scripts.
pub(crate) fn scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/clients")
}

/// Serializes installations across tests, which may be separate processes, until it is dropped.
pub(crate) fn lock_installations() -> File {
    let file = File::create(install_dir("").join("install.lock")).expect("a file");
    file.lock().expect("a file lock");
    file
}

/// Returns a directory that keeps installed packages between runs.
pub(crate) fn install_dir(name: &str) -> PathBuf {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&home).expect("a directory");
    home
}

/// Installs the libraries of `tests/clients/apps`, and returns their directory. If that fails,
/// reports the test as skipped.
pub(crate) fn applications() -> Option<PathBuf> {
    let home = install_dir("client-apps");
    let install =
        "import pathlib, run, sys; run.install(pathlib.Path(sys.argv[1]), run.programs())";
    let mut python = Command::new("python3");
    let installed =
        run(python.args(["-c", install]).arg(&home).current_dir(scripts_dir().join("apps")));
    if !installed.as_ref().is_some_and(|(success, _)| *success) {
        skipped(&format!("the libraries cannot be installed: {installed:?}"));
        return None;
    }
    Some(home)
}

pub(crate) fn redis_py(script: &str) -> Option<Command> {
    let mut command = Command::new(python("client-python", "redis-py/requirements.txt")?);
    command.arg(scripts_dir().join("redis-py").join(format!("{script}.py")));
    Some(command)
}

/// Returns the interpreter of a virtual environment with these packages, or `None` if they cannot
/// be installed.
pub(crate) fn python(home: &str, requirements: &str) -> Option<PathBuf> {
    let _guard = lock_installations();
    let home = install_dir(home);
    let python = home.join("bin/python");
    let requirements = scripts_dir().join(requirements);
    let install = |command: &mut Command| run(command).is_some_and(|(success, _)| success);
    if !python.exists() && !install(Command::new("python3").args(["-m", "venv"]).arg(&home)) {
        return None;
    }
    let quiet = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    if !install(Command::new(&python).args(quiet).arg("--requirement").arg(requirements)) {
        return None;
    }
    Some(python)
}

pub(crate) fn ioredis(script: &str) -> Option<Command> {
    let _guard = lock_installations();
    let home = install_dir("client-ioredis");
    let script = format!("{script}.js");
    for file in ["package.json", "package-lock.json", &script] {
        // Replace the file atomically, since another test may be reading it.
        let copy = home.join("copy");
        std::fs::copy(scripts_dir().join("ioredis").join(file), &copy).expect("copied");
        std::fs::rename(copy, home.join(file)).expect("renamed");
    }
    if !home.join("node_modules/ioredis").exists() {
        let success = run(Command::new("npm").args(["ci", "--silent"]).current_dir(&home));
        success.filter(|(success, _)| *success)?;
    }
    let mut command = Command::new("node");
    command.arg(home.join(script));
    Some(command)
}
