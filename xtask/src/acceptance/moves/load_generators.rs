//! Load generators that use stock cluster clients and the native client. Each process writes until
//! its stdin closes, then verifies that every write was applied exactly once.

use anyhow::{Context as _, Result, bail};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::acceptance::failover::stock_clients::{ioredis, redis_py};
use crate::acceptance::{Context, wait};
use crate::program::{Group, Program};

const BUILD_TIMEOUT: Duration = Duration::from_secs(600);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Paths of the installed stock clients.
pub struct StockClients {
    python: PathBuf,
    redis_py: PathBuf,
    ioredis: PathBuf,
}

impl StockClients {
    pub fn install(context: &Context) -> Result<StockClients> {
        Ok(StockClients {
            python: redis_py(context)?,
            redis_py: context.root.join("tests/clients/redis-py/cluster.py"),
            ioredis: ioredis(context)?.join("cluster.js"),
        })
    }

    /// Runs the scripts without load, which exercises each kind of command once.
    pub fn run_smoke_tests(&self, ports: &[String]) -> Result<()> {
        for program in [self.redis_py(), self.ioredis()] {
            print!("{}", program.args(ports).output_with_timeout(EXIT_TIMEOUT)?);
        }
        Ok(())
    }

    fn redis_py(&self) -> Program {
        Program::new(&self.python).args([&self.redis_py])
    }

    fn ioredis(&self) -> Program {
        Program::new("node").args([&self.ioredis])
    }

    /// Starts the redis-py and ioredis load generators.
    pub fn load(&self, context: &Context, ports: &[String]) -> Result<Vec<LoadGenerator>> {
        Ok(vec![
            LoadGenerator::start(
                context,
                "redis-py",
                self.redis_py().args(["--load"]).args(ports),
            )?,
            LoadGenerator::start(context, "ioredis", self.ioredis().args(["--load"]).args(ports))?,
        ])
    }
}

/// Starts the native client's load generator.
pub fn native(context: &Context, addresses: &[SocketAddr]) -> Result<LoadGenerator> {
    if !context.small {
        Program::new("cargo")
            .args(["build", "--release", "--quiet", "--locked", "-p", "kontiki"])
            .args(["--example", "load"])
            .current_dir(&context.root)
            .output_with_timeout(BUILD_TIMEOUT)?;
    }
    let dir = context.binary.parent().context("the binary has a parent directory")?;
    let addresses = addresses.iter().map(SocketAddr::to_string);
    LoadGenerator::start(context, "native", Program::new(dir.join("examples/load")).args(addresses))
}

/// A running load generator.
pub struct LoadGenerator {
    name: &'static str,
    group: Group,
    log: PathBuf,
}

impl LoadGenerator {
    /// Spawns the load generator and waits until it is writing.
    fn start(context: &Context, name: &'static str, program: Program) -> Result<LoadGenerator> {
        let log = context.scratch.join(name);
        let group = program.spawn_logged_with_stdin(&log)?;
        let mut running = LoadGenerator { name, group, log };
        wait::until("the load generator to start", START_TIMEOUT, || {
            let has_started = read(&running.log, "out").starts_with("begun");
            running.check()?;
            Ok(has_started.then_some(()))
        })?;
        Ok(running)
    }

    /// Fails if the process has exited. While its stdin is open, it only exits on an error.
    pub fn check(&mut self) -> Result<()> {
        if !self.group.is_running() {
            bail!("{} exited:\n{}{}", self.name, read(&self.log, "out"), read(&self.log, "err"));
        }
        Ok(())
    }

    /// Stops the load generator, which then verifies its writes. Returns its maximum latency in
    /// milliseconds.
    pub fn stop(mut self) -> Result<u64> {
        self.check()?;
        self.group.close_stdin();
        let status = self.group.wait(EXIT_TIMEOUT).with_context(|| self.name)?;
        let (output, errors) = (read(&self.log, "out"), read(&self.log, "err"));
        if !status.success() {
            bail!("{} exited with {status}:\n{output}{errors}", self.name);
        }
        let last = output.lines().last().unwrap_or_default();
        println!("{last}");
        let longest = last.rsplit_once("longest ").and_then(|(_, text)| text.strip_suffix(" ms"));
        let longest = longest.and_then(|text| text.parse().ok());
        longest.with_context(|| format!("{} did not report its maximum latency: {last}", self.name))
    }
}

fn read(log: &Path, extension: &str) -> String {
    std::fs::read_to_string(log.with_extension(extension)).unwrap_or_default()
}
