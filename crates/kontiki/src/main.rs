//! The `kontiki` binary: a local cluster launcher, the node, a client, operator tools and
//! benchmarks.
//!
//! Data goes to stdout. Logs and errors go to stderr.
//!
//! | exit code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | failure |
//! | 2 | usage error |
//! | 3 | the outcome of a write is unknown |
//! | 4 | `verify` found corruption |
//! | 5 | the node was removed from its cluster |
//! | 128 + N | signal N interrupted `mr run` |

mod bench;
mod cli;
#[cfg(test)]
mod cli_reference;
mod commands;
mod config;
mod connect;
#[cfg(test)]
mod examples;
mod help;
mod log_filter;
mod memory;
mod mr;
mod parent;
mod secrets;
mod sim;
mod usage_hints;

use std::process::ExitCode;

use clap::Parser;
use kontiki_terminal::progress::print_stderr;
use kontiki_terminal::{UnknownOutcome, error_chain};
// Only its features matter; see Cargo.toml.
use ring_getrandom as _;

use cli::{Cli, Command};

/// Installs a panic hook that exits silently when stdout is a broken pipe, as with `| head`.
fn exit_on_broken_pipe() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload().downcast_ref::<String>();
        let is_broken_pipe =
            |message: &String| message.starts_with("failed printing to stdout: Broken pipe");
        if message.is_some_and(is_broken_pipe) {
            std::process::exit(0);
        }
        default_hook(panic);
    }));
}

/// The usual descriptor limit on Linux. macOS starts with 256, which is too few for a MapReduce
/// worker or a benchmark.
const FILE_LIMIT_MIN: u64 = 1024;

fn main() -> ExitCode {
    // A command that does run out of descriptors reports it.
    let _ = kontiki_platform::process::raise_file_limit(FILE_LIMIT_MIN);
    let arguments = mr::arguments();
    secrets::hide_from_process_list();
    let cli = Cli::try_parse_from(&arguments).unwrap_or_else(|error| {
        // Only a run that prints help or an error pays for the layout.
        let error = help::command().try_get_matches_from(&arguments).err().unwrap_or(error);
        let error = usage_hints::improve(error, &arguments);
        let (message, redacted) = (error.to_string(), secrets::redact(&error.to_string()));
        if redacted == message {
            error.exit()
        }
        eprint!("{redacted}");
        std::process::exit(error.exit_code())
    });
    if !matches!(cli.command, Command::Node(_)) {
        // Simulated nodes log their injected faults, which would read as failures of the run.
        let level = if matches!(cli.command, Command::Sim(_)) { "off" } else { "warn" };
        cli.log.start(level, config::LogFormat::Text);
        exit_on_broken_pipe();
    }
    let result = match cli.command {
        Command::Up(args) => commands::up::run(&args, &cli.log),
        Command::Node(args) => commands::node::run(*args, &cli.log),
        Command::Get(args) => commands::keys::get(&args),
        Command::Set(args) => commands::keys::set(&args),
        Command::Append(args) => commands::keys::append(&args),
        Command::Del(args) => commands::keys::del(&args),
        Command::Cluster(args) => commands::cluster::run(&args),
        Command::Backup(args) => commands::backup::backup(&args),
        Command::Backups { location } => commands::backup::list(&location),
        Command::Restore(args) => commands::restore::run(&args),
        Command::Export(args) => commands::backup::export(&args),
        Command::Import(args) => commands::import::run(&args),
        Command::RecoverWithLoss(args) => commands::backup::recover_with_loss(&args),
        Command::Verify(args) => commands::verify::run(&args),
        Command::Config(args) => commands::config::run(&args),
        Command::Completions { shell } => commands::manuals::print_completions(shell),
        Command::Manuals { dir } => commands::manuals::write_pages(&dir),
        Command::Bench(args) => bench::run(args),
        Command::Chaos(args) => kontiki_chaos::run(&args),
        Command::Sim(args) => sim::run(&args),
        Command::Mr(args) => mr::run(args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // Already reported, in Hadoop's format.
        Err(error) if error.is::<mr::AlreadyReported>() => ExitCode::FAILURE,
        Err(error) => {
            print_stderr(format_args!("error: {}", secrets::redact(&error_chain(&error))));
            if error.downcast_ref::<UnknownOutcome>().is_some() {
                return ExitCode::from(3);
            }
            if error.downcast_ref::<commands::verify::Damaged>().is_some() {
                return ExitCode::from(4);
            }
            if let Some(interrupted) = error.downcast_ref::<mr::Interrupted>() {
                return ExitCode::from(interrupted.exit_code());
            }
            if let Some(kontiki_node::StartError::Dismissed(_)) = error.downcast_ref() {
                return ExitCode::from(5);
            }
            ExitCode::FAILURE
        }
    }
}
