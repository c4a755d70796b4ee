//! Acceptance tests: black-box checks of the store's guarantees at scale, with stock clients.
//!
//! Each test returns measurements, which `cargo xtask acceptance` records and compares with the
//! goals in `bench/acceptance.toml`.

mod dataset;
mod disks;
mod failover;
mod load;
mod mapreduce;
mod metrics;
mod moves;
mod simulation;
mod wait;

use std::ffi::OsString;
use std::fmt;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use kontiki_testkit::ports;
use kontiki_testkit::process::tail;
use kontiki_testkit::program::{Program, is_installed};
use kontiki_testkit::shape::Shape;
use kontiki_testkit::skip::skipped;
use serde_json::{Map, Value};

use crate::support::{Cluster, figure, is_full, kontiki};

/// A test's measurements, by name.
type Measurements = Map<String, Value>;

/// A test's environment.
#[derive(Clone)]
struct Context {
    /// The root of the workspace.
    root: PathBuf,
    /// The binary under test.
    binary: PathBuf,
    /// The test's own directory on the project's disk, initially empty.
    scratch: PathBuf,
    small: bool,
}

/// Runs a test in a directory of its own, and prints its measurements. If it fails, the directory
/// is kept.
fn check(run: fn(&Context) -> Result<Measurements>) {
    let mut builder = tempfile::Builder::new();
    let scratch = builder.prefix("acceptance-").tempdir_in(env!("CARGO_TARGET_TMPDIR"));
    let context = Context {
        root: Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."),
        binary: kontiki(),
        scratch: scratch.expect("a directory").keep(),
        small: !is_full(),
    };
    match run(&context) {
        Ok(measurements) => {
            measurements.iter().for_each(|(name, value)| figure(&name.replace(' ', "_"), value))
        }
        Err(error) if error.is::<Skip>() => skipped(&error.to_string()),
        Err(error) => {
            print_logs(&context.scratch);
            panic!("{error:#}\nthe test's files are in {}", context.scratch.display());
        }
    }
    let _ = std::fs::remove_dir_all(&context.scratch);
}

/// Prints the end of each captured stderr under `dir`, since CI keeps no files.
fn print_logs(dir: &Path) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            print_logs(&path);
        } else if path.extension().is_some_and(|extension| extension == "err") {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            eprintln!("{}:\n{}", path.display(), tail(&log, 20));
        }
    }
}

impl Context {
    /// Selects `full` or `small` according to the test's form.
    fn scaled<T>(&self, full: T, small: T) -> T {
        if self.small { small } else { full }
    }

    /// Starts three nodes on free ports, with their data in the scratch directory.
    fn cluster(&self, groups: u32) -> Result<Cluster> {
        self.cluster_with(&["--groups", &groups.to_string()], &[])
    }

    /// Like [`Context::cluster`], for a test that follows `KONTIKI_SHAPE`.
    fn any_cluster(&self, groups: u32) -> Result<Cluster> {
        let up = Program::new(&self.binary).args(["up", "--base-port", "0"]);
        let up = up.args(Shape::new(3, groups).or_selected().flags());
        let up = up.args(["--dir"]).args([self.scratch.join("data")]);
        Ok(Cluster::launch(up.spawn_logged(&self.fresh_log())?, &self.scratch)?)
    }

    /// Like [`Context::cluster`], with flags for `up` and environment variables. The default is one
    /// group.
    fn cluster_with(&self, flags: &[&str], environment: &[(&str, &str)]) -> Result<Cluster> {
        let groups: &[&str] = if flags.contains(&"--groups") { &[] } else { &["--groups", "1"] };
        self.cluster_at(free_base_port()?, &[groups, flags].concat(), environment)
    }

    /// Starts three nodes on ports derived from `base`, on the existing data if there is any.
    fn cluster_at(
        &self,
        base: u16,
        flags: &[&str],
        environment: &[(&str, &str)],
    ) -> Result<Cluster> {
        let up = Program::new(&self.binary).args(self.up_arguments(base)).args(flags);
        let up = environment.iter().fold(up, |up, (name, value)| up.env(name, value));
        Ok(Cluster::launch(up.spawn_logged(&self.fresh_log())?, &self.scratch)?)
    }

    /// Returns the `up` arguments for three nodes at port `base`.
    fn up_arguments(&self, base: u16) -> Vec<OsString> {
        let words = ["up", "--nodes", "3", "--base-port", &base.to_string(), "--dir"];
        words.into_iter().map(OsString::from).chain([self.scratch.join("data").into()]).collect()
    }

    /// Returns an unused log path for the next `up`, without an extension.
    fn fresh_log(&self) -> PathBuf {
        let mut paths = (1..).map(|start| self.scratch.join(format!("up-{start}")));
        paths.find(|path| !path.with_extension("out").exists()).expect("an endless range")
    }
}

/// Returns a base port whose derived ports are free and reserved.
fn free_base_port() -> Result<u16> {
    // The Redis, gRPC, cluster and HTTP ports of three nodes, and the console's.
    const OFFSETS: [u16; 13] = [1, 2, 3, 101, 102, 103, 161, 162, 163, 200, 201, 202, 203];
    Ok(ports::free_base_port(&[Ipv4Addr::LOCALHOST], &OFFSETS)?)
}

/// An error that marks a test as skipped on this machine, with the reason.
#[derive(Debug)]
struct Skip(String);

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Skip {}

/// Skips the test unless these programs are installed.
fn require_programs(programs: &[&str]) -> Result<()> {
    let missing: Vec<&str> = programs.iter().copied().filter(|name| !is_installed(name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(anyhow!(Skip(format!(
        "not installed: {} (bash .ci/run installs them)",
        missing.join(", ")
    ))))
}

/// Appends incompressible bytes derived from `seed` until `value` has `length` bytes, or up to
/// seven more.
fn fill_with_noise(value: &mut Vec<u8>, length: usize, seed: u64) {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    while value.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
}
