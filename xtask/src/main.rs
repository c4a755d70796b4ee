//! Project automation: the CI gate, automatic fixes and acceptance tests.
//!
//! - `cargo xtask check` runs the read-only gate.
//! - `cargo xtask fix` applies automatic fixes.
//! - `cargo xtask acceptance SUITE` runs the full form of a suite's tests against the release
//!   binary, and records their measurements.
//! - `cargo xtask dist` builds the packages.
//! - `cargo xtask tables` renders the tables in the docs from `bench/results/` and the source.

mod acceptance;
mod dist;
mod gate;
mod python;
mod released;
mod rules;
mod rust_source;
mod tables;
mod tree;

use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const HELP: &str = "\
Kontiki's CI gate and acceptance suites.

Usage: cargo xtask COMMAND

  check [--only STEP[,STEP]] [--skip STEP[,STEP]]
        the read-only gate; steps: format, rules, tables, dependencies, unused, python, lints,
        docs, package, tests
  fix   rewrites: rustfmt, clippy's suggestions, the tables of the docs
  acceptance SUITE [--item ITEM]... [--small]
        tests target/release/kontiki and writes bench/results/SUITE.json (with --small:
        target/acceptance/SUITE-small.json); suites: failover, simulation, mapreduce, moves,
        disks, operation
  released [--check]
        builds the previous release into target/released, for the upgrade tests, and type-checks its
        documented programs against the current crates; --check only type-checks; the binary is
        cached in ~/.cache/kontiki
  dist [--binary FILE]
        builds the tarball, the Debian package and the Helm chart into target/packages, and runs the
        first two; --binary packages an existing binary instead of building one
  tables [--check]
        renders the tables of the docs from bench/results/*.json, and the lists of errors and metrics
        from the source, or checks that they are current
  deps  checks the licences and sources of the dependencies with cargo-deny

Example: cargo xtask acceptance failover --item leader-killed --small
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs a command. Returns `Ok(false)` if it ran but a check failed.
fn run(arguments: &[String]) -> Result<bool> {
    let root = root();
    let Some((command, rest)) = arguments.split_first() else {
        print!("{HELP}");
        return Ok(false);
    };
    match command.as_str() {
        "check" => gate::check(&root, rest),
        "fix" => gate::fix(&root),
        "acceptance" => acceptance::run(&root, rest),
        "released" => released::build(&root, rest),
        "dist" => dist::run(&root, rest),
        "tables" => tables::run(&root, check_only(rest)?),
        "deps" => check_only(rest).and_then(|_| gate::dependencies(&root)),
        "help" | "--help" | "-h" => {
            print!("{HELP}");
            Ok(true)
        }
        other => bail!("unknown command `{other}`\nhint: cargo xtask help"),
    }
}

/// The commands of [`run`], for the test that the README names only existing ones.
#[cfg(test)]
pub(crate) const COMMANDS: [&str; 8] =
    ["check", "fix", "acceptance", "released", "dist", "tables", "deps", "help"];

fn check_only(rest: &[String]) -> Result<bool> {
    match rest {
        [] => Ok(false),
        [flag] if flag == "--check" => Ok(true),
        _ => bail!("unknown arguments {rest:?}\nhint: the only flag is --check"),
    }
}

/// Returns the root of the workspace that this tool was built in.
pub(crate) fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().map_or_else(|| own.to_path_buf(), Path::to_path_buf)
}

/// Returns Cargo's target directory.
pub(crate) fn target_directory(root: &Path) -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(directory) => root.join(directory),
        None => root.join("target"),
    }
}
