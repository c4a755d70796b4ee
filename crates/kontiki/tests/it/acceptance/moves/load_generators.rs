//! Load generators that use stock cluster clients and the native client. Each process writes until
//! its stdin closes, then verifies that every write was applied exactly once.

use anyhow::{Context as _, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::acceptance::{Context, wait};
use crate::support::libraries::{ioredis, redis_py};
use kontiki_testkit::process::Process;
use kontiki_testkit::program::Program;

const START_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the programs that use redis-py's and ioredis's cluster clients, by name.
fn stock_programs(ports: &[String], flags: &[&str]) -> Result<Vec<(&'static str, Program)>> {
    let commands = [("redis-py", redis_py("cluster")), ("ioredis", ioredis("cluster"))];
    let program = |(name, command): (&'static str, Option<Command>)| {
        let command = command.with_context(|| format!("{name} cannot be installed"))?;
        Ok((name, Program::from(command).args(flags).args(ports)))
    };
    commands.into_iter().map(program).collect()
}

/// Runs the stock clients without load, which exercises each kind of command once.
pub fn run_smoke_tests(ports: &[String]) -> Result<()> {
    for (_, program) in stock_programs(ports, &[])? {
        print!("{}", program.output_with_timeout(EXIT_TIMEOUT)?);
    }
    Ok(())
}

/// Starts the redis-py and ioredis load generators.
pub fn stock(context: &Context, ports: &[String]) -> Result<Vec<LoadGenerator>> {
    let programs = stock_programs(ports, &["--load"])?.into_iter();
    programs.map(|(name, program)| LoadGenerator::start(context, name, program)).collect()
}

/// Starts the native client's load generator, an example that `cargo test` builds.
pub fn native(context: &Context, addresses: &[String]) -> Result<LoadGenerator> {
    let example = Path::new(env!("CARGO_BIN_EXE_kontiki")).with_file_name("examples").join("load");
    LoadGenerator::start(context, "native", Program::new(example).args(addresses))
}

/// A running load generator.
pub struct LoadGenerator {
    name: &'static str,
    process: Process,
    log: PathBuf,
}

impl LoadGenerator {
    /// Spawns the load generator and waits until it is writing.
    fn start(context: &Context, name: &'static str, program: Program) -> Result<LoadGenerator> {
        let log = context.scratch.join(name);
        let process = program.spawn_logged_with_stdin(&log)?;
        let mut running = LoadGenerator { name, process, log };
        wait::until("the load generator to start", START_TIMEOUT, || {
            let has_started = read(&running.log, "out").starts_with("begun");
            running.check()?;
            Ok(has_started.then_some(()))
        })?;
        Ok(running)
    }

    /// Fails if the process has exited. While its stdin is open, it only exits on an error.
    pub fn check(&mut self) -> Result<()> {
        if !self.process.is_running() {
            bail!("{} exited:\n{}{}", self.name, read(&self.log, "out"), read(&self.log, "err"));
        }
        Ok(())
    }

    /// Stops the load generator, which then verifies its writes. Returns its maximum latency in
    /// milliseconds.
    pub fn stop(mut self) -> Result<u64> {
        self.check()?;
        self.process.close_stdin();
        let status = self.process.finish(EXIT_TIMEOUT).with_context(|| self.name)?;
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
